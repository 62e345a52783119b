//! Paces the submissions of every workload, and enters them in the ledger.

use super::latency::Step;
use super::ledger::{Destiny, Tally};
use super::run::{Run, unix_ms};
use crate::args::Plant;
use anyhow::{Result, anyhow};
use futures::TryFutureExt as _;
use moso_client::v1::SubmitReply;
use moso_client::{Client, Submission};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bounds the ledger's memory if the cluster accepts jobs faster than it runs them.
const LIVE_JOBS_MAX: u64 = 10_000_000;
/// At the peak rate, submitters may be ahead of the workers by this many jobs. More would only build up a backlog.
pub const AHEAD_MAX: u64 = 20_000;
/// How late tokio's timers can be.
const TIMER_ERROR: Duration = Duration::from_millis(2);
/// Stands for the ID of a job that was lost on purpose.
const NO_ID: u64 = u64::MAX / 2;

/// Lets submissions leave when they are due, and only so many at once.
pub struct Pacer {
    run: Arc<Run>,
    permits: Arc<Semaphore>,
    concurrency: u32,
}

/// The right to send one submission.
pub struct Turn {
    run: Arc<Run>,
    /// The time from which latencies count. `None` before the load has begun.
    pub due: Option<Duration>,
    /// On a schedule: when the submission could have left, and when it did.
    paced: Option<[Duration; 2]>,
    _permit: OwnedSemaphorePermit,
}

impl Pacer {
    pub fn new(run: &Arc<Run>, concurrency: u32) -> Pacer {
        Pacer { run: run.clone(), permits: Arc::new(Semaphore::new(concurrency as usize)), concurrency }
    }

    /// Waits until a submission is due. If too many are under way it leaves late, but keeps its time. Returns `None` if
    /// the load ends instead.
    pub async fn at(&self, due: Duration) -> Option<Turn> {
        let (run, plan, permit) = (&self.run, &self.run.plan, self.permits.clone().acquire_owned().await.ok()?);
        let (ready, wake) = (run.now(), due.min(plan.length));
        run.sleep_until(if plan.is_exact { wake.saturating_sub(TIMER_ERROR) } else { wake }).await;
        if let Some(rest) = wake.checked_sub(run.now()).filter(|_| plan.is_exact) {
            let _ = tokio::task::spawn_blocking(move || std::thread::sleep(rest)).await;
        }
        if due < plan.length && run.now() > plan.length.saturating_add(plan.lateness_max()) {
            let percent = (100.0 * due.div_duration_f64(plan.length)).floor();
            run.lateness.get_or_init(|| format!("only {percent:.0} % of the jobs could be submitted in time"));
        } else if run.tally().due_to_run() > LIVE_JOBS_MAX {
            run.overloaded(anyhow!("more than {LIVE_JOBS_MAX} jobs are waiting"));
        }
        self.turn(Some(due), Some([ready, run.now()]), permit)
    }

    /// Like [`at`](Self::at), as soon as an earlier submission is answered and at most `ahead` jobs have yet to run.
    pub async fn next(&self, ahead: u64) -> Option<Turn> {
        let (run, permit) = (&self.run, self.permits.clone().acquire_owned().await.ok()?);
        if !run.count_down(run.patience, |tally: Tally| tally.due_to_run().saturating_sub(ahead)).await {
            run.overloaded(anyhow!("the workers have stopped getting jobs"));
        }
        self.turn(run.clock(), None, permit)
    }

    fn turn(&self, due: Option<Duration>, paced: Option<[Duration; 2]>, permit: OwnedSemaphorePermit) -> Option<Turn> {
        let run = &self.run;
        let goes_on = due < Some(run.plan.length) && run.why_given_up().is_none();
        goes_on.then(|| Turn { run: run.clone(), due, paced, _permit: permit })
    }

    /// Waits for the submissions that are under way.
    pub async fn finish(self) {
        let _ = self.permits.acquire_many(self.concurrency).await;
    }
}

impl Turn {
    /// Records how the submission went. An error ends the load, and also the command unless a lower rate could avoid it.
    pub fn end<T>(self, outcome: Result<T>) -> Option<T> {
        let (run, now) = (&self.run, self.run.now());
        let error = match outcome {
            Ok(reply) => {
                self.due.inspect(|due| run.latencies.record(Step::Submit, *due, now));
                self.due.zip(self.paced).inspect(|&(due, [ready, sent])| run.pacing.record([due, ready, sent, now]));
                return Some(reply);
            }
            Err(error) => error.context("a submission failed"),
        };
        run.overloaded(anyhow!("{error:#}"));
        if !error.downcast_ref::<moso_client::Error>().is_some_and(moso_client::Error::is_retryable) {
            run.fail(error);
        }
        None
    }
}

impl Run {
    /// Enters a task in the ledger, and sends it. `send` returns the ID of the first job, and anything else.
    ///
    /// With `--plant`, this does what a faulty cluster would. `send` is then told to damage the payload, or that it sends
    /// a second copy. A task that is lost on purpose returns `None`.
    pub async fn submit<T, F>(
        &self,
        (number, jobs): (u64, u32),
        destiny: Destiny,
        send: impl Fn(Option<Plant>) -> F,
    ) -> Result<Option<T>>
    where
        F: Future<Output = Result<(u64, T)>>,
    {
        self.ledger.lock().submit(number, jobs, destiny, unix_ms());
        let plant = self.plants.lock().pop_if(|_| destiny == Destiny::Runs);
        let sent = match plant {
            Some(Plant::Lost) => None,
            _ => Some(send(plant.filter(|plant| *plant == Plant::Payload)).await?),
        };
        self.ledger.lock().acknowledge(number, sent.as_ref().map_or(NO_ID, |sent| sent.0));
        if plant == Some(Plant::Doubled) {
            Box::pin(send(plant)).await?;
        }
        Ok(sent.map(|sent| sent.1))
    }

    /// Submits at the time of the nodes' clocks.
    pub async fn send(&self, client: &Client, submission: Submission) -> Result<SubmitReply> {
        let send = |submission| client.submit(submission).err_into();
        match self.plan.days() {
            Some(days) => Box::pin(days.submit(submission, send)).await,
            None => send(submission).await,
        }
    }
}
