//! Compares the jobs of random templates with those that PanDA's own code makes.
//!
//! The templates avoid only the differences that `docs/templates.md` lists.

use super::tests::{accept, arguments, output_names};
use crate::job::generate;
use moso_needs::needs;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use std::process::Command;

const TEMPLATES: u64 = 400;
const JOBS: u32 = 5;

fn pick<'a>(rng: &mut StdRng, choices: &[&'a str]) -> &'a str {
    choices.choose(rng).copied().unwrap()
}

fn formula(rng: &mut StdRng, depth: u32) -> String {
    match rng.random_range(0..if depth == 0 { 2 } else { 6 }) {
        0 => "#".to_owned(),
        1 => rng.random_range(0..20_u32).to_string(),
        2 => format!("{}({})", pick(rng, &["", "-"]), formula(rng, depth - 1)),
        3 => format!("{}*{}", formula(rng, depth - 1), rng.random_range(0..20_u32)),
        _ => format!("{}{}{}", formula(rng, depth - 1), pick(rng, &["+", "-", " - "]), formula(rng, depth - 1)),
    }
}

fn word(rng: &mut StdRng, primary: &str) -> String {
    let streams = [primary, "IN_PILEUP", "OUTPUT0", "LOG0"];
    let form = pick(rng, &["/L", "/L/S", "/L/A", "/L/A/S", "/S/L", "/T", "/E"]);
    let numbers = ["SN", "SN/P", "SEQNUMBER", "RNDMSEED", "FIRSTEVENT", "SKIPEVENTS", "MAXEVENTS", "ATTEMPTNR", "SURL"];
    let inner = match rng.random_range(0..8) {
        0 => format!("{}{form}", pick(rng, &streams)),
        1 => format!("{},{}{form}", pick(rng, &streams), pick(rng, &streams)),
        2 => format!("{}/F", pick(rng, &streams[..2])),
        3 => pick(rng, &streams[1..]).to_owned(),
        4 => format!("SEQNUMBER/M[{}]", formula(rng, 4)),
        5 => pick(rng, &["HOME", "PATH/a/b", "list[0]", "DIR:-${SN}", "SEQNUMBER/T"]).to_owned(),
        _ => pick(rng, &numbers).to_owned(),
    };
    format!("{}${{{inner}}}{}", pick(rng, &["", "--x=", "@", "é%20", "$"]), pick(rng, &["", " ", ";", "}"]))
}

/// An item that may have an offset.
fn item(rng: &mut StdRng, kind: &str, value: &str, dataset: Option<&str>) -> Value {
    let mut item = json!({"type": "template", "param_type": kind, "value": value});
    if rng.random_bool(0.7) {
        item["offset"] = rng.random_range(0..1_200_000_u32).into();
    }
    if let Some(dataset) = dataset {
        item["dataset"] = dataset.into();
        item["hidden"] = (kind != "log" && rng.random_bool(0.3)).into();
    }
    item
}

/// One job of a random task, in the form that `jedi.py` reads.
fn case(seed: u64) -> Value {
    let rng = &mut StdRng::seed_from_u64(seed);
    let primary = pick(rng, &["IN", "IN_HITS", "EVNT"]);
    let (per_job, events) = (rng.random_range(1..4_usize), rng.random_range(1..500_u32));
    let files = |kind: &str, count: usize| (0..count).map(|n| format!("{kind}._{n:04}.root")).collect::<Vec<_>>();
    let (signal, pileup) = (files("E", per_job * JOBS as usize), files("P", JOBS as usize));
    let mut items = vec![
        json!({"type": "template", "param_type": "input", "value": format!("--in=${{{primary}/L}}"),
            "dataset": "mc:mc.signal/", "files": signal, "hidden": rng.random_bool(0.5)}),
        json!({"type": "template", "param_type": "input", "value": "--pileup=${IN_PILEUP/L}", "dataset": "mc.pileup",
            "files": pileup, "nFilesPerJob": 1}),
        item(rng, "pseudo_input", "--job=${SEQNUMBER}", Some("seq_number")),
        item(rng, "pseudo_input", "--again=${SEQNUMBER}", Some("seq_number")),
        item(rng, "number", "--seed=${RNDMSEED}", None),
        item(rng, "number", "--first=${FIRSTEVENT}", None),
    ];
    // PanDA ignores the offset of a second sequence, and moso deliberately does not.
    let offset = items[2].get("offset").cloned();
    let again = items[3].as_object_mut().unwrap();
    again.remove("offset");
    again.extend(offset.map(|offset| ("offset".to_owned(), offset)));
    let serials = ["${SN}", "${SN/P}", "${SN:04d}"];
    for index in 0..rng.random_range(1..4) {
        let (option, quote) = (pick(rng, &["", "--out=", " a=b out="]), pick(rng, &["", "'"]));
        let value = format!("{option}{quote}OUT{index}._{}.root{quote}", pick(rng, &serials));
        items.push(item(rng, "output", &value, Some(&format!("mc.out{index}"))));
    }
    for _ in 0..rng.random_range(1..8) {
        let value = word(rng, primary) + &word(rng, primary);
        items.push(json!({"type": "constant", "value": value, "padding": rng.random_bool(0.7), "hidden": rng.random_bool(0.1)}));
    }
    items[1..].shuffle(rng);
    let log = format!("log.{}.tgz", pick(rng, &serials));
    let params = json!({"transPath": "run", "sourceURL": "https://sources", "nFilesPerJob": per_job,
        "nEventsPerFile": events, "jobParameters": items, "log": item(rng, "log", &log, Some("mc.log"))});
    let position = rng.random_range(0..JOBS) as usize;
    let own = json!({"mc:mc.signal/": signal.chunks(per_job).nth(position), "mc.pileup": [pileup[position]]});
    json!({"params": params, "position": position, "events": events, "files": own})
}

fn stdout_of(command: &mut Command) -> String {
    let run = command.output().unwrap();
    assert!(run.status.success(), "{command:?}: {}", String::from_utf8_lossy(&run.stderr));
    String::from_utf8(run.stdout).unwrap().trim_end().to_owned()
}

#[needs(jedi)]
#[test]
fn random_templates_give_the_jobs_that_panda_gives() {
    let here = env!("CARGO_MANIFEST_DIR");
    let jedi = stdout_of(Command::new(format!("{here}/../../tests/suite/need")).arg("jedi"));
    let cases: Vec<Value> = (0..TEMPLATES).map(case).collect();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, json!(cases).to_string()).unwrap();
    let script = [format!("{here}/tests/jedi.py"), format!("{jedi}/source")];
    let answer = stdout_of(Command::new(format!("{jedi}/bin/python")).args(script).arg(file.path()));
    let expected: Vec<Value> = serde_json::from_str(&answer).unwrap();
    assert_eq!(expected.len(), cases.len());
    for (seed, (case, expected)) in cases.iter().zip(expected).enumerate() {
        let body = accept(&case["params"]).unwrap_or_else(|problems| panic!("seed {seed}: {problems}"));
        let job = generate::job(&body, 1, case["position"].as_u64().unwrap() as u32, "");
        assert_eq!(
            json!({"arguments": arguments(&job), "outputs": output_names(&job)}),
            expected,
            "seed {seed}: {case}"
        );
    }
}
