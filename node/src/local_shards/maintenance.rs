//! Periodic work of a reactor besides Raft's own: flushing states, truncating the log, sending snapshots to followers,
//! and moving leaderships.

pub mod archive;
pub mod compaction;
mod leadership;
mod retention;
pub mod usage;

use crate::local_shards::group::{Group, Kind};
use crate::local_shards::log_writer::{LogTask, LogWriter};
use crate::local_shards::mailbox::{Mailbox, reactor_of};
use crate::local_shards::moves::{self, is_moving};
use crate::local_shards::snapshot::sender::Sender as SnapshotSender;
use crate::local_shards::state_writer::StateWrite;
use crate::shared_state::NodeState;
use crossbeam::channel::{Sender, bounded};
use moso_base::error::Error;
use moso_proto::setting;
use moso_proto::shards::node_of;
use moso_queue::meta::MetaView;
use moso_shard::group::Progress;
use moso_shard::jobs::Policy;
use moso_shard::jobs::downtimes::Downtimes;
use moso_shard::jobs::leases::ExpiryPolicy;
use moso_shard::jobs::timeouts::TimeoutTable;
use moso_shard::leadership::Leadership;
use moso_store::SpaceReclaimer;
use moso_store::disk::{Disk, Level};
use moso_store::log::{OldEntries, SegmentLog};
use moso_store::state::StateStore;
use retention::{Budget, Retention};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Interval for managing snapshots and reconciling members, ms. A leader whose shard is changing its replicas does that
/// in every tick, because a move has about eight steps.
const MAINTAIN_MS: u64 = 500;
/// Minimum bytes of log that justify a flush without first writing the latest changes.
const FLUSH_WORTH_BYTES: u64 = 16 << 20;
/// Interval for truncating the log between flushes, ms. Meanwhile other replicas catch up, and entries get old.
const TRUNCATE_MS: u64 = 5_000;

struct FlushTask {
    shard: u16,
    store: Arc<StateStore>,
    /// The flush includes this write.
    write: Option<StateWrite>,
}

/// Flushes states in the background, for the whole node.
#[derive(Clone)]
pub struct Flusher {
    tasks: Sender<FlushTask>,
    /// Bytes of log that all groups of the node have applied since it started.
    applied_bytes: Arc<AtomicU64>,
}

impl Flusher {
    /// Starts `threads` threads. They end when all handles are dropped.
    pub fn start(
        mailboxes: Vec<Arc<Mailbox>>,
        disk: Arc<Disk>,
        threads: usize,
    ) -> std::io::Result<(Self, Vec<std::thread::JoinHandle<()>>)> {
        let (tasks, inbox) = bounded::<FlushTask>(4_096);
        let run = move || {
            let _guard = moso_base::supervisor::EssentialThread("flusher");
            while let Ok(task) = inbox.recv() {
                task.write.iter().for_each(StateWrite::attempt);
                let flush = || {
                    task.store.flush()?;
                    task.store.durable_applied()
                };
                // The log of a damaged replica is kept until it is rebuilt.
                match disk
                    .while_full(flush)
                    .or_else(|error| if task.store.is_damaged() { Ok(None) } else { Err(error) })
                {
                    // The node will stop. The log still has what was not flushed.
                    Err(error) if error.is_no_space() => {}
                    Ok(applied) => {
                        let mailbox = &mailboxes[reactor_of(task.shard, mailboxes.len())];
                        mailbox.flushed(task.shard, applied.map_or(0, |a| a.index));
                    }
                    Err(error) => {
                        tracing::error!(shard = task.shard, %error, "the state could not be flushed; stopping the node");
                        std::process::abort();
                    }
                }
            }
        };
        let spawned = (0..threads).map(|_| std::thread::Builder::new().name("flusher".into()).spawn(run.clone()));
        let threads = spawned.collect::<std::io::Result<Vec<_>>>()?;
        Ok((Flusher { tasks, applied_bytes: Arc::default() }, threads))
    }
}

#[derive(Default)]
struct GroupMaintenance {
    flushing: bool,
    flushed_ms: u64,
    /// The applied index that the last flush put on disk; 0: unknown.
    durable: u64,
    retention: Retention,
    /// As of the last truncation, and whether they call for a flush.
    old: OldEntries,
    wants_flush: bool,
    truncate_at_ms: u64,
    maintain_at_ms: u64,
    leadership: Option<Leadership>,
}

impl GroupMaintenance {
    fn new(now_ms: u64) -> Self {
        GroupMaintenance { flushed_ms: now_ms, ..GroupMaintenance::default() }
    }
}

pub struct Maintenance {
    flusher: Flusher,
    log: Arc<SegmentLog>,
    writer: LogWriter,
    groups: BTreeMap<u16, GroupMaintenance>,
    peers: Arc<crate::net::peer::Peers>,
    sender: Arc<SnapshotSender>,
    /// Bytes of log kept for lagging replicas, per group.
    keep_bytes: u64,
}

impl Maintenance {
    pub fn new(
        flusher: Flusher,
        log: Arc<SegmentLog>,
        writer: LogWriter,
        peers: Arc<crate::net::peer::Peers>,
        sender: Arc<SnapshotSender>,
        keep_bytes: u64,
    ) -> Self {
        Maintenance { flusher, log, writer, groups: BTreeMap::new(), peers, sender, keep_bytes }
    }

    pub fn log(&self) -> &Arc<SegmentLog> {
        &self.log
    }

    pub fn forget(&mut self, shard: u16) {
        self.groups.remove(&shard);
    }

    /// Called every tick for each group, also while the node stops. `yields`: other nodes should lead instead.
    pub fn steer<K: Kind>(&mut self, group: &mut Group<K>, node_state: &NodeState, yields: bool, now_ms: u64) {
        let entry = self.groups.entry(group.shard).or_insert_with(|| GroupMaintenance::new(now_ms));
        let timers = entry.leadership.get_or_insert_with(|| Leadership::new(group.replica(), now_ms));
        leadership::tick(timers, group, &self.peers, node_state, yields, now_ms);
    }

    /// Called every tick for each group.
    pub fn tick<K: Kind>(&mut self, group: &mut Group<K>, node_state: &NodeState, now_ms: u64) -> Result<(), Error> {
        let shard = group.shard;
        let entry = self.groups.entry(shard).or_insert_with(|| GroupMaintenance::new(now_ms));
        let budget = Budget::new(self.keep_bytes, node_state.setup().reactors);
        let position = entry.retention.count(group.raft.unflushed_bytes(), &self.flusher.applied_bytes);
        let is_truncation_due = now_ms >= entry.truncate_at_ms;
        if is_truncation_due {
            (entry.truncate_at_ms, entry.old) = (now_ms + TRUNCATE_MS, self.log.old_entries(shard));
            let (is_urgent, age_ms) = (node_state.health.disk().disk_is_low(), now_ms - entry.flushed_ms);
            entry.wants_flush = group.replica().applied_index() > entry.durable
                && (entry.old.unreadable > entry.durable
                    || entry.retention.is_flush_worthwhile(entry.old.bytes, age_ms, is_urgent));
        }
        let is_overdue = entry.wants_flush || entry.retention.is_flush_overdue(position, budget);
        if !entry.flushing && (is_overdue || K::needs_flush(group, now_ms - entry.flushed_ms, self.keep_bytes)) {
            // A write soon after the last one would store jobs that are about to end.
            if group.raft.flushable_bytes() < FLUSH_WORTH_BYTES && group.write_state(false)? == Progress::Stalled {
                return Ok(());
            }
            let task = FlushTask { shard, store: group.store().clone(), write: group.write_in_progress() };
            if self.flusher.tasks.try_send(task).is_ok() {
                (entry.flushing, entry.flushed_ms, entry.wants_flush) = (true, now_ms, false);
                entry.retention.flush_begun(group.raft.begin_flush(), position);
                K::flush_begun(group, node_state);
            }
        }
        if now_ms >= entry.maintain_at_ms || is_moving(group.replica(), &node_state.meta) {
            entry.maintain_at_ms = now_ms + MAINTAIN_MS;
            moves::step(group, &self.sender, &self.peers, node_state, now_ms)?;
        }
        if group.store().is_damaged() || entry.durable > group.replica().applied_index() {
            // The state that was flushed is lost, or has been replaced.
            entry.durable = 0;
        }
        if entry.durable > 0 && is_truncation_due {
            self.truncate(group, node_state);
        }
        Ok(())
    }

    /// Called when a flush has put the state on disk up to the index `durable`.
    pub fn flushed<K: Kind>(&mut self, group: &mut Group<K>, node_state: &NodeState, durable: u64) {
        // If this group has not asked for a flush, it was that of an earlier replica of the shard.
        let Some(entry) = self.groups.get_mut(&group.shard).filter(|entry| entry.flushing) else { return };
        (entry.flushing, entry.durable) = (false, durable);
        entry.retention.flush_ended(durable);
        self.truncate(group, node_state);
    }

    /// Truncates the flushed part of the log, up to where every replica has it on disk. Replicas that lag too far behind
    /// are not waited for: they get a snapshot. Nor are those that have long been without space.
    fn truncate<K: Kind>(&mut self, group: &mut Group<K>, node_state: &NodeState) {
        let shard = group.shard;
        let Some(entry) = self.groups.get(&shard) else { return };
        let (durable, position) = (entry.durable, self.flusher.applied_bytes.load(Ordering::Relaxed));
        let floors = entry.retention.floors(position, Budget::new(self.keep_bytes, node_state.setup().reactors));
        let told = node_state.shard(shard).map_or(0, |slot| slot.matched.load(Ordering::Relaxed));
        let mut floors = K::floors(floors, durable);
        if entry.old.bytes > retention::SMALL_BYTES {
            floors.laggards = floors.laggards.max(group.replica().matched_by_all().unwrap_or(told));
        }
        let exhausted = &node_state.health.outlook().exhausted;
        let is_hopeless =
            |peer: &moso_shard::PeerProgress| peer.matched < durable && exhausted.contains(&node_of(peer.peer));
        if shard > 0 && node_state.health.disk().level() >= Level::Full {
            // Not none at all: a replica that returns to a full cluster has room for a few entries, but not for a snapshot.
            floors.laggards =
                floors.laggards.max(entry.retention.floors(position, Budget::new(self.keep_bytes / 8, 1)).laggards);
        }
        if shard > 0 && group.replica().progress().iter().any(is_hopeless) {
            let sound = group.replica().progress().into_iter().filter(|peer| !is_hopeless(peer));
            floors.laggards = floors.laggards.max(sound.map(|peer| peer.matched).fold(durable, u64::min));
        }
        [floors.laggards, floors.transfers] =
            [floors.laggards, floors.transfers].map(|floor| floor.max(entry.old.unreadable));
        if let Some(at) = group.raft.cut(durable, told, floors) {
            self.writer.write(LogTask::Cut { shard, index: at.index, term: at.term });
        }
    }
}

/// The operator's timing settings.
pub fn policy(meta: &MetaView) -> Policy {
    Policy {
        expiry: ExpiryPolicy {
            grace_ms: meta.setting(&setting::LEASE_GRACE_MS),
            breaker_percent: meta.setting(&setting::EXPIRY_BREAKER_PERCENT),
        },
        timeouts: Arc::new(TimeoutTable::new(meta.timeouts(), |name| meta.queue(name).map(|q| q.id))),
        downtimes: Arc::new(Downtimes::of(meta)),
    }
}
