//! A replica on its reactor: runs turns of [`moso_shard::group`] with this node's log, store, clients and shared state.

mod attempts;
mod giving;
pub mod jobs;
mod jumps;
mod leased;
pub mod objects;
pub mod outcomes;
mod replication;
mod rules;
mod stages;
mod store;
mod waking;

use self::store::GroupStore;
pub use self::store::{META_RECORD, Records, put, remove};
use crate::local_shards::log_writer::{LogTask, LogWriter};
use crate::local_shards::outbound::Outbound;
use crate::local_shards::snapshot::{Loaded, Prepared};
use crate::local_shards::state_writer::{StateWrite, StateWriter};
use crate::net::peer::Peers;
use crate::shared_state::request::{ConfirmedState, Query, Requested};
use crate::shared_state::{Counters, NodeState};
use moso_base::clock::{Clock, MONO_START_MS, Reading};
use moso_base::error::Error;
use moso_base::limits::{CACHE_SHARE_MAX, CACHE_SHARE_MIN, ENTRY_CACHE_BYTES, UNWRITTEN_BYTES};
use moso_proto::shards::node_of;
use moso_queue::meta::MetaView;
use moso_shard::Stale;
use moso_shard::core::{Answer, Core, CoreOutput};
use moso_shard::followers::Followers;
use moso_shard::group::{GroupConfig, Log, Now, Progress};
use moso_shard::members::Members;
use moso_shard::{Append, Floors, Machine, Message, Replica, Role};
use moso_store::stale::StaleMark;
use moso_store::state::StateStore;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum time spent on reads in one turn. The remaining reads wait for the next turn.
const READS_PER_TURN: Duration = Duration::from_micros(500);

/// The differences between a shard of jobs and the meta group on this node.
pub trait Kind: Send + Sized + 'static {
    type Machine: Requested + store::Records + Machine<State: Send, Entry: Send, Reply: Send, Events: Send>;
    /// Where to send the reply to a command.
    type Waiter: Send + 'static;

    /// Takes requests from the inbox, and rings its bell if it leaves some. Returns whether the group needs a turn.
    fn take_requests(group: &mut Group<Self>, cx: &Context<'_>) -> bool;

    /// Publishes what a client may ask about as soon as it has a reply.
    fn before_answers(_group: &mut Group<Self>, _cx: &Context<'_>) {}

    /// Sends the reply to a command.
    fn answer(group: &mut Group<Self>, waiter: Self::Waiter, answer: Answer<<Self::Machine as Machine>::Reply>);

    /// Publishes the results of a turn, and the new state for other threads.
    ///
    /// # Errors
    /// The state is inconsistent: the node stops.
    fn publish(
        group: &mut Group<Self>,
        turned: &Turned,
        events: &mut <Self::Machine as Machine>::Events,
        cx: &Context<'_>,
    ) -> Result<(), Error>;

    /// Whether there is certainly nothing new to publish.
    fn is_published(_group: &Group<Self>, _now_ms: u64) -> bool {
        false
    }

    fn role_changed(&mut self) {}

    fn members(group: &Group<Self>, view: &MetaView, peers: &Peers) -> Members;

    fn preferred(group: &Group<Self>, node_state: &NodeState) -> Option<u32>;

    /// Whether the leader returns the leadership to the preferred node.
    const RETURNS: bool;

    /// Whether to flush the state, `age_ms` after the last flush, if `keep_bytes` of log may be kept.
    fn needs_flush(group: &Group<Self>, age_ms: u64, keep_bytes: u64) -> bool;

    /// Called when a flush has been asked for.
    fn flush_begun(_group: &mut Group<Self>, _node_state: &NodeState) {}

    /// Indexes up to which the log may be truncated even if replicas still need it. `by_bytes` follows from the size of
    /// the log.
    fn floors(by_bytes: Floors, _durable: u64) -> Floors {
        by_bytes
    }

    /// The state in a snapshot. `None`: it belongs to the other kind of group.
    fn loaded(machine: Loaded) -> Option<<Self::Machine as Machine>::State>;
}

/// What a group needs from its reactor.
pub struct Context<'a> {
    /// Shared by all threads of the node.
    pub node_state: &'a NodeState,
    /// Sends to other nodes and to workers.
    pub outbound: &'a Outbound,
    pub log: &'a LogWriter,
    pub states: &'a StateWriter,
    pub clock: Clock,
}

pub struct Turned {
    pub start: Reading,
    /// Index of the last proposed entry.
    pub proposed: Option<u64>,
    pub applied: bool,
    /// A snapshot replaced the state.
    pub restored: bool,
}

type Raft<K> =
    moso_shard::group::Group<<K as Kind>::Machine, <K as Kind>::Waiter, Query<<K as Kind>::Machine>, Arc<StateStore>>;

pub struct Group<K: Kind> {
    /// 0: the meta group.
    pub shard: u16,
    pub raft: Raft<K>,
    store: GroupStore,
    /// Kept to reuse its memory. `None` during a turn.
    out: Option<Box<CoreOutput<K::Machine, K::Waiter>>>,
    kind: K,
    followers: Followers,
    stale_mark: StaleMark,
    /// Whether that mark must be removed once the replica has caught up.
    is_marked: bool,
}

impl<K: Kind> Group<K> {
    /// A replica whose state was loaded from `store`.
    pub fn new(
        core: Core<K::Machine, K::Waiter>,
        store: Arc<StateStore>,
        kind: K,
        data: &std::path::Path,
    ) -> Result<Self, Error> {
        let mut raft = moso_shard::group::Group::new(core, GroupConfig::default());
        let replica = raft.core().replica();
        let (shard, stale_mark) = (replica.shard(), StaleMark::new(data, replica.shard(), replica.peer()));
        let is_marked = stale_mark.load()?.inspect(|stale| replica.relearn(*stale)).is_some();
        Ok(Group {
            shard,
            raft,
            store: GroupStore::new(store),
            out: None,
            kind,
            followers: Followers::default(),
            stale_mark,
            is_marked,
        })
    }

    pub fn core(&self) -> &Core<K::Machine, K::Waiter> {
        self.raft.core_ref()
    }

    pub fn replica(&mut self) -> &mut Replica {
        self.raft.core().replica()
    }

    pub fn store(&self) -> &Arc<StateStore> {
        self.store.current()
    }

    /// Handles a message from another replica.
    pub fn step(&mut self, message: Message) {
        let stale = Stale { term: message.term, leader: message.from };
        let Err(error) = self.raft.step(message) else { return };
        metrics::counter!("moso_raft_messages_refused_total").increment(1);
        if matches!(error, moso_shard::Error::Damaged { .. }) {
            tracing::error!(shard = self.shard, %error, "this replica has lost entries, and will fetch them again");
            metrics::counter!("moso_replicas_found_stale_total").increment(1);
            if let Err(error) = self.stale_mark.store(stale) {
                tracing::error!(%error, "do not restart this node until it has caught up");
            }
            self.is_marked = true;
            self.replica().relearn(stale);
        }
    }

    pub fn persisted(&mut self, number: u64) {
        self.raft.persisted(number, &mut self.store);
    }

    /// Takes requests from the inbox. Returns whether the group needs a turn.
    pub fn take_requests(&mut self, cx: &Context<'_>) -> bool {
        K::take_requests(self, cx) || self.raft.has_reads()
    }

    /// Periodic work. `sharing`: the number of groups among which the reactor's memory is divided.
    pub fn tick(&mut self, clock: Clock, sharing: usize) {
        self.raft.config.write_bytes = UNWRITTEN_BYTES / sharing;
        let is_active = self.core().has_unwritten() || !self.store.is_done();
        let cache_bytes = if is_active { ENTRY_CACHE_BYTES / sharing } else { 0 };
        self.replica().set_cache_bytes(cache_bytes.clamp(CACHE_SHARE_MIN, CACHE_SHARE_MAX));
        let now = clock.read();
        self.raft.core().tick(now.mono_ms, now.wall_ms);
    }

    /// Whether a tick needs no turn after it.
    pub fn rests(&self, now_ms: u64) -> bool {
        !self.raft.has_work() && !self.core().has_unwritten() && self.store.is_done() && K::is_published(self, now_ms)
    }

    /// Runs one turn: proposes, applies, and sends messages and replies.
    ///
    /// # Errors
    /// The node must stop.
    pub fn turn(&mut self, cx: &Context<'_>) -> Result<(), Error> {
        let mut out = self.out.take().unwrap_or_default();
        let (start, before) = (cx.clock.read(), self.core().replica_ref().applied_index());
        let now = Now { mono_us: MONO_START_MS * 1_000 + start.mono_us, wall_ms: start.wall_ms };
        let proposed = self.raft.turn(now, &mut GroupLog { shard: self.shard, cx }, &mut self.store, &mut out)?;
        if self.store.hand_over(cx.states) {
            cx.node_state.health.disk().store_found_full();
        }
        let restored = out.restored.take();
        if let Some(at) = restored {
            tracing::info!(shard = self.shard, index = at.index, "installed a snapshot");
        }
        let turned = Turned {
            start,
            proposed,
            applied: self.core().replica_ref().applied_index() > before,
            restored: restored.is_some(),
        };
        if turned.applied || proposed.is_some() || out.role.is_some() {
            cx.clock.note_work(start.mono_ms);
        }
        if turned.applied || turned.restored {
            K::before_answers(self, cx);
        }
        for (waiter, answer) in out.answers.drain(..) {
            K::answer(self, waiter, answer);
        }
        if let Some(role) = out.role.take() {
            self.role_changed(role, cx.node_state);
        }
        self.serve_reads();
        K::publish(self, &turned, &mut out.events, cx)?;
        self.out = Some(out);
        Ok(())
    }

    /// Writes applied changes to the store. Without `wait`, only begins the write.
    ///
    /// # Errors
    /// See [`StateStore::commit`].
    pub fn write_state(&mut self, wait: bool) -> Result<Progress, Error> {
        self.raft.write(&mut self.store, wait)
    }

    pub fn write_in_progress(&self) -> Option<StateWrite> {
        self.store.in_progress()
    }

    /// Accepts a snapshot of the leader's state. Returns `false` if it is not needed.
    pub fn prepare(&mut self, prepared: Prepared, now_ms: u64) -> bool {
        let Prepared { store, machine, at } = prepared;
        match K::loaded(machine) {
            Some(state) => self.raft.prepare(state, store, at, &mut self.store, now_ms),
            None => {
                remove(store);
                false
            }
        }
    }

    /// Removes unneeded snapshots, and takes a step towards the members that the group should have.
    pub fn maintain(&mut self, node_state: &NodeState, peers: &Peers, now_ms: u64) {
        self.raft.tidy_snapshots(&mut self.store, now_ms);
        if self.replica().is_stale() {
            node_state.health.set_stale(self.shard, true);
        } else if std::mem::take(&mut self.is_marked) {
            node_state.health.set_stale(self.shard, false);
            // A mark that stays is harmless, because the log has passed its term.
            let _ = self.stale_mark.remove();
        }
        let view = node_state.meta.load();
        if view.version() == 0 || !self.replica().leads() {
            return;
        }
        let wanted = K::members(self, &view, peers);
        if self.core().serves() {
            self.publish_replication(&wanted, node_state, peers, now_ms);
        }
        let step = self.raft.reconcile(&wanted, view.version());
        if let Some(slot) = node_state.shard(self.shard) {
            let (voters, mut change) = (self.replica().conf_state().voters, slot.change.lock());
            (change.voters, change.step) = (voters, step);
        }
    }

    /// A node is unreachable: pauses replication to its replicas until they answer.
    pub fn unreachable(&mut self, node: u32) {
        let replica = self.replica();
        let voters = replica.conf_state().voters;
        voters.into_iter().filter(|&peer| node_of(peer) == node).for_each(|peer| replica.report_unreachable(peer));
    }

    /// Retires the replica if it has this id, because it will be destroyed.
    pub fn retire(&mut self, peer: u64) {
        if self.replica().peer() == peer {
            self.raft.retire();
        }
    }

    /// Ends the replica and fails its pending requests. Returns its id and its store, which still exists.
    pub fn end(mut self, node_state: &NodeState) -> (u64, Arc<StateStore>) {
        self.raft.end(&mut self.store);
        self.raft.refused_reads().for_each(|query| query(None));
        self.role_changed(Role::Follower { term: 0, leader: None }, node_state);
        node_state.forget(self.shard);
        node_state.health.set_stale(self.shard, false);
        (self.replica().peer(), self.store.current().clone())
    }

    fn serve_reads(&mut self) {
        self.raft.refused_reads().for_each(|query| query(None));
        if !self.raft.has_reads() {
            return;
        }
        let start = Instant::now();
        while start.elapsed() < READS_PER_TURN
            && let Some(query) = self.raft.next_read()
        {
            let volatile = self.raft.core_ref().machine();
            query(Some(ConfirmedState { machine: volatile.state(), volatile, store: self.store.current() }));
        }
    }

    fn role_changed(&mut self, role: Role, node_state: &NodeState) {
        self.kind.role_changed();
        self.followers = Followers::default();
        node_state.health.replication.lock().remove(&self.shard);
        self.store.set_leads(matches!(role, Role::Leader { .. }), self.shard, node_state.ends());
        let leader = match role {
            Role::Leader { .. } => 0,
            Role::Follower { leader, .. } => leader.map_or(0, node_of),
        };
        node_state.set_leader(self.shard, leader);
        tracing::info!(shard = self.shard, ?role, "role");
    }
}

#[expect(clippy::large_enum_variant, reason = "all but one of a node's groups are the larger variant")]
pub enum AnyGroup {
    Jobs(Group<jobs::JobShard>),
    Objects(Group<objects::MetaGroup>),
}

/// Runs the same code for either kind of group, without dynamic dispatch.
macro_rules! each_kind {
    ($any:expr, $group:ident => $do:expr) => {
        match $any {
            $crate::local_shards::group::AnyGroup::Jobs($group) => $do,
            $crate::local_shards::group::AnyGroup::Objects($group) => $do,
        }
    };
}
pub(crate) use each_kind;

impl AnyGroup {
    pub fn shard(&self) -> u16 {
        each_kind!(self, group => group.shard)
    }

    pub fn has_work(&self) -> bool {
        each_kind!(self, group => group.raft.has_work())
    }
}

/// Sends a group's messages and appends.
struct GroupLog<'a> {
    shard: u16,
    cx: &'a Context<'a>,
}

impl Log for GroupLog<'_> {
    fn send(&mut self, messages: impl Iterator<Item = Message>) -> Vec<u64> {
        let count = |_: &Message| Counters::add(&self.cx.node_state.counters.messages, 1);
        self.cx.outbound.raft(self.shard, messages.inspect(count))
    }

    fn append(&mut self, append: Append) {
        self.cx.log.queue(LogTask::Append { shard: self.shard, append });
    }
}
