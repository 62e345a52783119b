//! The turn of a group: what the owner of a [`Core`] must do, and in which order. The node and the simulator run this
//! code, each with its own [`Log`] and [`Store`].
//!
//! ```text
//! messages, ticks, persisted appends, commands, reads
//!         │
//!     Group::turn ──► Store::switch    a received snapshot becomes the state
//!         │      ├──► Log::send        messages that need no sync
//!         │      ├──► Log::append      entries and votes; messages that depend on them wait for the sync
//!         │      └──► Store::write     applied changes, before any client reads them
//!         ▼
//! answers, reads, events, role: for the owner
//! ```
//!
//! The state may be written later, because the log has everything that was applied. After a crash, the log is replayed
//! on top of an older state.

use crate::core::{Answer, Core, CoreOutput, Write};
use crate::limits::GATHER_MS_MAX;
use crate::machine::Machine;
use crate::members::{Members, Step};
use crate::output::{Append, Position};
use crate::pacing::Pacing;
use crate::spare::Spares;
use crate::transfers::{Floors, TransferProgress, Transfers};
use crate::{Error, Message, Result};
use std::collections::{BTreeMap, VecDeque};

/// Maximum time that reads wait for background writes to catch up, ms. After that, the group blocks on the store.
const READS_WAIT_MS: u64 = 200;

/// Where a group's messages and log entries go.
pub trait Log {
    /// Sends messages to other replicas at once. They may be lost. Returns the replicas whose messages were certainly
    /// dropped, so that Raft resends them.
    fn send(&mut self, messages: impl Iterator<Item = Message>) -> Vec<u64>;

    /// Passes an append to the log writer. Once it is on disk, the owner calls [`Group::persisted`], and only then
    /// sends the append's messages.
    fn append(&mut self, append: Append);
}

pub trait Store<M: Machine> {
    /// A store with a complete state: the one in use, or a snapshot that may replace it.
    type Snapshot;
    /// A permanent write failure.
    type Error: From<Error>;

    /// Begins to write one atomic batch, which need not be durable at once. The previous write must be
    /// [`Progress::Done`].
    fn write(&mut self, write: Write<M>);

    /// Progress of the last write. With `wait`, the result is never [`Progress::Writing`].
    ///
    /// # Errors
    /// The state cannot be written: the node stops.
    fn progress(&mut self, wait: bool) -> std::result::Result<Progress, Self::Error>;

    /// Switches to a snapshot, and abandons a write in progress. Returns the store that it replaces.
    fn switch(&mut self, snapshot: Self::Snapshot) -> Self::Snapshot;

    fn remove(&mut self, snapshot: Self::Snapshot);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Readers of the store see the write.
    Done,
    Writing,
    /// The disk is full or too slow, and the store will try again. Until then, submissions are refused as under load.
    Stalled,
}

/// When a group writes its state, truncates its log, and discards snapshots.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// Bytes of log after which the state is written. Jobs that are created and removed in between are never written.
    pub write_bytes: usize,
    /// Maximum age of unwritten changes.
    pub write_ms: u64,
    /// Entries kept although every replica has them, so that a replica can catch up from the log after a short restart.
    pub keep_entries: u64,
    /// The log is truncated only if at least this many entries can be removed.
    pub cut_entries_min: u64,
    /// A received snapshot is removed if Raft's snapshot message does not arrive within this time, because the leader
    /// that sent it is gone.
    pub snapshot_kept_ms: u64,
    /// Pause after a snapshot transfer to a follower failed: each attempt costs a flush of the state.
    pub snapshot_pause_ms: u64,
}

impl Default for GroupConfig {
    fn default() -> Self {
        GroupConfig {
            write_bytes: 0,
            write_ms: 2_000,
            keep_entries: 64,
            cut_entries_min: 256,
            snapshot_kept_ms: 120_000,
            snapshot_pause_ms: 5_000,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// By the clock that ticks have, which count milliseconds.
    pub mono_us: u64,
    pub wall_ms: u64,
}

struct Read<Q> {
    query: Q,
    needs_write: bool,
}

/// A group's replica on this node. `T` identifies a waiting client, `Q` is a read, `C` a [`Store::Snapshot`].
pub struct Group<M: Machine, T, Q, C> {
    /// The owner may change the settings at any time.
    pub config: GroupConfig,
    core: Core<M, T>,
    transfers: Transfers<C>,
    spares: Spares,
    pacing: Pacing,
    /// Until when commands wait for the last entry to be committed, and for the end of the pause after that, ms.
    gather_until_ms: u64,
    pause_until_ms: Option<u64>,
    /// Reads for which the next turn will ask the quorum.
    new_reads: Vec<Read<Q>>,
    /// Reads that wait for the quorum's reply, by its context.
    asked_reads: BTreeMap<u64, Vec<Read<Q>>>,
    /// Reads that can be served once the store has finished writing.
    ready_reads: VecDeque<Read<Q>>,
    /// Since when `ready_reads` have waited for the store, and when its progress was last checked.
    reads_wait: Option<(u64, u64)>,
    /// Reads that another replica must serve.
    refused_reads: Vec<Read<Q>>,
    /// When the state was last written, or there was nothing to write.
    written_ms: u64,
    /// Bytes of log written to the store since its last flush.
    flushable_bytes: u64,
    /// Index up to which all replicas may truncate the log, as last determined by this leader.
    cut_to: u64,
    /// Version of the last shard table whose members this leader has established.
    settled: u64,
    /// Term in which the owner last read the shard table.
    table_term: u64,
    retired: bool,
}

impl<M: Machine, T, Q, C> Group<M, T, Q, C> {
    /// A replica whose state was loaded from its store.
    pub fn new(core: Core<M, T>, config: GroupConfig) -> Self {
        Group {
            config,
            core,
            transfers: Transfers::new(),
            spares: Spares::default(),
            pacing: Pacing::default(),
            gather_until_ms: 0,
            pause_until_ms: None,
            new_reads: Vec::new(),
            asked_reads: BTreeMap::new(),
            ready_reads: VecDeque::new(),
            reads_wait: None,
            refused_reads: Vec::new(),
            written_ms: 0,
            flushable_bytes: 0,
            cut_to: 0,
            settled: 0,
            table_term: 0,
            retired: false,
        }
    }

    pub fn core(&mut self) -> &mut Core<M, T> {
        &mut self.core
    }

    pub fn core_ref(&self) -> &Core<M, T> {
        &self.core
    }

    /// Handles a message from another replica.
    ///
    /// # Errors
    /// See [`crate::Replica::step`].
    pub fn step(&mut self, message: Message) -> Result<()> {
        if self.retired { Ok(()) } else { self.core.replica.step(message) }
    }

    /// Reports that the append with this number, and all before it, are on disk.
    pub fn persisted(&mut self, number: u64, store: &mut impl Store<M, Snapshot = C>) {
        self.core.replica.persisted(number);
        self.transfers.persisted(number).for_each(|snapshot| store.remove(snapshot));
    }

    /// Queues a read. It is served after a quorum has confirmed this leadership, and sees everything acknowledged
    /// before.
    pub fn read(&mut self, query: Q) {
        self.new_reads.push(Read { query, needs_write: true });
    }

    /// Like [`Group::read`], but causes no write. When it is served, no write is in progress, so each change is either in
    /// the store or among the machine's unwritten changes.
    pub fn peek(&mut self, query: Q) {
        self.new_reads.push(Read { query, needs_write: false });
    }

    /// The next read to serve from the current state and store.
    pub fn next_read(&mut self) -> Option<Q> {
        if self.has_reads() { self.ready_reads.pop_front().map(|read| read.query) } else { None }
    }

    pub fn has_reads(&self) -> bool {
        !self.ready_reads.is_empty() && self.reads_wait.is_none()
    }

    /// Removes and returns the reads that this replica cannot serve.
    pub fn refused_reads(&mut self) -> impl Iterator<Item = Q> {
        self.refused_reads.drain(..).map(|read| read.query)
    }

    /// Proposes, applies, and passes everything to `log` and `store`. What remains in `out` is for the group's clients,
    /// and may be sent at once. Returns the index of the last entry that was proposed.
    ///
    /// # Errors
    /// The replica is damaged, its log cannot be read, or its state cannot be written: the node stops.
    pub fn turn<S: Store<M, Snapshot = C>>(
        &mut self,
        now: Now,
        log: &mut impl Log,
        store: &mut S,
        out: &mut CoreOutput<M, T>,
    ) -> std::result::Result<Option<u64>, S::Error> {
        self.ask_reads();
        let (now_ms, in_flight) =
            (now.mono_us / 1_000, self.core.replica.last_index() > self.core.replica.committed_index());
        let pause_until_us = self.pacing.turn(now.mono_us, !in_flight, std::mem::take(&mut self.core.overlaps));
        self.pause_until_ms =
            pause_until_us.filter(|_| self.core.may_be_paced()).map(|until_us| until_us.div_ceil(1_000));
        self.core.gathers = in_flight && now_ms < self.gather_until_ms || self.pause_until_ms.is_some();
        let mut proposed = self.core.flush(now.wall_ms);
        if proposed.is_some() {
            self.gather_until_ms = now_ms + GATHER_MS_MAX;
            self.pacing.proposed(now.mono_us);
        }
        self.core.turn(now_ms, out)?;
        // A new leader's level must not wait for the next input.
        if !self.core.serves() && self.core.has_batches() {
            proposed = self.core.flush(now.wall_ms);
            self.core.turn(now_ms, out)?;
        }
        if out.restored.is_some() {
            self.transfers.switch(&out.appends, |snapshot| store.switch(snapshot));
            self.flushable_bytes = 0;
        }
        self.spares.sort(&self.core.replica, &mut out.messages, now_ms);
        for peer in log.send(out.messages.drain(..)) {
            self.core.replica.report_unreachable(peer);
        }
        out.appends.drain(..).for_each(|append| log.append(append));
        if out.role.is_some() {
            self.refuse_reads();
        }
        for context in out.reads.drain(..) {
            self.ready_reads.extend(self.asked_reads.remove(&context).unwrap_or_default());
        }
        self.write_when_due(now_ms, store, out)?;
        Ok(proposed)
    }

    /// Whether a turn has more to do than what is [due](Group::due_ms), and to write the state. Many messages and
    /// finished appends lead to nothing.
    pub fn has_work(&self) -> bool {
        self.core.has_work() || !self.new_reads.is_empty() || !self.ready_reads.is_empty()
    }

    /// When the next turn is due even if no input arrives, ms.
    pub fn due_ms(&self) -> Option<u64> {
        let reads = self.reads_wait.map(|(_, asked_ms)| asked_ms + 1);
        let batch = (self.core.gathers && self.core.has_batches()).then(|| self.gather_until_ms());
        [batch, self.spares.due_ms(self.core.replica.committed_index()), reads].into_iter().flatten().min()
    }

    /// Until when batched commands wait at most, as of the last turn, ms.
    pub fn gather_until_ms(&self) -> u64 {
        self.pause_until_ms.unwrap_or(self.gather_until_ms)
    }

    fn ask_reads(&mut self) {
        if self.new_reads.is_empty() {
            return;
        }
        let reads = std::mem::take(&mut self.new_reads);
        match self.core.read() {
            Some(context) => drop(self.asked_reads.insert(context, reads)),
            None => self.refused_reads.extend(reads),
        }
    }

    fn refuse_reads(&mut self) {
        let asked = std::mem::take(&mut self.asked_reads).into_values().flatten();
        self.refused_reads.extend(asked.chain(self.ready_reads.drain(..)));
    }

    /// Writes applied changes if there are many, if they are old, or if a client is about to read them.
    fn write_when_due<S: Store<M, Snapshot = C>>(
        &mut self,
        now_ms: u64,
        store: &mut S,
        out: &CoreOutput<M, T>,
    ) -> std::result::Result<(), S::Error> {
        let GroupConfig { write_bytes, write_ms, .. } = self.config;
        let many = self.core.unwritten_bytes() >= write_bytes || self.core.machine.has_many_changes();
        let reads_since = self.reads_wait.take().map_or(now_ms, |(since_ms, _)| since_ms);
        let reads = !self.ready_reads.is_empty();
        let leads_to_read = |answer: &Answer<M::Reply>| matches!(answer, Answer::Reply(reply) if M::needs_store(reply));
        let wait = reads && now_ms >= reads_since + READS_WAIT_MS
            || out.answers.iter().any(|(_, answer)| leads_to_read(answer));
        if self.core.unwritten_bytes() > write_bytes && !self.core.writes_wait {
            // Memory suffices for only two writes, so the previous one must finish first.
            store.progress(true)?;
        }
        let is_needed = self.ready_reads.iter().any(|read| read.needs_write);
        let progress = match wait || is_needed || many || now_ms >= self.written_ms + write_ms {
            true => self.write(store, wait)?,
            false => store.progress(false)?,
        };
        self.core.writes_wait = progress == Progress::Stalled;
        if !self.core.has_unwritten() {
            self.written_ms = now_ms;
        }
        // Clients must not read state that the store does not have.
        match progress {
            Progress::Done => {}
            Progress::Writing => self.reads_wait = reads.then_some((reads_since, now_ms)),
            Progress::Stalled => self.refused_reads.extend(self.ready_reads.drain(..)),
        }
        Ok(())
    }

    /// Passes applied changes to the store, if it has finished the previous write. [`Progress::Done`]: the store has
    /// everything.
    ///
    /// # Errors
    /// See [`Store::progress`].
    pub fn write<S: Store<M, Snapshot = C>>(
        &mut self,
        store: &mut S,
        wait: bool,
    ) -> std::result::Result<Progress, S::Error> {
        let before = store.progress(wait)?;
        if before == Progress::Done
            && let Some(write) = self.core.take_write()
        {
            self.flushable_bytes += write.log_bytes as u64;
            store.write(write);
            return store.progress(wait);
        }
        Ok(before)
    }

    /// Bytes of log applied since the last flush of the store began.
    pub fn unflushed_bytes(&self) -> u64 {
        self.flushable_bytes + self.core.unwritten_bytes() as u64
    }

    /// The part of [`Group::unflushed_bytes`] that was passed to the store.
    pub fn flushable_bytes(&self) -> u64 {
        self.flushable_bytes
    }

    /// Starts a flush of everything written so far. Returns the bytes of log that it covers.
    pub fn begin_flush(&mut self) -> u64 {
        std::mem::take(&mut self.flushable_bytes)
    }

    /// Truncates the log after a flush. The stored state is durable up to `durable`, and a leader allowed truncation up
    /// to `told`. Returns the position at which the owner should truncate the log on disk, if that is worthwhile.
    pub fn cut(&mut self, durable: u64, told: u64, floors: Floors) -> Option<Position> {
        let own = self.transfers.cut_to(&self.core.replica, floors);
        self.cut_to = own.unwrap_or(self.cut_to);
        let cut_to = own.unwrap_or(told.max(floors.laggards));
        // A snapshot that is being restored is not on disk yet.
        if durable > self.core.replica.applied_index() {
            return None;
        }
        // Entries may be large, so those below the floor go however few they are.
        let (most, first) = (durable.min(cut_to), self.core.replica.first_index());
        let by_size = most.min(floors.laggards);
        let cut = most.saturating_sub(self.config.keep_entries).max(by_size);
        let worth_it = by_size >= first || cut >= first + self.config.cut_entries_min;
        worth_it.then(|| self.core.replica.truncate_to(cut, durable))
    }

    /// Index up to which all replicas may truncate their logs, as last determined by this leader.
    pub fn cut_to(&self) -> u64 {
        self.cut_to
    }

    /// Followers that need a snapshot. The owner sends a snapshot to each, and reports the progress with
    /// [`Group::transfer_progress`].
    pub fn snapshots_wanted(&mut self, now_ms: u64) -> Vec<u64> {
        self.transfers.wanted(&mut self.core.replica, now_ms, self.config.snapshot_pause_ms)
    }

    /// Reports the progress of a follower's snapshot.
    pub fn transfer_progress(&mut self, peer: u64, progress: TransferProgress, now_ms: u64) {
        self.transfers.progress(&mut self.core.replica, peer, progress, now_ms);
    }

    /// Accepts a complete snapshot of a leader's state, which replaces the local state when that leader's snapshot
    /// message arrives. Returns whether the leader may send that message: the snapshot was kept, or this replica has
    /// already applied as much, which the leader will learn from the reply. A snapshot that is not kept is removed.
    pub fn prepare(
        &mut self,
        state: M::State,
        snapshot: C,
        at: Position,
        store: &mut impl Store<M, Snapshot = C>,
        now_ms: u64,
    ) -> bool {
        let needed = at.index > self.core.replica.applied_index();
        let kept = !self.retired && needed && self.core.prepare(state, at);
        let unused = if kept { self.transfers.keep(snapshot, now_ms) } else { Some(snapshot) };
        unused.into_iter().for_each(|snapshot| store.remove(snapshot));
        kept || !self.retired && !needed
    }

    /// Removes a received snapshot whose Raft message did not arrive.
    pub fn tidy_snapshots(&mut self, store: &mut impl Store<M, Snapshot = C>, now_ms: u64) {
        if self.transfers.is_forgotten(now_ms, self.config.snapshot_kept_ms) && self.core.unprepare() {
            self.transfers.take_prepared().into_iter().for_each(|snapshot| store.remove(snapshot));
        }
    }

    /// The term of this leadership, if the owner has not yet read the shard table in it: see [`crate::lifecycle`].
    pub fn needs_table(&self) -> Option<u64> {
        self.core.replica.serving_term().filter(|term| *term > self.table_term)
    }

    /// Reports that the owner has read the shard table since this term began.
    pub fn table_read(&mut self, term: u64) {
        self.table_term = self.table_term.max(term);
    }

    /// Takes a step towards the members in a shard table, if this replica serves and the owner has read the table in
    /// this leadership.
    pub fn reconcile(&mut self, wanted: &Members, version: u64) -> Option<Step> {
        if self.retired || !self.core.serves() || self.needs_table().is_some() {
            return None;
        }
        let step = self.core.replica.reconcile(wanted);
        if step == Some(Step::Done) {
            self.settled = version;
        }
        step
    }

    /// Version of the last shard table whose members this leader has established.
    pub fn settled(&self) -> u64 {
        self.settled
    }

    /// Ignores all further messages, because the replica will be destroyed.
    pub fn retire(&mut self) {
        self.retired = true;
    }

    /// Whether the replica is retired and has no appends left at the log writer.
    pub fn is_gone(&self) -> bool {
        self.retired && self.core.replica.appends_in_flight() == 0
    }

    /// Ends the replica: refuses all reads, and removes all snapshots except the state in use.
    pub fn end(&mut self, store: &mut impl Store<M, Snapshot = C>) {
        self.refuse_reads();
        self.refused_reads.append(&mut self.new_reads);
        self.transfers.take_all().for_each(|snapshot| store.remove(snapshot));
    }
}
