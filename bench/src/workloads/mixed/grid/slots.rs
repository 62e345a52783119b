//! Runs the jobs of the `grid` workload, which take minutes and do nothing.

use super::tasks::{TaskPlan, Usage};
use crate::driver::latency::Step;
use crate::driver::ledger::End;
use crate::driver::plan::Check;
use crate::driver::run::Run;
use crate::driver::work::{Leased, occupy};
use crate::workloads::mixed::Spec;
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
    run: Arc<Run>,
    spec: Arc<Spec>,
    /// Jobs only make progress while this is true.
    pub has_load: watch::Sender<bool>,
    /// Whether the remaining jobs are being ended.
    pub finish: watch::Sender<bool>,
    busy: AtomicU64,
    workers: Vec<WorkerSlots>,
}

impl Slots {
    pub fn new(run: Arc<Run>, spec: Arc<Spec>) -> Arc<Slots> {
        let workers = (0..spec.mix.workers).map(|_| WorkerSlots::default()).collect();
        let (has_load, finish, busy) = Default::default();
        Arc::new(Slots { run, spec, has_load, finish, busy, workers })
    }

    pub fn idle(&self) -> u64 {
        u64::from(self.spec.mix.all_slots()).saturating_sub(self.busy.load(Relaxed))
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
        let is_busy = |worker: &&WorkerSlots| self.run.now() < *worker.last_start.lock() + FINISHED_AFTER;
        for (number, worker) in self.workers.iter().enumerate() {
            while self.workers[..number].iter().filter(is_busy).count() >= FINISHING_MAX {
                tokio::time::sleep(POLL).await;
            }
            *worker.last_start.lock() = self.run.now();
            worker.finish.send_replace(true);
        }
    }

    pub async fn run(self: Arc<Self>, worker: usize, job: Job) -> JobOutcome {
        let (run, worker) = (&self.run, &self.workers[worker]);
        *worker.last_start.lock() = run.now();
        if let Some(due) = worker.free_since.lock().pop_front() {
            run.latencies.record(Step::Dispatch, due, run.now());
        }
        self.busy.fetch_add(1, Relaxed);
        let outcome = self.attempt(&job, &worker.finish).await;
        self.busy.fetch_sub(1, Relaxed);
        let now = run.now();
        run.latencies.expect(now, 1);
        worker.free_since.lock().push_back(now);
        outcome
    }

    async fn attempt(&self, job: &Job, finish: &watch::Sender<bool>) -> JobOutcome {
        let (run, spec) = (&self.run, &*self.spec);
        let task = TaskPlan::of_body(spec, &job.body);
        let started = run.start_job(Leased {
            id: job.id,
            task_id: job.task,
            attempt: job.attempt,
            key: task.map(|task| (task.number, job.index)),
            is_intact: task.is_some_and(|task| task.body(spec, &run.noise, job.index) == job.body),
            due: None,
            may_be_killed: task.is_some_and(|task| task.killed_after.is_some()),
        });
        let Some(task) = task else { return JobOutcome::failed("bench", 1, "the body is wrong").no_retry() };
        let attempt = started.as_ref().map(|started| started.attempt).unwrap_or_default();
        let usage = Usage::of(spec, (task.number, job.index), attempt.runs);
        let began = run.now();
        let stop = occupy(job, finish, self.spend(usage.duration)).await;
        if let Some(stop) = stop.filter(|_| run.ledger.lock().may_run(task.number)) {
            let (id, from, to) = (job.id, began.as_secs_f64(), run.now().as_secs_f64());
            run.note(Check::Jobs, Err(anyhow!("job {id} ran from {from:.0} s, and got {stop:?} at {to:.0} s")));
        }
        let end = match attempt.end(task.fate(spec, job.index)) {
            _ if stop.is_some() => End::Stopped,
            End::Failed if task.is_retried => End::FailedUntilRetry,
            end => end,
        };
        started.into_iter().for_each(|started| run.end_job(started, end));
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
