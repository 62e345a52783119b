//! Replicas that have lost their state or the end of their log, or have no space for more.

use super::Replica;
use crate::error::Result;
use crate::{Durable, LogReader, ReplicaConfig};
use raft::eraftpb::{ConfState, Message};

/// The leader that has relied on entries that a replica no longer has, and its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stale {
    pub term: u64,
    pub leader: u64,
}

impl Replica {
    /// Opens a replica whose log is intact but whose state is lost. It stores entries and votes, so that the group keeps
    /// its majority, but it applies nothing and never leads. A snapshot makes it an ordinary replica again.
    ///
    /// # Errors
    /// As for [`open`](Self::open).
    pub fn open_witness(config: ReplicaConfig, logged: Durable, reader: Box<dyn LogReader>) -> Result<Replica> {
        // The members were in the state. A replica that does not find itself among them does not campaign.
        let applied = logged.hard_state.commit.max(logged.truncated.index);
        let durable = Durable { applied, conf_state: ConfState::default(), ..logged };
        Ok(Replica { is_witness: true, ..Replica::open(config, durable, reader)? })
    }

    /// Call this when a leader relies on entries that this replica has lost, as after its disk was replaced with an older
    /// copy. That leader would never send them again, so the replica forces an election by raising its term.
    ///
    /// Store `stale` first, and repeat the call at each start while the replica [is stale](Self::is_stale).
    pub fn relearn(&mut self, stale: Stale) {
        self.stale = Some(stale);
        if self.term() <= stale.term {
            self.raw.raft.become_follower(stale.term + 1, raft::INVALID_ID);
        }
    }

    /// A stale replica cannot judge a candidate by its own log. It votes only for those that must have the lost entries.
    pub(super) fn may_vote_on(&self, request: &Message) -> bool {
        let has_all = |stale: Stale| request.log_term > stale.term || request.from == stale.leader;
        !self.is_stale() || self.stale.is_some_and(has_all)
    }

    /// While this is set, the replica ignores new entries as if they had been lost. It still votes and answers heartbeats.
    pub fn set_out_of_space(&mut self, is_out_of_space: bool) {
        self.is_out_of_space = is_out_of_space;
    }

    /// Whether this replica is still relearning lost entries.
    pub fn is_stale(&self) -> bool {
        let index = self.committed_index().min(self.persisted_index());
        self.stale.is_some_and(|stale| !self.raw.raft.raft_log.term(index).is_ok_and(|term| term > stale.term))
    }
}
