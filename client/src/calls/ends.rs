//! Follows any number of jobs until they have ended.

use super::PAUSE;
use crate::client::Client;
use crate::error::Result;
use crate::jobs::query::shard_of_task;
use crate::net::waiters::Source;
use moso_proto::call::AWAITED_MAX;
use moso_proto::v1::JobEnd;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const WAIT: Duration = Duration::from_secs(3);
/// Maximum number of calls that wait at once. Jobs that are added meanwhile wait for one of them to return, so half of
/// these calls wait only briefly.
const CALLS_MAX: usize = 8;
const WAIT_BRIEF: Duration = Duration::from_millis(20);
/// While so many jobs are left, each call first lets some of them end, because a reply costs much more than a job in it.
const MANY: usize = 256;
const GATHER: Duration = Duration::from_millis(10);
/// How long a caller polls before it tries a stream again. This doubles each time, so that even a slow request completes.
const POLLING: Duration = Duration::from_secs(5);

type Runs = Vec<Range<u64>>;

fn runs(jobs: impl Iterator<Item = u64>) -> Runs {
    let mut runs = Runs::new();
    for job in jobs {
        match runs.last_mut().filter(|last| last.end == job) {
            Some(last) => last.end += 1,
            None => runs.push(job..job + 1),
        }
    }
    runs
}

/// The first jobs, as far as one call can name them.
fn first_of(all: &VecDeque<Range<u64>>) -> impl Iterator<Item = u64> {
    let shard = all.front().map(|run| shard_of_task(run.start));
    all.iter().take_while(move |run| Some(shard_of_task(run.start)) == shard).cloned().flatten().take(AWAITED_MAX)
}

fn remove_first(all: &mut VecDeque<Range<u64>>, mut count: u64) {
    while let Some(first) = all.front_mut().filter(|_| count > 0) {
        let taken = count.min(first.end - first.start);
        (first.start, count) = (first.start + taken, count - taken);
        all.pop_front_if(|first| first.is_empty());
    }
}

/// An outage counts as no news, however long it lasts: the jobs go on.
async fn ask(client: &Client, jobs: &[Range<u64>], wait: Duration) -> Result<Vec<JobEnd>> {
    if jobs.iter().cloned().flatten().nth(MANY).is_some() {
        tokio::time::sleep(GATHER).await;
    }
    match client.await_jobs(jobs, wait).await {
        Err(error) if error.is_retryable() => {
            tracing::warn!("still waiting for jobs: {error}");
            tokio::time::sleep(PAUSE).await;
            Ok(Vec::new())
        }
        answered => answered,
    }
}

impl Source for Client {
    async fn ends(&self, jobs: &[u64], wait: Duration) -> Result<Vec<JobEnd>> {
        let jobs = runs(jobs.iter().copied());
        ask(self, &jobs, wait).await
    }
}

impl Client {
    /// Waits for one job, sharing streams and requests with this client's other callers.
    pub(crate) async fn wait_for_end(&self, job: u64) -> Result<JobEnd> {
        self.check_has_cluster()?;
        let (pool, mut polling) = (self.pool(), POLLING);
        loop {
            let leader = shard_of_task(job).and_then(|shard| pool.leader(shard));
            let node = pool.pick(leader.as_deref(), Instant::now());
            if let Ok(end) = self.pushed_ends().register(node, job, self.options().call_deadline).await {
                return Ok(end);
            }
            if let Ok(end) = tokio::time::timeout(polling, self.waiters().wait(self, job)).await {
                return end;
            }
            polling = polling.saturating_mul(2);
        }
    }
}

/// The ends of jobs in the order in which the jobs were added. Its memory does not grow with their number.
pub struct InOrder {
    client: Client,
    jobs: VecDeque<Range<u64>>,
    /// Those that have ended before their turn.
    early: BTreeMap<u64, JobEnd>,
    /// At most one. It goes on if `next` is dropped, because a caller may wait for less than a round trip each time.
    call: JoinSet<Result<Vec<JobEnd>>>,
}

impl InOrder {
    /// Without jobs.
    pub fn new(client: &Client) -> Self {
        InOrder { client: client.clone(), jobs: VecDeque::new(), early: BTreeMap::new(), call: JoinSet::new() }
    }

    /// Adds jobs of the caller's, each only once.
    pub fn add(&mut self, jobs: Range<u64>) {
        self.jobs.extend((!jobs.is_empty()).then_some(jobs));
    }

    /// Whether the end of each job was returned.
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// The next ends; none if it [`is_empty`](Self::is_empty). Dropping the future loses nothing.
    ///
    /// # Errors
    /// If the cluster refuses the caller. An outage is waited out.
    pub async fn next(&mut self) -> Result<Vec<JobEnd>> {
        loop {
            let ends: Vec<JobEnd> = first_of(&self.jobs).map_while(|job| self.early.remove(&job)).collect();
            if !ends.is_empty() || self.jobs.is_empty() {
                remove_first(&mut self.jobs, ends.len() as u64);
                return Ok(ends);
            }
            if self.call.is_empty() {
                let open = runs(first_of(&self.jobs).filter(|job| !self.early.contains_key(job)));
                let client = self.client.clone();
                self.call.spawn(async move { ask(&client, &open, WAIT).await });
            }
            if let Some(answered) = self.call.join_next().await {
                let ends = answered.expect("a call is aborted only when this is dropped")?;
                self.early.extend(ends.into_iter().map(|end| (end.job_id, end)));
            }
        }
    }
}

/// The ends of jobs as they come. Jobs that were added one after the other share calls if they are in the same shard.
pub struct Ends {
    client: Client,
    /// The jobs that no call names now.
    unasked: VecDeque<Range<u64>>,
    calls: JoinSet<(Runs, Result<Vec<JobEnd>>)>,
}

impl Ends {
    /// Without jobs.
    pub fn new(client: &Client) -> Self {
        Ends { client: client.clone(), unasked: VecDeque::new(), calls: JoinSet::new() }
    }

    /// Adds jobs of the caller's, each only once.
    pub fn add(&mut self, jobs: Range<u64>) {
        self.unasked.extend((!jobs.is_empty()).then_some(jobs));
    }

    /// Whether the end of each job was returned.
    pub fn is_empty(&self) -> bool {
        self.unasked.is_empty() && self.calls.is_empty()
    }

    /// The next ends; none if it [`is_empty`](Self::is_empty). Dropping the future loses nothing.
    ///
    /// # Errors
    /// If the cluster refuses the caller. An outage is waited out.
    pub async fn next(&mut self) -> Result<Vec<JobEnd>> {
        loop {
            while self.calls.len() < CALLS_MAX && !self.unasked.is_empty() {
                let jobs = runs(first_of(&self.unasked));
                remove_first(&mut self.unasked, jobs.iter().map(|run| run.end - run.start).sum());
                let (client, wait) =
                    (self.client.clone(), if self.calls.len() < CALLS_MAX / 2 { WAIT } else { WAIT_BRIEF });
                self.calls.spawn(async move {
                    let ends = ask(&client, &jobs, wait).await;
                    (jobs, ends)
                });
            }
            let Some(answered) = self.calls.join_next().await else { return Ok(Vec::new()) };
            let (asked, ends) = answered.expect("a call is aborted only when this is dropped");
            let known = ends.as_deref().unwrap_or_default();
            let is_open = |job: &u64| known.binary_search_by_key(job, |end| end.job_id).is_err();
            self.unasked.extend(runs(asked.into_iter().flatten().filter(is_open)));
            if !ends.as_ref().is_ok_and(Vec::is_empty) {
                return ends;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_names_the_first_jobs_of_one_shard() {
        let (one, two) = (1 << 40, 2 << 40);
        let mut all = VecDeque::from([one..one + 2, one + 2..one + 3, one + 9..one + 10, two..two + 5_000]);
        assert_eq!(runs(first_of(&all)), [one..one + 3, one + 9..one + 10]);
        remove_first(&mut all, 5);
        assert!(first_of(&all).eq(two + 1..two + 1 + AWAITED_MAX as u64));
    }
}
