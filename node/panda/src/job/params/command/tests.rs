use crate::job::input::tests::accepted;
use crate::job::{check, generate, params, spec};
use serde_json::{Value, json};

fn task(kind: &str, line: &str, items: &[Value]) -> Value {
    json!({"processingType": kind, "cliParams": line, "jobParameters": items, "noInput": true, "nEvents": 6,
        "nEventsPerJob": 3})
}

fn seed(offset: i64) -> Value {
    json!({"param_type": "pseudo_input", "dataset": "seq_number", "value": "${SEQNUMBER}", "offset": offset})
}

fn reply(task: &Value) -> String {
    check::check(task.as_object().unwrap()).unwrap_or_else(|refusal| refusal.message)
}

fn second_job(task: &Value) -> String {
    let params = params::normalized(task.as_object().unwrap().clone());
    assert_eq!(params::normalized(params.clone()), params, "stored parameters can be submitted again");
    check::check(&params).unwrap();
    spec::text(&generate::job(&accepted(params).unwrap().0, 7, 1, ""), "jobParameters")
}

#[test]
fn each_number_counts_from_its_own_base() {
    let event = json!({"param_type": "number", "value": "${FIRSTEVENT}", "offset": 100});
    for (line, items, expected) in [
        ("%RNDM:123 %RNDM=456%", vec![seed(123); 2], "125 458"),
        ("%RNDM:9 %RNDM:0 %RNDM:9", vec![seed(9); 3], "11 2 11"),
        ("%RNDM:0 %RNDM:9", vec![seed(0); 2], "2 11"),
        ("%FIRSTEVENT:100 %FIRSTEVENT:0", vec![event; 2], "104 4"),
        ("%RNDM:1 %RNDM:5", vec![seed(1), seed(70)], "3 72"),
        ("script.py", vec![seed(1); 2], "3 3"),
    ] {
        let task = task("run", line, &items);
        assert_eq!(second_job(&task), expected, "{line}");
        assert!(reply(&task).trim().lines().all(|said| said.contains("starts at")), "{line}");
    }
}

#[test]
fn the_reply_names_the_first_number_if_the_user_has_typed_a_base() {
    let said = |line, item| reply(&task("run", line, &[item]));
    assert_eq!(
        said("%RNDM:100", seed(100)),
        "\nthe placeholder %RNDM:100 starts at 101: as in PanDA, the first job gets the base plus 1"
    );
    let event = json!({"param_type": "number", "value": "${FIRSTEVENT}", "offset": 100});
    assert!(said("%FIRSTEVENT=100", event).contains("%FIRSTEVENT:100 starts at 101"));
    for (line, offset) in [("%RNDM:0", 0), ("script.py", 100), ("%RNDM:100", 500)] {
        assert_eq!(said(line, seed(offset)), "", "{line}");
    }
}

#[test]
fn bases_that_cannot_be_restored_are_reported() {
    let said = |line| reply(&task("run", line, &[seed(1), seed(1)]));
    assert!(said("%RNDM:1 %RNDM:5 %RNDM:9").contains("cannot accept the placeholder %RNDM"));
}

#[test]
fn a_number_without_a_base_is_filled_in_or_causes_a_warning() {
    for (kind, value, expected) in [
        ("athena-trf", "s%3D%25RNDM%20%25FIRSTEVENT", "s%3D2%204"),
        ("athena-trf", "%25RNDM%3Dx", "%25RNDM%3Dx"),
        ("run", "%25RNDM", "%25RNDM"),
    ] {
        let task = task(kind, "", &[json!({"type": "constant", "value": value})]);
        assert_eq!(second_job(&task), expected);
        assert_eq!(reply(&task).contains("write %RNDM:0"), value == expected, "{value}");
    }
}

#[test]
fn every_job_gets_the_named_database_release() {
    let input =
        |dataset| [json!({"param_type": "input", "value": super::DATABASE, "dataset": dataset, "files": ["a", "ab"]})];
    for line in ["--trf \"x db=%DB:ddo.1:a\"", "--dbRelease ddo.1:a --noBuild"] {
        assert_eq!(second_job(&task("run", line, &input("ddo.1"))), "--dbrFile=a");
    }
    assert!(reply(&task("run", "", &input("DBR_LATEST"))).contains("replace LATEST"));
}
