//! The words by which jobs are counted and selected.
//!
//! Every job is in exactly one [`JobStage`]. Counts have a number for each stage, and the stage's name selects exactly
//! those jobs. A [`StateSet`] is what any of the accepted words selects, including the names of PanDA's states.

use super::state::JobState;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The stage of its life that a job has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum JobStage {
    /// The job is waiting for its start time.
    Scheduled,
    /// The job is waiting for the delay before its next attempt to pass.
    Retrying,
    /// The job is waiting for other jobs, other tasks or its input.
    Waiting,
    /// The job is on hold until it is released.
    Held,
    /// The job is waiting for a worker. A limit or a paused queue may hold it back.
    Ready,
    /// A worker has the job.
    Running,
    /// The job has succeeded.
    Finished,
    /// The job has failed and will not be retried automatically.
    Failed,
    /// The job was killed by a user or operator.
    Cancelled,
    /// The cluster ended the job, for example because its deadline passed.
    Closed,
}

impl JobStage {
    /// All stages in order.
    pub const ALL: [JobStage; 10] = [
        JobStage::Scheduled,
        JobStage::Retrying,
        JobStage::Waiting,
        JobStage::Held,
        JobStage::Ready,
        JobStage::Running,
        JobStage::Finished,
        JobStage::Failed,
        JobStage::Cancelled,
        JobStage::Closed,
    ];

    /// The stage of a job that is in this state, and has been leased `attempt` times.
    pub fn of(state: JobState, attempt: u32) -> JobStage {
        match state {
            JobState::Defined if attempt > 0 => JobStage::Retrying,
            JobState::Defined => JobStage::Scheduled,
            JobState::Pending | JobState::Assigned | JobState::Waiting => JobStage::Waiting,
            JobState::Throttled => JobStage::Held,
            JobState::Activated => JobStage::Ready,
            JobState::Sent | JobState::Starting | JobState::Running => JobStage::Running,
            JobState::Holding | JobState::Transferring | JobState::Merging => JobStage::Running,
            JobState::Finished => JobStage::Finished,
            JobState::Failed => JobStage::Failed,
            JobState::Cancelled => JobStage::Cancelled,
            JobState::Closed => JobStage::Closed,
        }
    }

    /// The word that selects the jobs in this stage.
    pub fn name(self) -> &'static str {
        match self {
            JobStage::Scheduled => "scheduled",
            JobStage::Retrying => "retrying",
            JobStage::Waiting => "waiting",
            JobStage::Held => "held",
            JobStage::Ready => "ready",
            JobStage::Running => "running",
            JobStage::Finished => "finished",
            JobStage::Failed => "failed",
            JobStage::Cancelled => "cancelled",
            JobStage::Closed => "closed",
        }
    }

    /// Whether the job has finished, failed, been cancelled or been closed.
    pub fn has_ended(self) -> bool {
        self >= JobStage::Finished
    }

    /// Whether the job waits for something other than a worker. The word `deferred` selects these jobs.
    pub fn is_deferred(self) -> bool {
        self < JobStage::Ready
    }
}

impl fmt::Display for JobStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The jobs that some words for states select.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateSet(u32);

/// The word for all stages that are [deferred](JobStage::is_deferred).
pub const DEFERRED: &str = "deferred";

/// Each state has the bit with its number. No state has the number 0, so that bit is for the jobs that are retrying.
fn bit(state: JobState, attempt: u32) -> u32 {
    if state == JobState::Defined && attempt > 0 { 1 } else { 1 << state as u8 }
}

impl StateSet {
    /// The jobs that any of these words selects.
    ///
    /// # Errors
    /// A word is not known.
    pub fn parse(words: &[impl AsRef<str>]) -> Result<StateSet, UnknownWord> {
        words.iter().try_fold(StateSet(0), |all, word| Ok(StateSet(all.0 | word.as_ref().parse::<StateSet>()?.0)))
    }

    fn matching(is_wanted: impl Fn(JobState, JobStage) -> bool) -> StateSet {
        let all = JobState::ALL.into_iter().flat_map(|state| [(state, 0), (state, 1)]);
        let wanted = all.filter(|&(state, attempt)| is_wanted(state, JobStage::of(state, attempt)));
        StateSet(wanted.fold(0, |bits, (state, attempt)| bits | bit(state, attempt)))
    }

    /// Whether it has a job that is in this state, and has been leased `attempt` times.
    pub fn contains(self, state: JobState, attempt: u32) -> bool {
        self.0 & bit(state, attempt) != 0
    }

    /// Whether it has any of the jobs in this state.
    pub fn has_any(self, state: JobState) -> bool {
        self.contains(state, 0) || self.contains(state, 1)
    }

    /// The states that its jobs can have.
    pub fn states(self) -> impl Iterator<Item = JobState> {
        JobState::ALL.into_iter().filter(move |&state| self.has_any(state))
    }

    /// Words that select the same jobs: the names of its stages, and then those of the remaining states.
    pub fn words(self) -> Vec<&'static str> {
        let (mut words, mut rest) = (Vec::new(), self);
        for stage in JobStage::ALL {
            let StateSet(bits) = stage.into();
            if rest.0 & bits == bits {
                words.push(stage.name());
                rest.0 &= !bits;
            }
        }
        words.extend(rest.states().map(JobState::name));
        words
    }
}

impl From<JobStage> for StateSet {
    fn from(wanted: JobStage) -> Self {
        StateSet::matching(|state, stage| stage == wanted && state.is_used())
    }
}

/// A word that selects no state.
#[derive(Debug, thiserror::Error)]
#[error(
    "unknown job state {0:?}: use scheduled, retrying, waiting, held, ready, running, finished, failed, cancelled, \
     closed, deferred, or one of PanDA's names such as activated"
)]
pub struct UnknownWord(String);

impl FromStr for StateSet {
    type Err = UnknownWord;

    /// Reads one word, in any letter case.
    fn from_str(word: &str) -> Result<Self, Self::Err> {
        let lowercase = word.trim().to_ascii_lowercase();
        let name = match lowercase.as_str() {
            DEFERRED => return Ok(StateSet::matching(|state, stage| stage.is_deferred() && state.is_used())),
            "leased" => JobStage::Running.name(),
            "done" => JobStage::Finished.name(),
            "killed" | "canceled" => JobStage::Cancelled.name(),
            name => name,
        };
        if let Some(stage) = JobStage::ALL.into_iter().find(|stage| stage.name() == name) {
            return Ok(stage.into());
        }
        let wanted: JobState = name.parse().map_err(|_| UnknownWord(word.to_owned()))?;
        Ok(StateSet::matching(|state, _| state == wanted))
    }
}

#[cfg(feature = "messages")]
mod messages {
    use super::JobStage;
    use crate::v1::{JobView, LiveCount};

    impl JobView {
        /// The job's stage. `None`: the message has no valid state.
        pub fn stage(&self) -> Option<JobStage> {
            Some(JobStage::of(self.state.parse().ok()?, self.attempt))
        }
    }

    impl LiveCount {
        /// The number of jobs in a stage. `None`: finished jobs are not counted.
        pub fn of(&self, stage: JobStage) -> Option<u64> {
            Some(match stage {
                JobStage::Scheduled => self.scheduled,
                JobStage::Retrying => self.retrying,
                JobStage::Waiting => self.waiting,
                JobStage::Held => self.held,
                JobStage::Ready => self.ready,
                JobStage::Running => self.running,
                JobStage::Finished => return None,
                JobStage::Failed => self.failed,
                JobStage::Cancelled => self.cancelled,
                JobStage::Closed => self.closed,
            })
        }

        /// The jobs that are scheduled, retrying, waiting or held.
        pub fn deferred(&self) -> u64 {
            self.scheduled + self.retrying + self.waiting + self.held
        }

        /// The jobs that have not ended.
        pub fn live(&self) -> u64 {
            self.deferred() + self.ready + self.running
        }

        /// The ready jobs that their task's `max_running` does not hold back.
        pub fn startable(&self) -> u64 {
            self.ready.saturating_sub(self.limited)
        }
    }

    /// Adds the numbers of another row, and keeps the names.
    impl std::ops::AddAssign<&LiveCount> for LiveCount {
        fn add_assign(&mut self, more: &LiveCount) {
            self.scheduled += more.scheduled;
            self.retrying += more.retrying;
            self.waiting += more.waiting;
            self.held += more.held;
            self.ready += more.ready;
            self.running += more.running;
            self.failed += more.failed;
            self.cancelled += more.cancelled;
            self.closed += more.closed;
            self.limited += more.limited;
            self.cores += more.cores;
            self.gpus += more.gpus;
            self.gpu_cores += more.gpu_cores;
            self.oldest_ms = [self.oldest_ms, more.oldest_ms].into_iter().filter(|ms| *ms > 0).min().unwrap_or(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(typed: &[&str]) -> Vec<&'static str> {
        StateSet::parse(typed).unwrap().words()
    }

    #[test]
    fn the_name_of_a_stage_selects_exactly_its_jobs() {
        for stage in JobStage::ALL {
            let set: StateSet = stage.name().parse().unwrap();
            for state in JobState::ALL.into_iter().filter(|state| state.is_used()) {
                for attempt in [0, 1, 7] {
                    assert_eq!(set.contains(state, attempt), JobStage::of(state, attempt) == stage, "{stage} {state}");
                }
            }
            assert_eq!(set.words(), [stage.name()]);
        }
    }

    #[test]
    fn the_name_of_a_state_selects_the_jobs_that_are_counted_under_it() {
        for name in JobState::ALL {
            let selected: Vec<_> = name.name().parse::<StateSet>().unwrap().states().collect();
            let counted = JobState::ALL.into_iter().filter(|&state| state == name || state.counted_as() == name);
            assert_eq!(selected, counted.collect::<Vec<_>>());
        }
    }

    #[test]
    fn other_words_stand_for_stages() {
        assert_eq!(words(&["Deferred"]), ["scheduled", "retrying", "waiting", "held"]);
        assert_eq!(words(&["defined", " THROTTLED", "activated"]), ["scheduled", "retrying", "held", "ready"]);
        assert_eq!(words(&["killed", "done", "leased", "sent"]), ["running", "finished", "cancelled"]);
        assert_eq!(words(&["sent", "merging", "failed"]), ["failed", "sent", "merging"]);
        assert!(StateSet::parse(&["ready", "asleep"]).unwrap_err().to_string().contains("\"asleep\""));
        assert!(StateSet::parse(&[""]).is_err());
    }
}
