//! What the nodes use and refuse, by their metrics.

use crate::harness::cluster::metrics::Metrics;
use crate::harness::http::Connector;
use anyhow::{Context, Result};
use moso_local::LocalCluster;
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, Serialize)]
pub struct Memory {
    pub node: u32,
    pub peak_mib: u64,
    /// What the node's configuration allows, plus the jobs that the node keeps in memory.
    pub limit_mib: u64,
}

/// A figure from /proc, KiB.
pub fn status_kib(pid: u32, key: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(key));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// The peak memory of each node, and what its configuration allows.
pub async fn memory(cluster: &LocalCluster, operator: &Connector) -> Result<Vec<Memory>> {
    let mut all = Vec::new();
    for (address, node) in cluster.http_addrs().iter().zip(1..) {
        let metrics = Metrics::read_with(operator, address).await?;
        let pid = cluster.pid(node).with_context(|| format!("node {node} has exited"))?;
        let limit = metrics.get("moso_memory_limit_bytes") + metrics.get("moso_job_bytes");
        let mib = |bytes: f64| (bytes / f64::from(1 << 20)) as u64;
        all.push(Memory { node, peak_mib: status_kib(pid, "VmHWM:") >> 10, limit_mib: mib(limit) });
    }
    Ok(all)
}

pub async fn refused(cluster: &LocalCluster, operator: &Connector) -> Result<BTreeMap<String, u64>> {
    let mut all = BTreeMap::new();
    for address in cluster.http_addrs() {
        for (reason, count) in Metrics::read_with(operator, &address).await?.labelled("moso_refused_total") {
            *all.entry(reason).or_default() += count as u64;
        }
    }
    Ok(all)
}
