//! What a leader logs about its shard's time.

use crate::shared_state::NodeState;
use moso_base::clock::{date, off_text};
use moso_queue::Machine;
use moso_queue::base::limits::JUMP_MS;
use moso_queue::records::effect::Jump;

/// `node`: the leader.
pub fn log_jump(shard: u16, jump: Jump, node: u32) {
    let (from, to) = (date(jump.from_ms), date(jump.to_ms));
    if jump.to_ms < jump.from_ms {
        tracing::warn!(shard, from, to, "the shard's time was ahead, and has been reset to the clock of node {node}");
    } else {
        tracing::info!(
            shard,
            from,
            to,
            "gap in the shard's timestamps: either the shard was down, or the clock of node {node} has jumped ahead"
        );
    }
}

/// Notices that a shard's time is far ahead of this node's.
#[derive(Default)]
pub struct Lead {
    is_logged: bool,
}

impl Lead {
    pub fn look(&mut self, machine: &Machine, node_state: &NodeState) {
        let (shard, node, wall_ms) = (machine.shard().0, node_state.node, node_state.clock.wall_ms());
        let lead_ms = machine.now_ms().saturating_sub(wall_ms);
        if std::mem::replace(&mut self.is_logged, lead_ms > JUMP_MS) || !self.is_logged {
            return;
        }
        let (clock, off) = (date(wall_ms), off_text(-i64::try_from(lead_ms).unwrap_or(i64::MAX)));
        let advice = "if the clock is already correct, the next submission will reset the shard's time";
        tracing::warn!(shard, clock, "the clock of node {node} is {off} the shard's time: correct the clock; {advice}");
    }
}
