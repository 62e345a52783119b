//! Tasks that split the outputs of their parent as these arrive.
//!
//! What a job reads depends on the order in which the parent's jobs finish, so it is recorded as the job's
//! [`Slice`]. Its seeds and output names depend only on its position, like those of any other job.

use crate::rules::secondary;
use crate::rules::slicer::{FileSize, Limits};
use crate::rules::split::{self, FILES_MAX, JobInput, bytes_of, chosen_of};
use crate::rules::{Old, Rules};
use moso_panda::foreign::Refusal;
use moso_panda::job::body::TaskBody;
use moso_panda::job::merge::{self, Finished};
use moso_panda::job::params::{Item, Params, TaskParams, input_items, name_of, primary};
use moso_panda::job::parent::named;
use moso_panda::job::select::bytes;
use moso_panda::job::spec::{self, Spec};
use moso_queue::records::workflow::slices::Slice;
use serde_json::Value;

/// The primary input of a task that follows its parent.
pub struct Follower<'a> {
    task: TaskParams<'a>,
    item: Params,
    datasets: Vec<(String, String)>,
    /// Those of the secondary inputs.
    ratios: Vec<f64>,
}

impl<'a> Follower<'a> {
    pub fn of(params: &'a Params) -> Self {
        let item = primary(params).cloned().unwrap_or_default();
        let ratios = input_items(params).1.map(|item| Item::of(item).ratio.unwrap_or(1.0)).collect();
        Follower { ratios, task: TaskParams::of(params), datasets: named(&item), item }
    }

    fn declared_events(&self) -> Option<u64> {
        self.task.n_events_per_file.or(self.task.n_events_per_input_file)
    }

    fn needs_counts(&self) -> bool {
        self.task.n_events_per_job.or(self.task.n_events).is_some()
    }

    /// `default_bytes` limits a job whose size the task leaves open; 0: nothing does.
    pub fn limits(&self, default_bytes: u64) -> Limits {
        let task = &self.task;
        let (events, max) = (task.n_events_per_job, task.n_max_files_per_job);
        let (files, bytes) = match (events, task.n_files_per_job, bytes(task.n_gb_per_job.0)) {
            (Some(events), ..) => (split::spans(task, events), None),
            (None, Some(files), _) => (files.min(max.unwrap_or(files)), None),
            (None, None, Some(bytes)) => (max.unwrap_or(FILES_MAX), Some(bytes)),
            (None, None, None) => (max.unwrap_or(1), (default_bytes > 0).then_some(default_bytes)),
        };
        Limits {
            files,
            bytes,
            events,
            splits_files: events.is_some(),
            joins_whole_files: !task.can_skip_events(),
            needs_counts: self.needs_counts(),
            total_files: task.n_files,
            total_events: task.n_events,
            ratios: std::array::from_fn(|at| self.ratios.get(at).copied().unwrap_or(0.0)),
        }
    }

    /// The files that the task reads of one finished job of its parent.
    pub fn files(&self, (job, details): &Finished, rules: Rules) -> Result<Vec<Value>, Refusal> {
        let is_read = |file: &&Spec| named(file).iter().any(|set| self.datasets.contains(set));
        let written = spec::files(job, &["output", "log"]).filter(is_read);
        let files: Vec<Value> = written.filter_map(|file| merge::as_input(file, details)).collect();
        Ok(chosen_of(&self.item, rules, files.iter().collect())?.into_iter().cloned().collect())
    }

    /// A reported count overrides the declared one. The parent's last job is often short but need not finish last, and
    /// a job that took its file for a full one would read on into the events of the next job.
    pub fn size(&self, file: &Value) -> FileSize {
        FileSize { bytes: bytes_of(file).unwrap_or(0), events: file["events"].as_u64().or(self.declared_events()) }
    }

    /// The files of a job. `read` has the parent's jobs in the order in which they finished, each with its position.
    pub fn job_files(&self, read: &[(u32, Finished)], slice: Option<Slice>) -> Result<Vec<Value>, Refusal> {
        let rules = if slice.is_some() { Rules::V0_4 } else { Rules::V0_3 };
        let mut files = Vec::new();
        for (position, job) in read {
            files.extend(self.files(job, rules)?.into_iter().map(|file| (*position, file)));
        }
        if let Some(slice) = slice {
            files = files.into_iter().skip(slice.start.file as usize).take(slice.files as usize).collect();
            if files.len() < slice.files as usize {
                return Err(Refusal::new(
                    "the parent task's outputs have changed since this job was created: submit this task again",
                ));
            }
        }
        // The order matters only to a job that begins or ends within a file.
        let events = files.iter().filter_map(|(_, file)| self.size(file).events).fold(0, u64::saturating_add);
        if slice.and_then(|slice| slice.events).is_none_or(|own| own == events) {
            files.sort_by_key(|(position, _)| *position);
        }
        Ok(files.into_iter().map(|(_, file)| file).collect())
    }
}

/// What the job with this slice and these files works on.
pub fn job_input<'a>(slice: Slice, files: &'a [&'a Value]) -> JobInput<'a> {
    let Slice { start, events, .. } = slice;
    let at = usize::try_from(start.total_files).unwrap_or(usize::MAX);
    JobInput { files, at, skip: start.event, first: start.total_events.saturating_add(1), events: events.unwrap_or(0) }
}

/// Refuses a job for a reason that could not be known at submission.
pub fn check_job(body: &TaskBody, position: u32) -> Result<(), Refusal> {
    let Some(slice) = Old::of(body).slice else { return Ok(()) };
    let files: Vec<&Value> = Old::of(body).inputs.iter().flatten().collect();
    if let Some(file) = files.first().filter(|_| slice.events.is_none() && Follower::of(&body.params).needs_counts()) {
        return Err(Refusal::new(format!(
            "the parent task has not reported the number of events in {}: submit a new task with nEventsPerFile",
            name_of(file)
        )));
    }
    secondary::check_follower(&body.params, position, slice, &job_input(slice, &files))
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod timing_tests;
