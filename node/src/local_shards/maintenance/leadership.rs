//! Gathers the facts from which [`moso_shard::leadership`] decides where a group's leader should be.

use crate::local_shards::group::{Group, Kind};
use crate::net::peer::Peers;
use crate::shared_state::NodeState;
use moso_proto::shards::node_of;
use moso_shard::leadership::{Action, Duty, Leadership, Standing};
use moso_shard::pace::Pace;

/// `yields`: the node is stopping, or its disk is full or hangs.
pub fn tick<K: Kind>(
    leadership: &mut Leadership,
    group: &mut Group<K>,
    peers: &Peers,
    node_state: &NodeState,
    yields: bool,
    now_ms: u64,
) {
    let duty = match (yields || group.store().is_damaged(), K::RETURNS) {
        _ if node_state.health.disk().must_not_lead(now_ms) => Duty::Resign,
        (true, _) => Duty::Yield,
        (false, true) => Duty::Balance,
        (false, false) => Duty::Keep,
    };
    let (shard, preferred) = (group.shard, K::preferred(group, node_state));
    let standing = |peer| {
        let node = node_of(peer);
        Standing {
            is_connected: node == node_state.node || peers.is_connected(node),
            may_lead: node_state.may_lead(node, shard),
            is_preferred: preferred == Some(node),
            pace: pace(node_state, node, now_ms),
        }
    };
    match leadership.tick(group.replica(), duty, standing, now_ms) {
        Some(Action::SteppedDown) => {
            tracing::error!(shard, "the disk is not responding: this node is stepping down as the shard's leader");
        }
        Some(Action::Shed(heir)) => {
            tracing::warn!(shard, to = node_of(heir), "the disk is slow: transferring shard leadership");
        }
        Some(Action::Campaigned | Action::Transferred(_) | Action::Probed) | None => {}
    }
}

fn pace(node_state: &NodeState, node: u32, now_ms: u64) -> Pace {
    if node == node_state.node {
        return node_state.health.write_times.lock().pace(now_ms);
    }
    let told = node_state.hints().get(&node).and_then(|report| report.vitals());
    told.map(|told| Pace { best_ms: told.health.write_best_ms, worst_ms: told.health.write_worst_ms })
        .unwrap_or_default()
}
