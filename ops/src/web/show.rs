//! What the templates call. Templates pass numbers from lists as references.

use super::filter::{Filter, address};
use crate::format::{task as tasks, text};
use moso_proto::JobState;
use moso_proto::v1::{Resources, Selector, TaskView};
use std::borrow::Borrow;

/// A number of jobs, such as 10,000,000.
pub fn count(jobs: impl ToString) -> String {
    let (digits, mut text) = (jobs.to_string(), String::new());
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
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

/// The page of a user.
pub fn user(name: &str) -> String {
    address("/user", [("name", name)])
}

/// The list of jobs in a queue, of an owner or in a share, in these states. Empty: any.
pub fn jobs(queue: &str, owner: &str, share: &str, states: &str) -> String {
    let [queue, owner, share] = [queue, owner, share].map(str::to_owned);
    let states = states.split(',').filter(|state| !state.is_empty()).map(str::to_owned).collect();
    let filter = Filter::from(Selector { queue, owner, share, states, ..Selector::default() });
    address("/jobs", [("q", &*filter.to_string())])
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

/// States of jobs that are with a worker, and of those that wait for something else than one.
pub const RUNNING: &str = "sent,starting,running";
pub const WAITING: &str = "defined,waiting,throttled";

/// Cores and memory, such as `8 cores, 16.0 GiB`.
pub fn room(room: &Option<Resources>) -> String {
    let Resources { cores, memory_mib, .. } = room.unwrap_or_default();
    let cores = (cores > 0).then(|| text::cores(cores));
    let memory = (memory_mib > 0).then(|| text::bytes(u64::from(memory_mib) << 20));
    cores.into_iter().chain(memory).collect::<Vec<_>>().join(", ")
}

/// A part in percent, with as many digits as say something.
pub fn percent(part: impl Borrow<f64>) -> String {
    format!("{:.1} %", part.borrow())
}

pub fn failed(task: &TaskView) -> u32 {
    tasks::count(task, |state| state.is_final() && state != JobState::Finished)
}

/// The parts of a task's progress bar: a state, where it begins, and its jobs.
pub fn stripes(task: &TaskView) -> Vec<(&str, u32, u32)> {
    let (mut at, mut stripes) = (0, Vec::new());
    for count in task.counts.iter().filter(|count| count.jobs > 0) {
        stripes.push((count.state.as_str(), at, count.jobs));
        at += count.jobs;
    }
    stripes
}

#[cfg(test)]
mod tests {
    #[test]
    fn digits_are_grouped() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(super::count), ["0", "999", "1,000", "1,234,567"]);
    }
}
