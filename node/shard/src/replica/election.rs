//! When a follower campaigns. Raft's random timeouts are good for one group, but a lost node has led many, and users wait
//! for the slowest: among twenty, one usually has a split vote or a pre-vote that came too early, and needs a second
//! timeout.

use super::Replica;
use raft::StateRole;

impl Replica {
    /// Ticks after `election_ticks` at which this follower replaces its leader, if that is about to matter. The other
    /// voters take turns, in an order that differs by shard. The first waits a little, because the others refuse it until
    /// their own `election_ticks` have passed. Later attempts have random timeouts.
    pub(super) fn turn_ticks(&self) -> Option<u32> {
        let (raft, ticks) = (&self.raw.raft, self.config.election_ticks as usize);
        if raft.state != StateRole::Follower || raft.leader_id == raft::INVALID_ID || raft.election_elapsed + 1 < ticks
        {
            return None;
        }
        let voters = raft.prs().conf().voters().ids();
        let others = || voters.iter().filter(|peer| *peer != raft.leader_id);
        let count = others().count().max(1);
        let turn = (others().filter(|peer| *peer < raft.id).count() + usize::from(self.config.shard)) % count;
        Some((ticks / 5 + turn * (ticks * 3 / 5) / count) as u32)
    }

    /// Asks for pre-votes again, as often as a leader sends heartbeats. That changes no term, and late answers to
    /// earlier requests still count.
    pub(super) fn repeat_pre_vote(&mut self) {
        let raft = &self.raw.raft;
        let is_due = raft.election_elapsed > 0 && raft.election_elapsed.is_multiple_of(raft.heartbeat_timeout());
        if raft.state == StateRole::PreCandidate && raft.promotable() && is_due {
            // If entries are being written, the next time will do.
            let _ = self.campaign();
        }
    }
}
