//! A received snapshot of a leader's state, which may replace the replica's state.

use crate::output::Position;
use crate::replica::Replica;

/// At most one snapshot, with its last applied entry.
pub(crate) struct Prepared<M>(Option<(M, Position)>);

impl<M> Prepared<M> {
    pub(crate) fn none() -> Self {
        Prepared(None)
    }

    /// Replaces the snapshot. `false`: the earlier one is being restored, and this one is dropped.
    pub(crate) fn put(&mut self, replica: &mut Replica, machine: M, at: Position) -> bool {
        let free = !replica.takes_snapshot();
        if free {
            replica.expect_snapshot(Some(at));
            self.0 = Some((machine, at));
        }
        free
    }

    /// Drops the snapshot. `false`: it is being restored.
    pub(crate) fn forget(&mut self, replica: &mut Replica) -> bool {
        let free = !replica.takes_snapshot();
        if free {
            replica.expect_snapshot(None);
            self.0 = None;
        }
        free
    }

    /// Removes and returns the snapshot at `at`, whose message raft has accepted.
    ///
    /// # Panics
    /// If no snapshot or a different one is prepared: raft accepts only the message of the prepared snapshot.
    pub(crate) fn take(&mut self, at: Position) -> M {
        let (machine, prepared_at) = self.0.take().expect("raft accepts only a prepared snapshot");
        assert_eq!(prepared_at, at, "raft accepts only the prepared snapshot");
        machine
    }
}
