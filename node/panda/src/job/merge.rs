//! Merging of outputs: once a task's jobs have ended, merge jobs combine their outputs.
//!
//! The jobs write their outputs under other names and to other datasets, as in PanDA. A merge job is told what to read
//! when a pilot takes it, because only then is it known which jobs have finished, and at which attempt.

use crate::job::attempt;
use crate::job::build;
use crate::job::params::{Params, outputs, positive};
use crate::job::report;
use crate::job::spec::{self, Spec};
use serde_json::{Map, Value, json};

/// Number of jobs whose outputs one job merges, if the task does not say: PanDA's default.
const JOBS: u64 = 50;
/// Prefix of the names of unmerged files, as in PanDA.
const UNMERGED: &str = "panda.um.";
/// Suffix of the names of datasets with unmerged files. A prefix would move them out of the user's scope in Rucio.
pub const APART: &str = ".unmerged";

pub fn is_asked(params: &Params) -> bool {
    params.get("mergeOutput").is_some_and(|merge| *merge == true)
}

/// The number of jobs whose outputs one job merges.
pub fn share(params: &Params) -> u32 {
    let given = ["nFilesPerMergeJob", "nMaxFilesPerMergeJob"].iter().find_map(|name| positive(params, name));
    u32::try_from(given.unwrap_or(JOBS)).unwrap_or(u32::MAX)
}

/// The number of merge jobs for the outputs of this many jobs.
pub fn count(params: &Params, jobs: u32) -> u32 {
    jobs.div_ceil(share(params))
}

/// The parameters of the merge jobs.
pub fn params(params: &Params) -> Params {
    let asked = params.get("mergeSpec").and_then(Value::as_object);
    let arguments = asked.map(|asked| spec::text(asked, "jobParameters")).unwrap_or_default();
    // The files are named when the job is leased.
    let arguments: String = arguments.split("${TRN_").enumerate().fold(String::new(), |text, (at, part)| {
        text + if at == 0 { part } else { part.split_once('}').map_or("", |(_, rest)| rest) }
    });
    let hidden = |item: &Params| {
        let mut item = item.clone();
        item.insert("hidden".into(), true.into());
        Value::from(item)
    };
    let arguments = json!({"type": "constant", "value": arguments});
    let mut own = build::common(params, "merge");
    own.insert("jobParameters".into(), outputs(params).map(hidden).chain([arguments]).collect());
    own
}

/// Gives the outputs of a job that are to be merged names and datasets of their own.
pub fn set_apart(job: &mut Spec) {
    for file in attempt::rename(job, &["output"], |name| format!("{UNMERGED}{name}")) {
        for key in ["dataset", "destinationDBlock"] {
            let set = spec::text(file, key);
            let name = set.trim_end_matches('/');
            file.insert(key.into(), format!("{name}{APART}{}", &set[name.len()..]).into());
        }
    }
}

/// Tells a merge job what to read. `finished`: specification and report of each job whose outputs it merges.
pub fn add_inputs(job: &mut Spec, finished: &[(Spec, Map<String, Value>)]) {
    let names: Vec<String> = spec::files(job, &["output"]).map(|file| spec::text(file, "lfn")).collect();
    let (mut sources, mut files) = (vec![Vec::new(); names.len()], Vec::new());
    for (written, details) in finished {
        for (sources, file) in sources.iter_mut().zip(spec::files(written, &["output"])) {
            if let Some(found) = as_input(file, details) {
                files.push(found);
                sources.push(spec::text(file, "lfn"));
            }
        }
    }
    let list = |names: &Vec<String>| names.iter().map(|name| format!("'{name}'")).collect::<Vec<_>>().join(", ");
    let map: Vec<String> =
        names.iter().zip(&sources).map(|(name, from)| format!("'{name}': [{}]", list(from))).collect();
    let arguments = format!("{} --merge \"{{{}}}\"", spec::text(job, "jobParameters"), map.join(", "));
    job.insert("jobParameters".into(), arguments.into());
    job.get_mut("Files").and_then(Value::as_array_mut).into_iter().for_each(|all| all.append(&mut files));
}

/// An output of a job as the input of another one. `None`: the job's report does not have it.
pub fn as_input(file: &Spec, details: &Map<String, Value>) -> Option<Value> {
    let name = spec::text(file, "lfn");
    report::outputs(details).find(|(lfn, _)| **lfn == name).map(|(_, found)| input(file, found))
}

fn input(file: &Spec, found: &Map<String, Value>) -> Value {
    let mut input = file.clone();
    input.insert("type".into(), "input".into());
    if let Some(sum) = found.get("adler32").and_then(Value::as_str) {
        input.insert("checksum".into(), format!("ad:{sum}").into());
    }
    for (key, name) in [("GUID", "guid"), ("fsize", "fsize"), ("destinationSE", "endpoint")] {
        if let Some(value) = found.get(name) {
            input.insert(key.into(), value.clone());
        }
    }
    input.into()
}
