//! Runs the client crate's workers, and enters their jobs in the ledger.

use super::latency::Step;
use super::ledger::{Attempt, End, Key};
use super::plan::Check;
use super::reported::{Sent, judge_refusal};
use super::run::{Run, unix_ms};
use crate::cluster::namespace::LABEL;
use anyhow::{Context as _, Result};
use moso_client::v1::LeaseRequest;
use moso_client::{Client, Job, Stop, Worker, WorkerHandle, WorkerReport};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A job as a worker has received it.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Leased {
    pub id: u64,
    pub task_id: u64,
    /// As the cluster counts them.
    pub attempt: u32,
    /// According to the payload. `None` if that is too damaged to tell.
    pub key: Option<Key>,
    pub is_intact: bool,
    /// When its submission was due, if its latencies count.
    pub due: Option<Duration>,
    pub may_be_killed: bool,
}

/// An attempt that the ledger has allowed.
pub struct Started {
    job: Leased,
    key: Key,
    pub attempt: Attempt,
}

/// A worker on a machine of its own, which gets only the jobs of the bench. It should have the client to itself.
pub fn worker(client: &Client, number: u32, slots: u32) -> Worker {
    let offer = LeaseRequest { label: LABEL.into(), ..LeaseRequest::default() };
    Worker::new(client).offer(offer).name(format!("machine-{number}:1")).slots(slots as usize)
}

/// Occupies a slot until `work` ends or `release` is true. Returns the reason if the job is stopped before that.
pub async fn occupy(job: &Job, release: &watch::Sender<bool>, work: impl Future<Output = ()>) -> Option<Stop> {
    let mut release = release.subscribe();
    tokio::select! {
        biased;
        stop = job.stopped() => Some(stop),
        () = work => None,
        _ = release.wait_for(|release| *release) => None,
    }
}

impl Run {
    /// Returns `None` if the job should not run. The ledger counts that.
    pub fn start_job(&self, job: Leased) -> Option<Started> {
        let mut ledger = self.ledger.lock();
        ledger.tally.wrong_payloads += u64::from(!job.is_intact);
        let key = job.key?;
        let attempt = ledger.start(key, job.id, job.may_be_killed)?;
        drop(ledger);
        let due = job.due.filter(|_| attempt == Attempt::default());
        due.inspect(|due| self.latencies.record(Step::Dispatch, *due, self.now()));
        Some(Started { job: Leased { due, ..job }, key, attempt })
    }

    /// Call this before the result is sent, and [`recorded`](Self::recorded) once it is answered.
    pub fn end_job(&self, Started { job, key, .. }: Started, end: End) {
        // A worker sends no result for a lease that it has lost, and a kill ends a job at once if it is not yet known to run.
        if end != End::Stopped && end != End::AttemptFailed && !job.may_be_killed {
            let (attempt, is_last) = (job.attempt, end != End::FailedUntilRetry);
            self.reported.lock().insert(job.id, Sent { attempt, is_last, due: job.due, ended: self.now() });
        }
        self.ledger.lock().end(key, (job.id, job.task_id), end, unix_ms());
    }

    pub fn recorded(&self, jobs: impl IntoIterator<Item = u64>) {
        let (now, mut reported) = (self.now(), self.reported.lock());
        for Sent { due, ended, .. } in jobs.into_iter().filter_map(|job| reported.remove(&job)) {
            if let Some(due) = due.filter(|due| *due >= self.plan.warmup) {
                self.latencies.record(Step::Finish, ended, now);
                self.latencies.record(Step::Whole, due, now);
            }
        }
    }

    /// Lets a worker tell the run which of its results are answered.
    pub fn observe(self: &Arc<Self>, worker: Worker) -> Worker {
        let run = self.clone();
        worker.on_ack(move |ack| {
            run.recorded(ack.accepted.iter().copied());
            for refused in &ack.refused {
                run.ledger.lock().tally.stale_refused += 1;
                let verdict = judge_refusal(&mut run.reported.lock(), refused);
                run.note(Check::Jobs, verdict);
            }
        })
    }

    /// Runs a plain or typed worker that was [observed](Self::observe), until the workers are stopped.
    pub fn spawn_worker(
        self: &Arc<Self>,
        handle: WorkerHandle,
        working: impl Future<Output = moso_client::Result<WorkerReport>> + Send + 'static,
    ) {
        let (run, mut stop) = (self.clone(), self.stop_workers.subscribe());
        self.workers.lock().spawn(async move {
            let mut working = std::pin::pin!(working);
            tokio::select! {
                Err(error) = &mut working => return run.fail(anyhow::Error::new(error).context("a worker failed")),
                _ = stop.changed() => handle.drain(),
            }
            let drained = tokio::time::timeout(run.patience, working).await;
            let report = drained.context("a worker could not report its results within --patience");
            run.note(Check::Jobs, report.and_then(|report| Ok(report?)).map(drop));
        });
    }

    /// Runs any other kind of worker, and drops it when the workers are stopped.
    pub fn spawn_until_stopped(self: &Arc<Self>, working: impl Future<Output = Result<()>> + Send + 'static) {
        let (run, mut stop) = (self.clone(), self.stop_workers.subscribe());
        self.workers.lock().spawn(async move {
            tokio::select! {
                ended = working => ended.unwrap_or_else(|error| run.fail(error)),
                _ = stop.changed() => {}
            }
        });
    }

    /// Returns once the cluster has recorded the results of all workers.
    pub async fn stop_workers(&self) {
        self.stop_workers.send_replace(());
        let workers = std::mem::take(&mut *self.workers.lock());
        workers.join_all().await;
    }
}
