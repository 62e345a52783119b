//! Tracks which followers need a snapshot, and which have already received its data.
//!
//! A snapshot has two parts. The owner transfers the data to the follower outside of Raft, which may take minutes and
//! may fail. Only once the transfer is complete does Raft send its own small snapshot message, which makes the follower
//! continue from that data.

use crate::output::Position;
use raft::eraftpb::{ConfState, Snapshot, SnapshotMetadata};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// A leader's record of its followers' snapshots. Empty unless the replica leads.
#[derive(Default)]
pub(crate) struct Snapshots {
    /// Followers that have a complete snapshot, with its position.
    staged: BTreeMap<u64, Snapshot>,
    /// Followers for which Raft requested a snapshot. It repeats the request until they have one.
    wanted: RefCell<BTreeSet<u64>>,
}

impl Snapshots {
    /// Raft's message for the snapshot that `peer` has received, if that reaches at least `first`. Otherwise records
    /// that the follower needs a snapshot.
    pub(crate) fn give(&self, peer: u64, first: u64) -> Option<Snapshot> {
        let staged = self.staged.get(&peer).filter(|snapshot| snapshot.get_metadata().index >= first);
        if staged.is_none() {
            self.wanted.borrow_mut().insert(peer);
        }
        staged.cloned()
    }

    /// Followers for which a snapshot was requested since the last call.
    pub(crate) fn take_wanted(&mut self) -> BTreeSet<u64> {
        std::mem::take(self.wanted.get_mut())
    }

    /// Records that `peer` has a complete snapshot at `at`.
    pub(crate) fn stage(&mut self, peer: u64, at: Position, members: ConfState) {
        self.wanted.get_mut().remove(&peer);
        self.staged.insert(peer, snapshot(at, members));
    }

    /// Removes the record of `peer`'s snapshot.
    pub(crate) fn unstage(&mut self, peer: u64) {
        self.staged.remove(&peer);
    }

    /// Index of the snapshot that `peer` has.
    pub(crate) fn staged(&self, peer: u64) -> Option<u64> {
        self.staged.get(&peer).map(|snapshot| snapshot.get_metadata().index)
    }

    /// Called when the leadership is lost.
    pub(crate) fn clear(&mut self) {
        *self = Snapshots::default();
    }
}

/// Raft's part of a snapshot: the metadata.
pub(crate) fn snapshot(at: Position, members: ConfState) -> Snapshot {
    let mut metadata = SnapshotMetadata { index: at.index, term: at.term, ..SnapshotMetadata::default() };
    metadata.set_conf_state(members);
    let mut snapshot = Snapshot::default();
    snapshot.set_metadata(metadata);
    snapshot
}

pub(crate) fn position(snapshot: &Snapshot) -> Position {
    Position { term: snapshot.get_metadata().term, index: snapshot.get_metadata().index }
}
