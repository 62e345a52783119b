//! Producers and workers that use only the typed API, in a queue of their own. Handlers fail and ask for retries, and
//! workers shut down and crash. A job's output names the attempt that produced it, so that the checker can compare what
//! the producer reads with what ran.

use super::history::{Leased, Outcome, SubmissionId, What};
use super::load::{ATTEMPTS, Load, Phase};
use moso_client::{Client, Code, Context, Error, JobError, JobHandle, JobKind, JobOptions, OutputError};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub(super) const QUEUE: &str = "chaos-typed";
pub(super) const PRODUCERS: usize = 4;
pub(super) const WORKERS: usize = 3;
const SLOTS: usize = 4;
const BULK_JOBS: u32 = 8;
/// Share of the workers that crash instead of shutting down.
const CRASHES: f64 = 0.2;
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Serialize, Deserialize)]
struct Probe {
    submission: SubmissionId,
    index: u32,
}

#[derive(Serialize, Deserialize)]
struct Receipt {
    worker: u64,
    attempt: u32,
}

impl JobKind for Probe {
    const NAME: &str = "chaos-probe";
    type Output = Receipt;

    fn options() -> JobOptions {
        JobOptions::new().max_attempts(ATTEMPTS).backoff(PAUSE, 5 * PAUSE)
    }
}

/// Enqueues jobs singly and in bulk, and reads their outputs, until the load ends.
pub(super) async fn produce(load: Arc<Load>, seed: u64) {
    let (queue, mut rng) = (load.client.queue(QUEUE), StdRng::seed_from_u64(seed));
    while load.phase() == Phase::Load {
        // The API hides the real submission ID. This one identifies the call, and is found again as the task's name.
        let submission = SubmissionId(rand::random());
        let jobs = if rng.random_bool(0.5) { 1 } else { BULK_JOBS };
        let probe = |index| Probe { submission, index };
        load.history.add(What::SubmitInvoke { submission, jobs });
        let enqueued = match jobs {
            1 => queue.enqueue(probe(0)).name(submission).await.map(|job| vec![job]),
            _ => queue.enqueue_all((0..jobs).map(probe)).name(submission).await.map_err(|failed| failed.error),
        };
        load.history.add(match &enqueued {
            Ok(handles) => {
                let (task, first_job, jobs) = (handles[0].task_id(), handles[0].id(), handles.len() as u32);
                What::SubmitOk { submission, task, first_job, jobs, repeated: false }
            }
            Err(Error::Refused { code, .. }) if *code != Code::OutcomeUnknown => {
                What::SubmitFail { submission, code: code.name().to_owned() }
            }
            Err(error) => What::SubmitUnknown { submission, reason: error.to_string() },
        });
        match enqueued {
            Ok(handles) => drop(futures::future::join_all(handles.into_iter().map(|job| read(&load, job))).await),
            Err(error) => pause_after(&load, error).await,
        }
    }
}

async fn read(load: &Load, job: JobHandle<Probe>) {
    let Receipt { worker, attempt } = loop {
        match job.output().await {
            Ok(receipt) => break receipt,
            Err(OutputError::Client(error)) if !matches!(error, Error::Refused { .. }) => {
                pause_after(load, error).await
            }
            Err(error) => return load.problem(format!("typed job {} has no output: {error}", job.id())),
        }
    };
    load.history.add(What::OutputRead { worker, job: job.id(), attempt });
}

/// Runs one worker after another until the run is over.
pub(super) async fn work(load: Arc<Load>, client: Client, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    while load.phase() != Phase::Over {
        let id: u64 = rng.random();
        let (life, crashes) = (Duration::from_secs(rng.random_range(3..30)), rng.random_bool(CRASHES));
        let worker = client.queue(QUEUE).worker().name(format!("typed-{id:x}")).slots(SLOTS).shutdown_timeout(PAUSE);
        let worker = worker.state(load.clone()).handle(move |probe: Probe, ctx| handle(id, probe, ctx));
        let shutdown = worker.shutdown_handle();
        let crash = async {
            tokio::select! {
                biased;
                () = load.reached(Phase::Drain) => load.reached(Phase::Over).await,
                () = sleep(life) => if crashes { return },
            }
            shutdown.drain();
            std::future::pending::<()>().await;
        };
        let ended = tokio::select! {
            ended = worker.run() => ended,
            () = crash => {
                load.history.add(What::WorkerDied { session: id });
                continue;
            }
        };
        if let Err(error) = ended {
            pause_after(&load, error).await;
        }
    }
}

async fn handle(worker: u64, Probe { submission, index }: Probe, ctx: Context<Arc<Load>>) -> Result<Receipt, JobError> {
    let (load, job, attempt) = (ctx.state(), ctx.job_id(), ctx.attempt());
    // A handler does not know how long its lease lasts.
    let lease = Leased { job, attempt, task: ctx.task_id(), index, submission, ttl_ms: 0 };
    load.history.add(What::HandlerStarted { worker, lease });
    let longest = if rand::random_bool(0.02) { load.job_max } else { load.job_max.min(PAUSE) };
    sleep(longest.mul_f64(rand::random())).await;
    let (outcome, result) = match rand::random_range(0..20) {
        0 => (Outcome::Failed, Err(JobError::new("a deliberate failure"))),
        1 => (Outcome::Released, Err(JobError::retry_after(PAUSE))),
        _ => (Outcome::Finished, Ok(Receipt { worker, attempt })),
    };
    load.history.add(What::HandlerReturned { worker, job, attempt, outcome });
    result
}

/// Calls may fail during a fault, but never with an internal error.
async fn pause_after(load: &Load, error: Error) {
    match error {
        Error::Defect { message, .. } => {
            load.problem(format!("the typed API failed with an internal error: {message}"))
        }
        error => tracing::debug!(%error, "a call of the typed API failed"),
    }
    sleep(PAUSE).await;
}
