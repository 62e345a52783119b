//! Submitters that abandon calls and repeat them under the same id, and repeat acknowledged submissions, also
//! after their home has moved.

use super::history::{SubmissionId, What};
use super::load::{Load, Phase};
use super::recent::Recent;
use moso_client::{Code, Error, Submission};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::Duration;

/// Share of the calls that are abandoned, within how many ms, and the share of those never repeated.
const ABANDON: f64 = 0.08;
const ABANDON_MS: f64 = 30.0;
const FORGET: f64 = 0.15;
/// Share of the acknowledged submissions that are repeated at once, and of all that repeat an older one.
const REPEAT: f64 = 0.05;
const REPEAT_LATER: f64 = 0.1;
/// Pause between submissions, as the known number of ready jobs may be out of date.
const PACE: Duration = Duration::from_millis(40);
const FULL_WAIT: Duration = Duration::from_millis(20);
const PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of attempts of a submission. Each takes some seconds before it times out.
const TRIES_MAX: u32 = 200;

enum Try {
    Acknowledged,
    Refused,
    Unknown,
}

/// Submits until the load ends, and completes whatever it has begun.
pub(super) async fn run(load: Arc<Load>, seed: u64) {
    let (mut rng, mut sent) = (StdRng::seed_from_u64(seed), Recent::new());
    while load.phase() == Phase::Load {
        if load.is_full() {
            tokio::time::sleep(FULL_WAIT).await;
            continue;
        }
        let (submission, jobs) = sent.again_or(REPEAT_LATER, &mut rng, |rng| load.draw_submission(rng));
        submit(&load, submission, jobs, &mut rng).await;
        tokio::time::sleep(PACE.mul_f64(rng.random_range(0.5..1.5))).await;
    }
}

async fn submit(load: &Load, submission: Submission, jobs: u32, rng: &mut StdRng) {
    let id = SubmissionId(submission.id());
    for _ in 0..TRIES_MAX {
        load.history.add(What::SubmitInvoke { submission: id, jobs });
        let abandoned = rng.random_bool(ABANDON);
        let outcome = match abandoned {
            true => {
                let timeout = Duration::from_secs_f64(rng.random_range(0.0..ABANDON_MS) / 1e3);
                let reply = tokio::time::timeout(timeout, load.client.submit(submission.clone())).await;
                reply.map_or_else(|_| unknown(load, id, "abandoned".to_owned()), |reply| take(load, id, reply))
            }
            false => take(load, id, load.client.submit(submission.clone()).await),
        };
        match outcome {
            Try::Acknowledged if rng.random_bool(REPEAT) => {}
            Try::Acknowledged | Try::Refused => return,
            Try::Unknown if abandoned && rng.random_bool(FORGET) => return,
            Try::Unknown => tokio::time::sleep(PAUSE).await,
        }
    }
}

fn take(load: &Load, id: SubmissionId, reply: moso_client::Result<moso_client::v1::SubmitReply>) -> Try {
    match reply {
        Ok(reply) => {
            load.operations.lock().submits += 1;
            load.history.add(What::SubmitOk {
                submission: id,
                task: reply.task_id,
                first_job: reply.first_job_id,
                jobs: reply.jobs,
                repeated: reply.repeated,
            });
            Try::Acknowledged
        }
        // The task may exist, and no repeat could tell.
        Err(Error::Refused { code: Code::OutcomeUnknown, message }) => {
            unknown(load, id, message);
            Try::Refused
        }
        Err(Error::Refused { code, message }) => {
            tracing::debug!(%id, %code, message, "a submission was rejected");
            load.history.add(What::SubmitFail { submission: id, code: code.name().to_owned() });
            Try::Refused
        }
        Err(error) => {
            if let Error::Defect { message, .. } = &error {
                load.problem(format!("a submission failed with an internal error: {message}"));
            }
            unknown(load, id, error.to_string())
        }
    }
}

fn unknown(load: &Load, submission: SubmissionId, reason: String) -> Try {
    load.history.add(What::SubmitUnknown { submission, reason });
    Try::Unknown
}
