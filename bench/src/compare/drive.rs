//! The load on another server: the closed loops of `lifecycle`, with one connection per submitter and worker.

use crate::args::{Common, Lifecycle, Peer as PeerArgs};
use crate::harness::backlog::Side;
use crate::harness::cluster::until_interrupted;
use crate::harness::ledger::Ending;
use crate::harness::load::{Load, queue_names};
use crate::harness::mark::{self, Bodies, Mark};
use crate::harness::measure::histogram::Step;
use crate::harness::measure::monitor::{Counted, Monitor};
use crate::harness::outcome::{Outcome, end, publish};
use crate::harness::report::PeerServer;
use crate::harness::run::Run;
use crate::scenarios::lifecycle::{pass, report};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use moso_proto::Code;
use moso_proto::view::Cluster;
use std::sync::Arc;
use std::time::Duration;

/// A worker that is silent for this long loses its jobs, as by default in moso.
#[cfg(feature = "peers")]
pub const LEASE: Duration = Duration::from_secs(60);
/// How long a submission or report under way is awaited when the run ends, so that the ledger is complete.
const GRACE: Duration = Duration::from_secs(5);
/// Pause before each connection is opened, so as not to flood the server.
const CONNECT_PAUSE: Duration = Duration::from_millis(2);

/// A server that hands out jobs. Opening it creates the tables, streams or queues that they need.
pub trait Peer: Send + Sync {
    type Submitter: Submitter;
    type Worker: Worker;

    fn submitter(&self) -> impl Future<Output = Result<Self::Submitter>> + Send;

    /// Queues are numbered from 0.
    fn worker(&self, index: u32, queue: u32) -> impl Future<Output = Result<Self::Worker>> + Send;

    fn left(&self) -> impl Future<Output = Result<u64>> + Send;

    /// Removes everything that was created for the jobs.
    fn remove(&self) -> impl Future<Output = Result<()>> + Send;
}

pub trait Submitter: Send + 'static {
    /// Submits a batch at once, and waits until the server has acknowledged all of it.
    fn submit(&mut self, queue: u32, bodies: &[Bytes]) -> impl Future<Output = Result<()>> + Send;
}

pub trait Worker: Send + 'static {
    /// Identifies a job and its attempt when it is finished.
    type Receipt: Send;

    /// Leases up to `max` jobs at once. Empty if there are none after a while.
    fn lease(&mut self, max: u32) -> impl Future<Output = Result<Vec<Leased<Self::Receipt>>>> + Send;

    /// Finishes all jobs of the last lease at once. `false` for jobs whose attempt is no longer current.
    fn finish(&mut self, jobs: Vec<Self::Receipt>) -> impl Future<Output = Result<Vec<bool>>> + Send;

    fn close(self) -> impl Future<Output = Result<()>> + Send
    where
        Self: Sized,
    {
        async { Ok(()) }
    }
}

#[derive(Debug)]
pub struct Leased<R> {
    pub body: Bytes,
    pub receipt: R,
}

/// A server whose counters cannot be read.
pub struct NoCounters;

impl Counted for NoCounters {
    async fn counters(&self) -> moso_client::Result<Option<Cluster>> {
        Ok(None)
    }
}

/// Runs the life cycle on an open server, and leaves the server as it was.
pub async fn command(common: &Common, args: &PeerArgs, (peer, about): (impl Peer, PeerServer)) -> Result<bool> {
    let title = format!("peer: {}", args.load.describe());
    println!("{title} on {about}");
    let outcome = lifecycle(common, &args.load, &peer, &about).await;
    let removed = within(common.timeout, peer.remove()).await;
    let outcome = outcome?;
    publish(common, &outcome, &title)?;
    removed.context("clean-up failed; use --replace for the next run")?;
    Ok(outcome.report.ok)
}

/// The warm-up, then the measurement.
pub async fn lifecycle(
    common: &Common,
    args: &Lifecycle,
    peer: &impl Peer,
    about: &PeerServer,
) -> Result<Outcome<NoCounters>> {
    let workers = args.parallel(args.workers);
    ensure!(
        workers >= args.queues,
        "each worker serves one queue: {} queues need --workers {} or more",
        args.queues,
        args.queues
    );
    // There are no counters to wait for.
    let common = Common { settle: Duration::ZERO, ..common.clone() };
    if args.warmup_jobs() > 0 {
        let args = args.warmup_load();
        let outcome = measure(&common, &args, peer, "warm-up").await?;
        ensure!(outcome.report.ok, "warm-up:\n{}", outcome.report.text());
    }
    let mut outcome = measure(&common, args, peer, "peer").await?;
    outcome.report.peer = Some(about.clone());
    Ok(outcome)
}

async fn measure(common: &Common, args: &Lifecycle, peer: &impl Peer, title: &str) -> Result<Outcome<NoCounters>> {
    let mut report = report("peer", common, args);
    let bodies = Bodies::new(common.seed, args.body);
    // Opening connections is not measured.
    let (submitters, workers) = until_interrupted(connect(args, peer)).await?;
    let load = Load::at_rate(args.rate, queue_names("moso_bench", args.queues), args.total_jobs(), args.batch, bodies);
    let run = Run::new(NoCounters, None);
    let monitor = Monitor::start(common, &run, title, report.jobs).await;
    let submitters = submitters.into_iter().map(|submitter| submit_all(run.clone(), load.clone(), submitter));
    let workers = workers.into_iter().map(|worker| finish_all(run.clone(), args.batch, worker));
    match until_interrupted(async { Ok(pass(&run, common, args, submitters, workers).await) }).await {
        Ok(phases) => report.phases = phases,
        // What is under way ends before everything on the server is removed.
        Err(interrupted) => run.fail(interrupted),
    }
    let seen = end(&run, monitor, &mut report).await?;
    let left = within(common.timeout, peer.left()).await.context("cannot count the jobs left on the server")?;
    report.checked_peer(&run.ledger.balance(), left);
    Ok(Outcome { report, seen, run })
}

async fn connect<P: Peer>(args: &Lifecycle, peer: &P) -> Result<(Vec<P::Submitter>, Vec<P::Worker>)> {
    let (mut submitters, mut workers) = (Vec::new(), Vec::new());
    for number in 0..args.parallel(args.submitters) {
        tokio::time::sleep(CONNECT_PAUSE).await;
        submitters.push(peer.submitter().await.with_context(|| format!("submitter {number}"))?);
    }
    for number in 0..args.parallel(args.workers) {
        tokio::time::sleep(CONNECT_PAUSE).await;
        let worker = peer.worker(number, number % args.queues).await;
        workers.push(worker.with_context(|| format!("worker {number}"))?);
    }
    Ok((submitters, workers))
}

async fn within<T>(timeout: Duration, reply: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(timeout, reply).await.context("the server is not responding")?
}

async fn submit_all(run: Arc<Run<NoCounters>>, load: Arc<Load>, mut submitter: impl Submitter) -> Result<()> {
    while let Some(due) = load.take(&run).await {
        if run.is_stopped() {
            break;
        }
        let (batch, intended_us) = (due.batch, due.at_us);
        let bodies = load.make(run.number, batch, intended_us);
        let queue = load.queue_of(batch) as u32;
        let Some(submitted) = unless_stopped(&run, GRACE, submitter.submit(queue, &bodies)).await else { break };
        submitted.context("submission failed")?;
        run.latencies.record(Step::Submit, intended_us, run.now_us());
        due.acknowledged(&run);
        run.ledger.submit(number(load.batch, batch, 0), bodies.len() as u32);
    }
    Ok(())
}

/// Leases a batch, reports it finished, and so on until the run stops.
async fn finish_all(run: Arc<Run<NoCounters>>, batch: u32, mut worker: impl Worker) -> Result<()> {
    while let Some(leased) = unless_stopped(&run, Duration::ZERO, worker.lease(batch)).await {
        let leased = leased.context("cannot lease jobs")?;
        if leased.is_empty() {
            continue;
        }
        let now_us = run.now_us();
        let (mut jobs, mut receipts) = (Vec::new(), Vec::new());
        for Leased { body, receipt } in leased {
            let mark = Mark::of(&body).zip(mark::position(&body));
            jobs.push(mark.context("a queue holds a job that was not submitted by moso-bench")?);
            receipts.push(receipt);
        }
        // Jobs that another run left behind are finished, but not counted.
        let ours = |mark: &Mark| mark.run == run.number;
        let count = jobs.iter().filter(|(mark, _)| ours(mark)).count() as u64;
        jobs.iter().for_each(|(mark, _)| run.latencies.record(Step::Dispatch, mark.intended_us, now_us));
        run.ledger.leases.add(count);
        run.hold(count);
        let finished = unless_stopped(&run, GRACE, worker.finish(receipts)).await;
        run.release(count);
        let Some(finished) = finished.transpose().context("cannot finish jobs")? else { break };
        ensure!(
            finished.len() == jobs.len(),
            "{} jobs were reported as finished, but the server's reply covers {} jobs",
            jobs.len(),
            finished.len()
        );
        for ((mark, position), finished) in jobs.into_iter().zip(finished).filter(|((mark, _), _)| ours(mark)) {
            let job = number(batch, mark.record, position);
            match finished {
                true => run.ended(job, &mark, Ending::Finished, now_us, run.now_us()),
                false => drop(run.ledger.refused(job, Code::StaleAttempt.name())),
            }
        }
        run.keep_backlog(Side::Workers).await;
    }
    worker.close().await
}

/// The generator's own number of a job, as not every server assigns one.
fn number(batch_jobs: u32, batch: u32, position: u32) -> u64 {
    u64::from(batch) * u64::from(batch_jobs) + u64::from(position)
}

/// `None` if the future was not done `grace` after the end of the run.
async fn unless_stopped<C, T>(run: &Run<C>, grace: Duration, future: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        done = future => Some(done),
        () = async { run.stopped().await; tokio::time::sleep(grace).await } => None,
    }
}
