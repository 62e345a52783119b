//! Merging of outputs: once a task's jobs have ended, merge jobs combine their outputs.
//!
//! The jobs write their outputs under other names and to other datasets, as in PanDA. A merge job is told what to read
//! when a pilot takes it, because only then is it known which jobs have finished, and at which attempt.

pub mod groups;

use crate::job::attempt;
use crate::job::body::TaskBody;
use crate::job::build;
use crate::job::params::{Params, StepParams, TaskParams, outputs};
use crate::job::report;
use crate::job::spec::{self, Spec};
use serde_json::{Map, Value, json};

/// Begins or ends the names of unmerged files, as in PanDA.
const UNMERGED: &str = "panda.um";
/// Parameters of a task that its merge step has too, unlike its build.
const INHERITED: [&str; 5] =
    ["prodSourceLabel", "nFilesPerMergeJob", "nMaxFilesPerMergeJob", "nEventsPerMergeJob", "nGBPerMergeJob"];
/// Suffix of the names of datasets with unmerged files. A prefix would move them out of the user's scope in Rucio.
pub const APART: &str = ".unmerged";

/// The specification of a finished job, and its pilot's report.
pub type Finished = (Spec, Map<String, Value>);

pub fn is_asked(params: &Params) -> bool {
    TaskParams::of(params).merge_output
}

/// Whether the groups depend on what the jobs report. Otherwise the task is a stored one, and the shard forms them by
/// counting.
pub fn is_sliced(work: &TaskBody) -> bool {
    let task = TaskParams::of(&work.params);
    task.merge_output
        && (work.merges_by_sample || task.n_gb_per_merge_job.0.is_some() || task.n_events_per_merge_job.is_some())
}

/// Says why a retry cannot have these new parameters.
pub fn check_change(old: &TaskBody, new: &TaskBody) -> Result<(), &'static str> {
    let [was, asked] = [old, new].map(|work| TaskParams::of(&work.params));
    if asked.merge_output && was.um_name_at_end != asked.um_name_at_end {
        return Err("umNameAtEnd cannot be changed, because it has determined the names of existing files");
    }
    if is_sliced(new) && !is_sliced(old) {
        return Err("a task that merges by the number of files cannot get nEventsPerMergeJob or nGBPerMergeJob");
    }
    Ok(())
}

/// The maximum number of jobs whose outputs one job merges.
pub fn share(params: &Params) -> u32 {
    u32::try_from(groups::Limits::of(params).jobs).unwrap_or(u32::MAX)
}

/// The number of merge jobs for the outputs of this many jobs.
pub fn count(params: &Params, jobs: u32) -> u32 {
    jobs.div_ceil(share(params))
}

/// The parameters that give the merge jobs their arguments and outputs.
pub fn command(params: &Params) -> Params {
    let task = TaskParams::of(params);
    let step = task.merge_spec.map(StepParams::of).unwrap_or_default();
    let arguments = match step.trans_path.is_empty() {
        true => without_streams(&step.job_parameters),
        false => step.job_parameters.to_string(),
    };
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

/// The parameters of the merge jobs.
pub fn params(params: &Params) -> Params {
    let (task, mut own) = (TaskParams::of(params), command(params));
    own.extend(INHERITED.iter().filter_map(|&name| Some((name.to_owned(), params.get(name)?.clone()))));
    own.insert("coreCount".into(), task.merge_core_count.max(1).into());
    if task.merge_ram_count > 0 {
        own.insert("ramCount".into(), task.merge_ram_count.into());
        own.extend(params.get("ramUnit").map(|unit| ("ramUnit".to_owned(), unit.clone())));
    }
    let program = task.merge_spec.map(|step| StepParams::of(step).trans_path).filter(|path| !path.is_empty());
    own.extend(program.map(|path| ("transPath".to_owned(), path.into())));
    own
}

/// Removes the placeholders of unmerged files, because moso's wrapper gets these files in an option of its own.
fn without_streams(arguments: &str) -> String {
    arguments.split("${TRN_").enumerate().fold(String::new(), |text, (at, part)| {
        text + if at == 0 { part } else { part.split_once('}').map_or("", |(_, rest)| rest) }
    })
}

/// Gives the outputs of a job that are to be merged names and datasets of their own.
pub fn set_apart(job: &mut Spec, task: &TaskParams<'_>) {
    let at_end = task.um_name_at_end;
    let unmerged = |name: &str| if at_end { format!("{name}.{UNMERGED}") } else { format!("{UNMERGED}.{name}") };
    for file in attempt::rename(job, &["output"], unmerged) {
        // The container would otherwise have each event twice.
        file.remove("container");
        for key in ["dataset", "destinationDBlock"] {
            let set = spec::text(file, key);
            let name = set.trim_end_matches('/');
            file.insert(key.into(), format!("{name}{APART}{}", &set[name.len()..]).into());
        }
    }
}

fn reads_logs(step: &TaskParams<'_>) -> bool {
    step.items().any(|item| item.value.contains("TRN_LOG"))
}

/// The files that a merge job reads.
#[derive(Debug, Default)]
pub struct Unmerged {
    /// The names for each of the task's outputs.
    outputs: Vec<Vec<String>>,
    logs: Vec<String>,
    files: Vec<Value>,
    has_own_program: bool,
}

impl Unmerged {
    /// `params` are those of the merge step.
    pub fn of(params: &Params, finished: &[Finished]) -> Unmerged {
        let step = TaskParams::of(params);
        let reads_logs = reads_logs(&step);
        let (mut outputs, mut logs, mut files) = (vec![Vec::new(); outputs(params).count()], Vec::new(), Vec::new());
        for (job, details) in finished {
            let log = spec::files(job, &["log"]).next().filter(|_| reads_logs).map(|file| (&mut logs, file));
            for (names, file) in outputs.iter_mut().zip(spec::files(job, &["output"])).chain(log) {
                if let Some(found) = as_input(file, details) {
                    files.push(found);
                    names.push(spec::text(file, "lfn"));
                }
            }
        }
        Unmerged { outputs, logs, files, has_own_program: !step.trans_path.is_empty() }
    }

    /// Whether all outputs were optional and are missing, and the program cannot be expected to handle that.
    pub fn is_nothing_to_run(&self) -> bool {
        self.has_own_program && self.outputs.iter().all(Vec::is_empty)
    }

    /// The values of the placeholders `TRN_OUTPUT0`, `TRN_OUTPUT1` and so on, and `TRN_LOG0`.
    pub fn streams(&self) -> Vec<(String, Vec<String>)> {
        let outputs = self.outputs.iter().enumerate().map(|(at, names)| (format!("TRN_OUTPUT{at}"), names.clone()));
        outputs.chain([("TRN_LOG0".to_owned(), self.logs.clone())]).collect()
    }

    /// Tells the pilot to fetch the files, and moso's wrapper to merge them.
    pub fn add_to(mut self, job: &mut Spec) {
        if !self.has_own_program {
            let list =
                |names: &Vec<String>| names.iter().map(|name| format!("'{name}'")).collect::<Vec<_>>().join(", ");
            let merged = spec::files(job, &["output"]).map(|file| spec::text(file, "lfn"));
            let map: Vec<_> =
                merged.zip(&self.outputs).map(|(name, from)| format!("'{name}': [{}]", list(from))).collect();
            let arguments = format!("{} --merge \"{{{}}}\"", spec::text(job, "jobParameters"), map.join(", "));
            job.insert("jobParameters".into(), arguments.into());
        }
        if let Some(all) = job.get_mut("Files").and_then(Value::as_array_mut) {
            all.append(&mut self.files);
        }
    }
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
    input.extend(report::events(found).map(|events| ("events".to_owned(), events.into())));
    input.into()
}

#[cfg(test)]
mod tests;
