//! The load of `lifecycle`, written with the typed API.

use crate::args::{Common, Lifecycle};
use crate::harness::ledger::Ending;
use crate::harness::run::Run;
use crate::scenarios::lifecycle;
use anyhow::{Result, ensure};
use moso_client::{Client, JobKind, NodeRef, Queue, TypedWorker};
use rand::distr::{Alphanumeric, SampleString};
use rand::{SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// Number of places in the random text at which a payload can start.
const OFFSETS: usize = 64 * 1024;

#[derive(Serialize, Deserialize)]
struct Noop {
    text: String,
}

impl JobKind for Noop {
    const NAME: &str = "bench";
    type Output = ();
}

/// Makes random payloads whose JSON has a given size.
struct Payloads(String);

impl Payloads {
    fn new(seed: u64, bytes: usize) -> Payloads {
        let text_bytes = bytes - r#"{"text":""}"#.len();
        Payloads(Alphanumeric.sample_string(&mut StdRng::seed_from_u64(seed), OFFSETS + text_bytes))
    }

    fn make(&self, job: u32) -> Noop {
        Noop { text: self.0[job as usize * 977 % OFFSETS..][..self.0.len() - OFFSETS].to_owned() }
    }
}

struct Producer {
    run: Arc<Run>,
    queues: Vec<Queue>,
    payloads: Payloads,
    jobs: u32,
    batch: u32,
    next_job: AtomicU32,
}

impl Producer {
    async fn enqueue(self: Arc<Self>) -> Result<()> {
        loop {
            let first = self.next_job.fetch_add(self.batch, Relaxed);
            if first >= self.jobs || self.run.is_stopped() {
                return Ok(());
            }
            let queue = &self.queues[(first / self.batch) as usize % self.queues.len()];
            if self.batch == 1 {
                let job = queue.enqueue(self.payloads.make(first)).await?;
                self.run.ledger.submit(job.id(), 1);
            } else {
                let jobs = (first..self.jobs.min(first + self.batch)).map(|job| self.payloads.make(job));
                queue.enqueue_all(jobs).await?.iter().for_each(|job| self.run.ledger.submit(job.id(), 1));
            }
        }
    }
}

/// The counterpart of [`lifecycle::drive`]. The workers share `workers`, which must not be the run's client, because a
/// worker moves its client's connections to another thread.
pub async fn drive(common: &Common, load: &Lifecycle, run: &Arc<Run>, queues: &[String], workers: &Client) {
    let producer = Arc::new(Producer {
        run: run.clone(),
        queues: queues.iter().map(|name| run.client.queue(name)).collect(),
        payloads: Payloads::new(common.seed, load.body),
        jobs: load.jobs,
        batch: load.batch,
        next_job: AtomicU32::new(0),
    });
    let submitters = (0..load.parallel(load.submitters)).map(|_| producer.clone().enqueue());
    let workers = (0..load.sessions() as usize)
        .map(|index| work(run.clone(), worker(workers, queues, index, load.batch as usize)));
    lifecycle::pass(run, common, load, submitters, workers).await;
}

/// A worker with the same node, order of queues and number of jobs as a session of `lifecycle`.
fn worker(client: &Client, queues: &[String], index: usize, batch: usize) -> TypedWorker {
    let name = |nth: usize| &queues[(index + nth) % queues.len()];
    let worker = (1..queues.len()).fold(client.queue(name(0)).worker(), |worker, nth| worker.queue(name(nth)));
    let worker = worker.name(format!("bench-{index}")).slots(batch).prefetch(0);
    worker.configure(|worker| worker.lease_batch(batch).node(NodeRef::Index(index)))
}

async fn work(run: Arc<Run>, worker: TypedWorker) -> Result<()> {
    let worker = worker.state(run.clone()).handle(|_: Noop, ctx| async move {
        ctx.state().ledger.accepted(ctx.job_id(), Ending::Finished);
        Ok(())
    });
    let report = worker.shutdown_on(async move { run.stopped().await }).run().await?;
    ensure!(
        report.failed + report.lost + report.refused == 0,
        "a typed worker did not finish all its jobs: {report:?}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_is_as_large_as_a_body_of_lifecycle() {
        for bytes in [crate::args::BODY_BYTES_MIN, 1024, 100_000] {
            assert_eq!(serde_json::to_vec(&Payloads::new(1, bytes).make(67)).unwrap().len(), bytes);
        }
    }
}
