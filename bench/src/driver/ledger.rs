//! The bench's own record of every job.
//!
//! Only tasks that may still run have an entry. Ended jobs leave counts and a digest, so memory does not grow with the
//! length of a run. A job that starts without an entry has therefore ended before, and is counted as doubled. So is one
//! whose ID differs from the one that its submitter was given.

use super::draw::{Fate, scramble};
use anyhow::{Result, ensure};
use serde::Serialize;
use std::collections::{HashMap, VecDeque};
use tokio::sync::oneshot;

/// The number of failures that are remembered individually.
const RECENT_MAX: usize = 4_096;

/// The group of the tasks that will be killed, by which lists, counts and the history tell them from the others.
pub const KILLED_GROUP: &str = "killed";

/// The bench's number of a task, and the index of a job in it. A job can start before its submitter learns its ID.
pub type Key = (u64, u32);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Destiny {
    Runs,
    /// It need not end in this run, for example because it is delayed.
    Waits,
    /// Its owner will kill it. A result and a kill can arrive in either order, so its jobs are not in the exact counts.
    IsKilled,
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
    /// The ID of the first job, according to the first lease or reply. The others follow it.
    first_id: Option<u64>,
    has_reply: bool,
    may_be_retried: bool,
    submitted_ms: u64,
    /// Dropped when no job is live any more.
    on_rest: Option<oneshot::Sender<()>>,
}

impl Task {
    /// A reply that arrives after the jobs have ended must still be compared with their IDs.
    fn is_over(&self) -> bool {
        self.has_reply && self.live + self.awaiting_retry == 0
    }

    /// Learns the ID of the first job, which proves that the task was stored. Returns whether it is the known one.
    fn identify(&mut self, first_id: u64, tally: &mut Tally) -> bool {
        if self.first_id.is_none() && !matches!(self.destiny, Destiny::IsKilled) {
            tally.unacknowledged -= self.jobs.len() as u64;
        }
        *self.first_id.get_or_insert(first_id) == first_id
    }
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

/// Counts of tasks and jobs. Only the first eight and the last two include the tasks that are killed.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Tally {
    pub tasks: u64,
    pub submitted: u64,
    pub attempts: u64,
    /// Jobs that ran to their end. One that is retried counts again.
    pub ended: u64,
    pub doubled: u64,
    pub interrupted: u64,
    pub wrong_payloads: u64,
    /// Results that the cluster refused.
    pub stale_refused: u64,
    pub finished: u64,
    /// Includes the jobs that were retried afterwards.
    pub failed: u64,
    pub retried: u64,
    pub awaiting_retry: u64,
    pub live: u64,
    pub running: u64,
    pub peak_running: u64,
    pub unacknowledged: u64,
    /// Live jobs that need not end in this run.
    pub postponed: u64,
    pub in_killed_tasks: u64,
}

impl Tally {
    /// Acknowledged jobs that have yet to end in this run.
    pub fn due_to_run(&self) -> u64 {
        self.live.saturating_sub(self.unacknowledged + self.postponed)
    }

    /// The rule for every run: each job ran once, undisturbed, and with its own payload.
    pub fn judge(&self, lost: u64) -> Result<()> {
        let Tally { doubled, interrupted, wrong_payloads, .. } = self;
        ensure!(
            lost + doubled + interrupted + wrong_payloads == 0,
            "{lost} jobs were lost, {doubled} doubled and {interrupted} interrupted, and {wrong_payloads} had a wrong \
             payload"
        );
        Ok(())
    }
}

#[derive(Default)]
pub struct Ledger {
    tasks: HashMap<u64, Task>,
    pub tally: Tally,
    /// The jobs that have failed, and not started again.
    pub failed: Digest,
    pub recent_failures: VecDeque<Failure>,
}

impl Ledger {
    /// Call this before the submission is sent.
    pub fn submit(&mut self, number: u64, jobs: u32, destiny: Destiny, now_ms: u64) {
        let task = Task {
            jobs: vec![Default::default(); jobs as usize].into(),
            live: jobs,
            awaiting_retry: 0,
            destiny,
            first_id: None,
            has_reply: false,
            may_be_retried: false,
            submitted_ms: now_ms,
            on_rest: None,
        };
        self.tasks.insert(number, task);
        let (tally, jobs) = (&mut self.tally, u64::from(jobs));
        tally.tasks += 1;
        tally.submitted += jobs;
        if !matches!(destiny, Destiny::IsKilled) {
            tally.live += jobs;
            tally.unacknowledged += jobs;
            tally.postponed += if destiny == Destiny::Waits { jobs } else { 0 };
        }
    }

    pub fn acknowledge(&mut self, number: u64, first_id: u64) {
        let Some(task) = self.tasks.get_mut(&number) else { return };
        self.tally.doubled += u64::from(!task.identify(first_id, &mut self.tally));
        task.has_reply = true;
        if task.is_over() {
            self.tasks.remove(&number);
        }
    }

    /// The index of a job in a task, for a worker that learns only the job's ID.
    pub fn index_of(&self, number: u64, id: u64) -> Option<u32> {
        id.checked_sub(self.tasks.get(&number)?.first_id?)?.try_into().ok()
    }

    /// Returns `None` if the job should not run. That is a fault unless its task was killed, which a worker learns late.
    pub fn start(&mut self, (number, index): Key, id: u64, may_be_killed: bool) -> Option<Attempt> {
        let tally = &mut self.tally;
        tally.attempts += 1;
        let Some(task) = self.tasks.get_mut(&number) else {
            tally.doubled += u64::from(!may_be_killed);
            return None;
        };
        let has_own_id = task.identify(id.wrapping_sub(index.into()), tally);
        let (phase, attempt) = match task.jobs.get_mut(index as usize).filter(|_| has_own_id) {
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
        if matches!(task.destiny, Destiny::IsKilled) {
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
        tally.postponed -= u64::from(task.destiny == Destiny::Waits);
        task.live -= 1;
        if task.live == 0 {
            task.on_rest = None;
        }
        if task.is_over() {
            self.tasks.remove(&number);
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

    /// The jobs whose last end is a failure. A job stops being one with its retry, which may be long before it gets a
    /// slot and counts as [`retried`](Tally::retried).
    pub fn still_failed(&self) -> u64 {
        let retried = self.tasks.values().filter(|task| task.may_be_retried);
        self.failed.count - retried.map(|task| u64::from(task.awaiting_retry)).sum::<u64>()
    }

    /// Call this before a kill is sent.
    pub fn kill(&mut self, number: u64) {
        let Some(task) = self.tasks.remove(&number) else { return };
        self.tally.in_killed_tasks += task.jobs.len() as u64;
    }

    /// Acknowledged jobs that should have ended by the end of the run, and have not.
    pub fn lost(&self) -> u64 {
        let due = self.tasks.values().filter(|task| task.first_id.is_some() && task.destiny == Destiny::Runs);
        due.map(|task| u64::from(task.live)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(ledger: &mut Ledger, number: u64, end: End) {
        ledger.start((number, 0), number, false).unwrap();
        ledger.end((number, 0), (number, number), end, 0);
    }

    fn with_task(jobs: u32, destiny: Destiny) -> Ledger {
        let mut ledger = Ledger::default();
        ledger.submit(1, jobs, destiny, 0);
        ledger
    }

    #[test]
    fn ended_jobs_take_no_memory() {
        let mut ledger = Ledger::default();
        for number in 0..10_000 {
            ledger.submit(number, 1, Destiny::Runs, 0);
            run(&mut ledger, number, End::AttemptFailed);
            run(&mut ledger, number, End::Failed);
            ledger.acknowledge(number, number);
        }
        assert_eq!((ledger.tasks.len(), ledger.recent_failures.len(), ledger.failed.count), (0, RECENT_MAX, 10_000));
        assert_eq!((ledger.tally.live, ledger.tally.unacknowledged, ledger.tally.doubled), (0, 0, 0));
    }

    #[test]
    fn a_job_is_doubled_if_it_starts_while_it_runs_or_after_its_end() {
        for (jobs, end) in [(1, End::Finished), (2, End::Failed), (1, End::FailedUntilRetry)] {
            let mut ledger = with_task(jobs, Destiny::Runs);
            assert!(ledger.start((1, 0), 1, false).is_some() && ledger.start((1, 0), 1, false).is_none());
            ledger.end((1, 0), (1, 1), end, 0);
            assert_eq!((ledger.start((1, 0), 1, false), ledger.tally.doubled), (None, 2));
        }
    }

    #[test]
    fn a_job_must_run_under_the_id_that_its_submitter_was_given() {
        let mut early_reply = with_task(2, Destiny::Runs);
        early_reply.acknowledge(1, 70);
        assert!(early_reply.start((1, 1), 70, false).is_none() && early_reply.start((1, 1), 71, false).is_some());
        let mut late_reply = with_task(1, Destiny::Runs);
        run(&mut late_reply, 1, End::Finished);
        late_reply.acknowledge(1, 70);
        assert_eq!([early_reply.tally.doubled, late_reply.tally.doubled], [1, 1]);
    }

    #[test]
    fn any_lost_doubled_interrupted_or_damaged_job_fails_the_run() {
        let sound = Tally::default();
        assert!(sound.judge(0).is_ok() && sound.judge(1).is_err());
        let wrong =
            [Tally { doubled: 1, ..sound }, Tally { interrupted: 1, ..sound }, Tally { wrong_payloads: 1, ..sound }];
        assert!(wrong.iter().all(|tally| tally.judge(0).is_err()));
    }

    #[test]
    fn only_acknowledged_jobs_can_be_lost() {
        let mut ledger = with_task(3, Destiny::Runs);
        assert_eq!(ledger.lost(), 0);
        ledger.acknowledge(1, 1);
        assert_eq!(ledger.lost(), 3);
    }

    #[test]
    fn a_retried_job_is_no_longer_a_failure() {
        let mut ledger = with_task(1, Destiny::Runs);
        ledger.acknowledge(1, 1);
        run(&mut ledger, 1, End::FailedUntilRetry);
        assert_eq!((ledger.allow_retry(1), ledger.failed.count), (1, 1));
        run(&mut ledger, 1, End::Finished);
        assert_eq!((ledger.failed, ledger.tally.awaiting_retry, ledger.tasks.len()), (Digest::default(), 0, 0));
    }

    #[test]
    fn a_retried_job_is_not_failed_while_it_waits_for_a_slot() {
        let mut ledger = Ledger::default();
        for (number, end) in [(1, End::FailedUntilRetry), (2, End::FailedUntilRetry), (3, End::Failed)] {
            ledger.submit(number, 1, Destiny::Runs, 0);
            run(&mut ledger, number, end);
        }
        assert_eq!(ledger.still_failed(), 3);
        ledger.allow_retry(1);
        assert_eq!(ledger.still_failed(), 2);
        run(&mut ledger, 1, End::Finished);
        assert_eq!(ledger.still_failed(), 2);
    }

    #[test]
    fn a_stop_is_an_interruption_only_before_the_kill() {
        let mut ledger = with_task(5, Destiny::IsKilled);
        assert!(ledger.start((1, 0), 1, true).is_some() && ledger.start((1, 1), 2, true).is_some());
        ledger.end((1, 0), (1, 1), End::Stopped, 0);
        assert!(ledger.may_run(1));
        ledger.kill(1);
        assert!(!ledger.may_run(1));
        ledger.end((1, 1), (2, 1), End::Stopped, 0);
        ledger.start((1, 2), 3, true);
        assert_eq!((ledger.tally.interrupted, ledger.tally.doubled, ledger.tally.in_killed_tasks), (1, 0, 5));
    }
}
