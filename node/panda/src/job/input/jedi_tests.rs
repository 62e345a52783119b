//! Compares the jobs and merge jobs of random maps with those that PanDA's own code makes.
//!
//! The maps avoid only the differences that `docs/splitting.md`, `docs/templates.md` and `docs/chains.md` list.

use super::tests::accepted;
use crate::job::generate;
use crate::job::merge::groups::{self, Output, Samples};
use crate::job::params::Params;
use crate::job::spec::{self, Role};
use crate::job::template::tests::{arguments, output_names};
use moso_needs::needs;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::Command;

const MAPS: u64 = 2_000;
const MERGE_MAPS: u64 = 200;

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
    let numbers = ["SN", "SN/P", "SEQNUMBER", "RNDMSEED", "SKIPEVENTS", "MAXEVENTS", "ATTEMPTNR", "SURL"];
    let inner = match rng.random_range(0..8) {
        0 => format!("{}{form}", pick(rng, &streams)),
        1 => format!("{},{}{form}", pick(rng, &streams), pick(rng, &streams)),
        2 => format!("{}/F", pick(rng, &streams[..2])),
        3 => pick(rng, &streams[2..]).to_owned(),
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

/// Sets each key with its probability, to a number in its range.
fn choose(rng: &mut StdRng, map: &mut Value, keys: &[(&str, f64, std::ops::Range<u32>)]) {
    for (key, chance, range) in keys {
        if rng.random_bool(*chance) {
            map[*key] = rng.random_range(range.clone()).into();
        }
    }
}

fn splitting(rng: &mut StdRng) -> Value {
    let mut params = json!({"transPath": "run", "sourceURL": "https://sources"});
    choose(
        rng,
        &mut params,
        &[
            ("nFilesPerJob", 0.4, 1..5),
            ("nEventsPerJob", 0.6, 4..30),
            ("nEventsPerFile", 0.3, 2..16),
            ("nEventsPerInputFile", 0.3, 2..16),
            ("nMaxFilesPerJob", 0.3, 1..5),
            ("nGBPerJob", 0.2, 1..4),
            ("nFiles", 0.2, 1..8),
            ("nEvents", 0.3, 30..70),
        ],
    );
    for (key, chance) in
        [("useRealNumEvents", 0.3), ("respectLB", 0.2), ("skipEmptyInput", 0.1), ("useFileAsSourceLFN", 0.15)]
    {
        if rng.random_bool(chance) {
            params[key] = true.into();
        }
    }
    let has = |params: &Value, keys: &str| keys.split(' ').any(|key| params.get(key).is_some());
    if !has(&params, "nFilesPerJob nEventsPerFile nEventsPerInputFile") {
        params["useRealNumEvents"] = true.into();
    }
    if !has(&params, "nFilesPerJob nEventsPerJob nGBPerJob nMaxFilesPerJob") {
        params["nMaxFilesPerJob"] = 200.into();
    }
    if has(&params, "useFileAsSourceLFN") {
        params["addNthFieldToLFN"] = 2.into();
    }
    params
}

fn primary_input(rng: &mut StdRng, stream: &str, params: &Value) -> Value {
    let (count, per_run, per_block) =
        (rng.random_range(4..10_u32), rng.random_range(1..6_u32), rng.random_range(1..6_u32));
    let mut item = json!({"type": "template", "param_type": "input", "value": format!("--in=${{{stream}/L}}"), "dataset": "mc:mc.signal/"});
    choose(rng, &mut item, &[("offset", 0.2, 1..3)]);
    let may_be_empty = params["nEventsPerJob"].is_null() || params["skipEmptyInput"] == true;
    let file = |n: u32| {
        let events = if may_be_empty && n > 3 && rng.random_bool(0.2) { 0 } else { rng.random_range(1..20) };
        let (name, bytes) = (format!("E.run{}._{n:04}.root", n / per_run), rng.random_range(1..1_u64 << 30));
        json!({"lfn": name, "events": events, "fsize": bytes, "lumiblocknr": n / per_block})
    };
    item["files"] = (0..count).map(file).collect();
    let (key, pattern) =
        *[("include", "_000[0-5]"), ("exclude", "_0001,_0005"), ("exclude", "log")].choose(rng).unwrap();
    item[key] = pattern.into();
    item
}

fn secondary_input(rng: &mut StdRng) -> Value {
    let (mut item, count) = match rng.random_range(0..4) {
        0 => (json!({"nFilesPerJob": rng.random_range(1..3)}), 90),
        1 => (json!({"nFilesPerJob": rng.random_range(1..4), "reusable": true}), 7),
        2 => (json!({"ratio": json!([0.5, 1, 1.5, 2])[rng.random_range(0..4_usize)]}), 90),
        _ => (json!({"attributes": "repeat,nosplit"}), 4),
    };
    choose(rng, &mut item, &[("offset", 0.2, 1..3)]);
    item["files"] = (0..count).map(|n| format!("P._{n:04}.root")).collect();
    for (key, value) in
        [("type", "template"), ("param_type", "input"), ("value", "${IN_PILEUP/L}"), ("dataset", "mc.pileup")]
    {
        item[key] = value.into();
    }
    item
}

fn random_map(seed: u64) -> Value {
    let rng = &mut StdRng::seed_from_u64(seed);
    let (mut params, has_primary) = (splitting(rng), rng.random_bool(0.9));
    if !has_primary {
        params = json!({"transPath": "run", "sourceURL": "https://sources", "noInput": true});
        choose(rng, &mut params, &[("nEvents", 1.0, 1..40), ("nEventsPerJob", 1.0, 4..20)]);
    }
    let primary = if has_primary { pick(rng, &["IN", "IN_HITS", "EVNT"]) } else { "IN_PILEUP" };
    let mut items = vec![
        if has_primary {
            primary_input(rng, primary, &params)
        } else {
            json!({"type": "constant", "value": "generate"})
        },
        secondary_input(rng),
        item(rng, "pseudo_input", "--job=${SEQNUMBER}", Some("seq_number")),
        item(rng, "pseudo_input", "--again=${SEQNUMBER}", Some("seq_number")),
        item(rng, "number", "--seed=${RNDMSEED}", None),
        json!({"type": "constant", "value": "--events=${SKIPEVENTS}+${MAXEVENTS}"}),
    ];
    let has = |key: &str| params.get(key).is_some();
    // PanDA numbers the events only in these cases.
    if !has_primary
        || has("nEventsPerFile")
        || has("nEventsPerInputFile")
        || has("useRealNumEvents") && has("nEventsPerJob")
    {
        items.push(item(rng, "number", "--first=${FIRSTEVENT}", None));
    }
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
    for _ in 0..rng.random_range(0..3) {
        let value = word(rng, primary) + &word(rng, primary);
        items.push(json!({"type": "constant", "value": value, "padding": rng.random_bool(0.7), "hidden": rng.random_bool(0.1)}));
    }
    items[1..].shuffle(rng);
    let log = format!("log.{}.tgz", pick(rng, &serials));
    (params["jobParameters"], params["log"]) = (items.into(), item(rng, "log", &log, Some("mc.log")));
    params
}

fn stdout_of(command: &mut Command) -> String {
    let run = command.output().unwrap();
    assert!(run.status.success(), "{command:?}: {}", String::from_utf8_lossy(&run.stderr));
    String::from_utf8(run.stdout).unwrap().trim_end().to_owned()
}

/// Runs a script in `tests` on PanDA's source.
pub fn ask_panda(script: &str, input: &Value) -> Value {
    let here = env!("CARGO_MANIFEST_DIR");
    let jedi = stdout_of(Command::new(format!("{here}/../../tests/suite/need")).arg("jedi"));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, input.to_string()).unwrap();
    let script = [format!("{here}/tests/{script}"), format!("{jedi}/source")];
    serde_json::from_str(&stdout_of(
        Command::new(format!("{jedi}/bin/python")).args(script).stdin(file.reopen().unwrap()),
    ))
    .unwrap()
}

#[needs(jedi)]
#[test]
fn random_maps_give_the_jobs_that_panda_gives() {
    let maps: Vec<Value> = (0..MAPS).map(random_map).collect();
    let (expected, mut differences) = (ask_panda("jedi.py", &json!(maps)), Vec::new());
    for (seed, map) in maps.iter().enumerate() {
        let (body, count, _) =
            accepted(map.as_object().unwrap().clone()).unwrap_or_else(|why| panic!("seed {seed}: {why:?}"));
        let job = |position| {
            let job = generate::job(&body, 1, position, "");
            let inputs = Vec::from_iter(spec::files(&job, &["input"]).map(|file| spec::text(file, "lfn")));
            json!({"arguments": arguments(&job), "inputs": inputs, "outputs": output_names(&job)})
        };
        let mut jobs = (0..count).map(job).chain([Value::Null]).enumerate();
        if let Some((position, own)) = jobs.find(|(position, own)| *own != expected[seed][position]) {
            differences.push(format!(
                "seed {seed}, job {position}: {}\nmoso:  {own}\nPanDA: {}",
                json!(body.params),
                expected[seed][position]
            ));
        }
    }
    assert!(
        differences.is_empty(),
        "{} maps differ:\n{}",
        differences.len(),
        differences[..differences.len().min(5)].join("\n")
    );
}

/// A task with a job for each file of up to three datasets. Each file says what its job writes.
fn random_merge(seed: u64) -> Value {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut params = json!({"transPath": "run", "nFilesPerJob": 1, "mergeOutput": true});
    match rng.random_bool(0.2) {
        true => choose(rng, &mut params, &[("nFilesPerMergeJob", 1.0, 1..9), ("nMaxFilesPerMergeJob", 0.3, 1..9)]),
        false => choose(
            rng,
            &mut params,
            &[("nMaxFilesPerMergeJob", 0.3, 1..9), ("nEventsPerMergeJob", 0.3, 5..90), ("nGBPerMergeJob", 0.4, 1..9)],
        ),
    }
    if rng.random_bool(0.5) {
        (params["addNthFieldToLFN"], params["useFileAsSourceLFN"]) = (2.into(), rng.random_bool(0.5).into());
    }
    let datasets = Vec::from_iter((0..rng.random_range(1..4)).map(|n| format!("mc.sample{n}")));
    let (streams, largest, mut files) = (rng.random_range(1..4), 1_u64 << rng.random_range(22..33), Vec::new());
    for (set, dataset) in datasets.iter().enumerate() {
        let per_run = rng.random_range(1..70);
        for n in 0..rng.random_range(1..70_u32) {
            let events = rng.random_range(0..20_u32);
            let written = Vec::from_iter((0..streams).map(|_| (rng.random_range(1..largest), events)));
            let name = format!("E.run{}.{set}._{n:04}.root", n / per_run);
            files.push(json!({"lfn": name, "dataset": dataset, "written": written}));
        }
    }
    let input = json!({"type": "template", "param_type": "input", "value": "${IN}", "dataset": datasets.join(","),
        "expand": rng.random_bool(0.8), "files": files});
    let output = |kind, name: String| {
        json!({"type": "template", "param_type": kind, "value": format!("{name}${{MIDDLENAME}}.${{SN}}"),
            "dataset": format!("mc.{name}")})
    };
    params["jobParameters"] =
        [input].into_iter().chain((0..streams).map(|n| output("output", format!("o{n}")))).collect();
    params["log"] = output("log", "log".to_owned());
    params
}

#[needs(jedi)]
#[test]
fn random_maps_give_the_merge_jobs_that_panda_gives() {
    let maps: Vec<Value> = (0..MERGE_MAPS).map(random_merge).collect();
    let expected = ask_panda("jedi.py", &json!(maps));
    for (seed, map) in maps.iter().enumerate() {
        let (work, count, _) = accepted(map.as_object().unwrap().clone()).unwrap();
        let (files, samples) = (&map["jobParameters"][0]["files"], Samples::of(&work.params));
        let mut finished = Vec::from_iter(0..count);
        finished.shuffle(&mut StdRng::seed_from_u64(seed as u64));
        let output = |(number, &position): (u32, &u32)| {
            let job = generate::job(&work, 1, position, "");
            let sizes = files[position as usize]["written"].as_array().unwrap().iter();
            let sizes = sizes.map(|size| json!({"fsize": size[0], "nentries": size[1]}));
            let report = Params::from_iter(output_names(&job).into_iter().zip(sizes));
            let report = Params::from_iter([("job_output_report".to_owned(), report.into())]);
            Output::new(number, position, samples.of_job(&work, position), &(job, report))
        };
        let outputs = Vec::from_iter((0..).zip(&finished).map(output));
        let own = groups::of(&work.clone().of_step(Role::Merge).params, &outputs).into_iter().map(|group| {
            let positions = BTreeSet::from_iter(group.outputs.iter().flatten().map(|n| finished[n as usize] as usize));
            Value::from_iter(positions.into_iter().map(|position| files[position]["lfn"].clone()))
        });
        assert_eq!(Value::from_iter(own), expected[seed], "seed {seed}: {}", json!(work.params));
    }
}
