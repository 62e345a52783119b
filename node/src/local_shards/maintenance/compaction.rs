//! Background tasks that watch the compactions of all replicas, and free the space of expired and deleted jobs.

use crate::shared_state::NodeState;
use moso_base::error::Error;
use moso_base::supervisor::propagate_panic;
use moso_store::disk::{Debt, Disk, Draw};
use moso_store::{SpaceReclaimer, StateStore};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::spawn_blocking;

/// A replica adds only a few files in this time.
const WATCH_EVERY: Duration = Duration::from_secs(2);
const RECLAIM_EVERY: Duration = Duration::from_secs(10);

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

/// Compacts the replicas that have dropped a day or deleted many rows, one at a time.
pub async fn reclaim(node_state: Arc<NodeState>) {
    // A pass ends when this task is dropped.
    let (mut reclaimed, running, mut pause) = (BTreeMap::<u16, u16>::new(), Arc::new(()), RECLAIM_EVERY);
    loop {
        tokio::time::sleep(pause).await;
        let (state, running, began) = (node_state.clone(), Arc::downgrade(&running), Instant::now());
        let pass = move || {
            let disk = state.health.disk();
            let may_continue =
                |_: &_| running.strong_count() > 0 && (disk.disk_is_low() || !disk.compaction.is_behind());
            for (shard, store) in state.stores().take_while(may_continue).filter(|(_, store)| !store.is_damaged()) {
                if let Err(error) = compact(&store, disk, reclaimed.entry(shard).or_default())
                    && !error.is_no_space()
                {
                    tracing::warn!(shard, %error, "cannot free the disk space of ended jobs; will retry");
                }
            }
            reclaimed
        };
        reclaimed = propagate_panic(spawn_blocking(pass).await).unwrap_or_default();
        let factor = if node_state.health.disk().disk_is_low() { 1 } else { 10 };
        pause = (began.elapsed() * factor).clamp(RECLAIM_EVERY, 12 * RECLAIM_EVERY);
    }
}

fn compact(store: &StateStore, disk: &Disk, reclaimed_day: &mut u16) -> Result<(), Error> {
    let day = store.dropped_before();
    // This mostly deletes whole tables.
    if day != *reclaimed_day && disk.ledger.room(Draw::Cleanup) > 0 {
        store.reclaim_dropped_days()?;
        *reclaimed_day = day;
    }
    store.collect_garbage(disk.disk_is_low(), |bytes| disk.ledger.claim(Draw::Cleanup, bytes).ok())
}
