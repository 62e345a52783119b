//! A submitter and a slower worker, which build up a backlog of long-waiting jobs.

use super::load::{Load, Phase, endless};
use super::waiting::QUEUE;
use crate::harness::load::task;
use crate::harness::workers::worker::labelled_worker;
use moso_client::v1::TaskSpec;
use moso_client::{Client, Job, JobOutcome};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Twenty jobs arrive each second and four leave, so those with a low priority wait until the run ends.
const PACE: Duration = Duration::from_millis(200);
const SLOTS: usize = 32;
const JOB_TIME: Duration = Duration::from_secs(8);
/// Few enough jobs to drain within seconds.
const WAITING_MAX: usize = 2_000;

/// Submits until the load ends.
pub(super) async fn produce(load: Arc<Load>, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    while load.phase() == Phase::Load {
        let priority = rng.random_range(990..=1_000);
        let spec = TaskSpec {
            owner: "chaos".to_owned(),
            group: String::new(),
            priority,
            retry: Some(endless()),
            ..task(QUEUE)
        };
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
