//! Runs the jobs of the `grid` workload, which take minutes and do nothing.

use super::tasks::{TaskPlan, Usage};
use crate::harness::workers::shipped::occupy;
use crate::mix::checks::Check;
use crate::mix::record::End;
use crate::mix::shared::{Shared, unix_ms};
use anyhow::anyhow;
use moso_client::{Job, JobOutcome};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;

/// At the end of a run, this many workers finish their jobs at a time. All workers share one thread, which would miss
/// their heartbeats if all their jobs ended at once.
const FINISHING_MAX: usize = 25;
/// A worker that has started no job for this long has finished.
const FINISHED_AFTER: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(50);

#[derive(Default)]
struct WorkerSlots {
    /// Since when they have been free. Jobs are always waiting, so that is when one was due.
    free_since: Mutex<VecDeque<Duration>>,
    /// Once this is true, its jobs end at once.
    finish: watch::Sender<bool>,
    last_start: Mutex<Duration>,
}

pub struct Slots {
    shared: Arc<Shared>,
    /// Jobs only make progress while this is true.
    pub has_load: watch::Sender<bool>,
    /// Whether the remaining jobs are being ended.
    pub finish: watch::Sender<bool>,
    busy: AtomicU64,
    workers: Vec<WorkerSlots>,
}

impl Slots {
    pub fn new(shared: Arc<Shared>) -> Arc<Slots> {
        let workers = (0..shared.plan.mix.workers).map(|_| WorkerSlots::default()).collect();
        let (has_load, finish, busy) = Default::default();
        Arc::new(Slots { shared, has_load, finish, busy, workers })
    }

    pub fn idle(&self) -> u64 {
        u64::from(self.shared.plan.mix.all_slots()).saturating_sub(self.busy.load(Relaxed))
    }

    /// Waits for this much time of the load. It never returns if the load ends first.
    pub async fn spend(&self, time: Duration) {
        let mut has_load = self.has_load.subscribe();
        let _ = has_load.wait_for(|has_load| *has_load).await;
        tokio::time::sleep(time).await;
        let _ = has_load.wait_for(|has_load| *has_load).await;
    }

    /// Lets one worker after another end its jobs at once, and all that it gets from then on.
    pub async fn finish_all(&self) {
        self.finish.send_replace(true);
        let is_busy = |worker: &&WorkerSlots| self.shared.now() < *worker.last_start.lock() + FINISHED_AFTER;
        for (number, worker) in self.workers.iter().enumerate() {
            while self.workers[..number].iter().filter(is_busy).count() >= FINISHING_MAX {
                tokio::time::sleep(POLL).await;
            }
            *worker.last_start.lock() = self.shared.now();
            worker.finish.send_replace(true);
        }
    }

    pub async fn run(self: Arc<Self>, worker: usize, job: Job) -> JobOutcome {
        let (shared, worker) = (&self.shared, &self.workers[worker]);
        *worker.last_start.lock() = shared.now();
        if let Some(due) = worker.free_since.lock().pop_front() {
            shared.starts.started(due, shared.now());
        }
        self.busy.fetch_add(1, Relaxed);
        let outcome = self.attempt(&job, &worker.finish).await;
        self.busy.fetch_sub(1, Relaxed);
        let now = shared.now();
        shared.starts.expect(now);
        worker.free_since.lock().push_back(now);
        outcome
    }

    async fn attempt(&self, job: &Job, finish: &watch::Sender<bool>) -> JobOutcome {
        let (shared, plan) = (&self.shared, &self.shared.plan);
        let is_intact = |task: &TaskPlan| task.body(plan, &shared.noise, job.index) == job.body;
        let Some(task) = TaskPlan::of_body(plan, &job.body).filter(is_intact) else {
            shared.note(Check::Jobs, Err(anyhow!("job {} ran with a wrong body", job.id)));
            return JobOutcome::failed("bench", 1, "the body is wrong").no_retry();
        };
        let key = (task.number, job.index);
        let attempt = shared.record.lock().start(key, job.id, task.killed_after.is_some());
        let usage = Usage::of(plan, key, attempt.unwrap_or_default().runs);
        let began = shared.now();
        let stop = occupy(job, finish, self.spend(usage.duration)).await;
        if let Some(stop) = stop.filter(|_| shared.record.lock().may_run(task.number)) {
            let (id, from, to) = (job.id, began.as_secs_f64(), shared.now().as_secs_f64());
            shared.note(Check::Jobs, Err(anyhow!("job {id} ran from {from:.0} s, and got {stop:?} at {to:.0} s")));
        }
        let end = match attempt.unwrap_or_default().end(task.fate(plan, job.index)) {
            _ if stop.is_some() => End::Stopped,
            End::Failed if task.is_retried => End::FailedUntilRetry,
            end => end,
        };
        if attempt.is_some() {
            shared.record.lock().end(key, (job.id, job.task), end, unix_ms());
        }
        let failure = |code, what| JobOutcome::failed("payload", code, format!("input {} {what}", job.id));
        let outcome = match end {
            End::Finished => JobOutcome::finished(),
            End::AttemptFailed => failure(1, "cannot be read"),
            End::Failed | End::FailedUntilRetry => failure(2, "is corrupt").no_retry(),
            End::Stopped => JobOutcome::cancelled(),
        };
        outcome.usage(usage.cpu, usage.memory_kib)
    }
}
