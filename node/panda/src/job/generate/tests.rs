use super::*;
use crate::job::input::tests::accepted;

fn params(value: Value) -> Params {
    serde_json::from_value(value).unwrap()
}

fn body(params: &Params) -> (TaskBody, u32) {
    accepted(params.clone()).map(|(body, jobs, _)| (body, jobs)).unwrap()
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
fn a_negative_walltime_is_the_jobs_max_cpu_count() {
    for (walltime, expected) in [(-50_000, [50_000, 0]), (-1, [0, 0]), (60, [0, 60])] {
        let mut task = prun();
        task.insert("walltime".into(), walltime.into());
        let job = job(&body(&task).0, 45, 0, "");
        assert_eq!(["maxCpuCount", "maxWalltime"].map(|key| spec::number(&job, key)), expected);
    }
}

#[test]
fn only_final_outputs_go_to_another_container() {
    for (merges, expected) in [(false, "user.me.all.45/"), (true, "")] {
        let mut task = prun();
        task["jobParameters"][3]["container"] = "user.me.all.$JEDITASKID/".into();
        task.insert("mergeOutput".into(), merges.into());
        let job = job(&body(&task).0, 45, 0, "");
        let found: Vec<_> = spec::files(&job, &["output", "log"]).map(|file| spec::text(file, "container")).collect();
        assert_eq!(found, [expected, ""]);
    }
}
