//! The state that all threads of a node share: who leads each shard, the ready indexes of shards led here, the
//! cluster's objects, and hints from other nodes. Reactors and the hint task write it, and nearly all of it is read
//! without locks.

pub mod awaiting;
mod clocks;
pub mod dispatch;
pub mod ends;
pub mod founding;
mod head_start;
pub mod health;
pub mod inbox;
pub mod live;
pub mod load;
pub mod metadata;
pub mod names;
pub mod offers;
pub mod outlook;
pub mod parked;
pub mod places;
pub mod registry;
pub mod rejections;
pub mod request;
pub mod sessions;
pub mod shards;
mod space;
pub mod starvation;
mod sync;
pub mod updates;
pub mod waiting;

use crate::model::hints::ShardStatus;
use crate::net::notifier::Notifier;
use crate::shared_state::dispatch::{Accounting, DispatchState};
use crate::shared_state::ends::Ends;
use crate::shared_state::founding::Founding;
use crate::shared_state::health::HealthState;
use crate::shared_state::inbox::Inbox;
use crate::shared_state::metadata::Metadata;
use crate::shared_state::offers::Workers;
use crate::shared_state::registry::WorkerPage;
use crate::shared_state::request::Request;
use crate::shared_state::shards::Shards;
use crate::shared_state::updates::NodeReport;
use arc_swap::Guard;
use arc_swap::{ArcSwap, ArcSwapOption};
use crossbeam::queue::SegQueue;
use moso_base::clock::Clock;
use moso_base::supervisor::FailingTasks;
use moso_queue::ReadyIndex;
use moso_queue::dispatch::facts::Facts;
use moso_queue::dispatch::ready::Popped;
use moso_queue::dispatch::usage::Usage;
use moso_queue::dispatch::view::ShardView;
use moso_queue::leader::select::counts::Backlog;
use moso_store::disk::Disk;
use moso_store::state::{Expiry, StateStore};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

/// A data shard, as the node's threads see it.
pub struct ShardSlot {
    pub shard: u16,
    /// Nodes with a replica. The first is the preferred leader.
    pub replicas: ArcSwap<Vec<u32>>,
    /// Id of the replica on this node; 0: none.
    pub local: AtomicU64,
    /// Number of the leading node; 0: unknown.
    pub leader: AtomicU32,
    /// Only while the shard is led here.
    pub index: ArcSwapOption<ReadyIndex>,
    /// The hints of that index.
    pub view: ShardView,
    /// The fields of the shard's [`Service`](moso_queue::dispatch::spread::Service); only while it is led here.
    pub commit_us: AtomicU64,
    pub served_ms: AtomicU64,
    /// Only if this node has a replica.
    pub inbox: ArcSwapOption<Inbox<Request>>,
    /// Jobs taken from the index for a lease request that did not fit in the inbox. The reactor puts them back. There
    /// can be no more than the index had.
    pub returned: SegQueue<Vec<Popped>>,
    /// Only if this node has a replica.
    pub store: ArcSwapOption<StateStore>,
    /// Only while the shard is led here, as is `status`.
    pub usage: ArcSwap<Usage>,
    pub status: ArcSwap<ShardStatus>,
    /// Ready jobs by queue; only while the shard is led here.
    pub ready: ArcSwap<BTreeMap<u32, Backlog>>,
    /// The last entry that was applied here.
    pub applied: AtomicU64,
    /// Whether any task of this shard waits for other tasks; only while the shard is led here.
    pub pending: AtomicBool,
    /// The leader has something to do for workflows or notifications.
    pub has_effects: AtomicBool,
    /// Whether other shards have claims to unique keys here; only while the shard is led here.
    pub has_claims: AtomicBool,
    /// When the leader must next look at its schedules, Unix ms.
    pub schedules_wake_ms: AtomicU64,
    /// Index up to which the log may be truncated, according to the leader: every replica has these entries on disk, or
    /// is sent a snapshot.
    pub matched: AtomicU64,
    /// Told whenever jobs have ended; only while the shard is led here.
    pub ended: tokio::sync::Notify,
    /// Only if this node has a replica.
    pub named: Mutex<names::Named>,
    /// Only while the shard is led here.
    pub change: Mutex<outlook::ChangeProgress>,
    /// Orders the retries and deletions that this leader prepares.
    pub archive_turn: tokio::sync::Mutex<moso_queue::leader::retry::Precedence>,
    /// The days that this node's replica may delete, as of its last flush. The task that deletes them takes it.
    pub expiry: Mutex<Option<Expiry>>,
}

impl ShardSlot {
    /// A shard without a replica on this node.
    pub fn new(shard: u16, nodes: Vec<u32>) -> Self {
        ShardSlot {
            shard,
            replicas: ArcSwap::from_pointee(nodes),
            local: Default::default(),
            leader: Default::default(),
            index: Default::default(),
            view: Default::default(),
            commit_us: Default::default(),
            served_ms: Default::default(),
            inbox: Default::default(),
            returned: Default::default(),
            store: Default::default(),
            usage: Default::default(),
            status: Default::default(),
            ready: Default::default(),
            applied: Default::default(),
            pending: Default::default(),
            has_effects: Default::default(),
            has_claims: Default::default(),
            schedules_wake_ms: u64::MAX.into(),
            matched: Default::default(),
            ended: Default::default(),
            named: Default::default(),
            archive_turn: Default::default(),
            expiry: Default::default(),
            change: Default::default(),
        }
    }

    /// The preferred leader; 0: none.
    pub fn preferred(&self) -> u32 {
        self.replicas.load().first().copied().unwrap_or(0)
    }

    /// The leading node; 0: unknown.
    pub fn leader(&self) -> u32 {
        self.leader.load(Ordering::Relaxed)
    }
}

#[derive(Default)]
pub struct Counters {
    /// Heartbeats received, counted once for each job.
    pub heartbeats: AtomicU64,
    /// Results refused because the attempt was outdated, not the caller's, or had ended.
    pub refused: AtomicU64,
    /// Requests refused because something was full.
    pub shed: AtomicU64,
    /// Jobs leased by shards here.
    pub leased: AtomicU64,
    /// Jobs submitted through this node.
    pub submitted: AtomicU64,
    /// Submissions accepted through this node.
    pub submissions: AtomicU64,
    /// Results accepted through this node.
    pub accepted: AtomicU64,
    /// Sessions that have come on a direct connection.
    pub direct_sessions: AtomicU64,
    /// Raft messages to other nodes.
    pub messages: AtomicU64,
}

impl Counters {
    pub fn add(counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }
}

/// A function that needs only one of the parts should receive only that part.
pub struct NodeState {
    pub node: u32,
    pub clock: Clock,
    pub shards: Shards,
    pub meta: Metadata,
    pub accounting: Accounting,
    pub dispatch: DispatchState,
    pub health: HealthState,
    pub counters: Counters,
    pub load: load::Load,
    setup: Setup,
    ends: Arc<Ends>,
    hints: ArcSwap<BTreeMap<u32, Arc<NodeReport>>>,
    clocks: Mutex<clocks::Clocks>,
}

/// What follows from the node's configuration.
pub struct Setup {
    pub cluster: String,
    pub reactors: usize,
    pub founding: Founding,
    pub notifier: Notifier,
}

impl NodeState {
    /// The state of a node that knows no other nodes yet.
    pub fn new(node: u32, setup: Setup, clock: Clock, shards: Shards, meta: Metadata, health: HealthState) -> Self {
        let (accounting, dispatch, counters, ends, hints, clocks) = Default::default();
        let load = load::Load::new(setup.reactors);
        NodeState {
            node,
            clock,
            shards,
            meta,
            accounting,
            dispatch,
            health,
            counters,
            load,
            setup,
            ends,
            hints,
            clocks,
        }
    }

    /// The state of a node without a configuration file or a replica of the meta group.
    pub fn standalone(node: u32, cluster: String, shards: Shards, clock: Clock, disk: Arc<Disk>) -> Self {
        let setup = Setup { cluster, reactors: 1, founding: Founding::default(), notifier: Notifier::default() };
        NodeState::new(node, setup, clock, shards, Metadata::default(), HealthState::new(disk, FailingTasks::default()))
    }

    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// Ended jobs on their way to the history.
    pub fn ends(&self) -> &Arc<Ends> {
        &self.ends
    }

    /// The latest reports from all other nodes.
    pub fn hints(&self) -> Guard<Arc<BTreeMap<u32, Arc<NodeReport>>>> {
        self.hints.load()
    }

    /// What this node knows now, for the rules of dispatch.
    pub fn facts(&self) -> Facts {
        Facts {
            meta: self.meta.load_full(),
            order: self.accounting.order().clone(),
            usage: self.accounting.usage().clone(),
            weights: self.accounting.weights().clone(),
            wall_ms: self.clock.wall_ms(),
            mono_ms: self.clock.mono_ms(),
        }
    }

    pub fn shard(&self, shard: u16) -> Option<&ShardSlot> {
        self.shards.get(shard)
    }

    /// The node that leads a group; 0: none known. `None` if there is no such group.
    pub fn leader(&self, shard: u16) -> Option<u32> {
        match shard {
            0 => Some(self.meta.leader()),
            _ => self.shard(shard).map(ShardSlot::leader),
        }
    }

    /// Records which node leads a group from now on; 0: unknown.
    pub fn set_leader(&self, shard: u16, node: u32) {
        if shard == 0 {
            self.meta.set_leader(node);
        } else if let Some(slot) = self.shard(shard) {
            slot.leader.store(node, Ordering::Relaxed);
        }
    }

    /// Clears a shard's slot after its local replica has ended.
    pub fn forget(&self, shard: u16) {
        if let Some(slot) = self.shard(shard) {
            slot.inbox.store(None);
            slot.store.store(None);
            slot.index.store(None);
        }
    }

    pub fn led_here(&self) -> impl Iterator<Item = &ShardSlot> {
        self.shards.with_new().filter(|s| s.leader() == self.node)
    }

    /// Those of them that have ever had a job.
    pub fn used_here(&self) -> impl Iterator<Item = &ShardSlot> {
        self.shards.used().filter(|s| s.leader() == self.node)
    }

    /// The shards led here whose leader has something to do for workflows or notifications.
    pub fn with_effects(&self) -> impl Iterator<Item = u16> {
        self.led_here().filter(|slot| slot.has_effects.load(Ordering::Relaxed)).map(|slot| slot.shard)
    }

    /// Ready jobs by queue in the shards led here.
    pub fn backlogs(&self) -> BTreeMap<u32, Backlog> {
        let mut sum = BTreeMap::new();
        for slot in self.led_here() {
            slot.ready.load().iter().for_each(|(&queue, backlog)| backlog.add_to(&mut sum, queue));
        }
        sum
    }

    /// The numbers of jobs in the [backlogs](Self::backlogs).
    pub fn queues_ready(&self) -> BTreeMap<u32, u64> {
        self.backlogs().into_iter().map(|(queue, backlog)| (queue, backlog.jobs)).collect()
    }

    /// The workers of a queue that ask this node.
    pub fn workers(&self, queue: u32) -> Workers {
        let waiting =
            self.dispatch.waiting().waiting().into_iter().find(|(id, _)| *id == queue).map_or(0, |(_, count)| count);
        let now_ms = self.clock.mono_ms();
        Workers {
            waiting,
            offers: self.dispatch.offers().of(queue, now_ms),
            notes: self.dispatch.offers().notes(queue, now_ms),
        }
    }

    /// The workers connected here, of a queue or all.
    pub fn worker_page(&self, queue: Option<u32>, limit: usize) -> WorkerPage {
        self.dispatch.registry().worker_page(self.node, queue, limit, self.clock.wall_ms())
    }

    /// Sets the other nodes of the cluster, and keeps the reports of those that remain.
    pub fn set_others(&self, nodes: impl Iterator<Item = u32>) {
        let before = self.hints();
        let told = |node: u32| (node, before.get(&node).cloned().unwrap_or_default());
        let others: BTreeMap<_, _> = nodes.filter(|&node| node != self.node).map(told).collect();
        if !others.keys().eq(before.keys()) {
            self.hints.store(Arc::new(others));
        }
    }

    /// Whether a node should lead nothing, according to its last report: it is stopping, or its disk is full or hangs.
    pub fn is_draining(&self, node: u32) -> bool {
        let told = || self.hints().get(&node).is_some_and(|hints| hints.load().draining);
        let own = || self.health.is_stopping() || self.health.disk().is_unwilling();
        if node == self.node { own() } else { told() }
    }
}
