use super::*;
use serde_json::json;

fn refusal(params: &Value) -> String {
    check(params.as_object().unwrap()).err().map(|refusal| refusal.message).unwrap_or_default()
}

fn item(item: Value) -> Value {
    json!({"jobParameters": Value::Array(vec![item])})
}

#[test]
fn what_does_not_parse_is_refused_by_name() {
    for (params, words) in [
        (json!({"newIdea": 1}), "newIdea"),
        (json!({"nFilesPerJob": "ten"}), "must be a number, not \"ten\""),
        (json!({"cpuTime": "inf"}), "must be a number"),
        (json!({"coreCount": 1_u64 << 40}), "at most"),
        (json!({"mergeOutput": "maybe"}), "true or false"),
        (json!({"pfnList": "a,b"}), "a list"),
        (json!({"pfnList": ["a", {"name": "b"}]}), "the key lfn"),
        (json!({"site": {"name": "Q"}}), "a list of strings"),
        (json!({"ramCountUnit": "GB", "ramCount": 2}), "GB"),
        (json!({"scoutSuccessRate": 50}), "0 to 10"),
        (json!({"log": {"value": ["log"]}}), "value in log"),
        (json!({"mergeSpec": {"jobParameters": ["x"]}}), "jobParameters in mergeSpec"),
        (item(json!("-x")), "an object"),
        (item(json!({"value": "x", "es_only": true})), "es_only in jobParameters (item 1)"),
        (item(json!({"value": "x", "param_type": "ouptut"})), "ouptut"),
        (item(json!({"value": "x", "offset": "1k"})), "offset"),
        (item(json!({"value": "x", "attributes": "repeat,manytimes"})), "nosplit, repeat or both"),
        (item(json!({"param_type": "input", "dataset": "x", "ratio": 2})), "ratio of the first input"),
    ] {
        let refused = refusal(&params);
        assert!(refused.contains(words), "{params}: {refused}");
    }
}

#[test]
fn a_count_with_a_fraction_causes_a_warning() {
    let said = |params: Value| check(params.as_object().unwrap()).unwrap();
    assert!(said(json!({"nEventsPerJob": 2.5})).contains("nEventsPerJob is rounded down from 2.5 to 2"));
    assert!(said(json!({"nFiles": " 0.5"})).contains("nFiles has no effect"));
    assert_eq!(said(json!({"nEventsPerJob": 2.0, "nEvents": "1e3", "nGBPerJob": 2.5})), "");
}

#[test]
fn values_are_accepted_as_clients_send_them() {
    let params = json!({"buildSpec": null, "mergeOutput": "False", "nGBPerJob": "MAX", "nJobs": "3", "nFiles": -1,
        "noEmail": true, "excludedSite": [], "site": "Q", "campaign": 2027, "nucleus": "", "disableAutoRetry": 1,
        "jobParameters": [{"value": "--givenPFN --writeInputToTxt IN:x"}]});
    assert_eq!(refusal(&params), "");
    let task = TaskParams::of(params.as_object().unwrap());
    assert_eq!((task.n_jobs, task.n_files, &*task.campaign), (Some(3), None, "2027"));
    assert!(task.disable_auto_retry && !task.merge_output);
}

#[test]
fn what_earlier_versions_ran_is_accepted_with_a_warning() {
    for (params, name) in [
        (json!({"log": {"value": "log", "volatile": true}}), "volatile in log"),
        (json!({"log": {"value": "log", "param_type": "logs"}}), "param_type in log"),
        (json!({"mergeSpec": {"program": "x"}}), "program in mergeSpec"),
        (json!({"buildSpec": {"site": "x"}}), "site in buildSpec"),
        (json!({"buildSpec": {"transPath": "x"}}), "transPath in buildSpec"),
        (json!({"multiStepExec": true}), "multiStepExec"),
        (item(json!({"type": "const", "value": "x"})), "type in jobParameters (item 1)"),
    ] {
        let warnings = check(params.as_object().unwrap()).unwrap();
        assert!(warnings.contains(&format!("{name} has no effect")), "{params}: {warnings}");
    }
    let params = json!({"skipScout": "yes", "jobParameters": [null]});
    assert_eq!(check(params.as_object().unwrap()).unwrap(), "");
    assert!(TaskParams::of(params.as_object().unwrap()).skip_scout);
}

#[tokio::test]
async fn the_reply_to_a_submission_has_the_warnings() {
    let caller = moso_queue::leader::rights::Principal { user: "ann".into(), operator: true, ..Default::default() };
    let task = json!({"task_parameters": {"taskName": "a", "log": {"value": "log", "volatile": true}}});
    let (_, reply) = crate::fake::Api::of(caller).post("/api/v1/task/submit", task.to_string()).await;
    assert!(reply.contains("jediTaskID") && reply.contains("volatile in log has no effect"), "{reply}");
}

#[test]
fn one_answer_has_all_reasons() {
    let params = json!({"nucleus": "X", "nJobs": "many", "newIdea": 1,
        "jobParameters": [{"value": "${IN_NOTHING}", "es_only": true}]});
    let refused = refusal(&params);
    for name in ["nucleus", "nJobs", "newIdea", "es_only", "IN_NOTHING"] {
        assert_eq!(refused.lines().filter(|line| line.contains(name)).count(), 1, "{name}: {refused}");
    }
}

#[test]
fn a_retry_cannot_change_what_is_read_only_at_submission() {
    let old = TaskParams::default();
    assert_eq!(check_change(&old, &TaskParams { core_count: 2, ..old.clone() }), Ok(()));
    let refused = check_change(&old, &TaskParams { use_exhausted: true, ..old.clone() }).unwrap_err();
    assert!(refused.message.contains("useExhausted"));
    let renamed = TaskParams { add_nth_field_to_lfn: "2".into(), use_file_as_source_lfn: true, ..old.clone() };
    assert_eq!(check_change(&old, &renamed).unwrap_err().message.lines().count(), 2);
}

#[test]
fn a_retry_keeps_the_planned_parameters_and_names_those_that_differ() {
    let map = |value: Value| value.as_object().unwrap().clone();
    let old = map(json!({"goal": 90}));
    for name in PLANNED {
        let value = if matches!(name, "goal" | "retryRamMax") { json!(50) } else { json!(true) };
        let mut new = old.clone();
        new.insert(name.into(), value);
        assert!(keep_planned(&old, &mut new).contains(&format!("Changing {name} has no effect")), "{name}");
        assert_eq!(new, old);
    }
    let mut same = map(json!({"goal": "90.0", "skipScout": false, "coreCount": 2}));
    assert_eq!(keep_planned(&old, &mut same), "");
    assert_eq!(same, map(json!({"goal": 90, "coreCount": 2})));
}

/// The names in the first column of the tables under a heading of the manual.
fn documented(heading: &str) -> Vec<&'static str> {
    let page = concat!(include_str!("../../../docs/parameters.md"), include_str!("../../../docs/other-parameters.md"));
    let section = page.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let cells = section.lines().filter_map(|line| line.strip_prefix('|')?.split('|').next());
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect()
}

#[test]
fn the_manual_lists_each_parameter_once() {
    let without_effect: Vec<_> = WITHOUT_EFFECT.split(' ').chain(ITEM_WITHOUT_EFFECT.split(' ')).collect();
    let refused: Vec<_> = REFUSED.iter().flat_map(|(names, _)| names.split(' ')).collect();
    let all = [TaskParams::KEYS, &without_effect[..], &refused[..]].concat();
    assert_eq!(all.iter().collect::<std::collections::BTreeSet<_>>().len(), all.len());
    for (heading, mut names) in [
        ("Supported parameters", TaskParams::KEYS.to_vec()),
        ("Keys of an item", Item::KEYS.to_vec()),
        ("Keys of a step", StepParams::KEYS.to_vec()),
        ("Parameters without effect", without_effect),
        ("Refused parameters", refused),
    ] {
        let mut listed = documented(heading);
        listed.sort_unstable();
        names.sort_unstable();
        assert_eq!(listed, names, "{heading}");
    }
}

#[test]
fn maps_in_the_style_of_atlas_and_epic_are_accepted() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/e2e/panda/production/maps");
    for name in ["generation", "simulation", "pileup", "merge", "derivation", "epic"] {
        let map = serde_json::from_slice(&std::fs::read(format!("{directory}/{name}.json")).unwrap()).unwrap();
        assert_eq!(refusal(&map), "", "{name}");
    }
}

#[test]
fn a_refused_feature_gets_no_advice_about_its_placeholders() {
    let said = refusal(&json!({"segmentedWork": true, "jobParameters": [{"value": "${SEGMENT_ID}"}]}));
    assert!(said.contains("iDDS") && !said.contains("SEGMENT_ID"), "{said}");
}

#[moso_needs::needs(jedi)]
#[test]
fn each_key_in_pandas_source_is_obeyed_harmless_or_refused() {
    let found = crate::job::input::jedi_tests::ask_panda("keys.py", &Value::Null);
    for (kind, least, obeyed, harmless) in
        [("task", 200, TaskParams::KEYS, WITHOUT_EFFECT), ("item", 30, Item::KEYS, ITEM_WITHOUT_EFFECT)]
    {
        let mut keys: Vec<&str> = found[kind].as_array().unwrap().iter().filter_map(Value::as_str).collect();
        assert!(keys.len() >= least, "{keys:?}");
        // The data carousel looks for this key of an item in the task, where no client puts it.
        keys.retain(|&key| key != "expand");
        keys.retain(|key| {
            !obeyed.contains(key) && !has(harmless, key) && REFUSED.iter().all(|(names, _)| !has(names, key))
        });
        assert!(keys.is_empty(), "unclassified keys of a {kind}: {keys:?}");
    }
}
