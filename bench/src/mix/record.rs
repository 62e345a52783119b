//! The bench's own record of every job.
//!
//! Only tasks that may still run have an entry. Ended jobs leave counts and a digest, so memory does not grow with the
//! length of a run. A job that starts without an entry has therefore ended before, and is counted as doubled.

use super::draw::{Fate, scramble};
use serde::Serialize;
use std::collections::{HashMap, VecDeque};
use tokio::sync::oneshot;

/// The number of failures that are remembered individually.
const RECENT_MAX: usize = 4_096;

/// The bench's number of a task, and the index of a job in it. A job can start before its submitter learns its ID.
pub type Key = (u64, u32);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Destiny {
    Runs,
    /// It is delayed beyond the end of the run.
    Waits,
    /// Its owner will kill it. A result and a kill can arrive in either order, so its jobs are not in the exact counts.
    IsKilled {
        is_array: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum End {
    Finished,
    /// The cluster makes another attempt.
    AttemptFailed,
    Failed,
    /// It fails, and a user will retry it.
    FailedUntilRetry,
    Stopped,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Attempt {
    /// The number of earlier runs.
    pub runs: u8,
    pub is_retried: bool,
}

impl Attempt {
    pub fn end(self, fate: Fate) -> End {
        if self.is_retried {
            End::Finished
        } else if self.runs < fate.failed_attempts {
            End::AttemptFailed
        } else if fate.fails_permanently {
            End::Failed
        } else {
            End::Finished
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Phase {
    #[default]
    Waiting,
    Running,
    AwaitingRetry,
    Ended,
}

struct Task {
    jobs: Box<[(Phase, Attempt)]>,
    live: u32,
    awaiting_retry: u32,
    destiny: Destiny,
    is_acknowledged: bool,
    may_be_retried: bool,
    submitted_ms: u64,
    /// Dropped when no job is live any more.
    on_rest: Option<oneshot::Sender<()>>,
}

/// Stands for a set of job IDs.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Digest {
    pub count: u64,
    sum: u64,
}

impl Digest {
    pub fn add(&mut self, id: u64) {
        *self = Digest { count: self.count + 1, sum: self.sum.wrapping_add(scramble(id)) };
    }

    fn remove(&mut self, id: u64) {
        *self = Digest { count: self.count - 1, sum: self.sum.wrapping_sub(scramble(id)) };
    }
}

/// A job that stays failed. The times are Unix times.
#[derive(Clone, Copy, Debug)]
pub struct Failure {
    pub id: u64,
    pub task_id: u64,
    pub submitted_ms: u64,
    pub failed_ms: u64,
}

/// Counts of jobs. Only the first seven and the last two include the tasks that are killed.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Tally {
    pub submitted: u64,
    pub attempts: u64,
    /// Jobs that ran to their end. One that is retried counts again.
    pub ended: u64,
    pub doubled: u64,
    pub interrupted: u64,
    /// Attempts that a kill may have overtaken.
    pub killable_attempts: u64,
    /// Leases that workers have lost, or whose results were refused.
    pub void_leases: u64,
    pub finished: u64,
    /// Includes the jobs that were retried afterwards.
    pub failed: u64,
    pub retried: u64,
    pub awaiting_retry: u64,
    pub live: u64,
    pub running: u64,
    pub peak_running: u64,
    pub unacknowledged: u64,
    /// Live jobs that are delayed beyond the run.
    pub postponed: u64,
    pub in_killed_tasks: u64,
    /// Those of them that the history may leave out, because they are array jobs that never ran.
    pub killed_in_arrays: u64,
}

impl Tally {
    /// Acknowledged jobs that have yet to end in this run.
    pub fn due_to_run(&self) -> u64 {
        self.live.saturating_sub(self.unacknowledged + self.postponed)
    }
}

#[derive(Default)]
pub struct Record {
    tasks: HashMap<u64, Task>,
    pub tally: Tally,
    /// The jobs whose state is `failed`.
    pub failed: Digest,
    pub recent_failures: VecDeque<Failure>,
}

impl Record {
    /// Call this before the submission is sent.
    pub fn submit(&mut self, number: u64, jobs: u32, destiny: Destiny, now_ms: u64) {
        let task = Task {
            jobs: vec![Default::default(); jobs as usize].into(),
            live: jobs,
            awaiting_retry: 0,
            destiny,
            is_acknowledged: false,
            may_be_retried: false,
            submitted_ms: now_ms,
            on_rest: None,
        };
        self.tasks.insert(number, task);
        let (tally, jobs) = (&mut self.tally, u64::from(jobs));
        tally.submitted += jobs;
        if !matches!(destiny, Destiny::IsKilled { .. }) {
            tally.live += jobs;
            tally.unacknowledged += jobs;
            tally.postponed += if destiny == Destiny::Waits { jobs } else { 0 };
        }
    }

    pub fn acknowledge(&mut self, number: u64) {
        let Some(task) = self.tasks.get_mut(&number) else { return };
        if !std::mem::replace(&mut task.is_acknowledged, true) && !matches!(task.destiny, Destiny::IsKilled { .. }) {
            self.tally.unacknowledged -= task.jobs.len() as u64;
        }
    }

    /// Returns `None` if the job should not run. That is a fault unless its task was killed, which a worker learns late.
    pub fn start(&mut self, (number, index): Key, id: u64, may_be_killed: bool) -> Option<Attempt> {
        // A lease proves that the submission was stored.
        self.acknowledge(number);
        let tally = &mut self.tally;
        tally.attempts += 1;
        tally.killable_attempts += u64::from(may_be_killed);
        let Some(task) = self.tasks.get_mut(&number) else {
            tally.doubled += u64::from(!may_be_killed);
            return None;
        };
        let (phase, attempt) = match task.jobs.get_mut(index as usize) {
            Some(job @ (Phase::Waiting, _)) => job,
            Some(job @ (Phase::AwaitingRetry, _)) if task.may_be_retried => job,
            _ => {
                tally.doubled += 1;
                return None;
            }
        };
        if std::mem::replace(phase, Phase::Running) == Phase::AwaitingRetry {
            attempt.is_retried = true;
            task.awaiting_retry -= 1;
            task.live += 1;
            tally.awaiting_retry -= 1;
            tally.live += 1;
            tally.retried += 1;
            self.failed.remove(id);
        }
        tally.running += u64::from(!may_be_killed);
        tally.peak_running = tally.peak_running.max(tally.running);
        Some(*attempt)
    }

    /// Ends an attempt that [`start`](Self::start) has allowed.
    pub fn end(&mut self, (number, index): Key, (id, task_id): (u64, u64), end: End, now_ms: u64) {
        let Some(task) = self.tasks.get_mut(&number) else { return };
        let ((phase, attempt), tally) = (&mut task.jobs[index as usize], &mut self.tally);
        attempt.runs = attempt.runs.saturating_add(1);
        *phase = match end {
            End::AttemptFailed | End::Stopped => Phase::Waiting,
            End::FailedUntilRetry => Phase::AwaitingRetry,
            End::Finished | End::Failed => Phase::Ended,
        };
        tally.interrupted += u64::from(end == End::Stopped);
        tally.ended += u64::from(*phase != Phase::Waiting);
        if matches!(task.destiny, Destiny::IsKilled { .. }) {
            return;
        }
        tally.running -= 1;
        match end {
            End::AttemptFailed | End::Stopped => return,
            End::Finished => tally.finished += 1,
            End::FailedUntilRetry => {
                task.awaiting_retry += 1;
                tally.awaiting_retry += 1;
            }
            End::Failed => {
                self.recent_failures.truncate(RECENT_MAX - 1);
                let failure = Failure { id, task_id, submitted_ms: task.submitted_ms, failed_ms: now_ms };
                self.recent_failures.push_front(failure);
            }
        }
        if end != End::Finished {
            tally.failed += 1;
            self.failed.add(id);
        }
        tally.live -= 1;
        task.live -= 1;
        if task.live == 0 {
            task.on_rest = None;
            if task.awaiting_retry == 0 {
                self.tasks.remove(&number);
            }
        }
    }

    /// Whether a task has neither ended nor been killed.
    pub fn may_run(&self, number: u64) -> bool {
        self.tasks.contains_key(&number)
    }

    /// The receiver is closed once the task has no live job.
    pub fn on_rest(&mut self, number: u64) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        if let Some(task) = self.tasks.get_mut(&number).filter(|task| task.live > 0) {
            task.on_rest = Some(sender);
        }
        receiver
    }

    /// Call this before a retry is sent. Returns the number of jobs that should run again.
    pub fn allow_retry(&mut self, number: u64) -> u64 {
        let Some(task) = self.tasks.get_mut(&number) else { return 0 };
        task.may_be_retried = true;
        task.awaiting_retry.into()
    }

    /// Call this before a kill is sent.
    pub fn kill(&mut self, number: u64) {
        let Some(task) = self.tasks.remove(&number) else { return };
        self.tally.in_killed_tasks += task.jobs.len() as u64;
        if task.destiny == (Destiny::IsKilled { is_array: true }) {
            self.tally.killed_in_arrays += task.jobs.iter().filter(|job| **job == Default::default()).count() as u64;
        }
    }

    /// Acknowledged jobs that should have ended by the end of the run, and have not.
    pub fn lost(&self) -> u64 {
        let due = self.tasks.values().filter(|task| task.is_acknowledged && task.destiny == Destiny::Runs);
        due.map(|task| u64::from(task.live)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(record: &mut Record, number: u64, end: End) {
        record.start((number, 0), number, false).unwrap();
        record.end((number, 0), (number, number), end, 0);
    }

    fn with_task(jobs: u32, destiny: Destiny) -> Record {
        let mut record = Record::default();
        record.submit(1, jobs, destiny, 0);
        record
    }

    #[test]
    fn ended_jobs_take_no_memory() {
        let mut record = Record::default();
        for number in 0..10_000 {
            record.submit(number, 1, Destiny::Runs, 0);
            run(&mut record, number, End::AttemptFailed);
            run(&mut record, number, End::Failed);
            record.acknowledge(number);
        }
        assert_eq!((record.tasks.len(), record.recent_failures.len(), record.failed.count), (0, RECENT_MAX, 10_000));
        assert_eq!((record.tally.live, record.tally.unacknowledged, record.tally.doubled), (0, 0, 0));
    }

    #[test]
    fn a_job_is_doubled_if_it_starts_while_it_runs_or_after_its_end() {
        for (jobs, end) in [(1, End::Finished), (2, End::Failed), (1, End::FailedUntilRetry)] {
            let mut record = with_task(jobs, Destiny::Runs);
            assert!(record.start((1, 0), 1, false).is_some() && record.start((1, 0), 1, false).is_none());
            record.end((1, 0), (1, 1), end, 0);
            assert_eq!((record.start((1, 0), 1, false), record.tally.doubled), (None, 2));
        }
    }

    #[test]
    fn only_acknowledged_jobs_can_be_lost() {
        let mut record = with_task(3, Destiny::Runs);
        assert_eq!(record.lost(), 0);
        record.acknowledge(1);
        assert_eq!(record.lost(), 3);
    }

    #[test]
    fn a_retried_job_is_no_longer_a_failure() {
        let mut record = with_task(1, Destiny::Runs);
        run(&mut record, 1, End::FailedUntilRetry);
        assert_eq!((record.allow_retry(1), record.failed.count), (1, 1));
        run(&mut record, 1, End::Finished);
        assert_eq!((record.failed, record.tally.awaiting_retry, record.tasks.len()), (Digest::default(), 0, 0));
    }

    #[test]
    fn a_stop_is_an_interruption_only_before_the_kill() {
        let mut record = with_task(5, Destiny::IsKilled { is_array: true });
        assert!(record.start((1, 0), 1, true).is_some() && record.start((1, 1), 2, true).is_some());
        record.end((1, 0), (1, 1), End::Stopped, 0);
        assert!(record.may_run(1));
        record.kill(1);
        assert!(!record.may_run(1));
        record.end((1, 1), (2, 1), End::Stopped, 0);
        record.start((1, 2), 3, true);
        assert_eq!((record.tally.interrupted, record.tally.doubled, record.tally.killed_in_arrays), (1, 0, 3));
    }
}
