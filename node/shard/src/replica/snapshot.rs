//! Snapshots for followers that need truncated entries: the leader's side and the follower's.

use super::Replica;
use crate::error::{Error, Result};
use crate::output::{Output, Position};
use crate::snapshots::position;
use raft::eraftpb::{ConfState, Message, MessageType, Snapshot};
use raft::{ProgressState, SnapshotStatus, StateRole};
use std::collections::BTreeSet;

/// A restored snapshot whose log record is being written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restoring {
    /// Number of the append with the record.
    number: u64,
    index: u64,
}

impl Replica {
    /// Followers for which Raft has requested a snapshot since the last call. The owner sends each of them one snapshot
    /// at a time, and calls [`Replica::stage_snapshot`].
    pub fn take_snapshots_wanted(&mut self) -> BTreeSet<u64> {
        let wanted = self.raw.mut_store().snapshots.take_wanted();
        if self.raw.raft.state == StateRole::Leader { wanted } else { BTreeSet::new() }
    }

    /// Reports that `peer` has received a complete snapshot at `at`, with the members at that entry, or has already
    /// applied as much. Raft sends its snapshot message as soon as the follower is heard from again, and learns the
    /// follower's progress from the reply.
    pub fn stage_snapshot(&mut self, peer: u64, at: Position, members: ConfState) {
        if self.raw.raft.state == StateRole::Leader {
            self.raw.mut_store().snapshots.stage(peer, at, members);
        }
    }

    /// Sends an extra heartbeat to the learners that have nothing yet, if this replica leads. Raft requests a snapshot,
    /// and sends its snapshot message, only after a reply from the learner.
    pub fn probe_joining(&mut self) {
        if !self.leads() {
            return;
        }
        for to in self.conf_state().learners {
            if self.raw.raft.prs().get(to).is_some_and(|p| p.matched == 0 && p.state == ProgressState::Probe) {
                let mut message = Message { from: self.peer(), to, term: self.term(), ..Message::default() };
                message.set_msg_type(MessageType::MsgHeartbeat);
                self.raw.raft.msgs.push(message);
            }
        }
    }

    /// Index of the snapshot that `peer` has but has not restored yet. The log after it must be kept.
    pub fn staged_snapshot(&self, peer: u64) -> Option<u64> {
        self.raw.store().snapshots.staged(peer)
    }

    /// Announces that the owner has a complete snapshot at `at`, ready to replace this replica's state. `None`: it has
    /// none. A leader's snapshot message is accepted only for that position.
    pub fn expect_snapshot(&mut self, at: Option<Position>) {
        self.expected = at;
    }

    /// Whether Raft has accepted the message for the expected snapshot, as the next output will report. The snapshot
    /// must be kept until then.
    pub fn takes_snapshot(&self) -> bool {
        self.raw.raft.raft_log.unstable.snapshot.is_some()
    }

    /// Whether this replica has joined and waits for its first snapshot.
    pub fn is_joining(&self) -> bool {
        self.last_index() == 0 && self.raw.raft.prs().conf().voters().ids().iter().next().is_none()
    }

    pub(super) fn check_expected(&self, message: &Message) -> Result<()> {
        let offered = position(message.get_snapshot());
        match self.expected {
            Some(expected) if expected == offered => Ok(()),
            // The message changes nothing, but Raft's reply tells the leader how far this replica is.
            _ if offered.index <= self.committed_index() => Ok(()),
            _ => Err(Error::Refused("the snapshot's data has not been received")),
        }
    }

    /// Hands out a snapshot that Raft has accepted: the log restarts after it.
    pub(super) fn take_restore(&mut self, snapshot: &Snapshot, output: &mut Output) {
        let at = position(snapshot);
        if at.index == 0 {
            return;
        }
        self.raw.mut_store().restore(at);
        self.replacing_number = self.last_number;
        self.handed_out = at.index;
        (self.expected, self.is_witness) = (None, false);
        self.restoring = Some(Restoring { number: self.last_number, index: at.index });
        output.restore = Some(at);
    }

    /// A snapshot counts as applied once it is on disk.
    pub(super) fn finish_restore(&mut self, number: u64) {
        if let Some(restoring) = self.restoring.filter(|restoring| restoring.number <= number) {
            self.restoring = None;
            self.raw.advance_apply_to(restoring.index);
        }
    }

    /// Gives up unanswered snapshots, so that Raft retries, and forgets accepted ones.
    pub(super) fn time_out_snapshots(&mut self) {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader {
            self.answer_ticks.clear();
            self.raw.mut_store().snapshots.clear();
            return;
        }
        let waiting: BTreeSet<u64> =
            raft.prs().iter().filter(|(_, p)| p.state == ProgressState::Snapshot).map(|(peer, _)| *peer).collect();
        let matched: Vec<(u64, u64)> = raft.prs().iter().map(|(peer, p)| (*peer, p.matched)).collect();
        let snapshots = &mut self.raw.mut_store().snapshots;
        for (peer, matched) in matched {
            if snapshots.staged(peer).is_some_and(|index| matched >= index) {
                snapshots.unstage(peer);
            }
        }
        // The follower already has the data, and replies after one write.
        let ticks_max = self.write_ticks_max();
        self.answer_ticks.retain(|peer, _| waiting.contains(peer));
        for peer in waiting {
            let ticks = self.answer_ticks.entry(peer).or_default();
            *ticks += 1;
            if *ticks > ticks_max {
                self.answer_ticks.remove(&peer);
                self.raw.mut_store().snapshots.unstage(peer);
                self.raw.report_snapshot(peer, SnapshotStatus::Failure);
            }
        }
    }
}
