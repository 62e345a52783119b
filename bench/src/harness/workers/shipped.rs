//! Runs the client crate's `Worker`, and has the parts from which all of the bench's handlers are made.

use crate::harness::backlog::Side;
use crate::harness::ledger::Ending;
use crate::harness::mark::Mark;
use crate::harness::measure::histogram::Step;
use crate::harness::run::Run;
use crate::harness::workers::worker::labelled_worker;
use anyhow::{Context, Result};
use futures::FutureExt as _;
use moso_client::{Client, Job, JobOutcome, Stop, Worker, WorkerHandle, WorkerReport};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A worker with the same order of queues and number of jobs as a bare session. It chooses its node itself.
pub fn worker(client: &Client, index: usize, queues: &[String], batch: usize) -> Worker {
    let worker = labelled_worker(client).name(format!("bench-{index}")).slots(batch).lease_batch(batch);
    queues.iter().cycle().skip(index).take(queues.len()).fold(worker, Worker::queue)
}

/// Finishes jobs until the run stops and the worker's results are recorded.
pub async fn finish_all(run: Arc<Run>, worker: Worker, patience: Duration) -> Result<()> {
    let shared = run.clone();
    run_with(run, worker, patience, move |job| finish(shared.clone(), job)).await
}

/// Like [`finish_all`], with another handler.
pub async fn run_with<F>(run: Arc<Run>, worker: Worker, patience: Duration, handler: impl Fn(Job) -> F) -> Result<()>
where
    F: Future<Output = JobOutcome> + Send + 'static,
{
    drain_after(worker.handle(), worker.run(handler), run.stopped(), patience).await.map(drop)
}

/// Lets a plain or typed worker work until `stop`, and then waits until its results are recorded.
pub async fn drain_after(
    handle: WorkerHandle,
    working: impl Future<Output = moso_client::Result<WorkerReport>>,
    stop: impl Future,
    patience: Duration,
) -> Result<WorkerReport> {
    let mut working = std::pin::pin!(working);
    tokio::select! {
        ended = &mut working => return ended.context("a worker failed"),
        _ = stop => handle.drain(),
    }
    let drained = tokio::time::timeout(patience, working).await;
    Ok(drained.context("a worker could not report its results within --patience")??)
}

/// Occupies a slot until `work` ends or `finish` is true. Returns the reason if the job is stopped before that.
pub async fn occupy(job: &Job, finish: &watch::Sender<bool>, work: impl Future<Output = ()>) -> Option<Stop> {
    let mut finish = finish.subscribe();
    tokio::select! {
        biased;
        stop = job.stopped() => Some(stop),
        () = work => None,
        _ = finish.wait_for(|finish| *finish) => None,
    }
}

/// Enters a job in the run's ledger: as running during `work`, and then as finished unless it was stopped.
pub async fn account(run: &Run, job: &Job, work: impl Future<Output = Option<Stop>>) -> JobOutcome {
    run.ledger.leases.add(1);
    run.hold(1);
    let stop = work.await;
    run.release(1);
    if stop.is_some() {
        run.leases_lost.add(1);
        return JobOutcome::cancelled();
    }
    // A handler does not see acknowledgements. The cluster's count confirms them at the end.
    run.ledger.accepted(job.id, Ending::Finished);
    JobOutcome::finished()
}

/// The handler of jobs that take no time.
pub async fn finish(run: Arc<Run>, job: Job) -> JobOutcome {
    let Some(mark) = Mark::of(&job.body).filter(|mark| mark.run == run.number) else { return JobOutcome::finished() };
    run.latencies.record(Step::Dispatch, mark.intended_us, run.now_us());
    account(&run, &job, run.keep_backlog(Side::Workers).map(|()| None)).await
}
