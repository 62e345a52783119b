//! States of jobs and tasks, with PanDA's names and meanings.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// State of a job. The numbers are stored and must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum JobState {
    /// Created, but not set up. Not used.
    Pending = 1,
    /// Waits for its start time, or before a retry.
    Defined = 2,
    /// Waits for its input files. Not used.
    Assigned = 3,
    /// Waits for other jobs of its task.
    Waiting = 4,
    /// Held.
    Throttled = 5,
    /// Ready to be leased.
    Activated = 6,
    /// Leased; the worker has not reported yet.
    Sent = 7,
    /// The worker is preparing it.
    Starting = 8,
    /// Running.
    Running = 9,
    /// Ended on the worker, but its report is not processed yet. Not used.
    Holding = 10,
    /// Its output files are being transferred. Not used.
    Transferring = 11,
    /// Its output files wait to be merged. Not used.
    Merging = 12,
    /// Succeeded.
    Finished = 13,
    /// Failed in all its attempts.
    Failed = 14,
    /// Killed by a user or operator.
    Cancelled = 15,
    /// Ended by the system before it ran.
    Closed = 16,
}

/// Length of arrays indexed by state: the largest state number plus one.
pub const STATES: usize = 17;

impl JobState {
    /// All states in order.
    pub const ALL: [JobState; 16] = [
        JobState::Pending,
        JobState::Defined,
        JobState::Assigned,
        JobState::Waiting,
        JobState::Throttled,
        JobState::Activated,
        JobState::Sent,
        JobState::Starting,
        JobState::Running,
        JobState::Holding,
        JobState::Transferring,
        JobState::Merging,
        JobState::Finished,
        JobState::Failed,
        JobState::Cancelled,
        JobState::Closed,
    ];

    /// Whether the job has ended: finished, failed, cancelled or closed.
    pub fn is_final(self) -> bool {
        self >= JobState::Finished
    }

    /// Whether a worker holds a lease on the job.
    pub fn is_leased(self) -> bool {
        matches!(self, JobState::Sent | JobState::Starting | JobState::Running)
    }

    /// Whether a job can have this state. moso knows the others only by their names.
    pub fn is_used(self) -> bool {
        use JobState::{Assigned, Holding, Merging, Pending, Transferring};
        !matches!(self, Pending | Assigned | Holding | Transferring | Merging)
    }

    /// The state under which a job is counted. A worker reports its phases only with its heartbeats, so `running` counts
    /// and selects all jobs that a worker has.
    pub fn counted_as(self) -> JobState {
        if self.is_leased() { JobState::Running } else { self }
    }

    /// PanDA's name.
    pub fn name(self) -> &'static str {
        match self {
            JobState::Pending => "pending",
            JobState::Defined => "defined",
            JobState::Assigned => "assigned",
            JobState::Waiting => "waiting",
            JobState::Throttled => "throttled",
            JobState::Activated => "activated",
            JobState::Sent => "sent",
            JobState::Starting => "starting",
            JobState::Running => "running",
            JobState::Holding => "holding",
            JobState::Transferring => "transferring",
            JobState::Merging => "merging",
            JobState::Finished => "finished",
            JobState::Failed => "failed",
            JobState::Cancelled => "cancelled",
            JobState::Closed => "closed",
        }
    }

    /// The state with this stored number.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number).checked_sub(1)?).copied()
    }
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// An unknown job state.
#[derive(Debug, thiserror::Error)]
#[error(
    "unknown job state {0:?}: use pending, defined, assigned, waiting, throttled, activated, sent, starting, running, holding, transferring, merging, finished, failed, cancelled or closed"
)]
pub struct UnknownState(String);

impl FromStr for JobState {
    type Err = UnknownState;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|s| s.name() == text).ok_or_else(|| UnknownState(text.to_owned()))
    }
}

/// State of a task, which follows from those of its jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TaskState {
    /// Waits for other tasks.
    Pending,
    /// Its first jobs show whether the others are worth running.
    Scouting,
    /// No job has been leased.
    Ready,
    /// Some job has been leased or has ended.
    Running,
    /// Too many jobs have failed, and the others are held.
    Paused,
    /// Ended: every job finished.
    Done,
    /// Ended: some jobs finished.
    Finished,
    /// Ended: no job finished.
    Failed,
    /// Ended: no job finished and all were killed or closed.
    Aborted,
}

impl TaskState {
    /// The states of tasks with jobs that have not ended.
    pub const LIVE: [TaskState; 5] =
        [TaskState::Pending, TaskState::Scouting, TaskState::Ready, TaskState::Running, TaskState::Paused];

    /// The states of tasks whose jobs have all ended.
    pub const ENDED: [TaskState; 4] = [TaskState::Done, TaskState::Finished, TaskState::Failed, TaskState::Aborted];

    /// PanDA's name.
    pub fn name(self) -> &'static str {
        match self {
            TaskState::Pending => "pending",
            TaskState::Scouting => "scouting",
            TaskState::Ready => "ready",
            TaskState::Running => "running",
            TaskState::Paused => "paused",
            TaskState::Done => "done",
            TaskState::Finished => "finished",
            TaskState::Failed => "failed",
            TaskState::Aborted => "aborted",
        }
    }

    /// Whether all jobs have ended.
    pub fn is_final(self) -> bool {
        !Self::LIVE.contains(&self)
    }
}

/// An unknown task state.
#[derive(Debug, thiserror::Error)]
#[error("unknown task state {0:?}: use pending, scouting, ready, running, paused, done, finished, failed or aborted")]
pub struct UnknownTaskState(String);

impl FromStr for TaskState {
    type Err = UnknownTaskState;

    /// Reads a name in any letter case. The words for ready and cancelled jobs also stand for such tasks.
    fn from_str(word: &str) -> Result<Self, Self::Err> {
        let lowercase = word.trim().to_ascii_lowercase();
        let name = match lowercase.as_str() {
            "activated" => "ready",
            "cancelled" | "canceled" | "killed" => "aborted",
            name => name,
        };
        let mut all = Self::LIVE.into_iter().chain(Self::ENDED);
        all.find(|state| state.name() == name).ok_or_else(|| UnknownTaskState(word.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_come_back() {
        for state in JobState::ALL {
            assert_eq!(JobState::from_number(state as u8), Some(state));
            assert_eq!(state.name().parse::<JobState>().ok(), Some(state));
        }
        assert_eq!(JobState::from_number(0), None);
        assert_eq!(JobState::from_number(17), None);
        assert!("ready".parse::<JobState>().is_err());
    }
}
