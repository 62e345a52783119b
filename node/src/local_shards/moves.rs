//! Takes the steps of replica moves between a reactor's ticks.
//!
//! A move has about eight steps, most of which need only one round trip. At one step per tick or heartbeat, the time to
//! replace a node would follow the number of its shards instead of the size of their data. So after an event that lets
//! a move go on, leaders try the next step every few milliseconds for a short time. Ticks take the same steps, so a move
//! does not depend on this module to complete.

use crate::local_shards::group::{AnyGroup, Group, Kind};
use crate::local_shards::snapshot::sender::Sender;
use crate::model::hints::ShardStatus;
use crate::net::peer::Peers;
use crate::shared_state::NodeState;
use crate::shared_state::metadata::Metadata;
use moso_base::error::Error;
use moso_shard::Replica;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Pause between attempts, ms.
const STEP_MS: u64 = 3;
/// The pause grows by `STEP_MS` for this many moving shards of the reactor, which bounds the cost of many moves.
const MOVES_PER_STEP: u64 = 4;
/// How long attempts continue after an event, ms. A step that takes longer gains little from them.
const HURRY_MS: u64 = 1_000;

pub struct Moves {
    sender: Arc<Sender>,
    peers: Arc<Peers>,
    due_ms: u64,
    until_ms: u64,
}

impl Moves {
    pub fn new(sender: Arc<Sender>, peers: Arc<Peers>) -> Self {
        Moves { sender, peers, due_ms: u64::MAX, until_ms: 0 }
    }

    /// Reports an event that may let a move go on.
    pub fn hurry(&mut self, now_ms: u64) {
        (self.due_ms, self.until_ms) = (now_ms, now_ms + HURRY_MS);
    }

    /// When to call [`Moves::advance`], ms; `u64::MAX` if there is no need.
    pub fn due_ms(&self) -> u64 {
        self.due_ms
    }

    /// Tries the next step of each move that is led here. Adds the shards that need a turn to `dirty`.
    pub fn advance(
        &mut self,
        groups: &mut BTreeMap<u16, AnyGroup>,
        node_state: &NodeState,
        now_ms: u64,
        dirty: &mut Vec<u16>,
    ) -> Result<(), Error> {
        let (view, mut moving) = (node_state.meta.load_full(), 0_u64);
        for shard in view.shards().changing() {
            let Some(AnyGroup::Jobs(group)) = groups.get_mut(&shard) else { continue };
            // A follower counts too, because a leader that leaves may hand over to it.
            moving += 1;
            if is_moving(group.replica(), &node_state.meta) && !node_state.is_draining(node_state.node) {
                step(group, &self.sender, &self.peers, node_state, now_ms)?;
                group.replica().probe_joining();
                dirty.push(shard);
            }
        }
        let pause_ms = moving.div_ceil(MOVES_PER_STEP) * STEP_MS;
        self.due_ms = if moving > 0 && now_ms < self.until_ms { now_ms + pause_ms } else { u64::MAX };
        Ok(())
    }
}

/// Begins the snapshots that followers need, and takes a step towards the members that the group should have.
pub fn step<K: Kind>(
    group: &mut Group<K>,
    sender: &Arc<Sender>,
    peers: &Peers,
    node_state: &NodeState,
    now_ms: u64,
) -> Result<(), Error> {
    for peer in group.raft.snapshots_wanted(now_ms) {
        // The entry that made the follower a member may be applied, but not written yet.
        group.write_state(false)?;
        sender.begin(group.shard, peer, group.store().clone(), group.write_in_progress());
    }
    group.maintain(node_state, peers, now_ms);
    if is_moving(group.replica(), &node_state.meta) {
        publish(group, node_state);
    }
    Ok(())
}

/// Whether this leader can take the next step of a move. A handover gets its time: repeating it could pick another heir.
pub fn is_moving(replica: &Replica, metadata: &Metadata) -> bool {
    replica.serving_term().is_some()
        && !replica.is_transferring()
        && metadata.load().shards().leaving.contains_key(&replica.shard())
}

/// Reports what placement waits for: a new term, in which the shard table must be read, and the end of the move.
fn publish<K: Kind>(group: &Group<K>, node_state: &NodeState) {
    let Some(slot) = node_state.shard(group.shard).filter(|_| group.core().serves()) else { return };
    let before = **slot.status.load();
    let status = ShardStatus { term: group.core().replica_ref().term(), settled: group.raft.settled(), ..before };
    if status != before {
        slot.status.store(Arc::new(status));
        node_state.dispatch.updates().all();
    }
}
