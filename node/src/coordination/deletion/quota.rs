//! Adds up the payloads of each owner's unsuccessful jobs over all shards, for admission and for `moso doctor`.

use crate::coordination::router::Router;
use moso_base::supervisor::propagate_panic;
use moso_proto::health::FailedPayloads;
use moso_queue::leader::admission::capacity::failed_bytes_max;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::sleep_until;

const INTERVAL: Duration = Duration::from_secs(5);
/// A node reports so many owners, and only those who use at least one part in [`REPORTED_PARTS`] of their quota there.
const REPORTED_MAX: usize = 100;
const REPORTED_PARTS: u64 = 1_000;
/// An owner is named in the cluster's status from this part of the quota on.
const WARNING_PERCENT: u64 = 80;

pub async fn run(router: Arc<Router>) {
    loop {
        let shared = router.clone();
        propagate_panic(spawn_blocking(move || measure(&shared)).await);
        sleep_until(router.node_state.clock.beat_after(INTERVAL)).await;
    }
}

fn measure(Router { node_state, peers, .. }: &Router) {
    let (limit_bytes, mut by_owner) = (failed_bytes_max(&node_state.meta.load()), BTreeMap::new());
    for slot in node_state.used_here() {
        if let Some(Err(error)) = slot.store.load_full().map(|store| store.add_failed_bytes(&mut by_owner)) {
            tracing::debug!(shard = slot.shard, %error, "cannot measure the kept payloads; will retry");
        }
    }
    *node_state.health.own_failed_bytes.lock() = largest(&by_owner, limit_bytes / REPORTED_PARTS);
    let hints = node_state.hints();
    // The shards of a silent node have new leaders by now, which count their payloads.
    for vitals in hints.iter().filter(|(node, _)| peers.is_up(**node)).filter_map(|(_, report)| report.vitals()) {
        for (owner, bytes) in &vitals.failed_bytes {
            let sum = by_owner.entry(owner.clone()).or_default();
            *sum = sum.saturating_add(*bytes);
        }
    }
    let most = by_owner.values().copied().max().unwrap_or(0);
    metrics::gauge!("moso_failed_payload_quota_ratio").set(most as f64 / limit_bytes as f64);
    let near = by_owner.into_iter().filter(|(_, bytes)| *bytes >= limit_bytes * WARNING_PERCENT / 100);
    let near = near.map(|(owner, bytes)| {
        let mut kept = FailedPayloads::default();
        (kept.owner, kept.bytes, kept.limit_bytes) = (owner, bytes, limit_bytes);
        kept
    });
    node_state.health.failed_payloads.store(Arc::new(near.collect()));
}

fn largest(by_owner: &BTreeMap<String, u64>, bytes_min: u64) -> Vec<(String, u64)> {
    let mut large: Vec<_> = by_owner.iter().filter(|(_, bytes)| **bytes >= bytes_min).collect();
    large.sort_by_key(|(_, bytes)| Reverse(**bytes));
    large.into_iter().take(REPORTED_MAX).map(|(owner, bytes)| (owner.clone(), *bytes)).collect()
}
