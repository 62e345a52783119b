use super::*;
use crate::rules::tests::{object as params, plan, with_rule};
use moso_panda::job::body::Body;
use moso_panda::job::generate::job;
use moso_panda::job::params::Params;
use moso_panda::job::spec;
use serde_json::json;

fn body(params: &Params) -> (TaskBody, u32) {
    let (rule, jobs) = plan(params, Rules::V0_3, 0).unwrap();
    (with_rule(params.clone(), Rules::V0_3, rule), jobs)
}

fn prun() -> Params {
    params(json!({
        "taskName": "user.me.x/", "noInput": true, "nEvents": 7, "nEventsPerJob": 3, "sourceURL": "http://a:1",
        "log": {"dataset": "user.me.x.log/", "value": "user.me.x.log.$JEDITASKID.${SN}.log.tgz", "type": "template"},
        "jobParameters": [
            {"type": "constant", "value": "-j \"\" --sourceURL ${SURL}"},
            {"type": "constant", "value": "-r ."},
            {"type": "constant", "value": "__delimiter__", "hidden": true},
            {"type": "template", "value": "user.me.$JEDITASKID._${SN/P}.out.txt", "param_type": "output",
             "dataset": "user.me.x_out.txt/", "hidden": true},
            {"type": "constant", "value": "-o \"{'out.txt': 'user.me.$JEDITASKID._${SN/P}.out.txt'}\""},
            {"type": "constant", "value": "-p \"", "padding": false},
            {"type": "constant", "value": "echo%20hello", "padding": false},
            {"type": "constant", "value": "\""},
        ],
    }))
}

#[test]
fn a_task_of_prun_makes_jobs() {
    let (body, jobs) = body(&prun());
    assert_eq!(jobs, 3);
    let job = job(&body, 45, 1, "http://node:2");
    assert_eq!(
        spec::text(&job, "jobParameters"),
        "-j \"\" --sourceURL http://a:1 -r . -o \"{'out.txt': 'user.me.45._000002.out.txt'}\" -p \"echo%20hello\""
    );
    assert_eq!(spec::text(&job, "transformation"), "http://node:2/trf/user/runGen-00-00-02");
    let names: Vec<_> =
        spec::files(&job, &["output", "log"]).map(|f| (spec::text(f, "lfn"), spec::text(f, "scope"))).collect();
    let expected = ["user.me.45._000002.out.txt", "user.me.x.log.45.000002.log.tgz"];
    assert_eq!(names, expected.map(|name| (name.to_owned(), "user.me".to_owned())));
    assert_eq!(self::job(&body, 45, 1, "http://node:2"), job, "the log's GUID is the same each time");
    let here = TaskBody { here: true, ..body };
    assert!(
        spec::text(&self::job(&here, 45, 1, "http://node:2"), "jobParameters").contains("--sourceURL http://node:2 ")
    );
}

#[test]
fn templates_are_filled_for_each_job() {
    let input =
        json!({"param_type": "input", "dataset": "user.me.in", "files": [{"lfn": "a", "fsize": 1}, "b", "c'd"]});
    let listed = json!(["/x/a^7", "/x/b^1"]);
    // Parameters, a template, and what it becomes in each job.
    for (more, value, expected) in [
        (json!({"item": input, "nFilesPerJob": 2}), "${IN/T} ${IN}", vec!["['a', 'b'] a,b", r"['c\'d'] c'd"]),
        (json!({"pfnList": listed, "nFilesPerJob": 2}), "${IN/T} ${MAXEVENTS}", vec!["['/x/a', '/x/b'] 8"]),
        (json!({"pfnList": ["a"]}), "${MAXEVENTS} ${SKIPEVENTS}", vec!["-1 0"]),
        (
            json!({"nEvents": 4, "nEventsPerJob": 2}),
            "${FIRSTEVENT} ${SKIPEVENTS} ${SEQNUMBER}",
            vec!["1001 0 1001", "1003 2 1002"],
        ),
        (json!({"coreCount": 8}), "%25CORE_NUMBER $JEDITASKID ${SN/P} ${LIB}", vec!["8 9 000001 ${LIB}"]),
    ] {
        let mut task = params(more.clone());
        let item = task.remove("item").unwrap_or_default();
        task.insert("jobParameters".into(), json!([{"value": value, "offset": 1_000}, item]));
        let (body, jobs) = body(&task);
        let found: Vec<_> =
            (0..jobs).map(|position| spec::text(&job(&body, 9, position, ""), "jobParameters")).collect();
        assert_eq!(found, expected, "{more}");
    }
}

#[test]
fn an_output_that_may_be_missing_is_named_to_the_wrapper() {
    let output = json!({"param_type": "output", "value": "u._${SN/P}.a", "hidden": true, "allowNoOutput": true});
    let own = json!({"value": "--allowNoOutput=u._${SN/P}.a"});
    for items in [json!([output]), json!([output, own])] {
        let (body, _) = body(&params(json!({"jobParameters": items})));
        assert_eq!(spec::text(&job(&body, 1, 0, ""), "jobParameters"), "--allowNoOutput=u._000001.a");
    }
}

#[test]
fn tasks_of_version_0_1_are_cut_as_they_were() {
    let task =
        params(json!({"nEvents": 100, "nEventsPerJob": 1, "jobParameters": [{"value": "${SKIPEVENTS} ${MAXEVENTS}"}]}));
    let body = Old::default().into_body(TaskBody { params: task, ..TaskBody::default() });
    assert_eq!(spec::text(&job(&body, 1, 7, ""), "jobParameters"), "7 1");
    let files = params(json!({"pfnList": ["a", "b", "c"], "nFiles": 2, "jobParameters": [{"value": "${IN}"}]}));
    let body = Old::default().into_body(TaskBody { params: files, ..TaskBody::default() });
    assert_eq!([0, 1].map(|at| spec::text(&job(&body, 1, at, ""), "jobParameters")), ["a", "b"]);
}

#[test]
fn files_that_cannot_be_split_are_refused_with_a_reason() {
    for (task, word) in [
        (json!({"jobParameters": [{"param_type": "input", "files": ["a"], "include": "("}]}), "regular expressions"),
        (json!({"pfnList": ["a^1000000000000"], "nEventsPerJob": 1}), "at most"),
        (json!({"pfnList": ["a"], "nEventsPerJob": 5}), "nEventsPerFile"),
        (json!({"pfnList": ["a"], "nGBPerJob": 5}), "sizes"),
    ] {
        let refused = plan(&params(task.clone()), Rules::V0_3, 0).expect_err(&task.to_string()).message;
        assert!(refused.contains(word), "{task}: {refused}");
    }
}

#[test]
fn in_0_3_no_output_goes_to_another_container() {
    let mut task = prun();
    task["jobParameters"][3]["container"] = "user.me.all.$JEDITASKID/".into();
    assert!(spec::files(&job(&body(&task).0, 45, 0, ""), &["output"]).all(|file| !file.contains_key("container")));
}

#[test]
fn the_cost_of_a_further_job_does_not_grow_with_the_input() {
    let fastest_job = |files: u32| {
        let names: Vec<_> = (0..files).map(|at| format!("f{at}")).collect();
        let input = |value| json!({"param_type": "input", "dataset": "in", "value": value, "files": names});
        let items = [input("${IN/L} ${SKIPEVENTS}"), input("${IN2/L}")];
        let params = params(json!({"nEventsPerFile": 2, "nEventsPerJob": 2, "jobParameters": items}));
        let (rule, _) = plan(&params, Rules::V0_4, 0).unwrap();
        let body = Body::Task(with_rule(params, Rules::V0_4, rule));
        let generator = body.generator();
        let time = |at| {
            let start = std::time::Instant::now();
            assert_eq!(generator.spec(1, at, 1, "")["jobParameters"], format!("f{at} 0 f{at}"));
            start.elapsed()
        };
        // The minimum does not depend on the machine's load.
        (files - 100..files).map(time).min().unwrap()
    };
    let (small, large) = (fastest_job(100), fastest_job(100_000));
    assert!(large < 10 * small, "{small:?} {large:?}");
}
