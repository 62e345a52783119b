//! Each accepted parameter changes what a task does, unless it is listed as having no effect.
//!
//! These tests catch a parameter that is parsed and then forgotten. The modules that use one test its exact effect.

use super::*;
use crate::job::body::{Body, uses_secrets};
use crate::job::input::tests::accepted;
use crate::job::needs::Defaults;
use crate::job::progress::BelowGoal;
use crate::job::{generate, merge, plan, steps};
use moso_queue::meta::MetaView;
use serde_json::json;
use std::collections::BTreeSet;

/// Parameters that act on other tasks or on shared limits. The tests in `tests/e2e/panda` and `calls` cover them.
const NEED_A_CLUSTER: [&str; 5] = ["runUntilClosed", "uniqueTaskName", "fixedSandbox", "noWaitParent", "framework"];

/// Places in the [`example`], as JSON pointers.
const INPUT: &str = "/jobParameters/0";
const SECOND_INPUT: &str = "/jobParameters/1";
const OUTPUT: &str = "/jobParameters/2";
const CONSTANT: &str = "/jobParameters/3";

fn example() -> Value {
    let input = |value: &str, name: &str, files: u32| {
        let file = |n: u32| {
            json!({"lfn": format!("{name}.{n}"), "dataset": format!("mc.set{}", n / 15), "fsize": 1 << 30, "events": 10,
            "lumiblocknr": n % 2})
        };
        let files: Vec<_> = (0..files).map(file).collect();
        json!({"param_type": "input", "value": value, "dataset": format!("mc.{name}"), "files": files})
    };
    json!({
        "taskName": "t", "transPath": "run", "nMaxFilesPerJob": 2, "addNthFieldToLFN": "1", "coreCount": 2,
        "memory": 100, "workDiskCount": 9_000, "cpuTime": 900, "goal": 90, "mergeOutput": true,
        "mergeSpec": {"jobParameters": "-r ."}, "buildSpec": {"archiveName": "a", "jobParameters": "-i ${IN}"},
        "jobParameters": [
            input("${IN}", "in", 24),
            input("${IN2}", "db", 60),
            {"param_type": "output", "value": "out${MIDDLENAME}.${SN}", "dataset": "mc.out"},
            {"type": "constant", "value": "${SURL} ${MAXEVENTS}"},
        ],
    })
}

/// Everything that the cluster, pilots and clients get from these parameters, except the stored map itself.
fn outcome(params: &Value) -> String {
    let params = params.as_object().unwrap();
    assert_eq!(check(params), Ok(String::new()));
    let (body, jobs, _) = match accepted(params::normalized(params.clone())) {
        Ok(accepted) => accepted,
        Err(refusal) => return refusal.message,
    };
    let (task, view) = (TaskParams::of(&body.params), MetaView::default());
    let plan = plan::of_work(&body, jobs, &Defaults::default());
    let step = |role| {
        let body = body.clone().of_step(role);
        let mut spec = steps::spec(&view, &body, None);
        spec.body.clear();
        (spec, generate::job(&body, 1, 0, "http://node"))
    };
    let steps: Vec<_> = steps::roles(&body.params).map(step).collect();
    let last = generate::job(&body, 1, jobs - 1, "http://node");
    let submission = (task.owner(), params::queue_in(&view, &task), BelowGoal::of(&task), plan::waste_limits(&body));
    let secrets = uses_secrets(&Body::Task(body.clone()));
    format!("{:?}", (jobs, &plan, steps, last, merge::groups::Limits::of(&body.params), submission, secrets))
}

fn with(params: &Value, place: &str, changes: &Value) -> Value {
    let mut params = params.clone();
    params.pointer_mut(place).unwrap().as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    params
}

/// Applies each change on its own, and asserts that these keys, and no others, have changed the outcome.
fn assert_effects<'a>(keys: impl Iterator<Item = &'a &'a str>, cases: &[(&Value, &str, Value)]) {
    let mut effective = BTreeSet::new();
    for (params, place, changes) in cases {
        let before = outcome(params);
        for (key, value) in changes.as_object().unwrap() {
            if outcome(&with(params, place, &json!({key: value}))) != before {
                effective.insert(key.as_str());
            }
        }
    }
    let keys: BTreeSet<&str> = keys.copied().collect();
    let unproven: Vec<_> = keys.symmetric_difference(&effective).collect();
    assert!(unproven.is_empty(), "no effect was shown for {unproven:?}");
}

fn each(keys: &str, value: &Value) -> Value {
    keys.split(' ').map(|key| (key, value.clone())).collect()
}

#[test]
fn each_supported_parameter_has_an_effect() {
    let texts = "taskName userName prodUserName workingGroup vo prodSourceLabel processingType campaign gshare site \
        includedSite excludedSite cloud PandaSite architecture transUses transHome transPath container_name sourceURL \
        destination";
    let numbers = "taskPriority currentPriority nFiles nEvents nEventsPerJob nMaxFilesPerJob nFilesPerMergeJob \
        nMaxFilesPerMergeJob nEventsPerMergeJob nGBPerMergeJob mergeCoreCount coreCount ramCount memory baseRamCount \
        walltime maxWalltime workDiskCount cpuTime cpuEfficiency baseWalltime maxAttempt maxFailure retryRamMax \
        scoutSuccessRate goal mergeRamCount minCpuEfficiency";
    let flags = "encJobParams writeInputToFile useSecrets noLoopingCheck useFileAsSourceLFN umNameAtEnd skipScout \
        noAutoPause disableAutoRetry disableAutoFinish useExhausted failWhenGoalUnreached respectLB orderByLB";
    let others = json!({
        "nFilesPerJob": 1, "nGBPerJob": 1.5, "addNthFieldToLFN": 2, "loopingCheck": "False", "mergeOutput": false,
        "ramUnit": "MBPerCore", "ramCountUnit": "MBFixed", "workDiskUnit": "kB", "cpuTimeUnit": "mHS06sPerEvent",
        "ipConnectivity": "http",
        "buildSpec": null, "mergeSpec": null, "log": {"value": "log.${SN}", "dataset": "mc.log"},
    });
    let task = example();
    let by_events = with(&task, "", &json!({"nEventsPerJob": 10, "outDiskCount": 5}));
    let short = with(&task, SECOND_INPUT, &json!({"nFilesPerJob": 50}));
    let bare = json!({"container_name": "image"});
    let one_input = json!({"jobParameters": [task.pointer(INPUT)]});
    let step = json!({"command": "c", "args": "a"});
    let options = json!({"containerExec": "e", "containerImage": "image"});
    let around = json!({"preprocess": step, "postprocess": step, "containerOptions": options});
    let cases = [
        (&task, "", each(texts, &json!("other"))),
        (&task, "", each(numbers, &json!("7"))),
        (&task, "", each(flags, &json!("True"))),
        (&task, "", others),
        (
            &by_events,
            "",
            json!({"nEventsPerFile": 5, "nEventsPerInputFile": 5, "outDiskCount": 9, "outDiskUnit": "kB"}),
        ),
        (&with(&by_events, "", &json!({"nFilesPerJob": 2})), "", json!({"useRealNumEvents": true})),
        (&short, "", json!({"reuseSecOnDemand": true})),
        (&with(&one_input, INPUT, &json!({"files": ["a^0", "b^1"]})), "", json!({"skipEmptyInput": true})),
        (&one_input, "", json!({"noInput": true})),
        (
            &bare,
            "",
            json!({"nJobs": 2, "pfnList": ["a", "b"], "jobParameters": [{"value": "x"}], "multiStepExec": around}),
        ),
    ];
    assert_effects(TaskParams::KEYS.iter().filter(|key| !NEED_A_CLUSTER.contains(key)), &cases);
}

#[test]
fn each_key_of_an_item_or_a_step_has_an_effect() {
    let task = example();
    let short = with(&task, SECOND_INPUT, &json!({"nFilesPerJob": 50}));
    let repeated = json!({"param_type": "input", "dataset": "mc.in", "value": "${MORE}", "files": ["x"]});
    let repeated = with(&task, CONSTANT, &repeated);
    let plain = with(&task, CONSTANT, &json!({"type": "template", "value": "x.${SN}", "dataset": "mc.x"}));
    let cases = [
        (&task, INPUT, json!({"files": ["x"], "include": "in.3", "exclude": "in.0", "offset": 1})),
        (&task, INPUT, json!({"expand": true, "random": true, "hidden": true, "padding": false})),
        (&task, SECOND_INPUT, json!({"nFilesPerJob": 1, "ratio": 0.5, "attributes": "nosplit,repeat"})),
        (&short, SECOND_INPUT, json!({"reusable": true})),
        (&task, OUTPUT, each("dataset container destination destinationSE token", &json!("other"))),
        (&task, OUTPUT, json!({"value": "x${MIDDLENAME}.${SN}", "allowNoOutput": true})),
        (&repeated, CONSTANT, json!({"type": "template"})),
        (&plain, CONSTANT, json!({"param_type": "output"})),
    ];
    assert_effects(Item::KEYS.iter(), &cases);

    let build = (&task, "/buildSpec", each("archiveName prodSourceLabel", &json!("other")));
    let merge = (&task, "/mergeSpec", each("transPath jobParameters", &json!("other")));
    assert_effects(StepParams::KEYS.iter(), &[build, merge]);
}

#[test]
fn a_parameter_without_effect_changes_nothing() {
    let task = example();
    let before = outcome(&task);
    assert!(before.starts_with("(12, "), "{before}");
    for (place, keys) in [("", WITHOUT_EFFECT), (INPUT, ITEM_WITHOUT_EFFECT)] {
        for key in keys.split(' ') {
            for value in [json!(true), json!(1), json!("other")] {
                assert_eq!(outcome(&with(&task, place, &json!({key: value}))), before, "{key}");
            }
        }
    }
}
