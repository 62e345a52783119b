//! `lifecycle`: passes as many jobs as the cluster takes through submit, lease and finish.

use crate::args::{Common, Lifecycle};
use crate::harness::cluster::Target;
use crate::harness::load::{Load, finish_all, make_queues, queue_names, served, submit_all};
use crate::harness::mark::Bodies;
use crate::harness::measure::monitor::Monitor;
use crate::harness::outcome::{Outcome, conclude, report_on};
use crate::harness::report::{Phases, Report};
use crate::harness::run::Run;
use anyhow::{Result, ensure};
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
        let args = Lifecycle { jobs: args.warmup_jobs(), phases: false, ..args.clone() };
        let outcome = measure(common, &args, warmup, &queues, "warm-up").await?;
        ensure!(outcome.report.ok, "warm-up:\n{}", outcome.report.text());
    }
    let run = Run::new(target.client().await?, None);
    measure(common, args, run, &queues, "lifecycle").await
}

async fn measure(common: &Common, args: &Lifecycle, run: Arc<Run>, queues: &[String], title: &str) -> Result<Outcome> {
    let mut report = report("lifecycle", common, args);
    let monitor = Monitor::start(common, &run, title, report.jobs).await;
    report.phases = drive(common, args, &run, queues).await;
    conclude(run, monitor, report, queues).await
}

/// Passes the jobs through a moso cluster.
pub async fn drive(common: &Common, args: &Lifecycle, run: &Arc<Run>, queues: &[String]) -> Phases {
    let bodies = Bodies::new(common.seed, args.body);
    let load = Load::at_rate(args.rate, queues.to_vec(), args.jobs, args.batch, bodies);
    let submitters = (0..args.parallel(args.submitters)).map(|_| submit_all(run.clone(), load.clone()));
    let sessions = args.sessions() as usize;
    let workers =
        (0..sessions).map(|index| finish_all(run.clone(), index, served(queues, index, sessions).to_vec(), args.batch));
    pass(run, common, args, submitters, workers).await
}

pub fn report(command: &str, common: &Common, args: &Lifecycle) -> Report {
    let mut report = Report::new(command, common.seed, args.jobs.into());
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
    let jobs = u64::from(args.jobs);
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
    let drain = Instant::now();
    workers.for_each(|worker| run.spawn(worker));
    if !args.phases && run.wait_submitted(common.timeout, jobs).await {
        phases.submit_per_s = Some(rate(jobs, started));
    }
    if run.wait_ended(common.timeout, jobs).await && args.phases {
        phases.drain_per_s = Some(rate(jobs, drain));
    }
    phases
}

pub fn rate(jobs: u64, from: Instant) -> f64 {
    jobs as f64 / from.elapsed().as_secs_f64().max(1e-6)
}
