//! Merging of outputs: once a task's jobs have ended, merge jobs combine their outputs.
//!
//! The jobs write their outputs under other names and to other datasets, as in PanDA. A merge job is told what to read
//! when a pilot takes it, because only then is it known which jobs have finished, and at which attempt.

use super::generate::{Params, outputs};
use super::spec::{self, Body, Role, Spec, TaskBody};
use super::split::positive;
use super::tasks::{ClientTask, TaskPart, ranges};
use super::{PandaService, attempt, build, describe, report};
use moso_proto::v1::{JobView, Lease};
use moso_proto::{Code, JobId};
use moso_queue::Fault;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// Number of jobs whose outputs one job merges, if the task does not say: PanDA's default.
const JOBS: u64 = 50;
/// Prefix of the names of unmerged files, as in PanDA.
const UNMERGED: &str = "panda.um.";
/// Suffix of the names of datasets with unmerged files. A prefix would move them out of the user's scope in Rucio.
const APART: &str = ".unmerged";

pub fn is_asked(params: &Params) -> bool {
    params.get("mergeOutput").is_some_and(|merge| *merge == true)
}

fn share(params: &Params) -> u32 {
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

/// The positions whose outputs a retry must merge: those that run again, and those of merge jobs that have not
/// finished.
pub fn missing(task: &ClientTask, params: &Params, again: &[(u32, u32)], unfinished: &[(u32, u32)]) -> Vec<(u32, u32)> {
    let mut all: BTreeSet<u32> = again.iter().flat_map(|&(start, end)| start..end).collect();
    if let Some(last) = task.parts.iter().rfind(|part| part.role == Role::Merge) {
        let job = |index: usize| index as u32 / share(params);
        let is_unfinished = |job: u32| unfinished.iter().any(|(start, end)| (*start..*end).contains(&job));
        let merged = last.positions(task.jobs).enumerate();
        all.extend(merged.filter(|(index, _)| is_unfinished(job(*index))).map(|(_, position)| position));
    }
    ranges(all.into_iter())
}

impl PandaService {
    /// Tells a merge job what to read: the outputs of its share of the jobs.
    pub async fn add_inputs(&self, lease: &Lease, body: &TaskBody, job: &mut Spec) -> Result<(), Fault> {
        let task = ClientTask::load(self, body.task.unwrap_or(0)).await?;
        let listed = task.filter(|task| task.parts.iter().any(|part| part.task == lease.task_id));
        let task = listed.ok_or_else(|| Fault::new(Code::Unavailable, "the merge job's task is not stored yet"))?;
        let params = task.params(self).await?;
        let merged = TaskPart { positions: body.positions.clone(), ..TaskPart::of(Role::Merge) };
        let share = share(&params) as usize;
        let names: Vec<String> = spec::files(job, &["output"]).map(|file| spec::text(file, "lfn")).collect();
        let mut sources = vec![Vec::new(); names.len()];
        let mut files = Vec::new();
        let mut outputs = Vec::new();
        for position in merged.positions(task.jobs).skip(lease.index as usize * share).take(share) {
            let Some((written, view)) = self.finished(&task, &params, position).await? else { continue };
            let details = describe::details(&view);
            outputs.extend(self.written(&written, task.id, &view.queue, &details));
            for (sources, file) in sources.iter_mut().zip(spec::files(&written, &["output"])) {
                let name = spec::text(file, "lfn");
                if let Some((_, found)) = report::outputs(&details).find(|(lfn, _)| **lfn == name) {
                    files.push(input(file, found));
                    sources.push(name);
                }
            }
        }
        // The merge job's pilot looks its inputs up in Rucio, so they must be registered first.
        if let Some(catalogue) = self.catalogue.as_ref().filter(|_| !outputs.is_empty()) {
            let late = |error: moso_rucio::Error| Fault::new(Code::Unavailable, error.to_string());
            catalogue.register(&outputs).await.map_err(late)?;
        }
        let list = |names: &Vec<String>| names.iter().map(|name| format!("'{name}'")).collect::<Vec<_>>().join(", ");
        let map: Vec<String> =
            names.iter().zip(&sources).map(|(name, from)| format!("'{name}': [{}]", list(from))).collect();
        let arguments = format!("{} --merge \"{{{}}}\"", spec::text(job, "jobParameters"), map.join(", "));
        job.insert("jobParameters".into(), arguments.into());
        job.get_mut("Files").and_then(Value::as_array_mut).into_iter().for_each(|all| all.append(&mut files));
        Ok(())
    }

    /// The client's job at this position and its specification, if it has finished.
    async fn finished(
        &self,
        task: &ClientTask,
        params: &Params,
        position: u32,
    ) -> Result<Option<(Spec, JobView)>, Fault> {
        // A later part repeats only the jobs that had not finished.
        let in_part = |part: &TaskPart| part.positions(task.jobs).position(|its| its == position);
        let mut parts = task.parts.iter().rev().filter(|part| part.role.is_work());
        let Some((part, index)) = parts.find_map(|part| Some((part, in_part(part)?))) else { return Ok(None) };
        match self.node.job(JobId(part.task + 1 + index as u64), false).await {
            Ok(view) if view.state == "finished" => {
                let body = Body::Task(task.body_of(params.clone(), part));
                Ok(Some((body.spec(task.id, index as u32, view.attempt, ""), view)))
            }
            Err(fault) if fault.code != Code::NotFound => Err(fault),
            _ => Ok(None),
        }
    }
}

/// A file that a job has written, as the input of another one.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_merges_what_is_not_merged() {
        let params = json!({"nFilesPerMergeJob": 2});
        let part = |positions| TaskPart { positions, ..TaskPart::of(Role::Merge) };
        let task = |positions| ClientTask { jobs: 7, parts: vec![part(positions)], ..ClientTask::default() };
        for (last, again, unfinished, expected) in [
            (vec![], vec![], vec![(1, 2), (3, 4)], vec![(2, 4), (6, 7)]),
            (vec![], vec![(0, 1)], vec![(1, 2)], vec![(0, 1), (2, 4)]),
            (vec![(0, 1), (3, 6)], vec![], vec![(1, 2)], vec![(4, 6)]),
            (vec![], vec![], vec![], vec![]),
        ] {
            let found = missing(&task(last.clone()), params.as_object().unwrap(), &again, &unfinished);
            assert_eq!(found, expected, "{last:?} {again:?} {unfinished:?}");
        }
    }
}
