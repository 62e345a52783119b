//! What the nodes use and refuse, by their metrics.

use crate::harness::http::Connection;
use anyhow::{Context, Result};
use http::Method;
use moso_local::LocalCluster;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

const PAGE: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Default, Serialize)]
pub struct Memory {
    pub node: u32,
    pub peak_mib: u64,
    /// What the node's configuration allows, plus the jobs that the node keeps in memory.
    pub limit_mib: u64,
}

/// A node's metrics, by name and labels.
#[derive(Clone, Debug, Default)]
pub struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    pub async fn read(address: &str) -> Result<Metrics> {
        let page = async { Connection::open(address).await?.call(Method::GET, "/metrics", Vec::new()).await };
        let page = tokio::time::timeout(PAGE, page).await.with_context(|| format!("no page from {address}"))??;
        let page = String::from_utf8_lossy(&page);
        let figure = |line: &str| {
            let (name, value) = line.rsplit_once(' ')?;
            Some((name.to_owned(), value.parse().ok()?))
        };
        Ok(Metrics(page.lines().filter(|line| !line.starts_with('#')).filter_map(figure).collect()))
    }

    /// 0 if there is no such metric.
    pub fn get(&self, name: &str) -> f64 {
        self.0.get(name).copied().unwrap_or(0.0)
    }

    /// The values of a metric by its first label.
    pub fn labelled(&self, name: &str) -> BTreeMap<String, f64> {
        let value = |key: &String| key.strip_prefix(name)?.strip_prefix('{')?.split('"').nth(1).map(str::to_owned);
        self.0.iter().filter_map(|(key, figure)| Some((value(key)?, *figure))).collect()
    }
}

/// A figure from /proc, KiB.
pub fn status_kib(pid: u32, key: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(key));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// The peak memory of each node, and what its configuration allows.
pub async fn memory(cluster: &LocalCluster) -> Result<Vec<Memory>> {
    let mut all = Vec::new();
    for (address, node) in cluster.http_addrs().iter().zip(1..) {
        let metrics = Metrics::read(address).await?;
        let pid = cluster.pid(node).with_context(|| format!("node {node} has ended"))?;
        let limit = metrics.get("moso_memory_limit_bytes") + metrics.get("moso_job_bytes");
        let mib = |bytes: f64| (bytes / f64::from(1 << 20)) as u64;
        all.push(Memory { node, peak_mib: status_kib(pid, "VmHWM:") >> 10, limit_mib: mib(limit) });
    }
    Ok(all)
}

pub async fn refused(cluster: &LocalCluster) -> Result<BTreeMap<String, u64>> {
    let mut all = BTreeMap::new();
    for address in cluster.http_addrs() {
        for (reason, count) in Metrics::read(&address).await?.labelled("moso_refused_total") {
            *all.entry(reason).or_default() += count as u64;
        }
    }
    Ok(all)
}
