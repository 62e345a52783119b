//! What the templates call. Templates pass numbers from lists as references.

use super::filter::{Filter, address};
use crate::format::{limits, task as tasks, text};
use moso_overview::progress::{self, Progress};
use moso_proto::JobState;
use moso_proto::step::Role;
use moso_proto::v1::{Selector, TaskView};
use std::borrow::Borrow;

pub use text::{agree, count, counted, plural};

/// What a page says if the filter has a task's name, and there are too many tasks to search.
pub const OLDER_TASKS: &str =
    "Only the newest tasks were searched for this name. To find older ones, add an owner, or use the task's ID.";

pub fn capitalized(text: &str) -> String {
    let mut rest = text.chars();
    rest.next().into_iter().flat_map(char::to_uppercase).chain(rest).collect()
}

/// A text of the cluster in parts, and whether each is a command, which has backquotes around it.
pub fn parts(text: &str) -> Vec<(bool, &str)> {
    text.split('`').enumerate().map(|(at, part)| (at % 2 == 1, part)).collect()
}

/// A point in time in UTC.
pub fn time(ms: impl Borrow<u64>) -> String {
    text::time(*ms.borrow())
}

pub fn bytes(bytes: impl Borrow<u64>) -> String {
    text::bytes(*bytes.borrow())
}

/// The time it took, or has taken so far.
pub fn took(start_ms: impl Borrow<u64>, end_ms: impl Borrow<u64>) -> String {
    text::between_ms(*start_ms.borrow(), *end_ms.borrow())
}

pub fn span_s(seconds: impl Borrow<u64>) -> String {
    text::span_ms(seconds.borrow().saturating_mul(1_000))
}

pub fn now() -> String {
    text::time(text::now_ms())
}

/// The start of a chart, such as `2030-01-31 12`, as a time that a browser can read. Empty: it is something else.
pub fn hour(edge: &str) -> String {
    edge.split_once(' ')
        .filter(|(day, _)| day.len() == 10)
        .map(|(day, hour)| format!("{day}T{hour}{}:00Z", if hour.contains(':') { "" } else { ":00" }))
        .unwrap_or_default()
}

/// How long ago something happened.
pub fn ago(ms: impl Borrow<u64>) -> String {
    let seconds = text::now_ms().saturating_sub(*ms.borrow()) / 1_000;
    match text::span_ms(seconds * 1_000).split(' ').next() {
        Some("") | None => "now".to_owned(),
        Some(span) => format!("{span} ago"),
    }
}

pub fn span_ms(ms: impl Borrow<u64>) -> String {
    text::span_ms(*ms.borrow())
}

/// The page of a queue.
pub fn queue(name: &str) -> String {
    address("/queue", [("name", name)])
}

/// The page of a worker.
pub fn worker(name: &str) -> String {
    address("/worker", [("name", name)])
}

/// The page of a user.
pub fn user(name: &str) -> String {
    address("/user", [("name", name)])
}

/// The list of jobs in a queue, of a user or group, or in a share, in these states. Empty: any.
pub fn jobs(queue: &str, owner: &str, share: &str, states: &str) -> String {
    let [queue, share] = [queue, share].map(str::to_owned);
    let states = states.split(',').filter(|state| !state.is_empty()).map(str::to_owned).collect();
    Filter::from(Selector { queue, share, states, ..limits::jobs_of(owner) }).at("/jobs")
}

/// Whether a time is one of the [`TIMES`].
pub fn is_offered(since: &str) -> bool {
    TIMES.iter().any(|(time, _)| *time == since)
}

/// How far back people look.
pub const TIMES: [(&str, &str); 6] = [
    ("1h", "an hour ago"),
    ("24h", "a day ago"),
    ("7d", "a week ago"),
    ("30d", "30 days ago"),
    ("90d", "90 days ago"),
    ("365d", "a year ago"),
];

/// The word that selects the jobs that are with a worker.
pub const RUNNING: &str = "running";

/// Cores and memory, such as `8 cores, 16.0 GiB`.
pub use crate::format::worker::{batch_job as worker_batch_job, free, offer, state as worker_state, time_left};

/// A part in percent, with as many digits as say something.
pub fn percent(part: impl Borrow<f64>) -> String {
    format!("{:.1} %", part.borrow())
}

/// The jobs of all steps in each state, as the lists of the task's jobs have them.
pub fn counts(task: &TaskView) -> Vec<(String, u64)> {
    crate::format::task::totals(task).into_iter().map(|count| (count.state, count.jobs.into())).collect()
}

/// Their number in this state. Empty: in any.
pub fn jobs_in(task: &TaskView, state: &str) -> u64 {
    counts(task).into_iter().filter(|(name, _)| state.is_empty() || name == state).map(|(_, jobs)| jobs).sum()
}

/// The jobs that the task's progress counts, such as `8 jobs` or `9 jobs (8 work, 1 merge)`.
pub fn jobs_of(task: &TaskView) -> String {
    let jobs = progress(task).jobs;
    if jobs == u64::from(task.jobs) {
        return counted(jobs, "job");
    }
    let steps = task.steps.iter().filter(|step| step.jobs > 0 && step.step != Role::Watch.name());
    let steps: Vec<_> = steps.map(|step| format!("{} {}", count(step.jobs), step.step)).collect();
    format!("{} ({})", counted(jobs, "job"), steps.join(", "))
}

pub fn unsuccessful(task: &TaskView) -> u32 {
    tasks::count(task, |state| state.is_final() && state != JobState::Finished)
}

pub fn progress(task: &TaskView) -> Progress {
    Progress::of(task)
}

/// Such as `30 %`. A task that still gets jobs does not know how many it will have.
pub fn part_ended(task: &TaskView) -> String {
    let grows = tasks::awaited_outputs(task).is_some();
    format!("{} %{}", progress(task).percent, if grows { " so far" } else { "" })
}

/// The parts of a task's progress bar, from the left: a state, where it begins, and its jobs. Jobs that wait have none.
pub fn stripes(task: &TaskView) -> Vec<(&'static str, u64, u64)> {
    use JobState::{Cancelled, Closed, Failed, Finished, Running};
    let (mut at, mut stripes) = (0, Vec::new());
    for state in [Finished, Failed, Cancelled, Closed, Running].map(JobState::name) {
        let jobs: u64 =
            progress::counts(task).filter(|count| count.state == state).map(|count| u64::from(count.jobs)).sum();
        stripes.extend((jobs > 0).then_some((state, at, jobs)));
        at += jobs;
    }
    stripes
}

/// A job's state in the word that totals and tables have for it.
pub fn state(name: &str) -> &str {
    match name {
        "activated" => "ready",
        "throttled" => "held",
        name => name,
    }
}

/// The cluster has no state for a task whose jobs are held. It keeps one of these.
pub const HELD: &str = "held";
pub const OF_HELD: [&str; 3] = ["pending", "ready", "running"];

/// A task's state as the filter of the Tasks page selects it.
pub fn task_word(task: &TaskView) -> &str {
    let has = |state: JobState| jobs_in(task, state.name()) > 0;
    let is_held = has(JobState::Throttled) && !has(JobState::Activated) && OF_HELD.contains(&&*task.state);
    if is_held { HELD } else { &task.state }
}

/// The class and the words for a task's state. PanDA's `finished` means that some jobs did not succeed.
pub fn task_state(task: &TaskView) -> (&str, &str) {
    match task_word(task) {
        "finished" => ("partly", "partly finished"),
        HELD => ("throttled", HELD),
        state => (state, state),
    }
}

/// A task's name, or its number if it has none.
pub fn task_name(task: &TaskView) -> String {
    if task.name.is_empty() { format!("Task {}", task.task_id) } else { task.name.clone() }
}

#[cfg(test)]
mod tests {
    #[test]
    fn digits_are_grouped() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(super::count), ["0", "999", "1,000", "1,234,567"]);
    }
}
