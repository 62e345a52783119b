//! How a task's input files and events are split into jobs. The rule was chosen at submission, and is stored
//! with the task.

mod jobs;

pub use super::select::{chosen, chosen_of};
pub use super::split_rule::SplitRule;
pub use jobs::RESPLITS_MAX;
pub use moso_panda::job::select::{FILES_MAX, LOST, bytes_of, spans};
pub use moso_panda::job::split_rule::JobInput;

use super::{Rules, secondary};
use moso_panda::foreign::Refusal;
use moso_panda::job::params::{Item, Params, TaskParams, primary};
use moso_panda::job::select::{bytes, events_in};
use moso_queue::base::limits::ARRAY_JOBS_MAX;
use serde_json::Value;

pub fn to_usize(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

/// The value of `nGBPerJob`, if the rules obey it.
pub fn gib_per_job(task: &TaskParams<'_>, rules: Rules) -> Option<f64> {
    match rules {
        Rules::V0_4 => task.n_gb_per_job.0.filter(|_| task.n_files_per_job.or(task.n_events_per_job).is_none()),
        Rules::V0_3 => task.n_gb_per_job.0.map(f64::floor).filter(|&gib| gib > 0.0),
    }
}

/// The limit that `nGBPerJob` sets, in bytes.
pub fn size_limit(gib: Option<f64>, files: &[&Value]) -> Result<Option<u64>, Refusal> {
    if gib.is_some() && files.iter().any(|file| bytes_of(file).is_none()) {
        let text = "nGBPerJob: moso does not know the sizes of explicitly listed files: use --nFilesPerJob";
        return Err(Refusal::new(text));
    }
    Ok(bytes(gib))
}

impl SplitRule {
    /// Refuses files whose sizes or numbers of events are needed, but unknown.
    pub fn check_known(task: &TaskParams<'_>, rules: Rules, files: &[&Value]) -> Result<(), Refusal> {
        let in_file = task.n_events_per_file.or(task.n_events_per_input_file);
        let by_events = task.n_events_per_job.map(|_| "nEventsPerJob").or(task.n_events.map(|_| "nEvents"));
        if let Some(name) = by_events
            && files.iter().any(|file| events_in(file, in_file, false).is_none())
        {
            return Err(Refusal::new(format!(
                "{name}: moso does not know how many events the input files have: specify nEventsPerFile \
                 (--nEventsPerFile), or write NAME^EVENTS in the list of files"
            )));
        }
        size_limit(gib_per_job(task, rules), files).map(drop)
    }

    /// Returns the number of jobs, unless they are too many or lack secondary files.
    pub fn check(&self, params: &Params, rules: Rules, files: &[&Value]) -> Result<u32, Refusal> {
        let count = self.jobs(files);
        let Some(count) = u32::try_from(count).ok().filter(|&count| count <= ARRAY_JOBS_MAX) else {
            return Err(Refusal::new(format!("the task has {count} jobs, but at most {ARRAY_JOBS_MAX} are allowed")));
        };
        secondary::check(params, rules, self, files, count)?;
        Ok(count)
    }

    /// Lets no job get files of two datasets, unless the task allows that, and gives each file that no site has a job of
    /// its own. The files before `from` have their jobs already.
    pub fn keep_apart(&mut self, params: &Params, files: &[&Value], from: usize) {
        let expands = primary(params).is_some_and(|item| Item::of(item).expand);
        let is_apart = |&at: &usize| {
            let (one, next) = (files[at - 1], files[at]);
            expands && one.get("dataset") != next.get("dataset") || one.get(LOST).or(next.get(LOST)).is_some()
        };
        self.added.extend(
            (from + 1..files.len()).filter(|_| self.files.max(self.spans) > 1).filter(is_apart).collect::<Vec<_>>(),
        );
    }

    pub fn files_per_job(&self) -> u32 {
        u32::try_from(self.files).unwrap_or(u32::MAX)
    }

    /// What the job at `position` works on if these are its own files.
    pub fn all_of<'a>(&self, files: &'a [&'a Value], position: u32) -> JobInput<'a> {
        JobInput { files, at: (position as usize).saturating_mul(self.files), skip: 0, first: 1, events: 0 }
    }
}

/// Like [`SplitRule::job_input`] for a task of version 0.1, which did not store its split rule.
pub fn portion_of_old<'a>(params: &Params, files: &'a [&'a Value], position: u32) -> JobInput<'a> {
    let task = TaskParams::of(params);
    let per_job = task.n_files_per_job.or(task.n_max_files_per_job).unwrap_or(1);
    let split_rule = SplitRule { files: to_usize(per_job), ..SplitRule::default() };
    let (used, events) = (task.n_files.map_or(usize::MAX, to_usize), task.n_events_per_job.unwrap_or(0));
    let first = events.saturating_mul(position.into());
    JobInput { skip: first, first, events, ..split_rule.job_input(&files[..files.len().min(used)], position) }
}

#[cfg(test)]
mod tests;
