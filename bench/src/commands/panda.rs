//! `panda`: the cost of PanDA's pilots, beside idle pilots and running jobs.

use crate::args::{Common, Panda};
use crate::cluster::http::Connector;
use crate::cluster::{Target, on_cluster};
use crate::driver::Driver;
use crate::driver::ledger::Destiny;
use crate::driver::plan::Plan;
use crate::workloads::pilots::Pilots;
use anyhow::{Result, ensure};
use moso_proto::object::Queue;
use std::sync::Arc;
use std::time::Duration;

/// Running jobs that one connection reports.
const HELD_MAX: u32 = 2_000;

pub async fn run(common: &Common, args: &Panda) -> Result<bool> {
    on_cluster(common, async |target| measure(common, args, target).await).await
}

async fn measure(common: &Common, args: &Panda, target: &Target) -> Result<bool> {
    let addresses = if args.fronts.is_empty() { target.panda_addresses().await } else { args.fronts.clone() };
    let has_ports = !addresses.is_empty() && addresses.iter().all(|address| !address.is_empty());
    ensure!(has_ports, "--fronts must specify the PanDA ports of the cluster");
    let title = format!("panda: {} jobs for {} pilots", args.jobs, args.pilots);
    println!("{title} on {}", target.describe());
    let driver = Driver::on(common, target, Plan::new("panda")).await?;
    let (run, client, goal) = (&driver.run, &driver.server.client, args.jobs.into());
    let queue = Queue { lease_ttl_ms: 3 * 3_600_000, heartbeat_ms: 30 * 60_000, ..Queue::default() };
    let queues = driver.create_queues("panda", 3, &queue).await?;
    let (busy, held, empty) = (&queues[0], &queues[1], &queues[2]);
    let (connector, calls, under_way) = (Connector::new(client.options())?, Default::default(), Arc::default());
    let pilots = Arc::new(Pilots { run: run.clone(), addresses, connector, is_old: args.old, calls, goal, under_way });

    pilots.submit(client, held, args.running, Destiny::Waits).await?;
    // Pilots may take any of the jobs in their queue, so only the cluster's count shows whether the others are there.
    let destiny = if args.backlog == 0 { Destiny::Runs } else { Destiny::Waits };
    pilots.submit(client, busy, args.jobs.saturating_add(args.backlog), destiny).await?;
    for first in (0..args.running).step_by(HELD_MAX as usize) {
        let jobs = HELD_MAX.min(args.running - first);
        run.spawn_until_stopped(pilots.clone().hold(first / HELD_MAX, held.clone(), jobs, args.heartbeat));
    }
    let are_held = run.count_down(run.patience, |tally| u64::from(args.running).saturating_sub(tally.running));
    ensure!(run.unless_failed(async { Ok(are_held.await) }).await?, "the pilots got no jobs: check --fronts");
    for pilot in 0..args.idle_pilots {
        run.spawn_until_stopped(pilots.clone().idle(pilot, empty.clone(), args.idle_every));
    }
    for pilot in (0..args.pilots).filter(|_| goal > 0) {
        run.spawn_until_stopped(pilots.clone().cycle(pilot, busy.clone()));
    }
    let calls = driver.measure(async {
        let before = pilots.calls.get();
        let under_way = || Arc::strong_count(&pilots.under_way) as u64 - 1;
        if goal == 0 {
            run.sleep_until(Duration::from_secs(args.seconds)).await;
        } else if run.count_down(run.patience, |tally| goal.saturating_sub(tally.ended)).await {
            run.count_down(run.patience, |_| under_way()).await;
        } else {
            ensure!(run.tally().attempts > args.running.into(), "no pilot got a job: check --fronts");
        }
        Ok((pilots.calls.get() - before) as f64)
    });
    let (calls, mut report) = (calls.await?, driver.conclude().await?);
    let cpu_s = report.period[1].used.nodes_cpu_s - report.period[0].used.nodes_cpu_s;
    report.figure("calls_per_s", calls / report.seconds, "calls per second");
    report.figure("cpu_us_per_call", cpu_s * 1e6 / calls, "servers' CPU per call, µs");
    report.figure("cpu_cores", cpu_s / report.seconds, "servers' cores");
    report.publish(common, &title)
}
