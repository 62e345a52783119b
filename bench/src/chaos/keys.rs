//! Jobs that compete for a few unique keys, in a queue of their own. Submissions are repeated, some jobs are delayed by a
//! year until they are released, and those that fail are retried while others want their keys.

use super::history::{Proof, SubmissionId, What};
use super::load::{Load, Phase, endless};
use super::recent::Recent;
use crate::driver::counter::Counter;
use crate::driver::run::unix_ms;
use crate::driver::work::worker;
use crate::workloads::plain::task;
use moso_client::v1::act_request::Action;
use moso_client::v1::{ActRequest, Release, Selector, TaskSpec};
use moso_client::{Client, Error, Job, JobOutcome, Submission};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub(super) const QUEUE: &str = "chaos-keys";
pub(super) const SUBMITTERS: usize = 4;
/// With these submitters and this pace, a key is taken about half of the time.
const KEYS: u32 = 12;
const PACE: Duration = Duration::from_millis(80);
/// The checker sees two live jobs only until the first returns, so a job runs for longer than a call takes.
const JOB_TIME: Duration = Duration::from_millis(150);
/// Share of the submissions that repeat an earlier one, and of the jobs that are delayed.
const REPEATS: f64 = 0.3;
const DELAYED: f64 = 0.03;
const DELAY_MS: u64 = 365 * 86_400_000;
/// One attempt in this many fails. Random failures would come in rows, for which the cluster suspects the queue.
const FAILS_EVERY: u64 = 3;
/// One key is released at this interval, so a delayed job waits for `KEYS` times as long on average.
const RELEASE_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Keys {
    load: Arc<Load>,
    attempts: Counter,
    /// The keys and IDs of jobs that have probably failed.
    failed: Mutex<Recent<(u32, u64)>>,
}

fn spec(key: u32) -> TaskSpec {
    let (owner, unique_key) = ("chaos".to_owned(), format!("key-{key}"));
    TaskSpec { owner, group: String::new(), unique_key, retry: Some(endless()), ..task(QUEUE) }
}

impl Keys {
    pub fn new(load: Arc<Load>) -> Keys {
        Keys { load, attempts: Counter::default(), failed: Mutex::new(Recent::new()) }
    }

    pub async fn submit(self: Arc<Self>, seed: u64) {
        let (mut rng, mut sent) = (StdRng::seed_from_u64(seed), Recent::new());
        while self.load.phase() == Phase::Load {
            let (key, submission) = sent.again_or(REPEATS, &mut rng, |rng| self.draw_submission(rng));
            let id = SubmissionId(submission.id());
            if let Some(reply) = self.answer(self.load.client.submit(submission).await) {
                let proof = match (reply.duplicate, reply.repeated) {
                    (true, _) => Proof::Duplicate,
                    (false, true) => Proof::Repeated(id),
                    (false, false) => Proof::Created(id),
                };
                self.load.history.add(What::KeyTaken { key, job: reply.first_job_id, after: 0, proof });
            }
            sleep(PACE.mul_f64(rng.random_range(0.5..1.5))).await;
        }
    }

    fn draw_submission(&self, rng: &mut StdRng) -> (u32, Submission) {
        let (key, id) = (rng.random_range(0..KEYS), self.load.client.submission_id());
        let not_before_ms = if rng.random_bool(DELAYED) { unix_ms() + DELAY_MS } else { 0 };
        let body = serde_json::to_vec(&(key, SubmissionId(id))).expect("numbers and strings are JSON");
        (key, Submission::new(TaskSpec { not_before_ms, ..spec(key) }).job(body).with_id(id))
    }

    /// The cluster must refuse a retry while another job has the key.
    pub async fn retry(self: Arc<Self>, seed: u64) {
        let (client, mut rng) = (&self.load.client, StdRng::seed_from_u64(seed));
        while self.load.phase() == Phase::Load {
            sleep(PACE).await;
            let Some((key, job)) = self.failed.lock().draw(&mut rng) else { continue };
            let Some(view) = self.answer(client.job(job).await).filter(|view| view.state == "failed") else { continue };
            let retried = client.retry(Selector { jobs: vec![job], ..Selector::default() }).await;
            if self.answer(retried).is_some_and(|reply| reply.changed > 0) {
                self.load.history.add(What::KeyTaken { key, job, after: view.attempt, proof: Proof::Retried });
            }
        }
    }

    /// Starts the delayed jobs: one key at a time under load, and all of them afterwards.
    pub async fn release(self: Arc<Self>, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        while self.load.phase() < Phase::Over {
            let TaskSpec { queue, owner, body_type: kind, unique_key, .. } = spec(rng.random_range(0..KEYS));
            let unique_key = if self.load.phase() == Phase::Load { unique_key } else { String::new() };
            let selector = Selector { queue, owner, kind, unique_key, ..Selector::default() };
            self.answer(self.load.client.act(ActRequest::new(selector, Action::Release(Release { now: true }))).await);
            sleep(RELEASE_EVERY).await;
        }
    }

    /// The worker has spare slots, so that two jobs with the same key would run at once.
    pub async fn work(self: Arc<Self>, client: Client) {
        let (worker, keys) = (worker(&client, 1_001, 2 * KEYS).queue(QUEUE), self.clone());
        let handle = worker.handle();
        let drain = async {
            self.load.reached(Phase::Over).await;
            handle.drain();
        };
        if let (Err(error), ()) = tokio::join!(worker.run(move |job| keys.clone().handle(job)), drain) {
            self.load.problem(format!("the worker of the jobs with keys failed: {error}"));
        }
    }

    async fn handle(self: Arc<Self>, leased: Job) -> JobOutcome {
        let (job, attempt) = (leased.id, leased.attempt);
        let Ok((key, submission)) = serde_json::from_slice::<(u32, SubmissionId)>(&leased.body) else {
            self.load.problem(format!("the body of job {job} is damaged"));
            return JobOutcome::finished();
        };
        self.load.history.add(What::KeyTaken { key, job, after: attempt - 1, proof: Proof::Started(submission) });
        sleep(JOB_TIME).await;
        self.load.history.add(What::KeyLeft { job, attempt });
        if !self.attempts.next().is_multiple_of(FAILS_EVERY) {
            return JobOutcome::finished();
        }
        self.failed.lock().add((key, job));
        JobOutcome::failed("bench", 1, "it is meant to fail").no_retry()
    }

    /// Calls may fail during a fault, but never with an internal error.
    fn answer<T>(&self, reply: moso_client::Result<T>) -> Option<T> {
        match &reply {
            Err(Error::Defect { message, .. }) => {
                self.load.problem(format!("a call about a unique key failed with an internal error: {message}"));
            }
            Err(error) => tracing::debug!(%error, "a call about a unique key failed"),
            Ok(_) => {}
        }
        reply.ok()
    }
}
