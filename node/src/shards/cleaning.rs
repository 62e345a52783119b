//! Runs the [`Cleaner`] in the background, and returns the segments that states have released to the log.

use crate::node_state::NodeState;
use crate::shards::replicas::LocalReplicas;
use moso_store::SpaceReclaimer;
use moso_store::cleaner::Cleaner;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Released segments are returned this often, so that the log seldom has to create a file.
const TICK: Duration = Duration::from_secs(1);
/// Ticks between two passes of the cleaner, each of which looks at every segment of every state.
const PASS_TICKS: u64 = 5;

pub async fn run(replicas: Arc<LocalReplicas>) {
    let cleaner = Arc::new(parking_lot::Mutex::new(Cleaner::new((replicas.config.log_segment_mib as u64) << 20)));
    for tick in (0..PASS_TICKS).cycle() {
        let (replicas, cleaner) = (replicas.clone(), cleaner.clone());
        let step = move || {
            let disk_is_low = replicas.node_state.health.disk().disk_is_low();
            if disk_is_low || !lacks_a_state(&replicas.node_state) {
                replicas.log.segments().stop_preserving();
            }
            replicas.log.reclaim();
            if tick == 0 || disk_is_low {
                let stores = replicas.node_state.stores().map(|(_, store)| store).collect();
                cleaner.lock().pass(&replicas.log, stores, disk_is_low, Instant::now());
            }
        };
        moso_base::supervisor::propagate_panic(tokio::task::spawn_blocking(step).await);
        tokio::time::sleep(TICK).await;
    }
}

/// Whether a replica that belongs on this node is missing, damaged or still empty.
pub fn lacks_a_state(node_state: &NodeState) -> bool {
    node_state.shards.with_new().any(|slot| {
        slot.replicas.load().contains(&node_state.node)
            && slot.store.load_full().is_none_or(|store| store.is_damaged() || store.applied().is_none())
    })
}
