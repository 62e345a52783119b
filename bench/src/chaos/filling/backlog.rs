//! The jobs that fill the disks, and the check that each has run with its own body.

use crate::chaos::waiting::body;
use crate::harness::cluster::access::Access;
use crate::harness::load::task;
use crate::harness::workers::worker::labelled_worker;
use anyhow::{Result, bail, ensure};
use futures::future::try_join_all;
use moso_client::{Client, ClientOptions, Job, JobOutcome, Submission};
use moso_local::LocalCluster;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The queues are named after what happens to their jobs. They share the segments of the log.
pub const QUEUES: [&str; 3] = ["run", "retry", "delete"];
const BODY_BYTES: RangeInclusive<usize> = 1_024..=32_768;
const TASK_JOBS: u32 = 32;
const PAUSE: Duration = Duration::from_millis(200);

/// By job, its queue and the ID of its submission.
type Jobs = BTreeMap<u64, (&'static str, [u8; 16])>;

#[derive(Default)]
pub struct Backlog {
    /// The jobs that were acknowledged, and have not run with the right body.
    owed: Arc<Mutex<Jobs>>,
}

impl Backlog {
    pub fn count(&self, queue: &str) -> usize {
        self.owed.lock().values().filter(|job| job.0 == queue).count()
    }

    /// Submits until `is_enough`, or until the cluster refuses for lack of space.
    pub async fn fill(&self, cluster: &LocalCluster, bound: Duration, is_enough: impl Fn() -> bool) -> Result<()> {
        let submitter = async |queue| {
            let options = ClientOptions { retry_budget: Duration::from_secs(5), ..ClientOptions::default() };
            let client = Access::submitter(cluster)?.client_with(options).await?;
            while !is_enough() && self.submit(&client, queue, bound).await? {}
            Ok(())
        };
        try_join_all(QUEUES.map(submitter)).await.map(drop)
    }

    /// Returns `false` if the disks are full.
    async fn submit(&self, client: &Client, queue: &'static str, bound: Duration) -> Result<bool> {
        let (id, began) = (client.submission_id(), Instant::now());
        let empty = Submission::new(task(queue)).with_id(id);
        let submission = (0..TASK_JOBS).fold(empty, |all, position| all.job(body::make(id, position, BODY_BYTES)));
        loop {
            match client.submit(submission.clone()).await {
                Ok(reply) => {
                    self.owed
                        .lock()
                        .extend((reply.first_job_id..).take(TASK_JOBS as usize).map(|job| (job, (queue, id))));
                    return Ok(true);
                }
                Err(error) if error.to_string().contains("nearly full") => return Ok(false),
                Err(error) if error.is_retryable() && began.elapsed() < bound => sleep(PAUSE).await,
                Err(error) => bail!("cannot submit: {error}"),
            }
        }
    }

    /// Runs the jobs of a queue. Fails if one is lost, or has a wrong body.
    pub async fn run(&self, client: &Client, queue: &str, bound: Duration) -> Result<()> {
        let (worker, owed) = (labelled_worker(client).queue(queue).slots(64), self.owed.clone());
        let handle = worker.handle();
        let working = worker.run(move |job: Job| {
            let (id, mut owed) = (body::verified(&job.body, job.index, BODY_BYTES), owed.lock());
            if owed.get(&job.id).map(|known| known.1) == id {
                owed.remove(&job.id);
            }
            async { JobOutcome::finished() }
        });
        let watching = async {
            let (mut least, mut since) = (usize::MAX, Instant::now());
            while let left @ 1.. = self.count(queue) {
                if left < least {
                    (least, since) = (left, Instant::now());
                }
                ensure!(
                    since.elapsed() < bound,
                    "{left} jobs of queue {queue} were acknowledged, but never ran with their own bodies"
                );
                sleep(PAUSE).await;
            }
            handle.drain();
            Ok(())
        };
        tokio::try_join!(async { Ok(working.await?) }, watching).map(drop)
    }
}
