//! Indexes the older records of each replica's archive, and measures its kept bodies.

use crate::shared_state::NodeState;
use moso_base::error::Error;
use moso_base::supervisor::propagate_panic;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::spawn_blocking;

const WATCH_EVERY: Duration = Duration::from_secs(5);

/// Indexes older records with at most half of one core, and updates the archive's metrics.
pub async fn watch(node_state: Arc<NodeState>) {
    loop {
        let (node_state, began) = (node_state.clone(), Instant::now());
        let has_more = propagate_panic(spawn_blocking(move || step(&node_state)).await) == Some(true);
        tokio::time::sleep(if has_more { began.elapsed() } else { WATCH_EVERY }).await;
    }
}

fn step(node_state: &NodeState) -> bool {
    let (mut unindexed, mut kept_bytes, mut has_more) = (0, 0, false);
    for (shard, store) in node_state.stores().filter(|(_, store)| !store.is_damaged()) {
        kept_bytes = store.kept_bytes().unwrap_or(0).max(kept_bytes);
        if store.is_indexed().is_ok_and(|is_indexed| !is_indexed) {
            unindexed += 1;
            let warn = |error: &Error| tracing::warn!(shard, %error, "cannot index the archive; will retry");
            has_more |=
                !node_state.health.disk().is_unwilling() && store.index_more().inspect_err(warn).unwrap_or(false);
        }
    }
    metrics::gauge!("moso_unindexed_replicas").set(unindexed);
    metrics::gauge!("moso_kept_payload_bytes").set(kept_bytes as f64);
    has_more
}
