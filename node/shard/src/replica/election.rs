//! When a replica campaigns, and how an election survives slow disks.
//!
//! Raft's random timeouts are good for one group, but a lost node has led many, and users wait for the slowest: among
//! twenty, one usually has a split vote or a pre-vote that came too early, and needs a second timeout. So the first
//! attempt is made in turns.
//!
//! An election needs a sync of the candidate and then one of each voter, which may take longer than any timeout. These
//! rules let it end all the same:
//!
//! - A replica that writes its term or vote neither campaigns nor helps another to begin. Afterwards it waits twice as
//!   long as the write took, because the other disks may be as slow.
//! - A candidate that has timed out counts late votes until it has the pre-votes for another term.
//! - Of two replicas whose requests for pre-votes cross, only one goes on, because a split vote costs several syncs.
//! - Pre-votes and some heartbeat replies do not wait for entries to be written, so that a slow replica is not taken for
//!   a dead one.

use super::Replica;
use crate::error::Result;
use crate::limits::WRITE_TIMEOUTS_MAX;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct Election {
    /// Ticks for which the election timer stays stopped once the term and vote are on disk.
    patience_ticks: u32,
    /// The term in which this replica has campaigned without a result so far, and the votes that it has.
    candidacy: Option<(u64, BTreeSet<u64>)>,
    /// The rivals whose pre-votes this pre-candidate ignores until it asks again.
    ceded: BTreeSet<u64>,
    /// Ticks for which replies have waited for the disk without any being sent.
    pub(super) silent_ticks: u32,
}

impl Replica {
    /// Campaigns now instead of after the election timeout. Peers that hear from a leader refuse their vote.
    ///
    /// # Errors
    /// `Busy` while the log, the term or the vote is not persisted, or committed entries were not handed out.
    pub fn campaign(&mut self) -> Result<()> {
        if self.is_behind() {
            return Err(self.busy("some entries have not been persisted or applied yet"));
        }
        self.follow_candidacy();
        self.election.ceded.clear();
        self.raw.campaign().map_err(|_| self.busy("Raft did not start an election"))
    }

    /// Campaign after exactly `election_ticks` plus this many; `None` lets the replica choose. For simulations.
    ///
    /// # Panics
    /// If `ticks` is not less than `election_ticks`.
    pub fn set_election_jitter(&mut self, ticks: Option<u32>) {
        assert!(ticks.is_none_or(|ticks| ticks < self.config.election_ticks), "jitter beyond the election timeout");
        self.config.election_jitter_ticks = ticks;
    }

    /// Whether an election is waiting for this replica's disk, or for others that may be as slow.
    pub(crate) fn awaits_election(&self) -> bool {
        self.leader().is_none() && (self.is_promising() || self.election.patience_ticks > 0)
    }

    /// Whether the term or vote is not on disk yet.
    pub(super) fn is_promising(&self) -> bool {
        let raft = &self.raw.raft;
        (raft.term, raft.vote) != (self.hard_state.term, self.hard_state.vote)
            || self.in_flight.front().is_some_and(|first| *first <= self.promising_number)
    }

    /// Whether this replica must not campaign yet. It cannot win before it has persisted its log. With committed
    /// entries still to hand out, raft would first read them all at once to look for configuration changes, and panic
    /// if there are any. All these conditions are temporary.
    pub(super) fn is_behind(&self) -> bool {
        self.persisted_index() < self.last_index()
            || self.handed_out < self.committed_index()
            || self.is_promising()
            || self.is_stale()
    }

    /// Runs raft's tick, unless that would start an election too early.
    pub(super) fn tick_raft(&mut self) {
        self.follow_candidacy();
        self.pin_election();
        let (awaits, patience) = (self.awaits_election(), self.election.patience_ticks);
        self.election.patience_ticks = match awaits {
            true if self.is_promising() => (patience + 2).min(self.write_ticks_max()),
            true => patience - 1,
            false => 0,
        };
        self.election.silent_ticks = if self.in_flight.is_empty() { 0 } else { self.election.silent_ticks + 1 };
        let raft = &self.raw.raft;
        let campaigns = !self.leads() && raft.election_elapsed + 1 >= raft.randomized_election_timeout();
        if !(awaits || campaigns && self.is_behind()) {
            let had_asked_heir = self.has_asked_heir();
            self.raw.tick();
            if had_asked_heir && !self.has_asked_heir() {
                // The heir may still be writing its vote. Further entries would make it lose the election.
                self.step_down();
            }
            self.repeat_pre_vote();
        }
    }

    /// The longest time that a replica waits for the write of another one.
    pub(super) fn write_ticks_max(&self) -> u32 {
        self.config.election_ticks.saturating_mul(WRITE_TIMEOUTS_MAX)
    }

    /// Must be called before each input that may change raft's state. A candidacy lasts only while the replica has been
    /// nothing but a candidate or pre-candidate in its term: one that has led, or was restarted, must not win it again.
    pub(super) fn follow_candidacy(&mut self) {
        let raft = &self.raw.raft;
        if raft.state != StateRole::PreCandidate {
            self.election.ceded.clear();
        }
        let current = self.election.candidacy.take().filter(|(term, _)| *term == raft.term);
        self.election.candidacy = match raft.state {
            StateRole::Candidate => current.or_else(|| Some((raft.term, [raft.id].into()))),
            StateRole::PreCandidate => current,
            StateRole::Follower | StateRole::Leader => None,
        };
    }

    /// Lets a rival with a lower id go first, if this replica is asking for pre-votes too and will grant the rival's.
    pub(super) fn note_rival(&mut self, request: &Message) {
        let raft = &self.raw.raft;
        let is_granted = request.term > raft.term && raft.raft_log.is_up_to_date(request.index, request.log_term);
        if raft.state == StateRole::PreCandidate && request.from < raft.id && is_granted {
            self.election.ceded.insert(request.from);
        }
    }

    /// Whether a granted pre-vote counts. raft would also count one that was meant for the current term.
    pub(super) fn counts_pre_vote(&self, vote: &Message) -> bool {
        vote.term > self.term() && !self.election.ceded.contains(&vote.from)
    }

    /// Notes a granted vote. If the candidate has timed out meanwhile, it becomes a candidate again, so that raft counts
    /// the vote. That is safe, because asking for pre-votes has changed neither its term, its vote nor its log.
    pub(super) fn note_vote(&mut self, vote: &Message) {
        let Some((_, voters)) = self.election.candidacy.as_mut().filter(|(term, _)| *term == vote.term) else { return };
        let raft = &mut self.raw.raft;
        if voters.insert(vote.from) && raft.state == StateRole::PreCandidate {
            raft.state = StateRole::Candidate;
            raft.mut_prs().reset_votes();
            voters.iter().for_each(|voter| raft.mut_prs().record_vote(*voter, true));
        }
    }

    /// Moves the messages that promise nothing from `after_write` to `at_once`. The term and vote must be on disk.
    ///
    /// Heartbeat replies move only after a silence: each lets the leader send another append, which a slow disk would
    /// have to queue.
    pub(super) fn send_early(&mut self, after_write: &mut Vec<Message>, at_once: &mut Vec<Message>) {
        let is_overdue = self.election.silent_ticks >= self.config.heartbeat_ticks.div_ceil(2);
        at_once.extend(after_write.extract_if(.., |message| match message.get_msg_type() {
            MessageType::MsgRequestPreVote | MessageType::MsgRequestPreVoteResponse => true,
            MessageType::MsgHeartbeatResponse if is_overdue => {
                self.election.silent_ticks = 0;
                true
            }
            _ => false,
        }));
    }

    /// Called before each tick, because raft draws a new timeout at every change of role or term, and checks it only in
    /// a tick.
    fn pin_election(&mut self) {
        if let Some(jitter) = self.config.election_jitter_ticks.or_else(|| self.turn_ticks()) {
            let ticks = self.config.election_ticks + jitter;
            self.raw.raft.set_randomized_election_timeout(ticks as usize);
        }
    }

    /// Ticks after `election_ticks` at which this follower replaces its leader, if that is about to matter. The other
    /// voters take turns, in an order that differs by shard, and [unfit](Replica::set_unfit) ones come last. The first
    /// waits a little, because the others refuse it until their own `election_ticks` have passed. Later attempts have
    /// random timeouts.
    fn turn_ticks(&self) -> Option<u32> {
        let (raft, ticks) = (&self.raw.raft, self.config.election_ticks as usize);
        if raft.state != StateRole::Follower || raft.leader_id == raft::INVALID_ID || raft.election_elapsed + 1 < ticks
        {
            return None;
        }
        let mut others = self.voters();
        others.retain(|peer| *peer != raft.leader_id);
        let count = others.len().max(1);
        others.rotate_right(usize::from(self.config.shard) % count);
        others.sort_by_key(|peer| self.unfit.contains(peer));
        let turn = others.iter().position(|peer| *peer == raft.id)?;
        Some((ticks / 5 + turn * (ticks * 3 / 5) / count) as u32)
    }

    /// Asks for pre-votes again, as often as a leader sends heartbeats. That changes no term, and late answers to
    /// earlier requests still count.
    fn repeat_pre_vote(&mut self) {
        let raft = &self.raw.raft;
        let is_due = raft.election_elapsed > 0 && raft.election_elapsed.is_multiple_of(raft.heartbeat_timeout());
        if raft.state == StateRole::PreCandidate && raft.promotable() && is_due {
            // If entries are being written, the next time will do.
            let _ = self.campaign();
        }
    }
}
