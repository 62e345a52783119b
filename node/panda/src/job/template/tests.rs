use crate::job::body::{Body, TaskBody};
use crate::job::input::tests::accepted;
use crate::job::spec::{self, Role, Spec};
use crate::job::{generate, keys};
use serde_json::{Value, json};

/// The body of a new task, or the problems of its templates.
pub fn accept(params: &Value) -> Result<TaskBody, String> {
    accepted(params.as_object().unwrap().clone()).map(|(body, ..)| body).map_err(|refusal| refusal.message)
}

pub fn arguments(job: &Spec) -> String {
    spec::text(job, "jobParameters")
}

pub fn output_names(job: &Spec) -> Vec<String> {
    spec::files(job, &["output", "log"]).map(|file| spec::text(file, "lfn")).collect()
}

fn with(mut map: Value, more: Value) -> Value {
    map.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    map
}

/// A task of two jobs, of which the second reads the files `c.3` and `d.4` of the stream `EVNT`.
fn task(items: &[Value], more: Value) -> Value {
    let mut all = vec![json!({"type": "template", "param_type": "input", "value": "${EVNT}", "hidden": true,
        "dataset": "mc:mc.601.tt_tid07_00/", "files": ["a.1", "b.2", "c.3", "d.4"]})];
    all.extend_from_slice(items);
    with(json!({"transPath": "run", "nFilesPerJob": 2, "nEventsPerFile": 10, "jobParameters": all}), more)
}

fn constant(value: &str) -> Value {
    json!({"type": "constant", "value": value})
}

fn output(value: &str) -> Value {
    json!({"type": "template", "param_type": "output", "value": value, "dataset": "mc.out"})
}

fn hidden(item: Value) -> Value {
    with(item, json!({"hidden": true}))
}

fn second_job(params: &Value, attempt: u32) -> Spec {
    Body::Task(accept(params).unwrap()).spec(7, 1, attempt, "http://node")
}

fn for_pilot(spec: &Spec) -> Value {
    keys::of(&keys::Leased { job: 1, attempt: 1, sent: 0, spec, endpoint: "DISK" }).into()
}

#[test]
fn each_form_of_a_placeholder_is_obeyed() {
    let secondary = json!({"type": "template", "param_type": "input", "value": "--low=${IN_LOW/L}", "hidden": true,
        "dataset": "mc.low", "files": ["x", "y"], "nFilesPerJob": 1});
    for (value, expected) in [
        ("${EVNT} ${IN/L} ${EVNT/E}", "c.3,d.4 c.3,d.4 c.3,d.4"),
        ("${EVNT/L/S} ${EVNT/L/A} ${EVNT/T}", "c.3 d.4 'c.3','d.4' ['c.3', 'd.4']"),
        ("${IN_LOW,EVNT/L} @${IN_LOW/F}", "y,c.3,d.4 @tmpin_mc.low"),
        ("${SN} ${SN/P} ${SN:03d} ${SEQNUMBER/M[(100*(#-1))+1]}", "2 000002 002 101"),
        ("${FIRSTEVENT} ${SKIPEVENTS} ${MAXEVENTS} ${ATTEMPTNR}", "21 0 -1 3"),
        ("$JEDITASKID ${TASKID} %25CORE_NUMBER ${SURL}", "7 7 1 http://node"),
        ("${HOME}/é ${A:-${SN}} ${} 5% ${", "${HOME}/é ${A:-2} ${} 5% ${"),
    ] {
        assert_eq!(arguments(&second_job(&task(&[secondary.clone(), constant(value)], json!({})), 3)), expected);
    }
}

#[test]
fn offsets_hold_for_the_whole_task() {
    let number = |value: &str, offset: u32| json!({"type": "template", "param_type": "number", "value": value, "offset": offset});
    let items = [
        json!({"type": "template", "param_type": "pseudo_input", "value": "${SEQNUMBER}", "dataset": "seq_number",
            "offset": "500", "hidden": true}),
        number("${RNDMSEED}", 30),
        hidden(number("${RNDMSEED}", 70)),
        hidden(number("${FIRSTEVENT}", 9_000)),
        with(output("--out='E._${SN}.root'"), json!({"offset": 1_000})),
        constant("${SEQNUMBER} ${RNDMSEED} ${FIRSTEVENT} ${SN} ${LOG0}"),
    ];
    let job = second_job(&task(&items, json!({"log": {"value": "log.${SN}.tgz", "dataset": "mc.log"}})), 1);
    assert_eq!(arguments(&job), "32 --out='E._001002.root' 502 72 9021 1002 log.000002.tgz");
    assert_eq!(output_names(&job), ["E._001002.root", "log.000002.tgz"]);
}

#[test]
fn arguments_follow_the_names_of_outputs_through_retries_and_merging() {
    let items = [hidden(output("u.${SN}.a=b")), constant(">${OUTPUT0}; %3Eu.${SN}.a=b; 'u.${SN/P}.a=b' u.${SN}.a=b2")];
    for (merges, attempt, name) in
        [(false, 1, "u.000002.a=b"), (false, 2, "u.000002.a=b.2"), (true, 2, "panda.um.u.000002.a=b.2")]
    {
        let job = second_job(&task(&items, json!({"mergeOutput": merges})), attempt);
        assert_eq!(output_names(&job), [name]);
        assert_eq!(arguments(&job), format!(">{name}; %3E{name}; '{name}' u.2.a=b2"));
    }
    // ATLAS's derivations put the name of each format before the name that they are given.
    let items = [hidden(output("--phys=DAOD_PHYS.5._${SN}.root.1")), constant("--out=5._${SN/P}.root.1 --n=1")];
    let job = second_job(&task(&items, json!({})), 2);
    assert_eq!(output_names(&job), ["DAOD_PHYS.5._000002.root.2"]);
    assert_eq!(arguments(&job), "--out=5._000002.root.2 --n=1");
}

#[test]
fn a_merge_job_has_streams_of_unmerged_files() {
    let params = json!({"transPath": "merge", "jobParameters": [hidden(output("m.${SN}.root")),
        constant("${TRN_OUTPUT0/L/S} ${OUTPUT0} ${TRN_OUTPUT:OUTPUT}")]});
    assert!(accept(&params).unwrap_err().contains("${TRN_OUTPUT0/L/S}"), "other jobs have no such streams");
    let (params, streams) =
        (params.as_object().unwrap().clone(), vec![("TRN_OUTPUT0".into(), vec!["a".into(), "b".into()])]);
    let body = TaskBody { params, streams, role: Role::Merge, ..accept(&json!({})).unwrap() };
    assert_eq!(arguments(&generate::job(&body, 1, 0, "")), "a b m.000001.root a,b:m.000001.root");
}

#[test]
fn pilots_get_list_files_encoded_arguments_and_the_release() {
    let list = json!("tmpin_mc.601.tt_tid07_00:c.3,d.4");
    for (value, more, key, expected) in [
        ("x", json!({}), "writeToFile", Value::Null),
        ("x", json!({"writeInputToFile": true}), "writeToFile", list.clone()),
        ("${IN/F}", json!({}), "writeToFile", list),
        ("${IN}", json!({"encJobParams": true}), "jobPars", json!("Yy4zLGQuNA==")),
        ("x", json!({"transHome": "AthGeneration-23.6.1"}), "homepackage", json!("AthGeneration/23.6.1")),
        ("x", json!({"transHome": "Analysis-Base_25.2-1"}), "homepackage", json!("Analysis-Base_25.2-1")),
    ] {
        assert_eq!(for_pilot(&second_job(&task(&[constant(value)], more), 1))[key], expected, "{key}");
    }
}

#[test]
fn middle_names_come_from_the_input() {
    let items = [output("u${MIDDLENAME}._${SN}")];
    for (more, expected) in [
        (json!({}), "u._000002"),
        (json!({"addNthFieldToLFN": "3,2"}), "u.tt.601._000002"),
        (json!({"addNthFieldToLFN": "2,9"}), "u._000002"),
        (json!({"addNthFieldToLFN": 2, "useFileAsSourceLFN": true}), "u.2._000002"),
    ] {
        assert_eq!(output_names(&second_job(&task(&items, more), 1)), [expected]);
    }
    let merged = accept(&task(&items, json!({"addNthFieldToLFN": "2", "mergeOutput": true}))).unwrap();
    assert_eq!(output_names(&generate::job(&merged.of_step(Role::Merge), 1, 0, "")), ["u.601._000001"]);
}

#[test]
fn all_problems_of_a_template_are_named_at_once() {
    let wrong = ["${INPUT}", "${EVNT/X}", "${EVNT,NONE/L}", "${EVNT[0:1]}", "${OUTPUT9}", "${SN/M[#/2]}", "${LIB}"];
    let twice = output("t${MIDDLENAME}.${SN}");
    let items = [constant(&wrong.concat()), output("o.${HOME}.${SN}"), output("-o x.${SN}"), twice.clone(), twice];
    let more = json!({"addNthFieldToLFN": "1", "useFileAsSourceLFN": true, "mergeOutput": true, "encJobParams": true,
        "transPath": null});
    let problems = accept(&task(&items, more)).unwrap_err();
    for word in wrong.into_iter().chain(["${HOME}", "OPTION=NAME", "two outputs", "encJobParams"]) {
        assert!(problems.contains(word), "{word}: {problems}");
    }
    let listed =
        json!({"pfnList": ["a"], "addNthFieldToLFN": "0", "jobParameters": [constant("${FIRSTEVENT} ${IN/F}")]});
    assert_eq!(accept(&listed).unwrap_err().lines().count(), 3);
}

#[test]
fn names_that_jobs_could_share_are_refused() {
    let by_events = || json!({"nEventsPerJob": 5});
    for (name, more, is_refused) in [
        ("out.$JEDITASKID", json!({}), true),
        ("out", json!({"nFilesPerJob": 4}), false),
        ("regex|^out", json!({}), false),
        ("out.${SEQNUMBER/M[2*#]}", json!({}), false),
        ("out.${SEQNUMBER/M[0*#]}", json!({}), true),
        ("${IN}.out", json!({"nFilesPerJob": 1}), false),
        ("${IN}.out", by_events(), true),
        ("${FIRSTEVENT}.out", json!({}), false),
        ("${FIRSTEVENT}.out", json!({"mergeOutput": true}), true),
        ("${SKIPEVENTS}.out", by_events(), true),
        ("${IN}.${SKIPEVENTS}.out", by_events(), false),
    ] {
        let problems = accept(&task(&[output(name), constant("${SKIPEVENTS}")], more)).err();
        assert_eq!(problems.map(|text| text.contains("same file")), is_refused.then_some(true), "{name}");
    }
}

#[test]
fn a_retry_keeps_the_number_that_tells_jobs_apart() {
    for (name, expected) in [
        ("out.${SN}", "out.000002.3"),
        ("out.${RNDMSEED}00", "out.200.3"),
        ("out.${FIRSTEVENT}", "out.21.3"),
        ("out.${SN}.1", "out.000002.3"),
    ] {
        let job = second_job(&task(&[output(name)], json!({})), 3);
        assert_eq!(output_names(&job), [expected]);
        assert_eq!(arguments(&job), expected);
    }
}

#[test]
fn malformed_placeholders_do_not_reach_the_shell() {
    for (value, words) in
        [("${SKIPEVENTS}_${SEQNUMBER", "not closed"), ("${RNDMSEED:05d}", "width"), ("${SN:4d}", "width")]
    {
        assert!(accept(&task(&[constant(value)], json!({}))).unwrap_err().contains(words), "{value}");
    }
    assert!(accept(&task(&[constant("${SN:-1} ${HOME:1} ${HOME")], json!({}))).is_ok());
}

#[test]
fn an_output_is_optional_only_if_its_flag_is_on() {
    for (flag, expected) in [(true, "o.000002 --allowNoOutput=o.000002"), (false, "o.000002")] {
        let item = with(output("o.${SN}"), json!({"allowNoOutput": flag, "padding": false}));
        assert_eq!(arguments(&second_job(&task(&[item], json!({"transPath": null})), 1)), expected);
    }
}

#[test]
fn each_sequence_keeps_its_own_offset() {
    let sequence =
        json!({"type": "template", "param_type": "pseudo_input", "value": "${SEQNUMBER}", "dataset": "seq_number"});
    let items = [100, 500, 0].map(|offset: u32| with(sequence.clone(), json!({"offset": offset})));
    assert_eq!(arguments(&second_job(&task(&items, json!({})), 1)), "102 502 102");
}

#[test]
fn a_stored_task_that_cannot_keep_samples_apart_gets_no_second_one() {
    let item = with(output("o.${SN}"), json!({"dataset": "mc.out${MIDDLENAME}"}));
    let more = json!({"addNthFieldToLFN": "1", "useFileAsSourceLFN": true, "mergeOutput": true});
    let stored = TaskBody { merges_by_sample: false, ..accept(&task(&[item], more)).unwrap() };
    let problems = super::check(&stored, 2).concat();
    assert!(problems.contains("would be merged into one file"), "{problems}");
}
