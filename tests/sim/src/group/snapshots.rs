//! Snapshots: the leader's node copies the state to a follower that needs truncated entries, and the follower's node
//! replaces its state with that snapshot.

use super::{Around, Group, check_machine};
use crate::ensure_that;
use crate::network::{Held, Snapshot};
use crate::state::{Folders, Records};
use crate::violation::{Check, Violation};
use crate::{Env, network, node_of};
use moso_shard::{Position, TransferProgress};
use std::sync::Arc;

/// The leader gives up sending a snapshot after this time, ms on its clock.
const SEND_MS_MAX: u64 = 30_000;

/// A snapshot has replaced the state, and the append that records this is being written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restoring {
    pub number: u64,
    /// Position of the snapshot.
    pub at: Position,
}

impl Group {
    /// The leader's side: sends snapshots to the followers that need one.
    pub(super) fn send_snapshots(&mut self, around: &mut Around<'_>, folders: &mut Folders) -> Check {
        for (peer, _) in self.sending.extract_if(.., |_, late_ms| *late_ms <= around.mono_ms) {
            self.raft.transfer_progress(peer, TransferProgress::Failed, around.mono_ms);
        }
        for peer in self.raft.snapshots_wanted(around.mono_ms) {
            self.sending.insert(peer, around.mono_ms + SEND_MS_MAX);
            self.write_out(folders);
            folders.store().flush(u64::MAX);
            let records = folders.store().durable.clone();
            let (index, from) = (records.applied.index, around.here.0);
            around.watch.oracle_mut(self.shard).agree(index, self.core().state().digest())?;
            self.raft.transfer_progress(peer, TransferProgress::Created(index), around.mono_ms);
            around.env.cover.count("snapshots: begun");
            self.note(around, format_args!("sends its state at {index} to {peer:x}"));
            let snapshot = Snapshot { peer, from, records: Arc::new(records), whole: true };
            network::snapshot(around.env, node_of(peer), self.shard, snapshot);
        }
        Ok(())
    }

    /// A follower reports that it holds a snapshot, perhaps one from an earlier leader.
    pub fn held(&mut self, around: &mut Around<'_>, held: Held) -> Check {
        if self.is_leader() {
            around.env.cover.count("snapshots: staged");
            crash_soon(around.env, around.here.0);
        }
        self.sending.remove(&held.peer);
        self.raft.transfer_progress(held.peer, TransferProgress::Received(held.at, held.members), around.mono_ms);
        Ok(())
    }

    /// The follower's side: stores a received snapshot, which may be truncated.
    pub fn receive(&mut self, around: &mut Around<'_>, folders: &mut Folders, snapshot: Snapshot) -> Check {
        let at = snapshot.records.applied;
        if snapshot.peer != self.peer {
            return Ok(());
        }
        let folder = folders.receive(Records::clone(&snapshot.records), snapshot.whole);
        if !snapshot.whole {
            around.env.cover.count("snapshots: cut in the middle");
            return Ok(());
        }
        let state = snapshot.records.load(self.shard);
        let state = state.map_err(|error| Violation { invariant: "state loads", detail: error.to_string() })?;
        let before = folders.len();
        if !self.raft.prepare(state, folder, at, folders, around.mono_ms) {
            around.env.cover.count("snapshots: received during a restore");
            return Ok(());
        }
        // Otherwise this replica has applied as much already, which its leader does not know.
        if folders.has(folder) {
            around.env.cover.count_n("snapshots: replaced by another", (folders.len() < before).into());
            self.note(around, format_args!("holds the snapshot at {}", at.index));
        }
        let held = Held { peer: self.peer, at, members: snapshot.records.members.clone() };
        network::held(around.env, around.here.0, snapshot.from, self.shard, held);
        Ok(())
    }

    /// The snapshot has replaced the state.
    pub(super) fn restored(&mut self, around: &mut Around<'_>, at: Position) -> Check {
        around.env.cover.count("snapshots: restored");
        self.note(around, format_args!("restores the snapshot at {}", at.index));
        crash_soon(around.env, around.here.0);
        (self.flushing, self.observed) = (false, at.index);
        let jobs = self.core().state();
        check_machine(jobs)?;
        let oracle = around.watch.oracle_mut(self.shard);
        oracle.agree(at.index, jobs.digest())?;
        ensure_that!("a snapshot is of what is committed", oracle.term(at.index) == Some(at.term), "{at:?}");
        Ok(())
    }
}

/// Sometimes crashes the node shortly afterwards.
fn crash_soon(env: &mut Env, node: usize) {
    if !env.calm && env.chance(env.plan.snapshot_crashes) {
        env.cover.count("crash beside a snapshot");
        let delay_ms = env.within((0, 2 * env.plan.sync_ms.1));
        env.after(delay_ms, move |world| if world.env.calm { Ok(()) } else { world.crash(&[node]) });
    }
}
