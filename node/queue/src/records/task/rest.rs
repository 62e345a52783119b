//! Array jobs without a record: they get one when a worker takes them or an action names them.

use super::{RestEnd, Task};
use crate::base::limits::{ARRAY_JOBS_MAX, SEQ_MAX};
use crate::records::job::{Job, Reason, killed_state};
use crate::records::plan::Stage;
use moso_proto::JobState;

/// Maximum [`Task::room`]: the largest array needs 2^24 numbers.
pub(crate) const ROOM_MAX: u8 = 24;
const _: () = assert!(ARRAY_JOBS_MAX <= 1 << ROOM_MAX);
/// An array's spare numbers are at least its shard's remaining numbers divided by this. The reserve shrinks with the
/// remainder, so a shard does not run out of numbers.
const ROOM_PART: u64 = 1 << 25;

/// The [`Task::room`] for an array with this number: the array can double, and can always grow to about 65,000 jobs.
pub(crate) fn room(seq: u64, jobs: u32) -> u8 {
    let left = SEQ_MAX - seq;
    let wanted = (u64::from(jobs) + u64::from(jobs).max(left / ROOM_PART)).min(ARRAY_JOBS_MAX.into());
    let numbers = wanted.next_power_of_two();
    if numbers < left { numbers.ilog2() as u8 } else { 0 }
}

impl Task {
    /// Number of array jobs without a record.
    pub fn rest_len(&self) -> u32 {
        self.rest.iter().map(|(a, b)| b - a).sum()
    }

    /// How the array jobs without a record have ended, except those in [`TaskProgress::ended`](crate::records::plan::TaskProgress::ended).
    pub fn rest_ended(&self) -> Option<RestEnd> {
        self.rest_end.filter(|end| end.state.is_final())
    }

    /// How the array job at this position has ended, if it never had a record.
    pub fn rest_end_of(&self, position: u32) -> Option<RestEnd> {
        let earlier = self.plan.iter().flat_map(|plan| &plan.progress.ended).find(|(end, _)| position < *end);
        let end = earlier.map(|(_, end)| *end).or_else(|| self.rest_ended());
        end.filter(|_| !self.is_unmade(position))
    }

    /// Number of jobs by which the task can still be extended.
    pub fn spare(&self) -> u32 {
        let numbers = if self.room > 0 { ARRAY_JOBS_MAX.min(1 << self.room) } else { 0 };
        numbers.saturating_sub(self.jobs)
    }

    /// The numbers of the array jobs without a record, as half-open ranges.
    pub(crate) fn rest_numbers(&self) -> impl Iterator<Item = (u64, u64)> {
        self.rest.iter().map(|&(start, end)| (self.first() + u64::from(start), self.first() + u64::from(end)))
    }

    /// The numbers that are reserved for extending the task, as a half-open range.
    pub(crate) fn spare_numbers(&self) -> Option<(u64, u64)> {
        let start = self.first() + u64::from(self.jobs);
        (self.spare() > 0).then(|| (start, start + u64::from(self.spare())))
    }

    /// Since when the array jobs without a record have been in their state. Holds were not recorded before feature
    /// level 4, and count as if they began in the far future.
    pub fn rest_since_ms(&self) -> u64 {
        match (self.rest_end, self.rest_state) {
            (Some(change), _) => change.time_ms,
            (None, JobState::Activated) => self.created_ms.max(self.not_before_ms),
            (None, JobState::Defined | JobState::Waiting) => self.created_ms,
            (None, _) => u64::MAX,
        }
    }

    /// The record of an array job that has none of its own, live or ended.
    pub fn unmade(&self, seq: u64) -> Job {
        let position = (seq - self.first()) as u32;
        let (state, kill, changed_ms) = match self.rest_end_of(position) {
            Some(end) => (end.state, end.code, end.time_ms),
            None => (self.rest_state, 0, self.rest_since_ms()),
        };
        Job {
            priority: self.priority,
            last_attempt: self.retry.max_attempts,
            ready_ms: self.not_before_ms.max(self.created_ms),
            kill,
            reason: match state {
                JobState::Throttled => Reason::Held,
                JobState::Waiting => self.closed(position).unwrap_or(Reason::AfterTasks),
                JobState::Defined => Reason::NotBefore,
                _ if !state.is_final() => Reason::None,
                _ if kill > 0 => killed_state(kill).1,
                _ if self.stage() == Some(Stage::Blocked) => Reason::StepFailed,
                _ if self.stage() == Some(Stage::Stopped) => Reason::ScoutsFailed,
                _ if self.too_many_failed() => Reason::TooManyFailures,
                _ if self.stage() == Some(Stage::Reached) => Reason::GoalReached,
                _ => Reason::Expired,
            },
            ..Job::new(seq, self.seq, self.class_at(position), state, changed_ms)
        }
    }

    /// Whether the array job at this position has no record.
    pub fn is_unmade(&self, position: u32) -> bool {
        let at = self.rest.partition_point(|&(_, end)| end <= position);
        self.rest.get(at).is_some_and(|&(start, _)| start <= position)
    }

    /// Removes a position from those without a record. `false`: it has one already.
    pub fn take_unmade(&mut self, position: u32) -> bool {
        let at = self.rest.partition_point(|&(_, end)| end <= position);
        let Some(&(start, end)) = self.rest.get(at).filter(|&&(start, _)| start <= position) else {
            return false;
        };
        match (start == position, end == position + 1) {
            (true, true) => {
                self.rest.remove(at);
            }
            (true, false) => self.rest[at].0 = position + 1,
            (false, true) => self.rest[at].1 = position,
            (false, false) => {
                self.rest[at].1 = position;
                self.rest.insert(at + 1, (position + 1, end));
            }
        }
        true
    }
}
