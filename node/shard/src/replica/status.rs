//! Read-only status of a replica.

use super::Replica;
use crate::output::{PeerProgress, Role};
use raft::StateRole;
use raft::eraftpb::ConfState;

impl Replica {
    /// Whether the last tick of this leader sent heartbeats.
    pub(crate) fn is_beating(&self) -> bool {
        self.raw.raft.heartbeat_elapsed() == 0
    }

    /// Whether this replica leads, and its next tick will send heartbeats.
    pub fn is_heartbeat_due(&self) -> bool {
        let raft = &self.raw.raft;
        raft.state == StateRole::Leader && raft.heartbeat_elapsed() + 1 >= raft.heartbeat_timeout()
    }

    pub fn shard(&self) -> u16 {
        self.config.shard
    }

    pub(crate) fn append_bytes_max(&self) -> usize {
        self.config.append_bytes_max
    }

    pub fn peer(&self) -> u64 {
        self.config.peer
    }

    pub fn role(&self) -> Role {
        let raft = &self.raw.raft;
        match raft.state {
            StateRole::Leader => Role::Leader { term: raft.term },
            StateRole::Follower | StateRole::Candidate | StateRole::PreCandidate => {
                Role::Follower { term: raft.term, leader: self.leader() }
            }
        }
    }

    /// The leader of the current term, if this replica knows it.
    pub fn leader(&self) -> Option<u64> {
        Some(self.raw.raft.leader_id).filter(|leader| *leader != raft::INVALID_ID)
    }

    /// The term in which this replica leads and may serve: it has applied the first entry of its own term, so its state
    /// includes everything that earlier leaders acknowledged.
    pub fn serving_term(&self) -> Option<u64> {
        let raft = &self.raw.raft;
        (raft.state == StateRole::Leader && raft.apply_to_current_term()).then_some(raft.term)
    }

    pub fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    pub(crate) fn voters_count(&self) -> usize {
        self.raw.raft.prs().conf().voters().ids().len()
    }

    /// The ids of all voters, in ascending order.
    pub(crate) fn voters(&self) -> Vec<u64> {
        let mut voters: Vec<u64> = self.raw.raft.prs().conf().voters().ids().iter().collect();
        voters.sort_unstable();
        voters
    }

    /// Last entry that a peer is known to have on disk.
    pub(crate) fn matched(&self, peer: u64) -> u64 {
        self.raw.raft.prs().get(peer).map_or(0, |progress| progress.matched)
    }

    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// Index of the last entry known to be committed.
    pub fn committed_index(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// Index last reported with [`applied`](Replica::applied).
    pub fn applied_index(&self) -> u64 {
        self.raw.raft.raft_log.applied
    }

    /// Index up to which the log is on disk.
    pub fn persisted_index(&self) -> u64 {
        self.raw.raft.raft_log.persisted
    }

    /// Index of the last entry, whether on disk or not.
    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Index of the oldest entry kept.
    pub fn first_index(&self) -> u64 {
        self.raw.store().truncated().index + 1
    }

    pub fn cached_bytes(&self) -> usize {
        self.raw.store().cached_bytes()
    }

    /// Number of appends that were handed out but not reported persisted.
    pub fn appends_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// The group's configuration as of the last entry handed out.
    pub fn conf_state(&self) -> ConfState {
        self.raw.raft.prs().conf().to_conf_state()
    }

    /// Index up to which every member is known to have the log on disk and may truncate it. `None` unless this replica
    /// leads.
    pub fn matched_by_all(&self) -> Option<u64> {
        if self.raw.raft.state != StateRole::Leader {
            return None;
        }
        let others = self.progress().into_iter().map(|peer| peer.matched);
        others.chain([self.persisted_index()]).min()
    }

    /// The progress of the other members, ordered by id. Empty unless this replica leads.
    pub fn progress(&self) -> Vec<PeerProgress> {
        if self.raw.raft.state != StateRole::Leader {
            return Vec::new();
        }
        let last = self.last_index();
        let others = self.raw.raft.prs().iter().filter(|(peer, _)| **peer != self.config.peer);
        let mut progress: Vec<PeerProgress> = others
            .map(|(peer, progress)| PeerProgress {
                peer: *peer,
                matched: progress.matched,
                lag: last.saturating_sub(progress.matched),
                active: progress.recent_active,
            })
            .collect();
        progress.sort_by_key(|progress| progress.peer);
        progress
    }
}
