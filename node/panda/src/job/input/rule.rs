//! The rule by which a task's files become jobs. `docs/splitting.md` describes it.

use crate::job::body::TaskBody;
use crate::job::params::{Item, Params, TaskParams, input_items, is_set, primary, scope_and_name};
use crate::job::select::{self, FILES_MAX};
use crate::job::split_rule::SplitRule;
use moso_queue::leader::feeding::{Amount, Limits, Reuse, Rule, Secondary};

/// Whether the task is split by files. Otherwise its events count as one file.
pub fn has_primary(params: &Params) -> bool {
    primary(params).is_some() || params.get("pfnList").is_some_and(is_set)
}

pub fn has_input(params: &Params) -> bool {
    has_primary(params) || input_items(params).1.next().is_some()
}

/// The number of events that the task declares for each input file.
pub fn declared_events(task: &TaskParams<'_>) -> Option<u64> {
    task.n_events_per_input_file.or(task.n_events_per_file)
}

/// The number of events after which the input is cut. `None`: jobs get whole files.
pub fn range_events(task: &TaskParams<'_>) -> Option<u64> {
    let has_counts = declared_events(task).is_some() || task.use_real_num_events.0;
    task.n_events_per_job.filter(|_| has_counts || task.n_files_per_job.is_none())
}

/// The most events that a job is expected to have, if the task is split by events, and otherwise 0.
pub fn events_per_job(params: &Params, task: &TaskParams<'_>) -> u64 {
    match (range_events(task).unwrap_or(0), task.n_files_per_job) {
        _ if !has_primary(params) => SplitRule::without_input(task).events,
        (events, Some(ranges)) => events.min(declared_events(task).unwrap_or(events)).saturating_mul(ranges),
        (events, None) => events,
    }
}

/// `default_bytes` limits a job whose size the task leaves open; 0: nothing does.
pub fn of(body: &TaskBody, default_bytes: u64) -> Rule {
    let task = TaskParams::of(&body.params);
    let limits = match has_primary(&body.params) {
        true => limits(body, &task, default_bytes),
        false => Limits { range_events: Some(SplitRule::without_input(&task).events), ranges: 1, ..Limits::default() },
    };
    let secondaries = input_items(&body.params).1.map(|item| secondary(&Item::of(item), &task)).collect();
    Rule { limits, secondaries }
}

fn limits(body: &TaskBody, task: &TaskParams<'_>, default_bytes: u64) -> Limits {
    let (range_events, can_skip) = (range_events(task), task.can_skip_events());
    // PanDA derives nFilesPerJob from the declared size, which does not hold for the outputs of a parent.
    let is_declared = can_skip && body.source.is_none_or(|source| !source.has_parents_counts);
    let implied = range_events.zip(task.n_events_per_input_file).map(|(events, in_file)| events / in_file);
    let count = task.n_files_per_job.or(implied.filter(|&files| files > 0 && is_declared));
    let (max, bytes) = (task.n_max_files_per_job, select::bytes(task.n_gb_per_job.0));
    // Only what pilots copy is limited by default.
    let default_bytes = (default_bytes > 0 && primary(&body.params).is_some()).then_some(default_bytes);
    let (ranges, bytes) = match (count, range_events) {
        (Some(count), _) => (count, bytes.filter(|_| task.respect_lb)),
        (None, Some(events)) => (select::spans(task, events), bytes),
        (None, None) if bytes.is_some() || task.respect_lb => (max.unwrap_or(FILES_MAX), bytes.or(default_bytes)),
        (None, None) => (max.unwrap_or(1), default_bytes),
    };
    // One short file must not shift the ranges of all later ones.
    let fits_files = range_events.zip(declared_events(task)).is_some_and(|(a, b)| a.max(b).is_multiple_of(a.min(b)));
    Limits {
        range_events,
        aligns_with_files: !can_skip && (count.is_none() || fits_files),
        ranges,
        events: range_events.filter(|_| count.is_none() || task.respect_lb),
        bytes,
        offset: primary(&body.params).map_or(0, select::offset) as u32,
        total_files: task.n_files,
        total_events: task.n_events,
    }
}

fn secondary(item: &Item<'_>, task: &TaskParams<'_>) -> Secondary {
    // ATLAS's database releases have such names.
    let is_database = scope_and_name(&item.dataset).1.starts_with("ddo.");
    let amount = match item.n_files_per_job {
        _ if item.attributes.nosplit || is_database => Amount::All,
        Some(count) => Amount::PerJob(count),
        None => Amount::PerRange(item.ratio.unwrap_or(1.0)),
    };
    let reuse = match item.reusable {
        true => Reuse::Restart,
        false if item.attributes.repeat || task.reuse_sec_on_demand => Reuse::Wrap,
        false => Reuse::Never,
    };
    Secondary { amount, reuse }
}
