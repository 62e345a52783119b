//! `lifecycle`: passes as many jobs as the cluster takes through submit, lease and finish.

use crate::args::{Common, Lifecycle};
use crate::harness::backlog::Backlog;
use crate::harness::cluster::Target;
use crate::harness::cluster::access::Access;
use crate::harness::load::{Load, finish_all, make_queues, queue_names, served, submit_all};
use crate::harness::mark::Bodies;
use crate::harness::measure::monitor::Monitor;
use crate::harness::outcome::{Outcome, conclude, report_on};
use crate::harness::report::{Phases, Report};
use crate::harness::run::Run;
use crate::harness::workers::shipped;
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use moso_client::Client;
use moso_proto::object::Queue;
use std::sync::Arc;
use std::time::Instant;

pub async fn run(common: &Common, args: &Lifecycle) -> Result<bool> {
    let title = format!("lifecycle: {}", args.describe());
    report_on(common, &title, async |target| command(common, args, target).await).await
}

pub async fn command(common: &Common, args: &Lifecycle, target: &Target) -> Result<Outcome> {
    let queues = queue_names(&target.namespace.name("bench"), args.queues);
    let warmup = Run::new(target.client().await?, None);
    make_queues(&warmup, &queues, &Queue::default()).await?;
    if args.warmup_jobs() > 0 {
        let args = args.warmup_load();
        let outcome = measure(common, &args, target, warmup, &queues, "warm-up").await?;
        ensure!(outcome.report.ok, "warm-up:\n{}", outcome.report.text());
    }
    let run = Run::new(target.client_as(Access::submitter).await?, None);
    measure(common, args, target, run, &queues, "lifecycle").await
}

async fn measure(
    common: &Common,
    args: &Lifecycle,
    target: &Target,
    run: Arc<Run>,
    queues: &[String],
    title: &str,
) -> Result<Outcome> {
    let mut report = report("lifecycle", common, args);
    // Connecting is not measured.
    let workers = if args.shipped_workers { args.sessions() } else { 0 };
    let clients = try_join_all((0..workers).map(|_| target.client_as(Access::worker))).await?;
    let monitor = Monitor::start(common, &run, title, report.jobs).await;
    report.phases = match args.shipped_workers {
        true => drive_shipped(common, args, &run, queues, &clients).await,
        false => drive(common, args, &run, queues).await,
    };
    conclude(run, monitor, report, queues).await
}

/// Passes the jobs through a moso cluster.
pub async fn drive(common: &Common, args: &Lifecycle, run: &Arc<Run>, queues: &[String]) -> Phases {
    let load = load(common, args, queues);
    let submitters = (0..args.parallel(args.submitters)).map(|_| submit_all(run.clone(), load.clone()));
    let sessions = args.sessions() as usize;
    let workers =
        (0..sessions).map(|index| finish_all(run.clone(), index, served(queues, index, sessions).to_vec(), args.batch));
    pass(run, common, args, submitters, workers).await
}

/// Like [`drive`], with one of the client crate's workers for each client.
async fn drive_shipped(
    common: &Common,
    args: &Lifecycle,
    run: &Arc<Run>,
    queues: &[String],
    clients: &[Client],
) -> Phases {
    let load = load(common, args, queues);
    let submitters = (0..args.parallel(args.submitters)).map(|_| submit_all(run.clone(), load.clone()));
    let workers = (0..clients.len()).map(|index| {
        let worker = shipped::worker(&clients[index], index, served(queues, index, clients.len()), args.batch as usize);
        shipped::finish_all(run.clone(), worker, common.timeout)
    });
    pass(run, common, args, submitters, workers).await
}

fn load(common: &Common, args: &Lifecycle, queues: &[String]) -> Arc<Load> {
    Load::at_rate(args.rate, queues.to_vec(), args.total_jobs(), args.batch, Bodies::new(common.seed, args.body))
}

pub fn report(command: &str, common: &Common, args: &Lifecycle) -> Report {
    let mut report = Report::new(command, common.seed, args.total_jobs().into());
    report.batch = Some(args.batch);
    report.body_bytes = Some(args.body);
    report
}

/// Starts submitters and workers, and waits until all jobs have ended, the run fails or it times out.
pub async fn pass<C, S, W>(
    run: &Arc<Run<C>>,
    common: &Common,
    args: &Lifecycle,
    submitters: impl Iterator<Item = S>,
    workers: impl Iterator<Item = W>,
) -> Phases
where
    C: Send + Sync + 'static,
    S: Future<Output = Result<()>> + Send + 'static,
    W: Future<Output = Result<()>> + Send + 'static,
{
    let jobs = u64::from(args.total_jobs());
    if args.backlog > 0 {
        run.backlog.get_or_init(|| Backlog::new(args));
    }
    let mut phases = Phases::default();
    let started = Instant::now();
    submitters.for_each(|submitter| run.spawn(submitter));
    if args.phases {
        let good = run.wait_submitted(common.timeout, jobs).await;
        phases.submit_per_s = Some(rate(jobs, started));
        if !good {
            return phases;
        }
    }
    if !run.wait_submitted(common.timeout, args.backlog.into()).await {
        return phases;
    }
    let drain = Instant::now();
    workers.for_each(|worker| run.spawn(worker));
    if !args.phases && run.wait_submitted(common.timeout, jobs).await {
        phases.submit_per_s = Some(rate(jobs, started));
    }
    if args.backlog > 0 && run.wait_ended(common.timeout, args.jobs.into()).await {
        phases.backlog_per_s = Some(rate(args.jobs.into(), drain));
    }
    if run.wait_ended(common.timeout, jobs).await && args.phases {
        phases.drain_per_s = Some(rate(jobs, drain));
    }
    phases
}

pub fn rate(jobs: u64, from: Instant) -> f64 {
    jobs as f64 / from.elapsed().as_secs_f64().max(1e-6)
}
