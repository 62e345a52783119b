//! Background tasks that watch the compactions of all replicas, and free the space of expired jobs.

use crate::node_state::NodeState;
use moso_base::supervisor::propagate_panic;
use moso_store::disk::Debt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;

/// A replica adds only a few files in this time.
const WATCH_EVERY: Duration = Duration::from_secs(2);
const RECLAIM_EVERY: Duration = Duration::from_secs(30);

/// Decides whether compactions are so far behind that submissions must be refused.
pub async fn watch(node_state: Arc<NodeState>) {
    loop {
        let node_state = node_state.clone();
        propagate_panic(spawn_blocking(move || measure(&node_state)).await);
        tokio::time::sleep(WATCH_EVERY).await;
    }
}

fn measure(node_state: &NodeState) {
    // A damaged store is no longer compacted, so its debt would never fall.
    let sound = node_state.stores().filter(|(_, store)| !store.is_damaged());
    let debt = sound.map(|(_, store)| store.compaction_debt()).fold(Debt::default(), Debt::merge);
    let limit = &node_state.health.disk().compaction;
    limit.update(debt);
    metrics::gauge!("moso_compaction_pending_bytes").set(debt.bytes as f64);
    metrics::gauge!("moso_compaction_pending_files").set(debt.files as f64);
    metrics::gauge!("moso_compaction_behind").set(f64::from(u8::from(limit.is_behind())));
}

/// Compacts each replica that has dropped a day of its archive. It takes one at a time, so that a node that stops waits
/// for at most one.
pub async fn reclaim(node_state: Arc<NodeState>) {
    let mut reclaimed: BTreeMap<u16, u16> = BTreeMap::new();
    loop {
        tokio::time::sleep(RECLAIM_EVERY).await;
        let stores: Vec<_> = node_state.stores().map(|(shard, store)| (shard, Arc::downgrade(&store))).collect();
        for (shard, store) in stores {
            // A compaction needs some space before it frees any.
            if node_state.health.disk().is_unwilling() || node_state.health.disk().compaction.is_behind() {
                break;
            }
            let before = reclaimed.get(&shard).copied().unwrap_or(0);
            let compact = move || {
                let store = store.upgrade().filter(|store| !store.is_damaged())?;
                let day = store.dropped_before();
                if day != before
                    && let Err(error) = store.reclaim_dropped_days()
                {
                    tracing::warn!(shard, %error, "cannot free the disk space of expired jobs; will retry");
                    return None;
                }
                Some(day)
            };
            if let Some(Some(day)) = propagate_panic(spawn_blocking(compact).await) {
                reclaimed.insert(shard, day);
            }
        }
    }
}
