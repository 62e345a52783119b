//! Makes the report that is stored when an attempt ends from the pilot's final update.

use crate::http::args::Args;
use crate::http::time;
use crate::job::params;
use crate::job::spec;
use bytes::Bytes;
use moso_proto::pilot::error::NO_MEMORY;
use moso_proto::v1::JobView;
use moso_queue::base::codec::cut;
use moso_queue::base::limits::{DETAILS_BYTES_MAX, LOG_URL_BYTES_MAX, OUTPUT_BYTES_MAX, TEXT_BYTES_MAX};
use moso_queue::records::job::{Report, Used};
use serde_json::{Map, Value};

/// Arguments that the old calls name differently, beyond writing them in camel case.
const RENAMED: [(&str, &str); 4] =
    [("state", "job_status"), ("xml", "job_output_report"), ("metaData", "meta_data"), ("attemptNr", "attempt_nr")];
/// Arguments that are in the job's record anyway.
const KNOWN: [&str; 4] = ["job_id", "job_status", "attempt_nr", "timestamp"];
/// Arguments that are JSON written as a text.
const TEXTS_OF_JSON: [&str; 2] = ["job_output_report", "meta_data"];
/// Arguments that are left out of a report that is too large, first one first.
const LARGE: [&str; 5] = ["meta_data", "stdout", "pilot_log", "job_output_report", "job_metrics"];
/// Sources of errors in an update.
const SOURCES: [&str; 7] = ["pilot", "exe", "sup", "ddm", "brokerage", "job_dispatcher", "task_buffer"];

/// Renames the arguments of an old call to those of the present API.
pub fn renamed(args: Args) -> Args {
    let name = |key: String| match RENAMED.iter().find(|(old, _)| *old == key) {
        Some((_, new)) => (*new).to_owned(),
        None => snake(&key),
    };
    Args { map: args.map.into_iter().map(|(key, value)| (name(key), value)).collect(), texts: true }
}

/// Turns `totRCHAR` into `tot_rchar`.
pub fn snake(name: &str) -> String {
    let mut out = String::with_capacity(name.len() + 4);
    let mut after_small = false;
    for c in name.chars() {
        if c.is_ascii_uppercase() && after_small {
            out.push('_');
        }
        after_small = !c.is_ascii_uppercase();
        out.push(c.to_ascii_lowercase());
    }
    out
}

/// Resources that the job has used so far.
pub fn used(args: &Args) -> Used {
    let memory = ["max_pss", "max_rss"].iter().filter_map(|name| args.loose(name)).find(|&kib| kib > 0);
    Used {
        cpu_ms: time::seconds(args.get("cpu_consumption_time")),
        memory_peak_kib: memory.unwrap_or(0).unsigned_abs(),
    }
}

/// The address of the pilot's log. Empty if the update has none, or one that is too long.
pub fn log_url(args: &Args) -> String {
    let id = args.loose_text("pilot_id");
    Some(moso_proto::pilot::log_url(&id)).filter(|url| url.len() <= LOG_URL_BYTES_MAX).unwrap_or_default().to_owned()
}

/// The state that an update reports. A pilot may end with `holding`: its last update has an end time, and no other
/// follows.
pub fn last_word<'a>(state: &'a str, args: &Args) -> &'a str {
    let failed = || !errors(args).is_empty() || args.loose("trans_exit_code").is_some_and(|code| code != 0);
    match state {
        "holding" | "transferring" if args.get("end_time").is_some() => {
            if failed() {
                "failed"
            } else {
                "finished"
            }
        }
        state => state,
    }
}

pub fn report(args: &Args) -> Report {
    let stdout = ["stdout", "pilot_log"].iter().map(|name| args.loose_text(name)).find(|text| !text.is_empty());
    let Used { cpu_ms, memory_peak_kib } = used(args);
    Report {
        exit_code: args.loose("trans_exit_code").and_then(|code| i32::try_from(code).ok()).unwrap_or(0),
        errors: errors(args),
        output: last(stdout.unwrap_or_default(), OUTPUT_BYTES_MAX),
        cpu_ms,
        memory_peak_kib,
        started_ms: args.get("start_time").and_then(time::read).unwrap_or(0),
        details: details(args),
        ..Report::default()
    }
}

/// The disk that the job has used without its input: `workDirSize` of its metrics, and the outputs, which that omits.
pub fn disk_kib(args: &Args) -> u64 {
    let metrics = args.loose_text("job_metrics");
    let work = metrics.split_whitespace().find_map(|entry| entry.strip_prefix("workDirSize=")?.parse::<u64>().ok());
    let written = files(args, 0);
    let sizes = outputs(&written).filter_map(|(_, file)| params::positive(file, "fsize"));
    sizes.fold(work.unwrap_or(0), u64::saturating_add).div_ceil(1_024)
}

/// The errors whose code is not zero.
fn errors(args: &Args) -> Vec<(Box<str>, i32, Box<str>)> {
    let pair = |source: &&str| {
        let code = args.loose(&format!("{source}_error_code")).and_then(|code| i32::try_from(code).ok())?;
        let text = args.loose_text(&format!("{source}_error_diag"));
        (code != 0).then(|| ((*source).into(), code, cut(&text, TEXT_BYTES_MAX).into()))
    };
    SOURCES.iter().filter_map(pair).collect()
}

/// The last bytes of a text.
pub fn last(text: String, max: usize) -> Bytes {
    let start = text.ceil_char_boundary(text.len().saturating_sub(max));
    Bytes::copy_from_slice(&text.as_bytes()[start..])
}

/// The other arguments as a JSON object of bounded size.
fn details(args: &Args) -> Bytes {
    let mut map = Map::new();
    for (key, value) in &args.map {
        let empty = value.is_null() || value == "" || value == "None";
        if empty || KNOWN.contains(&key.as_str()) {
            continue;
        }
        let parsed = value.as_str().filter(|_| TEXTS_OF_JSON.contains(&key.as_str()));
        let parsed = parsed.and_then(|text| serde_json::from_str(text).ok());
        map.insert(key.clone(), parsed.unwrap_or_else(|| value.clone()));
    }
    note_events(&mut map);
    let mut bytes = write(&map);
    for name in LARGE {
        if bytes.len() <= DETAILS_BYTES_MAX {
            break;
        }
        if let Some(value) = map.remove(name) {
            map.insert(format!("{name}_left_out_bytes"), value.to_string().len().into());
            bytes = write(&map);
        }
    }
    if bytes.len() > DETAILS_BYTES_MAX {
        bytes = format!("{{\"left_out_bytes\":{}}}", bytes.len()).into_bytes();
    }
    if map.is_empty() { Bytes::new() } else { bytes.into() }
}

/// Whether the update's list of files is so long that the stored report would leave it out.
pub fn loses_files(args: &Args) -> bool {
    // This spares ordinary updates a second parse of their metadata.
    let is_long = args.get("job_output_report").is_some_and(|files| files.to_string().len() > DETAILS_BYTES_MAX / 4);
    is_long && !read_details(&details(args), 0).contains_key("job_output_report")
}

/// Copies each output's number of events from the payload's metadata to the report of outputs, because metadata that
/// are too large are not stored.
fn note_events(details: &mut Map<String, Value>) {
    let outputs = details.get("meta_data").and_then(|meta| meta.pointer("/files/output")?.as_array());
    let files = outputs.into_iter().flatten().filter_map(|output| output.get("subFiles")?.as_array()).flatten();
    let counted = |file: &Value| {
        let events = file.get("nentries")?;
        let events = events.as_u64().or_else(|| events.as_str()?.parse().ok())?;
        Some((file.get("name")?.as_str()?.to_owned(), events))
    };
    let counts: Vec<(String, u64)> = files.filter_map(counted).collect();
    for (name, events) in counts {
        let file = details.get_mut("job_output_report").and_then(|files| files.get_mut(&name)?.as_object_mut());
        if let Some(file) = file {
            file.insert("nentries".into(), events.into());
        }
    }
}

/// The number of events in one of the [`outputs`], if the payload has reported it.
pub fn events(file: &spec::Spec) -> Option<u64> {
    file.get("nentries")?.as_u64()
}

fn write(map: &Map<String, Value>) -> Vec<u8> {
    serde_json::to_vec(map).expect("it was read from JSON")
}

/// Whether to retry a failed job that has no task: the pilot asks for it with a negative code, the machine was at
/// fault, or more memory may help.
pub fn may_retry(args: &Args) -> bool {
    let code = args.loose("pilot_error_code").unwrap_or(0);
    code < 0 || matches!(code, 1_200 | 1_201 | 1_213) || NO_MEMORY.map(i64::from).contains(&code)
}

/// The report of outputs in an update of this job, as [`outputs`] reads it.
pub fn files(args: &Args, job: u64) -> Map<String, Value> {
    parsed(args, &["job_output_report"], job)
}

/// Like [`files`], with the numbers of events. This parses the metadata, which may be large.
pub fn files_with_events(args: &Args, job: u64) -> Map<String, Value> {
    let mut details = parsed(args, &TEXTS_OF_JSON, job);
    note_events(&mut details);
    details
}

fn parsed(args: &Args, names: &[&str], job: u64) -> Map<String, Value> {
    let parsed = |value: &Value| match value {
        Value::String(text) => serde_json::from_str(text).unwrap_or_default(),
        value => value.clone(),
    };
    with_guids(names.iter().filter_map(|&name| Some((name.to_owned(), parsed(args.get(name)?)))).collect(), job)
}

/// Gives a GUID to each output that the pilot reported without one, as pilot 3.7 does. Rucio refuses such a file.
/// The GUID depends only on the job and the file's name, so every node computes the same one from the stored report.
pub fn with_guids(mut details: Map<String, Value>, job: u64) -> Map<String, Value> {
    for (lfn, file) in details.get_mut("job_output_report").and_then(Value::as_object_mut).into_iter().flatten() {
        if let Some(file) = file.as_object_mut().filter(|file| spec::text(file, "guid").is_empty()) {
            file.insert("guid".into(), params::guid(&format!("{job}.{lfn}")).into());
        }
    }
    details
}

/// The files in a report of outputs, by name.
pub fn outputs(details: &Map<String, Value>) -> impl Iterator<Item = (&String, &spec::Spec)> {
    let files = details.get("job_output_report").and_then(Value::as_object).into_iter().flatten();
    files.filter_map(|(lfn, file)| Some((lfn, file.as_object()?)))
}

/// The pilot's report, empty if there is none.
pub fn of_job(view: &JobView) -> Map<String, Value> {
    read_details(&view.details, view.job_id)
}

pub fn read_details(json: &[u8], job: u64) -> Map<String, Value> {
    with_guids(serde_json::from_slice(json).unwrap_or_default(), job)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn args(value: Value) -> Args {
        let Value::Object(map) = value else { panic!("an object") };
        renamed(Args { map, texts: true })
    }

    #[test]
    fn old_names_become_new_ones() {
        for (old, new) in [
            ("jobId", "job_id"),
            ("schedulerID", "scheduler_id"),
            ("totRCHAR", "tot_rchar"),
            ("maxRSS", "max_rss"),
            ("pilotErrorDiag", "pilot_error_diag"),
            ("cpu_architecture_level", "cpu_architecture_level"),
            ("nEvents", "n_events"),
        ] {
            assert_eq!(snake(old), new);
        }
    }

    #[test]
    fn the_final_update_is_the_report() {
        let found = report(&args(json!({
            "jobId": "7", "state": "failed", "attemptNr": 1, "transExitCode": "3", "pilotErrorCode": 1368,
            "pilotErrorDiag": "it failed", "exeErrorCode": 0, "startTime": 1795463728.5, "cpuConsumptionTime": "2",
            "maxPSS": 100, "xml": "{\"out\": {\"guid\": \"G\"}}", "metaData": "", "stdout": "words", "node": "vm",
        })));
        assert_eq!((found.exit_code, found.cpu_ms, found.memory_peak_kib), (3, 2_000, 100));
        assert_eq!(found.errors, [("pilot".into(), 1368, "it failed".into())]);
        assert_eq!((found.started_ms, &found.output[..]), (1_795_463_728_500, &b"words"[..]));
        let details: Value = serde_json::from_slice(&found.details).unwrap();
        assert_eq!(details["job_output_report"]["out"]["guid"], "G");
        assert_eq!(details["node"], "vm");
        assert!(details.get("meta_data").is_none() && details.get("job_id").is_none());
        assert_eq!(report(&args(json!({"jobId": 1}))), Report::default());
    }

    #[test]
    fn an_output_without_a_guid_gets_one_of_its_own() {
        let reported = json!({"a": {"guid": ""}, "b": {"guid": null}, "c": {}, "d": {"guid": "G"}, "odd": 1});
        let update = args(json!({"xml": reported.to_string()}));
        let guids = |files: Map<String, Value>| -> Vec<String> {
            outputs(&files).map(|(_, file)| spec::text(file, "guid")).collect()
        };
        let (own, other) = (guids(files(&update, 7)), guids(files(&update, 8)));
        assert_eq!(own[3], "G");
        let made: std::collections::BTreeSet<_> = own[..3].iter().chain(&other[..3]).collect();
        assert!(made.len() == 6 && made.iter().all(|guid| guid.len() == 36), "{made:?}");
        let stored = serde_json::from_slice(&report(&update).details).unwrap();
        assert_eq!(guids(with_guids(stored, 7)), own, "the stored report gives the same GUIDs");
    }

    #[test]
    fn event_counts_outlast_metadata_that_are_too_large() {
        let counts = [("a", json!(7)), ("b", json!("0")), ("c", json!("UNDEFINED")), ("other", json!(1))];
        let counts = counts.map(|(name, events)| json!({"name": name, "nentries": events}));
        let meta = json!({"files": {"output": [{"subFiles": counts}]}, "log": "x".repeat(DETAILS_BYTES_MAX)});
        let update = args(json!({"xml": r#"{"a": {}, "b": {}, "c": {}}"#, "metaData": meta.to_string()}));
        let stored = read_details(&report(&update).details, 7);
        assert!(!stored.contains_key("meta_data"));
        for details in [stored, files_with_events(&update, 7)] {
            assert_eq!(outputs(&details).map(|(_, file)| events(file)).collect::<Vec<_>>(), [Some(7), Some(0), None]);
        }
    }

    #[test]
    fn holding_is_the_last_word_of_a_pilot_that_has_ended() {
        for (state, more, meant) in [
            ("holding", json!({}), "holding"),
            ("holding", json!({"endTime": 1_795_463_728.5}), "finished"),
            ("holding", json!({"endTime": 1_795_463_728.5, "pilotErrorCode": -1137}), "failed"),
            ("holding", json!({"endTime": 1_795_463_728.5, "transExitCode": "3"}), "failed"),
            ("running", json!({"endTime": 1_795_463_728.5}), "running"),
        ] {
            assert_eq!(last_word(state, &args(more.clone())), meant, "{state} {more}");
        }
    }

    #[test]
    fn a_report_is_bounded() {
        let long = "é".repeat(DETAILS_BYTES_MAX);
        let found = report(&args(json!({"metaData": long, "xml": "{\"f\": {}}", "stdout": "x".repeat(9_000)})));
        let details: Value = serde_json::from_slice(&found.details).unwrap();
        assert!(
            details["meta_data_left_out_bytes"].as_u64().unwrap() > 500_000 && details["job_output_report"].is_object()
        );
        assert_eq!(found.output.len(), OUTPUT_BYTES_MAX);
        let found = report(&args(json!({"something": "x".repeat(DETAILS_BYTES_MAX)})));
        assert!(found.details.len() < 100);
        assert_eq!(&last("aéb".into(), 2)[..], b"b");
    }
}
