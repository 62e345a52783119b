mod accepted;

pub use accepted::{plan, plan_with, with_rule};

use super::*;
use crate::OldTasks;
use moso_panda::foreign::Foreign as _;
use moso_panda::job::body::Body;
use moso_panda::job::keys::{self, Leased};
use moso_panda::job::merge::{Finished, Unmerged};
use moso_panda::job::{generate, spec};
use serde_json::json;

pub fn object(value: Value) -> Params {
    serde_json::from_value(value).unwrap()
}

fn read(stored: &Value) -> Option<Body> {
    Body::read(stored.to_string().as_bytes(), |fields| OldTasks.decode(fields))
}

fn body(params: Value, rules: Rules) -> TaskBody {
    with_rule(object(params), rules, SplitRule::default())
}

fn for_pilot(spec: &Spec) -> Value {
    keys::of(&Leased { job: 1, attempt: 1, sent: 0, spec, endpoint: "DISK" }).into()
}

#[test]
fn a_stored_body_keeps_its_fields() {
    let cut = json!({"files": 3, "events": 0, "events_in": 0, "bytes": 9, "added": [4], "shares_secondary": true,
        "resplits": [{"after": 4, "jobs": [[0, 1]], "files": 1, "bytes": 2}]});
    for own in [
        json!({}),
        json!({"task": 7, "positions": [[3, 5], [9, 10]], "earlier": 2, "role": Role::Merge}),
        json!({"rules": "current", "cut": cut, "follows": true, "parent": 5, "wrapper": "w"}),
    ] {
        let mut task = object(json!({"params": {"a": 1}, "user": "ann", "site": "Q", "here": false}));
        task.extend(object(own));
        let stored = json!({"panda": 1, "task": task});
        assert_eq!(serde_json::from_slice::<Value>(&read(&stored).unwrap().write()).unwrap(), stored);
    }
    assert_eq!(read(&json!({"panda": 1, "task": {"params": {}, "user": "", "site": "", "rules": "other"}})), None);
}

#[test]
fn long_parameters_are_found_by_their_hash() {
    let stored = json!({"panda": 1, "task": {"params": {"$file": "ab12"}, "user": "ann", "site": "Q"}});
    assert!(matches!(read(&stored), Some(Body::Task(body)) if body.params == object(json!({"$blob": "params/ab12"}))));
}

#[test]
fn a_later_part_continues_the_positions_and_attempts_of_its_task() {
    let params = object(json!({"jobParameters": [{"param_type": "output", "value": "$JEDITASKID.${SN}.root"}]}));
    let old = Old { task: Some(7), positions: vec![(3, 5), (9, 10)], earlier: 2, ..Old::default() };
    let body = Body::Task(old.into_body(TaskBody { params, ..TaskBody::default() }));
    let names = [0, 1, 2].map(|index| spec::text(&body.spec(99, index, 1, ""), "jobParameters"));
    assert_eq!(names, ["7.000004.root.3", "7.000005.root.3", "7.000010.root.3"]);
}

#[test]
fn a_task_of_0_3_keeps_its_arguments_names_and_seeds() {
    let items = json!([
        {"type": "template", "param_type": "input", "value": "${EVNT}", "hidden": true,
         "dataset": "mc:mc.601.tt_tid07_00/", "files": ["a.1", "b.2", "c.3", "d.4"]},
        {"type": "template", "param_type": "pseudo_input", "value": "${SEQNUMBER}", "dataset": "seq_number", "offset": 500},
        {"type": "constant", "value": "${SEQNUMBER} ${SEQNUMBER/M[100*#]} ${SN} ${IN/L/S} ${IN/F} ${FIRSTEVENT}"},
        {"type": "template", "param_type": "output", "value": "--out=E._${SN}.root", "dataset": "mc.out", "offset": 1_000},
    ]);
    let params = json!({"transPath": "run", "nFilesPerJob": 2, "nEventsPerFile": 10, "transHome": "Ath-23.6",
        "jobParameters": items});
    let stored = json!({"panda": 1, "task": {"params": params, "user": "ann", "site": "Q", "here": false,
        "cut": {"files": 2, "events": 0, "events_in": 10}}});
    let job = for_pilot(&read(&stored).unwrap().spec(7, 1, 2, ""));
    assert_eq!(job["jobPars"], "502 2 2 000002 c.3,d.4 c.3,d.4 21 --out=E._000002.root.2");
    assert_eq!([&job["outFiles"], &job["homepackage"]], ["--out=E._000002.root.2", "Ath-23.6"]);

    let shell = body(json!({"jobParameters": [{"value": "${HOME}"}]}), Rules::V0_3);
    assert_eq!(check::problems(&shell, 2), ["the placeholder ${HOME} has no value in this task: remove it"]);
}

#[test]
fn in_0_3_a_token_does_not_override_the_destination() {
    for (item, expected) in [
        (json!({"destinationSE": "OWN"}), "OWN"),
        (json!({"token": "dst:FAR", "destination": "OWN"}), "OWN"),
        (json!({"token": "DISK,dst:FAR/TAPE"}), "TASK"),
        (json!({"token": "local"}), "TASK"),
        (json!({"destination": "local"}), "local"),
    ] {
        let task = body(json!({"destination": "TASK", "log": item}), Rules::V0_3);
        assert_eq!(generate::job(&task, 1, 0, "")["Files"][0]["destinationSE"], expected, "{item}");
        assert_eq!(destination::all(&task), [expected, "TASK"], "{item}");
    }
}

#[test]
fn in_0_3_patterns_do_not_match_the_outputs_of_later_attempts() {
    let (item, files) = (object(json!({"include": r"\.root$"})), ["a.root", "b.root.2"].map(Value::from));
    let chosen = |rules| split::chosen_of(&item, rules, files.iter().collect()).unwrap().len();
    assert_eq!([Rules::V0_3, Rules::V0_4].map(chosen), [1, 2]);
}

#[test]
fn only_a_task_of_0_4_gets_stamps_after_a_restore() {
    let needs = |rules| Body::Task(body(json!({}), rules)).needs_stamp(Some(5));
    assert_eq!([Rules::V0_3, Rules::V0_4].map(needs), [false, true]);
}

#[test]
fn the_wrapper_merges_the_same_files_under_both_rules() {
    let params = json!({"transPath": "sim", "coreCount": 8, "mergeOutput": true,
        "mergeSpec": {"jobParameters": "-r . ${TRN_OUTPUT:OUTPUT} ${TRN_LOG:LOG}"},
        "jobParameters": [{"type": "template", "param_type": "output", "dataset": "mc.h", "value": "h.${SN}.root"}]});
    for rules in [Rules::V0_3, Rules::V0_4] {
        let work = body(params.clone(), rules);
        let finished = |position| -> Finished {
            let job = generate::job(&work, 1, position, "");
            let files: Params =
                spec::files(&job, &["output"]).map(|file| (spec::text(file, "lfn"), json!({}))).collect();
            (job, object(json!({"job_output_report": files})))
        };
        let step = work.clone().of_step(Role::Merge);
        let mut job = generate::job(&step, 1, 0, "");
        Unmerged::of(&step.params, &[finished(0), finished(1)]).add_to(&mut job);
        let expected = "-r . --merge \"{'h.000001.root': ['panda.um.h.000001.root', 'panda.um.h.000002.root']}\"";
        assert_eq!(job["jobParameters"], expected);
        assert_eq!((spec::count(&job, "coreCount"), spec::files(&job, &["input"]).count()), (1, 2));
    }
}

#[test]
fn in_0_3_a_pilot_gets_no_steps_around_a_container() {
    let params = json!({"container_name": "alpine", "jobParameters": [{"type": "constant", "value": "-p true"}],
        "multiStepExec": {"preprocess": {"command": "${TRF}", "args": "--preprocess ${TRF_ARGS}"}}});
    let job = for_pilot(&generate::job(&body(params, Rules::V0_3), 7, 0, ""));
    assert_eq!((&job["jobPars"], job.get("preprocess")), (&json!("-p true"), None));
}

#[test]
fn a_leased_job_is_kept_from_running_outside_its_image() {
    let image = json!({"container_name": "alpine"});
    // `None` is a refusal. A number says how often the wrapper is told to check.
    for (params, rules, types, expected) in [
        (&json!({}), Rules::V0_3, "", Some(0)),
        (&image, Rules::V0_3, "", Some(1)),
        (&image, Rules::V0_3, "docker:wrapper", Some(0)),
        (&image, Rules::V0_3, "docker:wrapper;apptainer:pilot", Some(1)),
        (&json!({"container_name": "alpine", "transPath": "own"}), Rules::V0_3, "", Some(0)),
        (&image, Rules::V0_4, "", None),
        (&image, Rules::V0_4, "apptainer:pilot", Some(1)),
    ] {
        let body = Body::Task(body(params.clone(), rules));
        let (data, mut job) = (json!({"container_type": types}), body.spec(7, 0, 1, ""));
        let guarded = wrapper::guard_image(&mut job, &body, Queue { name: "Q", data: data.as_object() });
        let checks = guarded.ok().map(|()| spec::text(&job, "jobParameters").matches("--requireImage").count());
        assert_eq!(checks, expected, "{params} at {types:?} under {rules:?}");
    }
}

#[test]
fn what_the_rules_would_ignore_is_refused() {
    let item = |item: Value| json!({"jobParameters": [item]});
    for (params, words) in [
        (json!({"cloud": "WORLD"}), "earlier version"),
        (json!({"buildSpec": {"archiveName": "x"}, "transPath": "x"}), "--noBuild"),
        (json!({"buildSpec": {"jobParameters": "-r . --useRootCore"}}), "--useRootCore"),
        (json!({"mergeOutput": true, "mergeSpec": {"transPath": "x"}}), "mergeSpec"),
        (json!({"architecture": "#x86_64&nvidia"}), "--site"),
        (json!({"processingType": "panda-client-2.2.0-jedi-athena-trf"}), "prun"),
        (item(json!({"value": "--fileToSave=a:b"})), "--fileToSave"),
        (item(json!({"value": "x", "random": true})), "earlier version"),
    ] {
        let refused = check::check(&object(params.clone()), Rules::V0_3).unwrap_err().message;
        assert!(refused.contains(words), "{params}: {refused}");
    }
    assert_eq!(check::check(&object(json!({"cloud": "WORLD"})), Rules::V0_4), Ok(String::new()));
    assert!(check::check(&object(json!({"mergeRamCount": 9})), Rules::V0_4).is_err());
}
