//! Keeps a task from a worker that could not start one of its jobs.
//!
//! Such a worker is always idle. Without a pause, it would get each returned job before a busy worker that can run it,
//! and the job's wait would grow with every return.

use crate::base::limits::RETURN_WAIT_MS_MAX;
use crate::dispatch::withheld::Withheld;
use crate::machine::Machine;
use crate::machine::tables::Setbacks;
use crate::records::job::Job;
use std::collections::BTreeMap;

/// The first pause, ms. It begins when the job is ready again, and doubles each time that the worker returns another.
const PAUSE_MS_MIN: u64 = 500;
/// The longest pause, ms. This may be the only worker, and its problem may be fixed at any moment.
const PAUSE_MS_MAX: u64 = RETURN_WAIT_MS_MAX;
/// The same while other jobs of the task run, which proves that it needs no help from this worker.
const PROVEN_PAUSE_MS_MAX: u64 = 300_000;
/// A pause is forgotten this long after its end, ms.
const KEEP_MS: u64 = 60_000;
/// Maximum pauses on a node, and of one worker in one shard. Further returns cause none.
const PAUSES_MAX: usize = 100_000;
const WORKER_PAUSES_MAX: usize = 1_000;

struct Pause {
    /// The number after that of the task's last job.
    end: u64,
    until_ms: u64,
    length_ms: u64,
}

/// The pauses of workers in the shards that one node leads. All times are monotonic.
#[derive(Default)]
pub struct Returns {
    /// By shard, session and task.
    pauses: BTreeMap<(u16, u64, u64), Pause>,
}

impl Returns {
    pub fn is_empty(&self) -> bool {
        self.pauses.is_empty()
    }

    /// Notes that a leased job's worker could not start it. Call this before its result is applied.
    pub fn returned(&mut self, machine: &Machine, job: &Job, now_ms: u64) {
        let Some(task) = machine.task(job.task) else { return };
        let key = (machine.shard().0, job.session, job.task);
        let longest_ms = if machine.others_run(job) { PROVEN_PAUSE_MS_MAX } else { PAUSE_MS_MAX };
        let (earliest_ms, length_ms) = match self.pauses.get(&key) {
            // The jobs of one lease come back one by one, and count once.
            Some(pause) if now_ms < pause.until_ms => (pause.until_ms, pause.length_ms),
            Some(pause) => (0, (2 * pause.length_ms).min(longest_ms)),
            None if self.pauses.len() >= PAUSES_MAX || self.of(key.0, key.1).count() >= WORKER_PAUSES_MAX => return,
            None => (0, PAUSE_MS_MIN),
        };
        let returns = machine.setbacks(job.seq).map_or(0, |so_far| so_far.returns) + 1;
        let ready_ms = now_ms + Setbacks { returns, ..Setbacks::default() }.interval_ms();
        let (end, until_ms) = (task.first() + u64::from(task.jobs), earliest_ms.max(ready_ms + length_ms));
        self.pauses.insert(key, Pause { end, until_ms, length_ms });
    }

    /// Notes that a worker has run a job to its end, and so can start those of this task.
    pub fn ran(&mut self, machine: &Machine, job: &Job) {
        self.pauses.remove(&(machine.shard().0, job.session, job.task));
    }

    pub fn withheld(&self, shard: u16, session: u64, now_ms: u64) -> Withheld {
        let current = self.of(shard, session).filter(|(_, pause)| now_ms < pause.until_ms);
        Withheld(current.map(|(task, pause)| task..pause.end).collect())
    }

    fn of(&self, shard: u16, session: u64) -> impl Iterator<Item = (u64, &Pause)> {
        self.pauses.range((shard, session, 0)..=(shard, session, u64::MAX)).map(|(key, pause)| (key.2, pause))
    }

    pub fn tidy(&mut self, now_ms: u64) {
        self.pauses.retain(|_, pause| now_ms < pause.until_ms + KEEP_MS);
    }
}

#[cfg(test)]
mod tests;
