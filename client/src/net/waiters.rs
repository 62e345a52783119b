//! Lets any number of callers wait for jobs with one request for each shard, because nodes limit waiting requests.

use crate::error::Result;
use moso_proto::call::AWAITED_MAX;
use moso_proto::v1::JobEnd;
use moso_proto::{Code, JobId};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The wait of a request that is abandoned when another caller arrives.
const WAIT_LONG: Duration = Duration::from_secs(3);
/// The wait of the first request after an arrival. It is never abandoned, so a steady stream of callers cannot keep
/// every request from completing.
const WAIT_BRIEF: Duration = Duration::from_millis(20);
/// The wait in each round over more jobs than one request can name.
const WAIT_PAGED: Duration = Duration::from_millis(250);

type Reply = oneshot::Sender<Result<JobEnd>>;

/// Where the ends of jobs come from.
pub(crate) trait Source: Clone + Send + Sync + 'static {
    /// Waits up to `wait` for some of these jobs to end. An outage yields no ends instead of an error.
    fn ends(&self, jobs: &[u64], wait: Duration) -> impl Future<Output = Result<Vec<JobEnd>>> + Send;
}

/// The channel to each shard's polling task, which runs only while it has callers.
#[derive(Default)]
pub(crate) struct Waiters(Mutex<HashMap<Option<u16>, Arrivals>>);

type Arrivals = mpsc::UnboundedSender<(u64, Reply)>;

impl Waiters {
    pub async fn wait(&self, source: &impl Source, job: u64) -> Result<JobEnd> {
        loop {
            // The reply is dropped if the task was just ending, or its runtime has shut down.
            if let Ok(end) = self.register(source, job).await {
                return end;
            }
        }
    }

    fn register(&self, source: &impl Source, job: u64) -> oneshot::Receiver<Result<JobEnd>> {
        let (reply, end) = oneshot::channel();
        let shard = JobId(job).shard().map(|shard| shard.0);
        let mut shards = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(running) = shards.get(&shard).filter(|sender| !sender.is_closed()) {
            let _ = running.send((job, reply));
        } else {
            let (sender, arrivals) = mpsc::unbounded_channel();
            shards.insert(shard, sender);
            let poller = Poller { source: source.clone(), waiting: BTreeMap::from([(job, vec![reply])]) };
            tokio::spawn(poller.run(arrivals));
        }
        end
    }
}

struct Poller<S> {
    source: S,
    /// Callers join only between requests. One who has just retried a job therefore never gets its previous end.
    waiting: BTreeMap<u64, Vec<Reply>>,
}

impl<S: Source> Poller<S> {
    async fn run(mut self, mut arrivals: mpsc::UnboundedReceiver<(u64, Reply)>) {
        let mut has_arrivals = true;
        loop {
            while let Ok((job, reply)) = arrivals.try_recv() {
                self.waiting.entry(job).or_default().push(reply);
                has_arrivals = true;
            }
            self.waiting.retain(|_, replies| {
                replies.retain(|reply| !reply.is_closed());
                !replies.is_empty()
            });
            let jobs: Vec<u64> = self.waiting.keys().copied().collect();
            if jobs.is_empty() {
                return;
            } else if jobs.len() > AWAITED_MAX {
                self.poll(&jobs, WAIT_PAGED).await;
            } else if std::mem::take(&mut has_arrivals) {
                self.poll(&jobs, WAIT_BRIEF).await;
            } else {
                tokio::select! {
                    () = self.poll(&jobs, WAIT_LONG) => {}
                    Some((job, reply)) = arrivals.recv() => {
                        self.waiting.entry(job).or_default().push(reply);
                        has_arrivals = true;
                    }
                }
            }
        }
    }

    /// Asks about each job once. Only the first request waits.
    async fn poll(&mut self, jobs: &[u64], mut wait: Duration) {
        let mut pages: Vec<&[u64]> = jobs.chunks(AWAITED_MAX).rev().collect();
        while let Some(page) = pages.pop() {
            match self.source.ends(page, std::mem::take(&mut wait)).await {
                Ok(ends) => ends.into_iter().for_each(|end| self.answer(end.job_id, &Ok(end))),
                Err(error) if page.len() == 1 || error.code() == Some(Code::Unauthenticated) => {
                    let refusal = Err(error);
                    page.iter().for_each(|&job| self.answer(job, &refusal));
                }
                // A single job of another user fails the whole request, so find out which callers are affected.
                Err(_) => pages.extend(page.chunks(page.len().div_ceil(2))),
            }
        }
    }

    fn answer(&mut self, job: u64, end: &Result<JobEnd>) {
        for reply in self.waiting.remove(&job).into_iter().flatten() {
            let _ = reply.send(end.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;
    use futures::future::join_all;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::time::{Instant, sleep, timeout};

    const LIVE: u64 = (1 << 40) + 1;
    const FOREIGN: u64 = LIVE + 10_000;
    const LOGGED_OUT: u64 = FOREIGN - 1;
    const ENDED: u64 = FOREIGN + 1;

    /// Counts its requests. The jobs from `ENDED` on have ended.
    #[derive(Clone, Default)]
    struct Shard(Arc<AtomicUsize>);

    impl Source for Shard {
        async fn ends(&self, jobs: &[u64], wait: Duration) -> Result<Vec<JobEnd>> {
            assert!(jobs.len() <= AWAITED_MAX);
            self.0.fetch_add(1, Ordering::Relaxed);
            if jobs.contains(&FOREIGN) {
                return Err(Error::invalid("not yours"));
            } else if jobs.contains(&LOGGED_OUT) {
                return Err(Error::Refused { code: Code::Unauthenticated, message: "the token has expired".into() });
            } else if jobs.iter().all(|&job| job < ENDED) {
                sleep(wait).await;
            }
            Ok(jobs.iter().filter(|&&job| job >= ENDED).map(|&job_id| JobEnd { job_id, ..JobEnd::default() }).collect())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_requests_and_a_refusal_affects_only_its_job() {
        let (waiters, shard) = (Waiters::default(), Shard::default());
        let jobs = || (FOREIGN..ENDED + 10_000).chain([ENDED]);
        let ends = join_all(jobs().map(|job| waiters.register(&shard, job))).await;
        for (job, end) in jobs().zip(ends) {
            assert_eq!(end.unwrap().ok().map(|end| end.job_id), (job != FOREIGN).then_some(job));
        }
        assert!(shard.0.load(Ordering::Relaxed) < 40);
    }

    #[tokio::test(start_paused = true)]
    async fn an_expired_token_fails_all_callers_with_one_request() {
        let (waiters, shard) = (Waiters::default(), Shard::default());
        let ends = join_all((LOGGED_OUT - 100..=LOGGED_OUT).map(|job| waiters.register(&shard, job)));
        assert!(timeout(WAIT_LONG, ends).await.unwrap().iter().all(|end| matches!(end, Ok(Err(_)))));
        assert_eq!(shard.0.load(Ordering::Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn live_jobs_do_not_hold_up_a_later_caller() {
        for live in [1, 9_000] {
            let (waiters, shard) = (Waiters::default(), Shard::default());
            let _others: Vec<_> = (LIVE..LIVE + live).map(|job| waiters.register(&shard, job)).collect();
            sleep(Duration::from_secs(1)).await;
            let began = Instant::now();
            waiters.wait(&shard, ENDED).await.unwrap();
            assert!(began.elapsed() < WAIT_LONG / 3);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn polling_stops_when_the_last_caller_gives_up() {
        let (waiters, shard) = (Waiters::default(), Shard::default());
        timeout(WAIT_LONG, waiters.wait(&shard, LIVE)).await.unwrap_err();
        sleep(2 * WAIT_LONG).await;
        assert_eq!(Arc::strong_count(&shard.0), 1);
        waiters.wait(&shard, ENDED).await.unwrap();
    }
}
