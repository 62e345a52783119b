//! The jobs that fill the disks. The driver's ledger checks that each runs with its own body.

use crate::cluster::access::Access;
use crate::driver::ledger::Destiny;
use crate::driver::run::Run;
use crate::workloads::body::Bodies;
use crate::workloads::plain::{Batch, Plain, Sink, spread, task};
use anyhow::Result;
use futures::future::try_join_all;
use moso_client::{Client, ClientOptions, Submission};
use moso_local::LocalCluster;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The queues are named after what happens to their jobs. They share the segments of the log.
pub const QUEUES: [&str; 3] = ["run", "retry", "delete"];
const TASK_JOBS: u32 = 32;
const PAUSE: Duration = Duration::from_millis(200);

/// The load of each queue.
pub struct Backlog(pub [Arc<Plain>; 3]);

impl Backlog {
    pub fn new(run: &Arc<Run>) -> Backlog {
        Backlog(QUEUES.map(|queue| {
            let destiny = if queue == "delete" { Destiny::IsKilled } else { Destiny::Runs };
            Arc::new(Plain { bodies: Bodies(1_024..=32_768), destiny, ..Plain::new(run, TASK_JOBS, 0) })
        }))
    }

    /// Submits until `is_enough`, or until the cluster refuses for lack of space.
    pub async fn fill(&self, cluster: &LocalCluster, bound: Duration, is_enough: impl Fn() -> bool) -> Result<()> {
        let submitter = async |(queue, plain): (&'static str, &Arc<Plain>)| {
            let options = ClientOptions { retry_budget: Duration::from_secs(5), ..ClientOptions::default() };
            let client = Access::submitter(cluster)?.client_with(options).await?;
            let sink = Insistent { client, queue, shards: cluster.shards(), bound };
            while !is_enough() {
                match plain.send(&sink, plain.batches.next(), TASK_JOBS, None).await {
                    Err(error) if is_full(&error) => break,
                    sent => sent.map_err(|error| error.context("cannot submit"))?,
                }
            }
            Ok(())
        };
        try_join_all(QUEUES.into_iter().zip(&self.0).map(submitter)).await.map(drop)
    }
}

fn is_full(error: &impl ToString) -> bool {
    error.to_string().contains("nearly full")
}

/// Repeats a submission for up to `bound`, unless the disks are full.
struct Insistent {
    client: Client,
    queue: &'static str,
    shards: u16,
    bound: Duration,
}

impl Sink for Insistent {
    async fn send(&self, _: &Run, batch: Batch) -> Result<u64> {
        let submission = batch.bodies.into_iter().fold(Submission::new(task(self.queue)), Submission::job);
        let (submission, began) = (spread(submission, batch.nth, self.shards), Instant::now());
        loop {
            match self.client.submit(submission.clone()).await {
                Err(error) if error.is_retryable() && !is_full(&error) && began.elapsed() < self.bound => {}
                reply => return Ok(reply?.first_job_id),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
