//! A shard's replica on a simulated node: runs turns of [`moso_shard::group`], as the node's reactor does, and checks
//! them.

mod checks;
mod open;
mod picking;
mod reconcile;
mod snapshots;
pub mod steering;

use super::calls::{Answer, Ask, Owed, answer};
use super::log::{Disk, Key, LogWriter};
use super::objects::POOL;
use super::state::Folders;
use super::violation::{Check, Violation};
use super::watch::Watch;
use super::{Env, network, node_of};
use crate::ensure_that;
pub use checks::check_machine;
use checks::{check_digest, check_order};
use moso_proto::TaskState;
use moso_queue::dispatch::filter::WorkerOffer;
use moso_queue::dispatch::query::LeaseQuery;
use moso_queue::dispatch::ready::Popped;
use moso_queue::leader::upstream::{Dependencies, Follower, News};
use moso_queue::records::command::Reply;
use moso_shard::core::{Answer as CoreAnswer, Core, CoreOutput, Rejected};
use moso_shard::group::{Log, Now, Progress};
use moso_shard::jobs::{Jobs, LeaseTo};
use moso_shard::leadership::Leadership;
use moso_shard::limits::UNPERSISTED_MAX;
use moso_shard::{Append, Error, Floors, Message, MessageType};
use rand::RngExt;
use snapshots::Restoring;
use std::collections::BTreeMap;

/// A machine's invariants are all checked once in this many turns that applied entries.
const CHECK_EVERY: u32 = 48;
/// Longest time from taking jobs off the ready index until the request reaches the reactor.
const POPPED_MS: u64 = 4_000;
/// A snapshot in progress may hold back truncation of the leader's log by this many times the limit of a lagging
/// replica.
const SNAPSHOT_PINS: u64 = 4;

/// What a group needs from its node.
pub struct Around<'a> {
    pub env: &'a mut Env,
    pub watch: &'a mut Watch,
    pub disk: &'a mut Disk,
    pub writer: &'a mut LogWriter,
    /// The node and the number of its process.
    pub here: (usize, u32),
    /// The node's monotonic clock, ms.
    pub mono_ms: u64,
    /// The node's wall clock, Unix ms.
    pub wall_ms: u64,
}

/// Messages and appends of a turn, which are checked and passed on after it.
#[derive(Default)]
struct Outgoing {
    messages: Vec<Message>,
    appends: Vec<Append>,
}

impl Log for Outgoing {
    fn send(&mut self, messages: impl Iterator<Item = Message>) -> Vec<u64> {
        self.messages.extend(messages);
        Vec::new()
    }

    fn append(&mut self, append: Append) {
        self.appends.push(append);
    }
}

pub struct Group {
    shard: u16,
    peer: u64,
    raft: moso_shard::group::Group<Jobs, Owed, (Owed, u64, bool), u64>,
    out: CoreOutput<Jobs, Owed>,
    /// Snapshots being sent: when each follower's is given up, on the node's clock.
    sending: BTreeMap<u64, u64>,
    /// A snapshot has replaced the state, and the log is about to restart after it.
    restoring: Option<Restoring>,
    /// The oracle has seen entries up to this index, and they were checked.
    observed: u64,
    /// Term for which the election jitter was drawn.
    jitter_term: Option<u64>,
    leadership: Leadership,
    follower: Follower,
    /// When each peer was last heard from in the current term, true time.
    heard: BTreeMap<u64, u64>,
    /// Since when commands may have been batched without being proposed, true time.
    gathering_ms: Option<u64>,
    /// Jobs taken from the ready index that may not have reached the reactor, with the time.
    popped: BTreeMap<u64, u64>,
    serving: Option<u64>,
    /// Index of the newest membership change that was checked, and when that was, true time.
    members_seen: (u64, u64),
    /// When the members are next reconciled with the target, on the node's clock.
    reconcile_ms: u64,
    flush_ms: u64,
    flushing: bool,
    /// Every replica has the log on disk up to this index, according to a leader.
    matched: u64,
}

impl Group {
    pub fn core(&self) -> &Core<Jobs, Owed> {
        self.raft.core_ref()
    }

    pub fn key(&self) -> Key {
        (self.shard, self.peer)
    }

    fn applied(&self) -> u64 {
        self.core().replica_ref().applied_index()
    }

    fn note(&self, around: &mut Around<'_>, text: std::fmt::Arguments<'_>) {
        around.env.note(format!("node {} shard {} {text}", around.here.0, self.shard));
    }

    /// An append of the replica `key` is on disk.
    pub fn persisted(&mut self, around: &mut Around<'_>, folders: &mut Folders, key: Key, number: u64) -> Check {
        if key != self.key() {
            return Ok(());
        }
        self.raft.persisted(number, folders);
        self.restoring = self.restoring.filter(|restoring| restoring.number > number);
        self.check_log(around.disk)
    }

    /// Retires the replica. Returns whether it has no work in progress.
    pub fn retire(&mut self) -> bool {
        self.raft.retire();
        self.raft.is_gone()
    }

    /// Handles a message from another replica.
    pub fn step(&mut self, around: &mut Around<'_>, message: Message) -> Check {
        let (kind, from, term) = (message.get_msg_type(), message.from, message.term);
        let text = format!(
            "{kind:?} from {from:x}: term {term}, index {}, {} entries, commit {}, reject {}",
            message.index,
            message.entries.len(),
            message.commit,
            message.reject
        );
        match self.raft.step(message) {
            Ok(()) if matches!(kind, MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse) => {
                around.env.detail(format!("node {} shard {} takes {text}", around.here.0, self.shard));
            }
            Ok(()) => self.note(around, format_args!("takes {text}")),
            Err(error @ Error::Damaged { .. }) => {
                ensure_that!("L6 nothing acknowledged was lost", false, "{error}");
            }
            Err(_) => {
                around.env.cover.count("raft: messages refused");
                self.note(around, format_args!("refuses {text}"));
            }
        }
        let answers = matches!(kind, MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse);
        if answers && term == self.core().replica_ref().term() {
            self.heard.insert(from, around.env.now_ms);
        }
        Ok(())
    }

    /// Prepares a request, as a node's thread does before it reaches the reactor: takes jobs for a lease.
    pub fn prepare(&mut self, env: &mut Env, ask: &Ask) -> Result<Vec<Popped>, Violation> {
        let (Ask::Lease { queue, max, cores, .. }, Some(index)) = (ask, self.core().index()) else {
            return Ok(Vec::new());
        };
        let offer = WorkerOffer { cores: *cores, ..WorkerOffer::default() };
        let query = LeaseQuery { queue: *queue, max: *max as u32, offer, ..LeaseQuery::default() };
        let (by_age, machine) = (env.once_in(10), self.core().state());
        let popped = picking::pick(index, &query, by_age, machine.now_ms(), env.rng.random());
        if !by_age && env.once_in(4) {
            env.cover.count("orders checked");
            check_order(machine, &[*queue, POOL], &query.offer, &popped, &self.popped)?;
        }
        self.popped.retain(|_, ms| *ms + POPPED_MS > env.now_ms);
        self.popped.extend(popped.iter().map(|popped| (popped.seq, env.now_ms)));
        Ok(popped)
    }

    /// Handles a prepared request.
    pub fn take(&mut self, around: &mut Around<'_>, owed: Owed, ask: Ask, popped: &[Popped]) -> Check {
        let core = self.raft.core();
        let refused = match ask {
            Ask::Command(bytes) => core.command(&bytes, owed).err(),
            Ask::Lease { session, worker, ttl_ms, queue, request, .. } => {
                match core.lease(popped, &LeaseTo { session, worker: &worker, ttl_ms, request, queue }, owed) {
                    Ok(owed) => {
                        let none = Answer::Reply(Reply::Leased(Vec::new()));
                        owed.into_iter().for_each(|owed| answer(around.env, around.here.0, owed, none.clone()));
                        None
                    }
                    Err(refused) => Some(refused),
                }
            }
            Ask::Beat { session, beats, settled } => return self.beat(around, owed, session, &beats, settled),
            Ask::Read => {
                match around.watch.oracle(self.shard).answered {
                    answered if answered.is_multiple_of(2) => self.raft.read((owed, answered, true)),
                    answered => self.raft.peek((owed, answered, false)),
                }
                None
            }
        };
        if let Some((rejected, owed)) = refused {
            let busy = rejected == Rejected::Busy;
            around.env.cover.count_n("requests shed", busy.into());
            answer(around.env, around.here.0, owed, if busy { Answer::Busy } else { self.not_leader() });
        }
        Ok(())
    }

    fn beat(
        &mut self,
        around: &mut Around<'_>,
        owed: Owed,
        session: u64,
        beats: &[(u64, u32, u8)],
        settled: Option<u32>,
    ) -> Check {
        let Around { env, watch, here: (node, _), mono_ms, .. } = around;
        let Some(beaten) = self.raft.core().heartbeat(session, beats, settled, *mono_ms) else {
            answer(env, *node, owed, self.not_leader());
            return Ok(());
        };
        let term = self.core().replica_ref().term();
        watch.check_sure(env, self.shard, term)?;
        let awake_ms = watch.leaderships.awake_ms(*node, env.now_ms);
        let oracle = watch.oracles.get_mut(&self.shard).expect("shards are fixed");
        for &(seq, attempt, _) in beats {
            if beaten.lost.contains(&seq) {
                oracle.check_lost(env, &watch.leaderships, term, session, (seq, attempt))?;
            } else {
                env.cover.count("heartbeats acknowledged");
                oracle.heard((seq, attempt), term, awake_ms);
            }
        }
        answer(env, *node, owed, Answer::Beaten(beaten));
        Ok(())
    }

    fn not_leader(&self) -> Answer {
        Answer::NotLeader(self.core().replica_ref().leader().map(node_of))
    }

    /// A Raft tick, and periodic work.
    pub fn tick(&mut self, around: &mut Around<'_>, folders: &mut Folders) -> Check {
        let term = self.core().replica_ref().term();
        if self.jitter_term != Some(term) || around.env.once_in(100) {
            self.jitter_term = Some(term);
            let jitter = around.env.rng.random_range(0..around.env.plan.election_ticks);
            self.raft.core().replica().set_election_jitter(Some(jitter));
        }
        if around.env.once_in(5) {
            // A real node does this outside the reactor, so it may be late.
            self.follow_upstream(around)?;
        }
        self.raft.core().tick(around.mono_ms, around.wall_ms);
        self.steer(around)?;
        self.reconcile(around);
        self.raft.tidy_snapshots(folders, around.mono_ms);
        self.send_snapshots(around, folders)?;
        if around.mono_ms >= self.flush_ms && !self.flushing && self.applied() > 0 {
            self.flush_state(around, folders);
        }
        Ok(())
    }

    fn follow_upstream(&mut self, around: &mut Around<'_>) -> Check {
        let dependencies = Dependencies { shard: self.shard, waits: self.raft.core().waits(), readers: Vec::new() };
        for news in crate::workflows::follow(&mut self.follower, dependencies, around.watch) {
            let News::Seen(waits) = news else { continue };
            for wait in waits.iter().filter(|wait| wait.is_met) {
                let end = around.watch.end_of(wait.after);
                let is_met = end == Some(TaskState::Done) || wait.any && end.is_some();
                ensure_that!("a task starts after those that it waits for", is_met, "{wait:?} after {end:?}");
            }
            around.env.cover.count_n("tasks that waited for others", waits.len() as u64);
            self.raft.core().met(waits);
        }
        Ok(())
    }

    fn flush_state(&mut self, around: &mut Around<'_>, folders: &mut Folders) {
        self.flushing = true;
        self.write_out(folders);
        self.raft.begin_flush();
        self.flush_ms = around.mono_ms + around.env.within(around.env.plan.flush_ms);
        let (folder, upto, delay_ms) =
            ((self.peer, folders.used), folders.store().applied(), around.env.within((1, 400)));
        around.env.tell_self(delay_ms, around.here, self.shard, move |group, around, folders| {
            if (group.peer, folders.used) == folder {
                group.flushed(around, folders.store().flush(upto));
            }
            Ok(())
        });
    }

    /// A flush has finished: truncates the log. A leader tells the other replicas how far they may do so.
    fn flushed(&mut self, around: &mut Around<'_>, durable: u64) {
        self.flushing = false;
        let pin = around.env.plan.pin_entries;
        let copies = durable.saturating_sub(pin.saturating_mul(SNAPSHOT_PINS));
        let floors = Floors { laggards: durable.saturating_sub(pin), transfers: copies };
        let matched = self.core().replica_ref().matched_by_all();
        if let Some(at) = self.raft.cut(durable, self.matched, floors) {
            around.disk.truncate(self.key(), at);
            around.env.cover.count("logs cut");
            if matched.is_some_and(|matched| at.index > matched) {
                around.env.cover.count("logs cut beyond a laggard");
            }
            self.note(around, format_args!("cuts its log at {}, its state is on disk to {durable}", at.index));
        }
        if matched.is_some() {
            let (cut_to, node) = (self.raft.cut_to(), around.here.0);
            for to in around.env.net.others(node) {
                if let Some(delay_ms) =
                    network::client_delay(around.env, to).filter(|_| around.env.net.passes(node, to))
                {
                    around.env.tell(delay_ms, to, self.shard, move |group, _, _| {
                        group.matched = group.matched.max(cut_to);
                        Ok(())
                    });
                }
            }
        }
    }

    /// Transfers the leadership to another node.
    pub fn transfer(&mut self, to: usize) -> bool {
        self.members_on(to).into_iter().any(|peer| self.raft.core().replica().transfer_leader(peer).is_ok())
    }

    fn members_on(&self, node: usize) -> Vec<u64> {
        let state = self.core().replica_ref().conf_state();
        let all = state.voters.iter().chain(&state.learners).chain(&state.voters_outgoing).copied();
        all.filter(|peer| node_of(*peer) == node).collect()
    }

    /// Reports that messages to a node are lost.
    pub fn report_unreachable(&mut self, node: usize) {
        for peer in self.members_on(node) {
            self.raft.core().replica().report_unreachable(peer);
        }
    }

    /// Runs one turn and checks it.
    pub fn turn(&mut self, around: &mut Around<'_>, folders: &mut Folders) -> Check {
        let replica = self.core().replica_ref();
        let in_flight = replica.last_index() > replica.committed_index();
        let gathers = in_flight && around.mono_ms < self.raft.gather_until_ms();
        let waits = gathers || replica.appends_in_flight() >= UNPERSISTED_MAX || replica.is_transferring();
        if waits {
            self.gathering_ms.get_or_insert(around.env.now_ms);
        }
        let writes = around.env.once_in(around.env.plan.write_every);
        self.raft.config.write_bytes = if writes { self.core().unwritten_bytes() } else { usize::MAX };
        folders.slow = !around.env.calm && around.env.once_in(2);
        folders.full = !around.env.calm && around.env.once_in(100);
        let (mut out, mut sent) = (std::mem::take(&mut self.out), Outgoing::default());
        let now = Now { mono_us: around.mono_ms * 1_000, wall_ms: around.wall_ms };
        let is_needless = !self.raft.has_work() && self.raft.due_ms().is_none_or(|due_ms| due_ms > around.mono_ms);
        let before = (self.core().serves(), self.core().replica_ref().applied_index());
        let turned = self.raft.turn(now, &mut sent, folders, &mut out);
        let is_same = before == (self.core().serves(), self.core().replica_ref().applied_index()) && out.role.is_none();
        let is_silent = sent.messages.is_empty() && sent.appends.is_empty() && out.answers.is_empty();
        ensure_that!("a node may leave out a turn without work", !is_needless || is_same && is_silent, "it had some");
        folders.full = false;
        let early = self.raft.has_reads() && folders.write.is_some();
        ensure_that!("reads find everything in the store", !early, "a read is served during a write");
        turned.map_err(|error| Violation { invariant: "replica goes on", detail: error.to_string() })?;
        self.check_role(around)?;
        for message in sent.messages {
            if message.get_msg_type() == MessageType::MsgTimeoutNow {
                around.watch.disturbed_ms = around.env.now_ms;
            }
            around.disk.check_promise(self.key(), &message)?;
            network::send(around.env, around.here.0, self.shard, &message)?;
        }
        if let Some(at) = out.restored.take() {
            self.restored(around, at)?;
        }
        for append in sent.appends {
            self.check_append(around, &append)?;
            if let Some(at) = append.restart {
                self.restoring = Some(Restoring { number: append.number, at });
            }
            around.writer.hand(around.env, around.disk, around.here, self.key(), append);
        }
        if !waits {
            self.gathering_ms = None;
        }
        self.check_applied(around)?;
        if around.env.once_in(200) {
            // RocksDB also flushes by itself when its memtable is full: any prefix may become durable.
            let most = folders.store().batches() as u64;
            folders.store().flush_oldest(around.env.within((0, most)) as usize);
        }
        self.answer(around, &mut out)?;
        self.out = out;
        Ok(())
    }

    /// Answers clients. A read sees everything that any client was told before the read was requested.
    fn answer(&mut self, around: &mut Around<'_>, out: &mut CoreOutput<Jobs, Owed>) -> Check {
        let (node, applied, not_leader) = (around.here.0, self.applied(), self.not_leader());
        for (owed, reply) in out.answers.drain(..) {
            let reply = match reply {
                CoreAnswer::Unknown => Answer::Unknown,
                CoreAnswer::Reply(reply) => {
                    let answered = &mut around.watch.oracle_mut(self.shard).answered;
                    *answered = applied.max(*answered);
                    Answer::Reply(reply)
                }
            };
            answer(around.env, node, owed, reply);
        }
        for (owed, ..) in self.raft.refused_reads() {
            answer(around.env, node, owed, not_leader.clone());
        }
        while let Some((owed, answered, needs_write)) = self.raft.next_read() {
            let sees = applied >= answered;
            ensure_that!("reads see what was acknowledged", sees, "a read at {applied} after an answer at {answered}");
            let written = !needs_write || !self.core().has_unwritten();
            ensure_that!("reads find everything in the store", written, "a read is served before {applied} is written");
            around.env.cover.count("reads served");
            answer(around.env, node, owed, Answer::Read);
        }
        out.role = None;
        out.events.signals.clear();
        out.events.ready.clear();
        Ok(())
    }

    /// Writes applied changes to the store.
    pub fn write_out(&mut self, folders: &mut Folders) {
        assert!(self.raft.write(folders, true).is_ok_and(|progress| progress == Progress::Done), "this disk has space");
    }
}
