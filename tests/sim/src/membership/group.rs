//! A Raft group, reduced to its members and its leader.

use moso_shard::members::{self, Members, Step};
use moso_shard::{ConfState, PeerProgress};
use raft::eraftpb::{ConfChangeType, ConfChangeV2};

#[derive(Debug, Default)]
pub struct Group {
    pub members: ConfState,
    pub leader: Option<u64>,
}

impl Group {
    pub fn new(voters: Vec<u64>) -> Group {
        Group { members: ConfState { voters, ..ConfState::default() }, leader: None }
    }

    /// Whether the replicas that `count` are a majority, in both halves of a joint configuration.
    pub fn has_majority(&self, counts: impl Fn(u64) -> bool) -> bool {
        let has = |voters: &[u64]| {
            voters.is_empty() || 2 * voters.iter().filter(|peer| counts(**peer)).count() > voters.len()
        };
        has(&self.members.voters) && has(&self.members.voters_outgoing)
    }

    /// Keeps a sound leader, or elects the first suitable voter after `skip`. Returns whether the leader is new.
    pub fn elect(&mut self, is_up: impl Fn(u64) -> bool, is_sound: impl Fn(u64) -> bool, skip: usize) -> bool {
        let (before, voters) = (self.leader, &self.members.voters);
        let candidates = before.into_iter().chain(voters.iter().copied().cycle().skip(skip).take(voters.len()));
        let mut up = candidates.filter(|peer| is_up(*peer));
        self.leader =
            up.clone().find(|peer| is_sound(*peer)).or_else(|| up.next()).filter(|_| self.has_majority(&is_up));
        self.leader != before
    }

    /// Takes the leader's next step. `None`: there is no leader.
    pub fn reconcile(
        &mut self,
        wanted: &Members,
        damaged: &std::collections::BTreeSet<u64>,
        is_up: impl Fn(u64) -> bool,
        has_state: impl Fn(u64) -> bool,
    ) -> Option<Step> {
        let leader = self.leader.filter(|_| self.has_majority(&is_up))?;
        let others = self.members.voters.iter().chain(&self.members.learners).filter(|peer| **peer != leader);
        let progress =
            |&peer: &u64| PeerProgress { peer, matched: has_state(peer).into(), lag: 0, active: is_up(peer) };
        let step = members::next(leader, &self.members, wanted, damaged, &others.map(progress).collect::<Vec<_>>());
        match &step {
            Step::Change(change) => self.apply(change),
            Step::GiveAway(heir) => self.leader = Some(*heir),
            Step::Done | Step::Wait(_) => {}
        }
        Some(step)
    }

    fn apply(&mut self, change: &ConfChangeV2) {
        let ConfState { voters, learners, voters_outgoing, .. } = &mut self.members;
        *voters_outgoing = if change.changes.len() > 1 { voters.clone() } else { Vec::new() };
        for single in &change.changes {
            voters.retain(|peer| *peer != single.node_id);
            learners.retain(|peer| *peer != single.node_id);
            match single.get_change_type() {
                ConfChangeType::AddNode => voters.push(single.node_id),
                ConfChangeType::AddLearnerNode => learners.push(single.node_id),
                ConfChangeType::RemoveNode => {}
            }
        }
    }
}
