//! Jobs with large bodies that wait for so long that the nodes store them and truncate their log entries.

pub(super) mod body;

use super::load::{Load, Phase, endless};
use crate::harness::load::task;
use crate::harness::workers::worker::labelled_worker;
use moso_client::v1::TaskSpec;
use moso_client::{Client, Job, JobOutcome, Submission};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(super) const QUEUE: &str = "chaos-waiting";
const BODY_BYTES: RangeInclusive<usize> = 1_024..=8_192;
/// Twenty jobs arrive each second and four leave, so those with a low priority wait until the run ends.
const TASK_JOBS: u32 = 4;
const PACE: Duration = Duration::from_millis(200);
const SLOTS: usize = 32;
const JOB_TIME: Duration = Duration::from_secs(8);
/// Few enough jobs to drain within seconds.
const WAITING_MAX: usize = 2_000;

/// By job, the id of its submission.
#[derive(Default)]
pub(super) struct Waiting {
    acknowledged: Mutex<BTreeMap<u64, [u8; 16]>>,
    /// According to the leased body. It is `None` if the body was damaged in any attempt.
    leased: Mutex<BTreeMap<u64, Option<[u8; 16]>>>,
}

impl Waiting {
    pub async fn submit(&self, client: &Client, task: TaskSpec) -> moso_client::Result<()> {
        let id = client.submission_id();
        let empty = Submission::new(TaskSpec { retry: Some(endless()), ..task }).with_id(id);
        let submission = (0..TASK_JOBS).fold(empty, |all, position| all.job(body::make(id, position, BODY_BYTES)));
        let first = client.submit(submission).await?.first_job_id;
        self.acknowledged.lock().extend((first..first + u64::from(TASK_JOBS)).map(|job| (job, id)));
        Ok(())
    }

    pub fn on_lease(&self, job: &Job) {
        let id = body::verified(&job.body, job.index, BODY_BYTES);
        self.leased.lock().entry(job.id).and_modify(|known| *known = id.filter(|_| id == *known)).or_insert(id);
    }

    /// The number of jobs that have not been leased yet.
    pub fn left(&self) -> usize {
        let leased = self.leased.lock().len();
        self.acknowledged.lock().len().saturating_sub(leased)
    }

    /// Checks that each acknowledged job was leased with its own body.
    pub fn check(&self) -> anyhow::Result<()> {
        let leased = self.leased.lock();
        for (job, id) in self.acknowledged.lock().iter() {
            let Some(found) = leased.get(job) else { anyhow::bail!("job {job} was acknowledged, but never leased") };
            anyhow::ensure!(*found == Some(*id), "the leased body of job {job} differs from the one submitted");
        }
        Ok(())
    }
}

/// Submits until the load ends.
pub(super) async fn produce(load: Arc<Load>, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    while load.phase() == Phase::Load {
        let priority = rng.random_range(990..=1_000);
        let spec = TaskSpec { owner: "chaos".to_owned(), group: String::new(), priority, ..task(QUEUE) };
        if load.waiting.left() < WAITING_MAX
            && let Err(error) = load.waiting.submit(&load.client, spec).await
        {
            tracing::debug!(%error, "a submission was not acknowledged");
        }
        sleep(PACE).await;
    }
}

/// Runs jobs slowly until the load ends, and then as fast as possible.
pub(super) async fn work(load: Arc<Load>, client: Client) {
    let shared = load.clone();
    let working = labelled_worker(&client).queue(QUEUE).slots(SLOTS).name(QUEUE).run(move |job: Job| {
        let load = shared.clone();
        load.waiting.on_lease(&job);
        async move {
            let _ = timeout(JOB_TIME, load.reached(Phase::Drain)).await;
            JobOutcome::finished()
        }
    });
    tokio::select! {
        ended = working => load.problem(format!("the worker of the queue {QUEUE} ended early: {ended:?}")),
        () = load.reached(Phase::Over) => {}
    }
    if let Err(error) = load.waiting.check() {
        load.problem(error.to_string());
    }
}
