//! A group's core: the replica, its state machine, and the commands in progress. The owner feeds it with messages,
//! ticks, commands and times, and takes its output after each turn. It has no clock, I/O or threads, so the node's
//! reactor and the simulator run the same code.
//!
//! The path of a command: [`Core::command`] adds it to a batch, [`Core::flush`] proposes the batch as one entry, the
//! log writer writes the entry to disk, a majority acknowledges it, [`Core::turn`] applies it, and the waiting client
//! gets the reply. Commands that arrive during a write are batched for the next entry.
//!
//! A leader serves only at this version's [`LEVEL`]. If the entries of earlier terms leave the state below it, the leader
//! logs the level first. So no other code needs to know the rules of lower levels, except to replay their entries.

pub mod machine;
pub mod sources;

use crate::limits::{
    BATCH_BYTES_MAX, BATCHES_MAX, ENTRY_BYTES_TARGET, PACED_BYTES_MAX, PROPOSALS_MAX, UNPERSISTED_MAX,
};
use crate::output::{Append, Payload, Position, Role};
use crate::pending::Pending;
use crate::prepared::Prepared;
use crate::quorum::QuorumLease;
use crate::replica::Replica;
use crate::{ConfState, Error, Message};
use bytes::Bytes;
use machine::{Entry, Machine, Priority};
use moso_proto::level::LEVEL;
use sources::{Source, Sources};
use std::collections::VecDeque;

#[derive(Debug, PartialEq)]
pub enum Answer<R> {
    Reply(R),
    /// The leadership was lost, so the outcome is unknown. Retrying is safe.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejected {
    /// This replica does not lead, or does not serve yet.
    NotLeader,
    /// Overloaded: retry later.
    Busy,
}

/// The owner's work after a turn. See [`crate::Output`] for the order.
pub struct CoreOutput<M: Machine, T> {
    /// Messages to send at once.
    pub messages: Vec<Message>,
    /// Changes to write to the log, in this order.
    pub appends: Vec<Append>,
    /// Replies to waiting clients.
    pub answers: Vec<(T, Answer<M::Reply>)>,
    /// Reads that may be served.
    pub reads: Vec<u64>,
    /// The new role, if it changed.
    pub role: Option<Role>,
    /// The state was replaced by the snapshot given to [`Core::prepare`]. From here on the owner writes to that
    /// snapshot's store, and only the appends of this output, which restart the log, may truncate the log.
    pub restored: Option<Position>,
    /// Other effects of the applied entries, besides the replies.
    pub events: M::Events,
}

impl<M: Machine, T> Default for CoreOutput<M, T> {
    fn default() -> Self {
        CoreOutput {
            messages: Vec::new(),
            appends: Vec::new(),
            answers: Vec::new(),
            reads: Vec::new(),
            role: None,
            restored: None,
            events: M::Events::default(),
        }
    }
}

/// A batch for the store.
pub struct Write<M: Machine> {
    /// How the stored state differs from the one at `at`.
    pub changes: M::Changes,
    /// Last applied entry.
    pub at: Position,
    /// The group's members, if they changed.
    pub members: Option<ConfState>,
    /// Bytes of log that caused the changes: about the size of the batch.
    pub log_bytes: usize,
    /// The entries that created the new live jobs, in log order.
    pub sources: Vec<Source>,
}

/// The commands of an entry, with the waiter of each.
struct Batch<E, T> {
    entry: E,
    waiters: Vec<Option<T>>,
}

/// A group's replica on this node. `T` identifies a waiting client.
pub struct Core<M: Machine, T> {
    pub(crate) replica: Replica,
    pub(crate) machine: M,
    pub(crate) quorum: QuorumLease,
    /// See [`Core::serves`].
    serves: bool,
    /// Whether this leader has put the level into a batch.
    raises_level: bool,
    pending: Pending<Vec<Option<T>>>,
    /// Batched commands for the next entries. The last batch is still open.
    batches: VecDeque<Batch<M::Entry, T>>,
    batch_bytes: usize,
    /// The size of the last entry. The next is probably alike, and would be copied each time that it grows.
    sealed_bytes: usize,
    /// An entry that Raft refused because too much is uncommitted. It is proposed again before any other.
    stuck: Option<(Bytes, Vec<Option<T>>)>,
    /// No entry after this index has a command of low priority. `None`: such a command is not proposed yet.
    low_until: Option<u64>,
    /// Bytes of entries that were applied but not written to the store.
    unwritten_bytes: usize,
    sources: Sources,
    /// The store was not ready for a write when last asked.
    pub(crate) writes_wait: bool,
    /// Only full batches are proposed for now.
    pub(crate) gathers: bool,
    /// A batched command must not be [paced](crate::pacing).
    is_urgent: bool,
    /// Number of submissions that have arrived while another was unanswered.
    pub(crate) overlaps: u64,
    applied: Position,
    /// A received snapshot that may replace the state, and its position.
    prepared: Prepared<M::State>,
    conf_state: Option<ConfState>,
    /// Whether anything was applied since the last write.
    ahead: bool,
    /// Reads confirmed by a quorum that wait until their index is applied.
    reads: VecDeque<(u64, u64)>,
    next_context: u64,
}

/// Probes for the quorum lease have odd contexts, reads have even ones.
const PROBE: u64 = 1;

impl<M: Machine, T> Core<M, T> {
    /// Combines a replica with the machine loaded from its store. `election_ms` is the shortest election timeout.
    pub fn new(replica: Replica, machine: M, applied: Position, election_ms: u64) -> Self {
        Core {
            replica,
            machine,
            quorum: QuorumLease::new(election_ms, election_ms / 4),
            serves: false,
            raises_level: false,
            pending: Pending::new(PROPOSALS_MAX),
            batches: VecDeque::new(),
            batch_bytes: 0,
            sealed_bytes: 0,
            stuck: None,
            low_until: Some(0),
            unwritten_bytes: 0,
            sources: Sources::default(),
            writes_wait: false,
            gathers: false,
            is_urgent: false,
            overlaps: 0,
            applied,
            prepared: Prepared::none(),
            conf_state: None,
            ahead: false,
            reads: VecDeque::new(),
            next_context: 2,
        }
    }

    pub fn replica(&mut self) -> &mut Replica {
        &mut self.replica
    }

    pub fn replica_ref(&self) -> &Replica {
        &self.replica
    }

    pub fn state(&self) -> &M::State {
        self.machine.state()
    }

    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Whether this replica leads, has applied all that was committed before its term, and is at [`LEVEL`].
    pub fn serves(&self) -> bool {
        self.serves
    }

    pub(crate) fn has_batches(&self) -> bool {
        !self.batches.is_empty()
    }

    /// Whether the batched commands may wait a moment for others.
    pub(crate) fn may_be_paced(&self) -> bool {
        !self.is_urgent && self.batch_bytes < PACED_BYTES_MAX
    }

    /// Whether [`Core::flush`] or [`Core::turn`] may do anything.
    pub(crate) fn has_work(&self) -> bool {
        self.replica.has_output()
            || self.has_batches()
            || self.stuck.is_some()
            || !self.reads.is_empty()
            || self.writes_wait
            || !self.serves && self.replica.leads()
    }

    /// Whether a command of low priority is not applied yet.
    pub(crate) fn has_low(&self) -> bool {
        self.low_until.is_none_or(|index| index > self.applied.index)
    }

    /// Whether anything was applied since [`Core::take_write`]. The write may be delayed, because the log has the
    /// changes.
    pub fn has_unwritten(&self) -> bool {
        self.ahead
    }

    /// Bytes of entries that were applied but not written to the store. Roughly the memory they take, and the work of
    /// replaying them after a crash.
    pub fn unwritten_bytes(&self) -> usize {
        self.unwritten_bytes
    }

    /// Takes the changes for the store, which must have all earlier ones.
    pub fn take_write(&mut self) -> Option<Write<M>> {
        std::mem::take(&mut self.ahead).then(|| Write {
            changes: self.machine.take_changes(self.unwritten_bytes),
            at: self.applied,
            members: self.conf_state.take(),
            log_bytes: std::mem::take(&mut self.unwritten_bytes),
            sources: self.sources.take(),
        })
    }

    /// Accepts a snapshot of a leader's state at `at`, which replaces the local state when that leader's snapshot
    /// message arrives. Replaces an earlier snapshot. `false`: the earlier one is already being restored, as the next
    /// turn will report, and this one is dropped.
    #[must_use]
    pub fn prepare(&mut self, state: M::State, at: Position) -> bool {
        self.prepared.put(&mut self.replica, state, at)
    }

    /// Drops the prepared snapshot. `false`: it is already being restored, as the next turn will report.
    #[must_use]
    pub fn unprepare(&mut self) -> bool {
        self.prepared.forget(&mut self.replica)
    }

    /// Runs one Raft tick and the machine's periodic work. `now_ms` is monotonic, `wall_ms` Unix time.
    pub fn tick(&mut self, now_ms: u64, wall_ms: u64) {
        self.replica.tick();
        M::tick(self, now_ms, wall_ms);
    }

    /// Adds an encoded command to a batch. A later [`Core::turn`] returns the reply.
    ///
    /// # Errors
    /// Returns the waiter, and why the command was refused.
    pub fn command(&mut self, command: &[u8], waiter: T) -> Result<(), (Rejected, T)> {
        let priority = M::priority(command);
        match self.room(priority) {
            Ok(()) => {
                if priority == Priority::Low {
                    self.overlaps += u64::from(M::requests_in(command).saturating_sub((!self.has_low()).into()));
                }
                self.low_until = self.low_until.filter(|_| priority != Priority::Low);
                self.machine.accepted(command);
                self.gather(command.len(), M::is_paced(command), Some(waiter), |entry| entry.push(command));
                Ok(())
            }
            Err(rejected) => Err((rejected, waiter)),
        }
    }

    /// Whether every accepted command and every change of the members has been applied.
    pub fn is_settled(&self) -> bool {
        self.batches.is_empty()
            && self.stuck.is_none()
            && self.replica.applied_index() == self.replica.last_index()
            && self.replica.conf_state().voters_outgoing.is_empty()
    }

    /// Whether a command of this priority would be accepted now.
    ///
    /// # Errors
    /// The reason for a refusal.
    pub fn room(&self, priority: Priority) -> Result<(), Rejected> {
        let parts = priority as usize;
        let full = self.batch_bytes > parts * BATCH_BYTES_MAX || self.batches.len() > parts * BATCHES_MAX;
        if !self.serves {
            Err(Rejected::NotLeader)
        } else if full || self.writes_wait && priority == Priority::Low {
            Err(Rejected::Busy)
        } else {
            Ok(())
        }
    }

    /// Adds a command of about `bytes` to the open batch, or to a new one if it does not fit.
    pub(crate) fn gather(&mut self, bytes: usize, is_paced: bool, waiter: Option<T>, push: impl FnOnce(&mut M::Entry)) {
        self.is_urgent = !is_paced || self.is_urgent && self.has_batches();
        if !self.batches.back().is_some_and(|batch| batch.entry.has_room(bytes)) {
            let batch = Batch { entry: M::Entry::expecting(self.sealed_bytes), waiters: Vec::new() };
            self.batch_bytes += batch.entry.bytes();
            self.batches.push_back(batch);
        }
        let batch = self.batches.back_mut().expect("just pushed or found");
        let before = batch.entry.bytes();
        push(&mut batch.entry);
        batch.waiters.push(waiter);
        self.batch_bytes += batch.entry.bytes() - before;
    }

    /// Asks the quorum whether this replica still leads. The returned context appears in [`CoreOutput::reads`] once
    /// everything committed before is applied. `None`: this replica does not lead.
    pub fn read(&mut self) -> Option<u64> {
        if !self.serves {
            return None;
        }
        let context = self.next_context;
        self.replica.read_index(context).ok()?;
        self.next_context += 2;
        Some(context)
    }

    /// Asks the quorum to extend this leader's lease, if a probe is due.
    pub(crate) fn probe(&mut self, now_ms: u64) {
        if self.quorum.set_transferring(self.replica.has_asked_heir()) && self.replica.step_down() {
            return;
        }
        if !self.quorum.wants_probe(now_ms, self.replica.is_beating()) {
            return;
        }
        let context = self.next_context | PROBE;
        if self.replica.read_index(context).is_ok() {
            self.next_context += 2;
            self.quorum.sent(context, now_ms);
        }
    }

    /// Proposes batched commands, if the disk keeps up or there are enough of them. Returns the index of the last entry
    /// proposed by this call. `wall_ms` is Unix time.
    pub fn flush(&mut self, wall_ms: u64) -> Option<u64> {
        let mut proposed = None;
        while self.stuck.is_some() || self.seal(wall_ms) {
            let Some((entry, waiters)) = self.stuck.take() else { break };
            if !self.pending.has_room() {
                self.stuck = Some((entry, waiters));
                break;
            }
            match self.replica.propose(entry.clone()) {
                Ok(position) => {
                    proposed = Some(position.index);
                    self.pending.push(position, waiters);
                }
                // Raft has no room. The same entry is retried first, to keep the order of commands.
                Err(_) => {
                    self.stuck = Some((entry, waiters));
                    break;
                }
            }
        }
        if self.batches.is_empty() && self.stuck.is_none() {
            self.low_until = self.low_until.or(proposed);
        }
        proposed
    }

    /// Turns the oldest batch into an entry. `false`: there is none, or it waits for more commands.
    fn seal(&mut self, wall_ms: u64) -> bool {
        let Some(first) = self.batches.front() else {
            return false;
        };
        let full = self.batches.len() > 1 || first.entry.bytes() >= ENTRY_BYTES_TARGET;
        if !full && (self.gathers || self.replica.appends_in_flight() >= UNPERSISTED_MAX) {
            return false;
        }
        let Some(batch) = self.batches.pop_front() else {
            return false;
        };
        self.sealed_bytes = batch.entry.bytes();
        self.batch_bytes -= self.sealed_bytes;
        self.stuck = Some((batch.entry.finish(self.machine.stamp(wall_ms)), batch.waiters));
        true
    }

    /// Processes everything pending, and adds the owner's work to `out`.
    ///
    /// # Errors
    /// The replica is damaged, its log cannot be read, or its level is above [`LEVEL`]: the node stops.
    pub fn turn(&mut self, now_ms: u64, out: &mut CoreOutput<M, T>) -> Result<(), Error> {
        self.check_level()?;
        while let Some(mut output) = self.replica.take_output()? {
            out.messages.append(&mut output.messages);
            out.appends.extend(output.append);
            if let Some(at) = output.restore {
                self.restore(at, out);
                self.check_level()?;
            }
            for committed in output.committed {
                self.apply(committed.position, committed.payload, now_ms, out)?;
                self.check_level()?;
            }
            self.replica.applied(output.committed_to);
            self.pending.abort_to(output.committed_to);
            for read in output.reads {
                if read.context & PROBE != 0 {
                    self.quorum.confirmed(read.context);
                } else {
                    self.reads.push_back((read.context, read.index));
                }
            }
            if let Some(role) = output.role_change {
                self.change_role(role, out);
            }
        }
        if !self.serves && self.replica.serving_term().is_some() {
            self.take_office(now_ms);
        }
        let applied = self.replica.applied_index();
        self.reads.retain(|&(context, index)| {
            if index <= applied {
                out.reads.push(context);
            }
            index > applied
        });
        for waiters in self.pending.take_aborted() {
            out.answers.extend(waiters.into_iter().flatten().map(|waiter| (waiter, Answer::Unknown)));
        }
        Ok(())
    }

    /// Begins to serve, or to log the level. All entries of earlier terms must be applied.
    fn take_office(&mut self, now_ms: u64) {
        if self.machine.level() == LEVEL {
            self.serves = true;
            self.machine.lead(now_ms);
        } else if !std::mem::replace(&mut self.raises_level, true) {
            // This does not ask for room, and a batch is dropped only with the leadership.
            let command = M::level_command(LEVEL);
            self.gather(command.len(), false, None, |entry| entry.push(&command));
        }
    }

    /// Refuses a state that a later version has written, whose rules this one does not know.
    fn check_level(&self) -> Result<(), Error> {
        let level = self.machine.level();
        if level <= LEVEL {
            return Ok(());
        }
        let reason = format!(
            "the data has feature level {level}, but this version supports up to {LEVEL}: start a newer version"
        );
        Err(Error::Config { shard: self.replica.shard(), reason })
    }

    fn apply(
        &mut self,
        position: Position,
        payload: Payload,
        now_ms: u64,
        out: &mut CoreOutput<M, T>,
    ) -> Result<(), Error> {
        let (shard, peer) = (self.replica.shard(), self.replica.peer());
        self.applied = position;
        self.ahead = true;
        let entry = match payload {
            Payload::Configuration(conf_state) => {
                self.conf_state = Some(*conf_state);
                return Ok(());
            }
            Payload::Command(entry) => entry,
        };
        self.unwritten_bytes += entry.len();
        let mut replies = Vec::new();
        let first_seq = self.machine.next_seq();
        self.machine.apply(entry.clone(), now_ms, &mut out.events, &mut replies).map_err(|reason| Error::Damaged {
            shard,
            peer,
            reason,
        })?;
        let seqs = first_seq..self.machine.next_seq();
        self.sources.release_oldest(|seqs| self.machine.has_live_job(seqs));
        if !seqs.is_empty() {
            self.sources.push(Source { at: position, seqs, data: entry }, |seqs| self.machine.has_live_job(seqs));
        }
        if let Some(waiters) = self.pending.take(position) {
            let answered =
                waiters.into_iter().zip(replies).filter_map(|(waiter, reply)| Some((waiter?, Answer::Reply(reply))));
            out.answers.extend(answered);
        }
        Ok(())
    }

    fn restore(&mut self, at: Position, out: &mut CoreOutput<M, T>) {
        self.machine.replace(self.prepared.take(at));
        (self.unwritten_bytes, self.ahead, self.conf_state) = (0, false, None);
        (self.applied, self.writes_wait) = (at, false);
        self.sources = Sources::default();
        out.restored = Some(at);
    }

    fn change_role(&mut self, role: Role, out: &mut CoreOutput<M, T>) {
        self.quorum.reset();
        self.pending.abort_all();
        let stuck = self.stuck.take().map(|(_, waiters)| waiters).unwrap_or_default();
        let gathered = self.batches.drain(..).flat_map(|batch| batch.waiters);
        (self.batch_bytes, self.low_until) = (0, Some(0));
        out.answers.extend(stuck.into_iter().chain(gathered).flatten().map(|waiter| (waiter, Answer::Unknown)));
        (self.serves, self.raises_level) = (false, false);
        self.machine.follow();
        self.reads.clear();
        out.role = Some(role);
    }
}
