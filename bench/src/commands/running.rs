//! `running`: workers hold jobs with heartbeats, to measure what they cost the nodes.

use super::failover;
use crate::args::{Common, Running};
use crate::cluster::access::Access;
use crate::cluster::{Target, on_cluster};
use crate::driver::Driver;
use crate::driver::meter::Reading;
use crate::driver::moso::Moso;
use crate::driver::plan::Plan;
use crate::workloads::plain::{Flow, Plain, QUEUES_SERVED, Tasks, endless};
use anyhow::Result;
use moso_proto::object::Queue;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const BATCH: u32 = 100;
/// A heartbeat lists all jobs of a worker, and a node accepts no more than this.
const SLOTS_MAX: u32 = 100_000;
const SUBMITTERS: u32 = 16;

/// A figure with its key and its label.
type Figure = (&'static str, f64, &'static str);

pub async fn run(common: &Common, args: &Running) -> Result<bool> {
    let Running { jobs, seconds, workers, heartbeat, .. } = args;
    let title =
        format!("running: {jobs} jobs held for {seconds} s by {workers} workers, heartbeats every {heartbeat:?}");
    on_cluster(common, async |target| {
        println!("{title} on {}", target.describe());
        let driver = Driver::on(common, target, Plan::new("running")).await?;
        let run = &driver.run;
        let held = Arc::new(Plain { course: endless(), ..Plain::new(run, BATCH, args.body) });
        let (mut figures, mut failovers) = (Vec::new(), Vec::new());
        let load = async {
            if hold(&driver, target, args, &held, &mut figures).await? && args.failover {
                failovers = failover::measure(&driver, target, &held, run.patience + *heartbeat * 2).await?;
            }
            run.release.send_replace(true);
            run.await_all_jobs().await;
            Ok(())
        };
        driver.measure(load).await?;
        let mut report = driver.conclude().await?;
        // The run mostly waits.
        report.jobs_per_s = None;
        figures.into_iter().for_each(|(key, value, label)| report.figure(key, value, label));
        failovers.iter().for_each(|failover| report.show(&failover.killed, failover.to_string()));
        report.add("failovers", failovers);
        report.publish(common, &title)
    })
    .await
}

/// Starts the jobs, measures what they cost, and passes other jobs through. Returns false if they do not all start.
async fn hold(
    driver: &Driver<Moso<'_>>,
    target: &Target,
    args: &Running,
    held: &Arc<Plain>,
    figures: &mut Vec<Figure>,
) -> Result<bool> {
    let (run, jobs, user) = (&driver.run, u64::from(args.jobs), target.client_as(Access::submitter).await?);
    // A lease survives three lost heartbeats.
    let heartbeat_ms = args.heartbeat.as_millis() as u32;
    let queue = Queue { heartbeat_ms, lease_ttl_ms: (heartbeat_ms * 4).max(60_000), ..Queue::default() };
    let queues = driver.create_queues("bench-held", args.queues, &queue).await?;
    let idle = [driver.read_settled().await?, driver.read_settled().await?];

    held.submit(&Arc::new(Tasks::new(user.clone(), &queues)), Flow::fill(jobs, SUBMITTERS)).await;
    let workers = args.workers.max(args.jobs.div_ceil(SLOTS_MAX)).max(args.queues.div_ceil(QUEUES_SERVED as u32));
    // With many queues, workers serve different ones, and their parts of the jobs differ.
    let slots = if queues.len() <= QUEUES_SERVED { args.jobs.div_ceil(workers) } else { args.jobs.min(SLOTS_MAX) };
    let (clients, began) = (target.clients_as(Access::worker, workers).await?, run.now());
    held.start_workers(&clients, &queues, slots);
    if !run.count_down(run.patience, |tally| jobs.saturating_sub(tally.running)).await {
        return Ok(false);
    }
    figures.push(("lease_per_s", jobs as f64 / (run.now() - began).as_secs_f64(), "leases per second"));
    run.say(&format!("{jobs} jobs are held"));

    let first = driver.read_settled().await?;
    sleep(Duration::from_secs(args.seconds)).await;
    let busy = [first, driver.read_settled().await?];
    let per_s = |[from, to]: [Reading; 2], of: fn(Reading) -> f64| (of(to) - of(from)) / (to.seconds - from.seconds);
    let cores = per_s(busy, |at| at.used.nodes_cpu_s) - per_s(idle, |at| at.used.nodes_cpu_s);
    let bytes = busy[1].memory_bytes.saturating_sub(idle[1].memory_bytes) as f64 / (jobs * busy[1].nodes) as f64;
    figures.extend([
        ("bytes_per_running_job", bytes, "bytes per job and node"),
        ("heartbeats_per_s", per_s(busy, |at| at.used.heartbeats), "heartbeats per second"),
        ("heartbeat_cpu_cores", cores.max(0.0), "cores for heartbeats"),
    ]);

    if args.through > 0 {
        let queue = driver.create_queues("bench-through", 1, &Queue::default()).await?;
        let passing = Arc::new(Plain::new(run, BATCH, args.body));
        passing.start_workers(&target.clients_as(Access::worker, SUBMITTERS).await?, &queue, BATCH);
        let (flow, began) = (Flow::peak(args.through.into(), SUBMITTERS), run.now());
        passing.submit(&Arc::new(Tasks::new(user, &queue)), Flow { ahead: flow.ahead + jobs, ..flow }).await;
        run.drain_to(jobs, run.patience).await;
        figures.push((
            "through_per_s",
            f64::from(args.through) / (run.now() - began).as_secs_f64(),
            "other jobs per second",
        ));
    }
    Ok(true)
}
