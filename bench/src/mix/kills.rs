//! Kills nodes during a workload, and keeps what they had counted.

use super::readings::{Killed, Probe};
use super::shared::Shared;
use crate::harness::cluster::{DOWN, Target};
use anyhow::{Context, Result};
use std::time::Duration;
use tokio::time::sleep;

/// A job that ends on its worker is in the node's metrics after this time.
const COUNTED_AFTER: Duration = Duration::from_secs(2);

/// Kills one node after another until the load ends. All nodes are up when this returns.
pub async fn kill_nodes(shared: &Shared, target: &Target, probe: &Probe) -> Result<()> {
    let Some(every) = shared.plan.kill_every else { return Ok(()) };
    let (nodes, mut due) = (target.local().await?.nodes(), every);
    for node in (1..=nodes).cycle() {
        if due >= shared.plan.length {
            break;
        }
        shared.sleep_until(due.saturating_sub(COUNTED_AFTER)).await;
        restart(shared, target, probe, node).await.with_context(|| format!("cannot kill and restart node {node}"))?;
        due = (due + every).max(shared.now());
    }
    Ok(())
}

async fn restart(shared: &Shared, target: &Target, probe: &Probe, node: u32) -> Result<()> {
    let (before, at) = (shared.tally(), node as usize - 1);
    sleep(COUNTED_AFTER).await;
    shared.restart_edges.add(1);
    let mut killed = probe.killed.write().await;
    let (metrics, cpu) = (probe.scrape_now().await?.swap_remove(at), target.cpu_times().await?[at]);
    target.kill(&[node]).await?;
    println!("node {node} killed at {:.0} s", shared.now().as_secs_f64());
    sleep(DOWN).await;
    target.restore().await?;
    println!("node {node} ready at {:.0} s", shared.now().as_secs_f64());
    let after = shared.tally();
    killed.push(Killed { metrics, cpu, missed: [after.finished - before.finished, after.failed - before.failed] });
    shared.restart_edges.add(1);
    Ok(())
}
