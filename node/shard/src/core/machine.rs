//! The interface between [`crate::core::Core`] and the state machine that it replicates.

use crate::core::Core;
use bytes::Bytes;

/// The state machine of a group: jobs ([`crate::jobs::Jobs`]) or the operator's objects ([`crate::objects::Objects`]).
///
/// # What an implementation must guarantee
///
/// - **It is deterministic.** The state after [`apply`](Machine::apply), and its replies, depend only on the entries
///   applied: no clock, no randomness, no unordered iteration. Otherwise the replicas diverge.
/// - **Time comes from the log.** `now_ms` is only for the leader's in-memory state, which is never stored.
/// - **An error of `apply` is final.** It means that this replica cannot read what the others can. The node stops.
/// - **Everything applied can be written.** [`take_changes`](Machine::take_changes) returns every change since its
///   last call, so that a state loaded from the store equals the one in memory.
/// - **Leading does not change replicated state.** [`lead`](Machine::lead) and [`follow`](Machine::follow) only create
///   and drop the leader's in-memory state.
pub trait Machine: Sized {
    /// The replicated state, as loaded from a store or a snapshot.
    type State;
    /// Batches the commands of one entry.
    type Entry: Entry;
    type Reply;
    /// Results of applied entries for the owner, besides the replies.
    type Events: Default;
    /// Changes to write to the store.
    type Changes;

    fn state(&self) -> &Self::State;

    /// The level that the applied entries have reached ([`moso_proto::level`]).
    fn level(&self) -> u32;

    /// The encoded command that raises the level. [`apply`](Machine::apply) must never refuse it.
    fn level_command(level: u32) -> Vec<u8>;

    /// Replaces the state with a leader's snapshot. Unwritten changes are either included in it or were never
    /// committed.
    fn replace(&mut self, state: Self::State);

    /// Applies an entry. Pushes one reply for each of its commands, in order.
    ///
    /// # Errors
    /// The entry cannot be read.
    fn apply(
        &mut self,
        entry: Bytes,
        now_ms: u64,
        events: &mut Self::Events,
        replies: &mut Vec<Self::Reply>,
    ) -> Result<(), String>;

    /// Changes since the last call. The changes returned by that call must be in the store by now. `log_bytes` is the
    /// size of the entries that were applied since.
    fn take_changes(&mut self, log_bytes: usize) -> Self::Changes;

    /// The lowest number that has not been assigned to a job or task yet.
    fn next_seq(&self) -> u64 {
        0
    }

    /// Whether a live job has one of these numbers.
    fn has_live_job(&self, _seqs: &std::ops::Range<u64>) -> bool {
        false
    }

    /// Whether taking the changes any later would delay a turn too long.
    fn has_many_changes(&self) -> bool {
        false
    }

    /// This replica starts to serve as leader: all entries of earlier terms are applied, and so is the level.
    fn lead(&mut self, _now_ms: u64) {}

    /// The leadership is lost.
    fn follow(&mut self) {}

    /// The time of the next entry, if the node's clock says `wall_ms`. Both are Unix ms.
    fn stamp(&mut self, wall_ms: u64) -> u64 {
        wall_ms
    }

    /// This leader has accepted an encoded command for one of its next entries.
    fn accepted(&mut self, _command: &[u8]) {}

    /// Whether the recipient of this reply will read the store, which must then have everything applied before.
    fn needs_store(_reply: &Self::Reply) -> bool {
        false
    }

    /// Whether a command may wait a moment for others to share its entry.
    fn is_paced(_command: &[u8]) -> bool {
        false
    }

    /// The number of requests that a command of low priority stands for.
    fn requests_in(_command: &[u8]) -> u32 {
        1
    }

    /// Determines how soon a command is refused under load.
    fn priority(_command: &[u8]) -> Priority {
        Priority::High
    }

    /// The leader's periodic work. Called with every Raft tick, on every replica.
    fn tick<T>(_core: &mut Core<Self, T>, _now_ms: u64, _wall_ms: u64) {}
}

/// Batches commands that are proposed as one log entry.
pub trait Entry: Default {
    /// An empty entry that will probably grow to this size.
    fn expecting(_bytes: usize) -> Self {
        Self::default()
    }

    /// Whether a command of this length still fits.
    fn has_room(&self, bytes: usize) -> bool;
    /// Adds an encoded command.
    fn push(&mut self, command: &[u8]);
    fn bytes(&self) -> usize;
    /// Encodes the entry with the leader's time.
    fn finish(self, time_ms: u64) -> Bytes;
}

/// Commands of low priority are refused first under load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    Low = 1,
    Medium = 2,
    /// For commands that end or correct work.
    High = 3,
}
