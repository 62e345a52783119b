//! `failures`: finds failed jobs behind many successful ones, and retries them while a node fails.

use super::median;
use crate::args::{Common, Failures};
use crate::harness::cluster::metrics::Metrics;
use crate::harness::cluster::{Target, on_cluster};
use crate::harness::http::Connector;
use crate::harness::report::write_json;
use anyhow::{Result, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use moso_client::v1::{CountRequest, ListRequest, Selection, Selector, bulk_request::Action};
use moso_client::{Context, JobError, JobKind, Queue};
use moso_proto::ListOrder;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::sleep;

const PAGE_JOBS: u32 = 100;
const READS: usize = 31;
const COMMANDS_MAX: f64 = 2_000.0;
/// Number of jobs after which the producer waits for the worker, so that no backlog builds up.
const ROUND_JOBS: u64 = 100_000;

/// Always fails, so that a command would find it again if it did not remember having retried it.
#[derive(Serialize, Deserialize)]
struct Broken(u64);

impl JobKind for Broken {
    const NAME: &str = "broken";
    type Output = ();
}

#[derive(Serialize, Deserialize)]
struct Sound(u64);

impl JobKind for Sound {
    const NAME: &str = "sound";
    type Output = ();
}

#[derive(Serialize)]
struct Reads {
    successes: u64,
    page_ms: f64,
    counts_ms: f64,
}

#[derive(Serialize)]
struct Retried {
    seconds: f64,
    commands: f64,
    retried_at_kill: u64,
}

pub async fn run(common: &Common, args: &Failures) -> Result<bool> {
    ensure!(common.connect.is_empty(), "failures starts its own cluster and cannot be used with --connect or --login");
    ensure!(common.size()?.0 >= 3, "failures kills a node, so it needs at least 3 nodes");
    on_cluster(common, async |target| {
        let name = target.namespace.name("bench");
        let runs: Arc<[AtomicU32]> = (0..args.failed).map(|_| AtomicU32::new(0)).collect();
        let worker = target.client().await?.queue(&name).worker().slots(512).state(runs.clone());
        let worker = worker.handle(fail).handle(|_: Sound, _| async { Ok(()) });
        let trial = Trial { common, args, target, queue: target.client().await?.queue(&name), runs };
        let mut working = tokio::task::JoinSet::from_iter([worker.run()]);
        tokio::select! {
            ended = working.join_next() => bail!("the worker has stopped: {ended:?}"),
            passed = trial.run() => passed,
        }
    })
    .await
}

async fn fail(job: Broken, ctx: Context<Arc<[AtomicU32]>>) -> Result<(), JobError> {
    ctx.state()[job.0 as usize].fetch_add(1, Relaxed);
    Err(JobError::permanent(format!("cannot reach the database for order {}", job.0)))
}

struct Trial<'a> {
    common: &'a Common,
    args: &'a Failures,
    target: &'a Target,
    queue: Queue,
    runs: Arc<[AtomicU32]>,
}

impl Trial<'_> {
    async fn run(&self) -> Result<bool> {
        let &Failures { failed, jobs, slowdown } = self.args;
        self.pass(Broken, failed).await?;
        self.pass(Sound, failed).await?;
        let early = self.read(failed).await?;
        self.pass(Sound, jobs.saturating_sub(failed)).await?;
        let late = self.read(jobs.max(failed)).await?;

        let retried = tokio::select! {
            retried = self.retry() => retried?,
            ended = self.enqueue(Sound, 0..u64::MAX, 16) => bail!("the other traffic has stopped: {ended:?}"),
        };
        self.target.restore().await?;
        self.drain().await?;
        let wrong = self.runs.iter().filter(|runs| runs.load(Relaxed) != 2).count();
        println!(
            "retried in {:.1} s with {} commands; a node was killed after {} jobs; {wrong} jobs did not run exactly once more",
            retried.seconds, retried.commands, retried.retried_at_kill
        );
        let is_flat = late.page_ms <= slowdown * early.page_ms && late.counts_ms <= slowdown * early.counts_ms;
        let ok = is_flat && wrong == 0 && retried.commands <= COMMANDS_MAX;
        println!(
            "{}: the limits are a slowdown of {slowdown} and {COMMANDS_MAX} commands",
            if ok { "PASS" } else { "FAIL" }
        );
        let report = serde_json::json!({
            "command": "failures", "ok": ok, "reads": [early, late], "retry": retried, "wrong_runs": wrong,
        });
        write_json(self.common, &report).map(|()| ok)
    }

    async fn enqueue<K: JobKind>(
        &self,
        job: fn(u64) -> K,
        numbers: std::ops::Range<u64>,
        at_once: usize,
    ) -> Result<()> {
        let one = |number| async move { self.queue.enqueue(job(number)).await.map(drop) };
        Ok(stream::iter(numbers).map(Ok).try_for_each_concurrent(at_once, one).await?)
    }

    async fn pass<K: JobKind>(&self, job: fn(u64) -> K, jobs: u64) -> Result<()> {
        for first in (0..jobs).step_by(ROUND_JOBS as usize) {
            self.enqueue(job, first..jobs.min(first + ROUND_JOBS), 512).await?;
            self.drain().await?;
        }
        Ok(())
    }

    async fn drain(&self) -> Result<()> {
        let began = Instant::now();
        let request = CountRequest {
            selector: Some(Selector { states: Vec::new(), ..self.selector() }),
            ..CountRequest::default()
        };
        while self
            .queue
            .client()
            .count_live(request.clone())
            .await?
            .iter()
            .any(|row| row.waiting + row.ready + row.running > 0)
        {
            ensure!(began.elapsed() < self.common.timeout, "the jobs did not end within {:?}", self.common.timeout);
            sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    }

    fn selector(&self) -> Selector {
        Selector { queue: self.queue.name().into(), states: vec!["failed".into()], ..Selector::default() }
    }

    async fn read(&self, successes: u64) -> Result<Reads> {
        let request = ListRequest {
            selector: Some(self.selector()),
            limit: PAGE_JOBS,
            cursor: ListOrder::Newest.first_cursor().into(),
        };
        let page = async || Ok(self.queue.client().list_jobs(request.clone()).await?.jobs.len() as u64);
        let counts = async || Ok(self.queue.counts().await?.iter().map(|kind| kind.failed).sum());
        let page_ms = median_ms(self.args.failed.min(PAGE_JOBS.into()), page).await?;
        let counts_ms = median_ms(self.args.failed, counts).await?;
        println!(
            "after {successes} successes: first page of failures {page_ms:.1} ms, counts by kind {counts_ms:.1} ms"
        );
        Ok(Reads { successes, page_ms, counts_ms })
    }

    async fn retry(&self) -> Result<Retried> {
        let (nodes, began) = (self.target.processes().await?, Instant::now());
        let connector = Connector::new(self.queue.client().options())?;
        let commands_of = async |address: &str| {
            anyhow::Ok(Metrics::read_with(&connector, address).await?.get("moso_retry_commands_total"))
        };
        let (is_due, changed) = (Notify::new(), std::cell::Cell::new(0));
        let progress = |jobs| {
            changed.set(jobs);
            if jobs >= self.args.failed / 3 {
                is_due.notify_one();
            }
        };
        let retry = async {
            let request = Selection::from(self.selector()).bulk(Action::Again(Default::default()));
            self.queue.client().bulk(request, progress).await?;
            is_due.notify_one();
            anyhow::Ok(began.elapsed().as_secs_f64())
        };
        let kill = async {
            is_due.notified().await;
            let commands = commands_of(&nodes[0].1).await?;
            self.target.kill(&[1]).await.map(|()| (commands, changed.get()))
        };
        let (seconds, (mut commands, retried_at_kill)) = tokio::try_join!(retry, kill)?;
        for (_, address) in &nodes[1..] {
            commands += commands_of(address).await?;
        }
        Ok(Retried { seconds, commands, retried_at_kill })
    }
}

async fn median_ms(expected: u64, read: impl AsyncFn() -> Result<u64>) -> Result<f64> {
    let mut times = Vec::new();
    for _ in 0..READS {
        let (began, found) = (Instant::now(), read().await?);
        ensure!(found == expected, "a read found {found} failed jobs instead of {expected}");
        times.push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(median(times))
}
