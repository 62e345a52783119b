//! One replica of a shard's Raft group.

mod damage;
mod election;
mod handover;
mod snapshot;
mod status;

pub use self::damage::Stale;
use crate::config::ReplicaConfig;
use crate::error::{Error, Result};
use crate::inbound;
use crate::limits::{ENTRY_BYTES_MAX, READS_PENDING_MAX};
use crate::members::{self, Members, Step};
use crate::output::{Append, Committed, Output, Payload, Position, Read, Role, split_appends};
use crate::storage::{BOOTSTRAP, Durable, LogReader, Storage, decode_change};
use bytes::Bytes;
use election::Election;
use handover::Heir;
use raft::eraftpb::{ConfChangeType, ConfChangeV2, Entry, EntryType, HardState, Message, MessageType};
use raft::{RawNode, ReadState, StateRole};
use snapshot::Restoring;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// One replica of a shard's Raft group.
///
/// The owner feeds it through [`step`](Replica::step), [`tick`](Replica::tick), [`propose`](Replica::propose) and
/// [`persisted`](Replica::persisted), and takes [`Output`]s after each turn until there are none. It never blocks,
/// unless the [`LogReader`] does.
pub struct Replica {
    config: ReplicaConfig,
    raw: RawNode<Storage>,
    /// The role last reported to the owner.
    role: Role,
    /// Numbers of the appends that were handed out but not reported persisted, in ascending order.
    in_flight: VecDeque<u64>,
    /// Number of the last Ready taken from raft.
    last_number: u64,
    /// Number of the last append that replaced entries.
    replacing_number: u64,
    /// Number of the last append that changed term or vote.
    promising_number: u64,
    /// Index up to which committed entries were handed out.
    handed_out: u64,
    /// The hard state last passed to the log writer.
    hard_state: HardState,
    /// End of the log when the members last changed, or when this leader first checked them. Later entries come from a
    /// leader that knew the change was committed, and followers write that commit index together with them.
    members_until: u64,
    /// Term of that leadership.
    members_term: u64,
    /// Position of the snapshot that the owner has received and prepared.
    expected: Option<Position>,
    /// A snapshot that is being written to the log.
    restoring: Option<Restoring>,
    election: Election,
    heir: Option<Heir>,
    /// See [`Replica::set_unfit`].
    unfit: BTreeSet<u64>,
    /// A leader's request to campaign, which arrived while entries waited to be persisted or applied.
    campaign_request: Option<Message>,
    /// Ticks since each follower was sent a snapshot that it has not answered.
    answer_ticks: BTreeMap<u64, u32>,
    /// The replica has lost entries, and is stale until it has committed one of a later term.
    stale: Option<Stale>,
    /// The replica has no state, and applies nothing.
    is_witness: bool,
    /// See [`Replica::set_out_of_space`].
    is_out_of_space: bool,
}

impl Replica {
    /// Opens a replica from its data on disk. At the first start, that is [`Durable::bootstrap`] for bootstrap
    /// replicas. A replica that joins later has nothing, not even members.
    ///
    /// # Errors
    /// `Config` if the settings or the configuration are wrong; `Damaged` if the data on disk is inconsistent, in which
    /// case the replica must not be opened again under this id; `LogRead` if the log cannot be read.
    pub fn open(config: ReplicaConfig, durable: Durable, reader: Box<dyn LogReader>) -> Result<Replica> {
        config.validate()?;
        let members = &durable.conf_state;
        let named = [&members.voters, &members.learners, &members.voters_outgoing];
        // A later configuration may lack the replica: it learns of its removal from its log or its owner.
        let bootstrap = durable.applied <= BOOTSTRAP.index && named.iter().any(|ids| !ids.is_empty());
        if bootstrap && !named.iter().any(|ids| ids.contains(&config.peer)) {
            let reason = format!("replica {} is not in the configuration", config.peer);
            return Err(Error::Config { shard: config.shard, reason });
        }
        let applied = durable.applied;
        let storage = Storage::open(&config, durable, reader)?;
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&config.raft(applied), storage, &logger)
            .map_err(|error| Error::Config { shard: config.shard, reason: error.to_string() })?;
        let hard_state = raw.raft.hard_state();
        Ok(Replica {
            role: Role::Follower { term: hard_state.term, leader: None },
            in_flight: VecDeque::new(),
            last_number: 0,
            replacing_number: 0,
            promising_number: 0,
            handed_out: applied,
            hard_state,
            members_until: 0,
            members_term: 0,
            expected: None,
            restoring: None,
            election: Election::default(),
            heir: None,
            unfit: BTreeSet::new(),
            campaign_request: None,
            answer_ticks: BTreeMap::new(),
            stale: None,
            is_witness: false,
            is_out_of_space: false,
            config,
            raw,
        })
    }

    /// Runs one tick. If several are due, the owner must first drain its inbox, and then run only one: ticks must not
    /// overtake heartbeats waiting there.
    pub fn tick(&mut self) {
        self.time_out_snapshots();
        self.time_out_heir();
        self.tick_raft();
    }

    /// Makes the next tick send heartbeats if this replica leads, so that they share frames with those of other groups.
    pub fn advance_heartbeat(&mut self) {
        while self.raw.raft.state == StateRole::Leader && !self.is_heartbeat_due() {
            // Only a tick moves raft's heartbeat timer. It must not count towards the check of the quorum.
            let elapsed = std::mem::take(&mut self.raw.raft.election_elapsed);
            self.raw.tick();
            self.raw.raft.election_elapsed = elapsed;
        }
    }

    /// Handles a message from a peer.
    ///
    /// # Errors
    /// `Refused` if no replica would send it; it is dropped. `Damaged` if a leader relies on entries that this replica
    /// no longer has: acknowledged entries were lost, and it must [relearn](Self::relearn) them. Neither changes anything.
    pub fn step(&mut self, message: Message) -> Result<()> {
        inbound::check(&self.raw.raft, &message)?;
        self.follow_candidacy();
        match message.get_msg_type() {
            MessageType::MsgTimeoutNow if self.is_behind() => {
                // Keep the request until this replica has caught up: if it were lost, the leader would wait for an
                // election timeout.
                self.campaign_request = Some(message);
                return Ok(());
            }
            MessageType::MsgAppend if self.is_joining() && message.index == 0 => {
                return Err(Error::Refused("a new replica must receive a snapshot before any log entries"));
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote if !self.may_vote_on(&message) => {
                return Ok(());
            }
            MessageType::MsgRequestPreVote if self.awaits_election() => return Ok(()),
            MessageType::MsgRequestPreVote => self.note_rival(&message),
            MessageType::MsgRequestPreVoteResponse if !message.reject && !self.counts_pre_vote(&message) => {
                return Ok(());
            }
            MessageType::MsgRequestVoteResponse if !message.reject => self.note_vote(&message),
            MessageType::MsgAppend if self.is_out_of_space && !message.entries.is_empty() => return Ok(()),
            MessageType::MsgSnapshot => self.check_expected(&message)?,
            _ => {}
        }
        let from = message.from;
        self.raw.step(message).map_err(|_| Error::Refused("raft rejected the message"))?;
        self.hear(from);
        Ok(())
    }

    /// Proposes a command. Returns the position that it will have if it is committed: compare index and term when that
    /// index is applied. Only a leader can propose; nothing is forwarded.
    ///
    /// # Errors
    /// `NotLeader`; `EntrySize`; `Busy` while too much is uncommitted or the leadership is being transferred.
    pub fn propose(&mut self, command: Bytes) -> Result<Position> {
        if command.is_empty() || command.len() > ENTRY_BYTES_MAX {
            return Err(Error::EntrySize { bytes: command.len(), max: ENTRY_BYTES_MAX });
        }
        self.propose_entry(command)
    }

    /// Proposes an entry that every replica writes and none applies.
    pub(crate) fn propose_empty(&mut self) -> Result<Position> {
        self.propose_entry(Bytes::new())
    }

    fn propose_entry(&mut self, data: Bytes) -> Result<Position> {
        self.check_may_propose()?;
        let mut message = Message { from: self.config.peer, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(vec![Entry { data, ..Entry::default() }].into());
        self.raw.raft.step(message).map_err(|_| self.busy("too much data is waiting to be committed"))?;
        Ok(self.last_proposed())
    }

    /// Proposes a change of the group's members, which is returned as [`Payload::Configuration`] once committed.
    ///
    /// # Errors
    /// Like [`propose`](Replica::propose); `Busy` also while an earlier change is not applied; `Refused` if it would
    /// remove this replica or make it a learner: a leader must transfer its leadership first.
    pub fn propose_change(&mut self, change: ConfChangeV2) -> Result<Position> {
        self.check_may_propose()?;
        if self.raw.raft.has_pending_conf() {
            // raft would silently propose an empty entry instead.
            return Err(self.busy("an earlier configuration change has not been applied yet"));
        }
        let own = |single: &raft::eraftpb::ConfChangeSingle| {
            single.node_id == self.config.peer && single.get_change_type() != ConfChangeType::AddNode
        };
        if change.changes.iter().any(own) {
            return Err(Error::Refused("a leader cannot remove itself"));
        }
        self.raw.propose_conf_change(Vec::new(), change).map_err(|_| self.busy("raft rejected the change"))?;
        Ok(self.last_proposed())
    }

    /// Takes the next step towards these members, if this replica leads: a change, or a transfer of the leadership. The
    /// owner calls this periodically until it returns [`Step::Done`]. Then a majority of the members has the change on
    /// disk as committed, and removed replicas are not needed, even if all members restart.
    ///
    /// Followers write a commit index only together with later entries. So this proposes an empty entry after the last
    /// change if nothing else follows. Otherwise restarted members would be in the earlier configuration, and wait for
    /// votes from removed replicas.
    pub fn reconcile(&mut self, wanted: &Members) -> Option<Step> {
        let term = self.serving_term()?;
        if std::mem::replace(&mut self.members_term, term) != term {
            self.members_until = self.last_index();
        }
        let step = members::next(self.config.peer, &self.conf_state(), wanted, &self.unfit, &self.progress());
        // It was proposed for other members, before the move was cancelled.
        if step == Step::Done && self.raw.raft.has_pending_conf() {
            return Some(Step::Wait("an earlier change has not been applied yet"));
        }
        if step == Step::Done && self.committed_index() <= self.members_until {
            if self.last_index() <= self.members_until {
                drop(self.propose_empty());
            }
            return Some(Step::Wait("the change has not yet been persisted by a majority of replicas"));
        }
        // If this is refused, for example because an earlier change is in progress, the next call tries again.
        match &step {
            Step::Change(change) => drop(self.propose_change(change.clone())),
            Step::GiveAway(peer) => drop(self.transfer_leader(*peer)),
            Step::Done | Step::Wait(_) => {}
        }
        Some(step)
    }

    /// Asks a quorum whether this replica still leads. The reply is a [`Read`] with `context`, which must differ from
    /// those still waiting. There is no reply if the leadership or messages are lost: the owner retries with a new
    /// context. One call can serve all reads of a turn.
    ///
    /// # Errors
    /// `NotLeader`; `Busy` before the leader's first entry is committed, or while too many wait.
    pub fn read_index(&mut self, context: u64) -> Result<()> {
        self.check_leads()?;
        if !self.raw.raft.commit_to_current_term() {
            return Err(self.busy("the new leader has not committed its first log entry yet"));
        }
        if self.raw.raft.pending_read_count() >= READS_PENDING_MAX {
            return Err(self.busy("too many reads are waiting for a quorum"));
        }
        self.raw.read_index(context.to_be_bytes().to_vec());
        Ok(())
    }

    /// Makes this replica, whenever it leads, announce each commit at once instead of with the next entry or heartbeat.
    pub fn broadcast_commits(&mut self) {
        self.raw.raft.skip_bcast_commit(false);
    }

    /// Reports that a message to `peer` was dropped, so that Raft resends its appends.
    pub fn report_unreachable(&mut self, peer: u64) {
        self.raw.report_unreachable(peer);
    }

    /// Whether [`Replica::take_output`] has anything to return.
    pub(crate) fn has_output(&self) -> bool {
        self.raw.has_ready() || self.check_log().is_err()
    }

    /// The owner's work since the last call. The owner calls this until it returns `None`, and processes every output
    /// in order.
    ///
    /// # Errors
    /// `LogRead` if the log could not be read, `Damaged` if it has an unreadable configuration change. Both are final:
    /// nothing may be sent or written for this replica afterwards.
    pub fn take_output(&mut self) -> Result<Option<Output>> {
        self.check_log()?;
        if !self.raw.has_ready() {
            return Ok(None);
        }
        let mut ready = self.raw.ready();
        self.check_log()?;
        self.last_number = ready.number();
        let mut output = Output { messages: self.sendable(ready.take_messages()), ..Output::default() };
        let after_write = self.sendable(ready.take_persisted_messages());
        self.take_restore(ready.snapshot(), &mut output);
        // The storage needs the entries before raft drops them.
        let entries = ready.take_entries();
        if let Some(first) = entries.first() {
            let storage = self.raw.mut_store();
            if first.index <= storage.last().index {
                self.replacing_number = self.last_number;
            }
            storage.append(&entries);
        }
        output.reads = ready.take_read_states().iter().filter_map(read_of).collect();
        let committed = ready.take_committed_entries();
        self.raw.advance_append_async(ready);

        self.hand_append(entries, after_write, &mut output);
        self.hand_committed(committed, &mut output)?;
        output.role_change = self.take_role_change();
        Ok(Some(output))
    }

    /// Reports that the append with this number, and all before it, are on disk.
    ///
    /// # Panics
    /// If no append with this number was handed out.
    pub fn persisted(&mut self, number: u64) {
        assert!(number <= self.last_number, "append {number} was never handed out");
        while self.in_flight.front().is_some_and(|first| *first <= number) {
            self.in_flight.pop_front();
        }
        self.election.silent_ticks = 0;
        self.report_persisted();
        self.campaign_if_requested();
    }

    /// Reports that committed entries are applied up to `index`.
    ///
    /// # Panics
    /// If `index` is below the last one reported, or above what was handed out.
    pub fn applied(&mut self, index: u64) {
        assert!(
            (self.applied_index()..=self.handed_out).contains(&index),
            "{index} cannot be applied after {}: {} was handed out",
            self.applied_index(),
            self.handed_out
        );
        self.raw.advance_apply_to(index);
        self.shrink_cache();
        self.campaign_if_requested();
    }

    /// Drops the log up to `index`. The owner then truncates it on disk at the returned position. A peer that needs
    /// truncated entries gets a snapshot.
    ///
    /// # Panics
    /// If `index` is above `durable_applied`, the applied index of the state on disk, or if that is above the current
    /// applied index.
    pub fn truncate_to(&mut self, index: u64, durable_applied: u64) -> Position {
        assert!(index <= durable_applied, "the log is needed to restore the state after {durable_applied}");
        assert!(durable_applied <= self.applied_index(), "more is durable than was applied");
        if index > self.raw.store().truncated().index {
            self.raw.mut_store().truncate_to(index);
        }
        self.raw.store().truncated()
    }

    fn check_leads(&self) -> Result<()> {
        if self.raw.raft.state != StateRole::Leader {
            return Err(Error::NotLeader { shard: self.config.shard, leader: self.leader() });
        }
        Ok(())
    }

    fn check_may_propose(&self) -> Result<()> {
        self.check_leads()?;
        if self.is_transferring() { Err(self.busy("the leadership is being transferred")) } else { Ok(()) }
    }

    fn check_log(&self) -> Result<()> {
        match self.raw.store().failed() {
            Some(source) => Err(Error::LogRead { shard: self.config.shard, source }),
            None => Ok(()),
        }
    }

    fn busy(&self, reason: &'static str) -> Error {
        Error::Busy { shard: self.config.shard, reason }
    }

    fn last_proposed(&self) -> Position {
        let position = Position { term: self.term(), index: self.last_index() };
        debug_assert_eq!(self.raw.raft.raft_log.term(position.index), Ok(position.term));
        position
    }

    /// Decides which part of a Ready must be written, and how long its messages must wait.
    ///
    /// A commit index alone is not written: it need not be durable, and is written with the next entries.
    ///
    /// raft lets a leader send messages at once, because the votes that elected it are on disk. A single voter needs no
    /// other vote, so its messages wait: otherwise a crash would let it lead the same term again with different
    /// entries.
    fn hand_append(&mut self, entries: Vec<Entry>, mut after_write: Vec<Message>, output: &mut Output) {
        let hard_state = self.raw.raft.hard_state();
        let promised = hard_state.term != self.hard_state.term || hard_state.vote != self.hard_state.vote;
        let writes = promised || !entries.is_empty() || output.restore.is_some();
        if promised {
            self.promising_number = self.last_number;
        }
        if self.is_promising() {
            after_write.splice(0..0, output.messages.drain(..));
        } else {
            self.send_early(&mut after_write, &mut output.messages);
        }
        if !writes && self.is_out_of_space && self.in_flight.len() >= crate::limits::UNPERSISTED_MAX {
            // The log may wait for space for days. Raft repeats these messages.
            after_write.clear();
        }
        let waits = !self.in_flight.is_empty() && !after_write.is_empty();
        if !writes && !waits {
            output.messages.append(&mut after_write);
            self.report_persisted();
            return;
        }
        let hard_state = (writes && hard_state != self.hard_state).then_some(hard_state);
        if let Some(hard_state) = &hard_state {
            self.hard_state = hard_state.clone();
        }
        self.in_flight.push_back(self.last_number);
        let restart = output.restore;
        output.append = Some(Append { number: self.last_number, restart, entries, hard_state, messages: after_write });
    }

    /// Raft's messages as they are sent.
    fn sendable(&self, mut messages: Vec<Message>) -> Vec<Message> {
        let is_beat = |message: &Message| message.get_msg_type() == MessageType::MsgHeartbeat;
        for at in (0..messages.len()).rev() {
            self.align(&mut messages[at]);
            let (message, later) = (&messages[at], &messages[at + 1..]);
            // A heartbeat asks for everything that earlier ones did.
            if is_beat(message) && later.iter().any(|later| is_beat(later) && later.to == message.to) {
                messages.remove(at);
            }
        }
        split_appends(messages, self.config.append_bytes_max)
    }

    /// Corrects the position of an append to the one before its entries.
    ///
    /// raft merges entries into an earlier append of the same turn to the same peer. If that one was empty it keeps its
    /// position, although the peer may have requested earlier entries since. If the term at the correct position is
    /// unknown, the entries are dropped, and the peer requests them again.
    fn align(&self, message: &mut Message) {
        let before = message.entries.first().map(|first| first.index - 1);
        let append = message.get_msg_type() == MessageType::MsgAppend;
        let Some(index) = before.filter(|index| append && *index != message.index) else { return };
        match self.raw.raft.raft_log.term(index) {
            Ok(log_term) if log_term <= message.term => (message.index, message.log_term) = (index, log_term),
            _ => drop(message.take_entries()),
        }
    }

    /// Tells raft up to where the log is on disk: up to the first append in flight.
    ///
    /// raft considers an entry persisted once an entry with the same index and term was, even if it was replaced and
    /// appended again in the meantime. So while an append that replaces entries is in flight, earlier ones are not
    /// reported.
    fn report_persisted(&mut self) {
        let number = self.in_flight.front().map_or(self.last_number, |first| first - 1);
        if number >= self.replacing_number {
            self.raw.on_persist_ready(number);
            self.finish_restore(number);
            self.shrink_cache();
        }
    }

    /// Changes [`ReplicaConfig::cache_bytes_max`].
    pub fn set_cache_bytes(&mut self, bytes: usize) {
        if self.raw.mut_store().set_cache_bytes(bytes) {
            self.shrink_cache();
        }
    }

    fn shrink_cache(&mut self) {
        let index = self.persisted_index().min(self.applied_index());
        let matched = self.raw.raft.prs().iter().map(|(_, progress)| progress.matched).min();
        let replicated = if self.leads() { matched.unwrap_or(0) } else { index };
        self.raw.mut_store().shrink_cache_to(index, replicated);
    }

    fn hand_committed(&mut self, entries: Vec<Entry>, output: &mut Output) -> Result<()> {
        for entry in entries {
            let position = Position { term: entry.term, index: entry.index };
            self.handed_out = position.index;
            let payload = match entry.get_entry_type() {
                _ if self.is_witness => None,
                EntryType::EntryNormal if entry.data.is_empty() => None,
                EntryType::EntryNormal => Some(Payload::Command(entry.data)),
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => self.change_members(&entry)?,
            };
            output.committed.extend(payload.map(|payload| Committed { position, payload }));
        }
        // A snapshot counts as applied once it is on disk.
        output.committed_to = if self.restoring.is_some() { self.applied_index() } else { self.handed_out };
        Ok(())
    }

    /// Applies a committed change of the members. If the configuration does not allow it, it has no effect on any
    /// replica.
    fn change_members(&mut self, entry: &Entry) -> Result<Option<Payload>> {
        let change = decode_change(entry).ok_or_else(|| Error::Damaged {
            shard: self.config.shard,
            peer: self.config.peer,
            reason: format!("the configuration change at {} cannot be read", entry.index),
        })?;
        let Ok(conf_state) = self.raw.apply_conf_change(&change) else {
            return Ok(None);
        };
        self.members_until = self.last_index();
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Leader && raft.prs().get(raft.id).is_none() {
            // raft lets a removed leader continue, and panics when its next entry is persisted.
            let term = raft.term;
            raft.become_follower(term, raft::INVALID_ID);
        }
        Ok(Some(Payload::Configuration(Box::new(conf_state))))
    }

    fn take_role_change(&mut self) -> Option<Role> {
        let role = self.role();
        (role != std::mem::replace(&mut self.role, role)).then_some(role)
    }
}

fn read_of(state: &ReadState) -> Option<Read> {
    let context = state.request_ctx.as_slice().try_into().ok()?;
    Some(Read { context: u64::from_be_bytes(context), index: state.index })
}
