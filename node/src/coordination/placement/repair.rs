//! Has this node's damaged and lost replicas rebuilt, and outdated ones that leave no room for their snapshots.
//!
//! The node orders that itself, by compare-and-swap on the table. The meta group's leader could act on an outdated
//! report, and destroy the new replica.

use super::write::put_table;
use crate::coordination::router::Router;
use crate::shared_state::NodeState;
use crate::shared_state::outlook::Since;
use moso_queue::meta::{MetaView, repair};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a replica must be damaged before it is rebuilt. If the same fault has hit other nodes, that is known by then.
const DAMAGED_MIN: Duration = Duration::from_secs(6);

#[derive(Default)]
pub struct Repair {
    damaged: Since,
    /// Snapshots that wait for space while nothing else is freeing any.
    crowded: Since,
    /// Why each repair waits, as it was last logged.
    reasons: BTreeMap<u16, String>,
}

impl Repair {
    pub async fn round(&mut self, router: &Router, view: &MetaView) {
        let state = &router.node_state;
        let lost = state.health.lost().clone();
        metrics::gauge!("moso_replicas_missing").set(lost.len() as f64);
        // The others are being replaced already.
        let is_wanted = |&shard: &u16| {
            state
                .shard(shard)
                .is_some_and(|slot| view.shards().wanted(shard).contains(&slot.local.load(Ordering::Acquire)))
        };
        self.damaged =
            self.damaged.update(state.unreadable().into_iter().filter(is_wanted).chain(lost.iter().copied()));
        let crowded = self.crowded(state).filter(is_wanted);
        let due: BTreeSet<u16> = self.damaged.at_least(DAMAGED_MIN).chain(crowded).collect();
        self.reasons.retain(|shard, _| due.contains(shard));
        let Some(version) = view.shards_version().filter(|_| !due.is_empty()) else { return };
        let (mut table, health) = (view.shards().clone(), state.health.outlook().health.clone());
        // A handover proves that another replica has the whole log.
        for shard in due.into_iter().filter(|shard| lost.contains(shard) || state.leader(*shard) != Some(state.node)) {
            let reason = repair::rebuild(&mut table, shard, state.node, &health).err();
            let reason = reason.unwrap_or_else(|| "replacing it with a new one".to_owned());
            if self.reasons.insert(shard, reason.clone()).as_ref() != Some(&reason) {
                let what = if crowded == Some(shard) {
                    "outdated, and leaves no room for a snapshot"
                } else {
                    "damaged or lost"
                };
                tracing::warn!(shard, "the replica on this node is {what}: {reason}");
            }
        }
        if table != *view.shards() {
            put_table(router, &table, version).await;
            self.crowded = Since::default();
        }
    }

    fn crowded(&mut self, state: &NodeState) -> Option<u16> {
        let ledger = &state.health.disk().ledger;
        let shortages = if ledger.is_changing() { Vec::new() } else { ledger.shortages() };
        self.crowded = self.crowded.update(shortages.iter().map(|(shard, _)| *shard));
        let describe = |(shard, missing_bytes)| {
            // By then, the leader has offered the snapshot again.
            self.crowded.age(shard).filter(|age| *age >= DAMAGED_MIN)?;
            let store = state.shard(shard)?.store.load_full()?;
            let (live, ended) = store.table_bytes();
            Some(repair::Crowded { shard, missing_bytes, held_bytes: live + ended + store.logged_bytes() })
        };
        repair::to_make_room(&shortages.into_iter().filter_map(describe).collect::<Vec<_>>())
    }
}
