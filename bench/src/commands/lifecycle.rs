//! `lifecycle`: passes as many jobs as the cluster takes through submit, lease and finish.

use crate::args::{Common, Lifecycle};
use crate::cluster::access::Access;
use crate::cluster::{Target, on_cluster};
use crate::driver::plan::Plan;
use crate::driver::report::Report;
use crate::driver::submit::AHEAD_MAX;
use crate::driver::{Driver, Server};
use crate::workloads::plain::{Flow, Plain, QUEUES_SERVED, Sink, Tasks};
use anyhow::Result;
use moso_proto::object::Queue;
use std::sync::Arc;
use tokio::sync::Semaphore;

pub async fn run(common: &Common, args: &Lifecycle) -> Result<bool> {
    let Lifecycle { jobs, body, batch, queues, backlog, .. } = args;
    let mut title = format!("lifecycle: {jobs} jobs of {body} bytes in batches of {batch}, {queues} queues");
    title.extend((*backlog > 0).then(|| format!(", behind a backlog of {backlog}")));
    on_cluster(common, async |target| {
        println!("{title} on {}", target.describe());
        on_moso(common, args, target, Plan::new("lifecycle")).await?.publish(common, &title)
    })
    .await
}

pub async fn on_moso(common: &Common, args: &Lifecycle, target: &Target, plan: Plan) -> Result<Report> {
    let driver = Driver::on(common, target, plan).await?;
    let queues = driver.create_queues("bench", args.queues, &Queue::default()).await?;
    let workers = args.parallel(args.workers).max(args.queues.div_ceil(QUEUES_SERVED as u32));
    let clients = target.clients_as(Access::worker, workers).await?;
    let tasks = Tasks::new(target.client_as(Access::submitter).await?, &queues);
    pass(&driver, args, tasks, |plain| plain.start_workers(&clients, &queues, args.batch)).await
}

/// Passes the jobs through any server: first the backlog, then the warm-up, and then those that are measured.
pub async fn pass(
    driver: &Driver<impl Server>,
    args: &Lifecycle,
    sink: impl Sink,
    start_workers: impl FnOnce(&Arc<Plain>),
) -> Result<Report> {
    let (run, backlog, submitters) = (&driver.run, u64::from(args.backlog), args.parallel(args.submitters));
    let (plain, sink) = (Arc::new(Plain::new(run, args.batch, args.body)), Arc::new(sink));
    plain.submit(&sink, Flow::fill(backlog, submitters)).await;
    if backlog > 0 {
        plain.allowance.get_or_init(|| Semaphore::new(0));
    }
    start_workers(&plain);
    let ahead = backlog + AHEAD_MAX.max(4 * u64::from(args.batch) * u64::from(submitters));
    let pass = async |jobs, rate| {
        plain.submit(&sink, Flow { jobs, rate, ahead, concurrency: submitters }).await;
        // A worker of another server ends only whole batches, and the backlog may not allow the last one.
        run.drain_to(if backlog > 0 { backlog + u64::from(args.batch) - 1 } else { 0 }, run.patience).await;
        Ok(())
    };
    run.unless_failed(pass(args.warmup.unwrap_or((args.jobs / 10).min(20_000)), None)).await?;
    driver.measure(pass(args.jobs, args.rate)).await?;
    driver.conclude().await
}
