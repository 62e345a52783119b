//! A `Worker` of the client crate whose jobs end as soon as they start.

use crate::harness::backlog::Side;
use crate::harness::ledger::Ending;
use crate::harness::mark::Mark;
use crate::harness::measure::histogram::Step;
use crate::harness::run::Run;
use crate::harness::workers::worker::labelled_worker;
use anyhow::{Context, Result};
use moso_client::{Client, Job, JobOutcome, Worker};
use std::sync::Arc;
use std::time::Duration;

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
    let handle = worker.handle();
    let mut working = std::pin::pin!(worker.run(handler));
    tokio::select! {
        ended = &mut working => return ended.map(drop).context("a worker failed"),
        () = run.stopped() => handle.drain(),
    }
    tokio::time::timeout(patience, working)
        .await
        .context("a worker could not report its results within --patience")??;
    Ok(())
}

async fn finish(run: Arc<Run>, job: Job) -> JobOutcome {
    if let Some(mark) = Mark::of(&job.body).filter(|mark| mark.run == run.number) {
        run.latencies.record(Step::Dispatch, mark.intended_us, run.now_us());
        run.ledger.leases.add(1);
        run.hold(1);
        run.keep_backlog(Side::Workers).await;
        run.release(1);
        // A handler does not see acknowledgements. The cluster's count confirms them at the end.
        run.ledger.accepted(job.id, Ending::Finished);
    }
    JobOutcome::finished()
}
