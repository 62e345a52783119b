//! Tasks that split the outputs of their parent as these arrive.
//!
//! What a job reads depends on the order in which the parent's jobs finish, so it is recorded as the job's
//! [`Slice`]. Its seeds and output names depend only on its position, like those of any other job.

use crate::http::reply::Refusal;
use crate::job::body::{Rules, TaskBody};
use crate::job::compat::secondary;
use crate::job::compat::slicer::{FileSize, Limits};
use crate::job::compat::split::{self, FILES_MAX, JobInput, SplitRule, bytes_of, chosen_of};
use crate::job::merge::{self, Finished};
use crate::job::params::{Item, Params, TaskParams, input_items, name_of, primary};
use crate::job::parent::named;
use crate::job::select::bytes;
use crate::job::spec::{self, Spec};
use moso_queue::base::limits::ARRAY_JOBS_MAX;
use moso_queue::records::workflow::slices::{SECONDARIES_MAX, Slice};
use serde_json::Value;

/// The number of jobs for which IDs are reserved if it cannot be estimated. A shard has IDs for a million such tasks.
const RESERVED_JOBS: u32 = 1_000_000;

/// Tells the submitter of a task that follows its parent what may be unexpected about its input.
pub fn notes(body: &TaskBody) -> Vec<String> {
    if !body.follows || body.rules.is_v0_3() {
        return Vec::new();
    }
    let text = "the task will read only its parent's outputs: if the input datasets have other files that it must \
                read, submit it after the parent has ended";
    let follower = Follower::of(&body.params);
    let may_share = |events| follower.declared_events().is_none_or(|in_file| in_file > events);
    let may_repeat = follower.task.n_events_per_job.is_some_and(may_share) && !follower.task.can_skip_events();
    let limits = [("nFiles", follower.task.n_files), ("nEvents", follower.task.n_events)];
    let limits: Vec<_> = limits.into_iter().filter_map(|(name, limit)| Some(format!("{name} ({})", limit?))).collect();
    let first_come = (!limits.is_empty()).then(|| {
        format!(
            "up to {}, the task will read the files that its parent writes first, which may not be the first by name: \
             a later task with an offset may read some of them again and miss others",
            limits.join(" or ")
        )
    });
    let unshuffled = "random does not shuffle the parent's outputs: the task will read them as they are written";
    let others = [may_repeat.then_some(split::CANNOT_SKIP), Item::of(&follower.item).random.then_some(unshuffled)];
    [text].into_iter().chain(others.into_iter().flatten()).map(str::to_owned).chain(first_come).collect()
}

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

    /// For how many jobs the task must reserve IDs. A parent that follows another task has an unknown number of jobs.
    pub fn reserved_jobs(&self, parent_jobs: Option<u32>) -> u32 {
        let per_file = match self.task.n_events_per_job {
            Some(events) => self.declared_events().map(|all| all.div_ceil(events)),
            None => Some(1),
        };
        let Some((jobs, per_file)) = parent_jobs.zip(per_file) else { return RESERVED_JOBS };
        // The parent may be extended to twice its size.
        let files = 2 * u64::from(jobs) * self.datasets.len() as u64;
        files.saturating_mul(per_file).min(ARRAY_JOBS_MAX.into()) as u32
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

/// The rule of a new task that follows its parent. Refuses a task of which not even the first job could run.
pub fn split_rule(params: &Params) -> Result<SplitRule, Refusal> {
    let follower = Follower::of(params);
    if follower.ratios.len() > SECONDARIES_MAX {
        return Err(Refusal::new(format!(
            "until the parent task has ended, a task can have at most {SECONDARIES_MAX} secondary inputs, not {}: \
             submit this task later",
            follower.ratios.len()
        )));
    }
    split::check_splittable(&Item::of(&follower.item))?;
    chosen_of(&follower.item, Rules::V0_4, Vec::new())?;
    secondary::check_follower(params, 0, Slice::default(), &job_input(Slice::default(), &[&Value::Null]))?;
    let mut rule = SplitRule::by_files(params);
    rule.events = follower.task.n_events_per_job.unwrap_or(0);
    Ok(rule)
}

/// Refuses a job for a reason that could not be known at submission.
pub fn check_job(body: &TaskBody, position: u32) -> Result<(), Refusal> {
    let Some(slice) = body.slice else { return Ok(()) };
    let files: Vec<&Value> = body.inputs.iter().flatten().collect();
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
