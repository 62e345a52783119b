use super::*;
use crate::http::reply::Refusal;

fn split_task(params: &Params) -> Result<(split::SplitRule, u32), Refusal> {
    split::plan(params, Rules::V0_3, true, 0)
}

fn params(value: Value) -> Params {
    let Value::Object(map) = value else { panic!("an object") };
    map
}

fn body(params: &Params) -> (TaskBody, u32) {
    let (split_rule, jobs) = split_task(params).unwrap();
    (TaskBody { params: params.clone(), user: "ann".into(), split_rule: Some(split_rule), ..TaskBody::default() }, jobs)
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
    assert_eq!(super::job(&body, 45, 1, "http://node:2"), job, "the log's GUID is the same each time");
    let here = TaskBody { here: true, ..body };
    assert!(
        spec::text(&super::job(&here, 45, 1, "http://node:2"), "jobParameters").contains("--sourceURL http://node:2 ")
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
fn pilots_fetch_input_files_unless_they_are_given_by_full_name() {
    let input = json!([{"param_type": "input", "dataset": "user.me.in", "files": ["a", "b"]}]);
    for (task, names) in
        [(json!({"jobParameters": input, "nFilesPerJob": 2}), "ab"), (json!({"pfnList": ["/x/a"]}), "")]
    {
        let job = job(&body(&params(task)).0, 1, 0, "");
        assert_eq!(spec::files(&job, &["input"]).map(|file| spec::text(file, "lfn")).collect::<String>(), names);
    }
}

#[test]
fn needs_are_those_of_panda() {
    // Parameters; then memory, disk, run time and attempts.
    for (task, expected) in [
        (json!({}), (2_000, 0, 0, 3)),
        (json!({"coreCount": 8}), (16_000, 0, 0, 3)),
        (json!({"coreCount": 8, "ramCount": 3_000, "ramCountUnit": "MBPerCore", "baseRamCount": 5}), (24_005, 0, 0, 3)),
        (json!({"coreCount": 8, "ramCount": 3_000, "ramUnit": "MB", "maxWalltime": 2}), (3_000, 0, 7_200, 3)),
        (json!({"workDiskCount": 7, "outDiskCount": 512, "outDiskUnit": "kBFixed", "nEvents": 3}), (2_000, 9, 0, 3)),
        (json!({"maxAttempt": 1, "maxFailure": 5, "walltime": 60}), (2_000, 0, 60, 1)),
        (json!({"maxAttempt": 10, "maxFailure": 2}), (2_000, 0, 0, 2)),
        (json!({"maxAttempt": 10, "disableAutoRetry": 1}), (2_000, 0, 0, 1)),
    ] {
        let task = params(task);
        let asked = TaskParams::of(&task);
        let found = (asked.memory_mib(), disk_mib(&body(&task).0), asked.wall_time_s(), asked.attempts(3));
        assert_eq!(found, expected, "{task:?}");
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
    let body = TaskBody { params: task, ..TaskBody::default() };
    assert_eq!(spec::text(&job(&body, 1, 7, ""), "jobParameters"), "7 1");
    let files = params(json!({"pfnList": ["a", "b", "c"], "nFiles": 2, "jobParameters": [{"value": "${IN}"}]}));
    let body = TaskBody { params: files, ..TaskBody::default() };
    assert_eq!([0, 1].map(|at| spec::text(&job(&body, 1, at, ""), "jobParameters")), ["a", "b"]);
}

#[test]
fn tasks_that_cannot_be_cut_are_refused_with_a_reason() {
    let input = |more: Value| {
        let mut item = params(json!({"param_type": "input", "dataset": "data18.x", "value": "${IN}"}));
        item.extend(params(more));
        json!({"jobParameters": [item]})
    };
    for (task, word) in [
        (input(json!({})), "data18.x"),
        (input(json!({"files": ["a"], "include": "b"})), "none of the 1 input files"),
        (input(json!({"files": ["a"], "include": "("})), "regular expressions"),
        (json!({"noInput": true, "nEvents": 1e15, "nEventsPerJob": 1}), "at most"),
        (json!({"pfnList": ["a"], "nEventsPerJob": 5}), "nEventsPerFile"),
    ] {
        let refused = split_task(&params(task.clone())).expect_err(&task.to_string()).message;
        assert!(refused.contains(word), "{task}: {refused}");
    }
    assert_eq!(split_task(&params(json!({"nJobs": -4, "nEvents": "x"}))).unwrap().1, 1);
}

#[test]
fn only_final_outputs_of_new_tasks_go_to_another_container() {
    for (rules, merges, expected) in
        [(Rules::V0_5, false, "user.me.all.45/"), (Rules::V0_5, true, ""), (Rules::V0_3, false, "")]
    {
        let mut task = prun();
        task["jobParameters"][3]["container"] = "user.me.all.$JEDITASKID/".into();
        task.insert("mergeOutput".into(), merges.into());
        let job = job(&TaskBody { rules, ..body(&task).0 }, 45, 0, "");
        let found: Vec<_> = spec::files(&job, &["output", "log"]).map(|file| spec::text(file, "container")).collect();
        assert_eq!(found, [expected, ""]);
    }
}

#[test]
fn the_cost_of_a_further_job_does_not_grow_with_the_input() {
    let fastest_job = |files: u32| {
        let names: Vec<_> = (0..files).map(|at| format!("f{at}")).collect();
        let input = |value| json!({"param_type": "input", "dataset": "in", "value": value, "files": names});
        let items = [input("${IN/L} ${SKIPEVENTS}"), input("${IN2/L}")];
        let params = params(json!({"nEventsPerFile": 2, "nEventsPerJob": 2, "jobParameters": items}));
        let split_rule = Some(split::plan(&params, Rules::V0_4, true, 0).unwrap().0);
        let body = Body::Task(TaskBody { params, split_rule, rules: Rules::V0_4, ..TaskBody::default() });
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

#[test]
fn a_negative_walltime_is_the_jobs_max_cpu_count() {
    for (walltime, expected) in [(-50_000, [50_000, 0]), (-1, [0, 0]), (60, [0, 60])] {
        let mut task = prun();
        task.insert("walltime".into(), walltime.into());
        let job = job(&body(&task).0, 45, 0, "");
        assert_eq!(["maxCpuCount", "maxWalltime"].map(|key| spec::number(&job, key)), expected);
    }
}
