//! What is wrong with this node, and what it knows of the health of the others.

use super::outlook::Outlook;
use arc_swap::{ArcSwap, Guard};
use moso_base::supervisor::FailingTasks;
use moso_proto::health::{DegradedShard, DiskShortage, DiskUsage, FailedPayloads};
use moso_shard::pace::WriteTimes;
use moso_store::disk::Disk;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

pub struct HealthState {
    disk: Arc<Disk>,
    failing_tasks: FailingTasks,
    lost: ArcSwap<Vec<u16>>,
    stale: Mutex<BTreeSet<u16>>,
    log_damage: Mutex<Option<String>>,
    outlook: ArcSwap<Outlook>,
    is_stopping: AtomicBool,
    pub disk_usage: Mutex<Option<DiskUsage>>,
    /// For the owners that have the most: the size of their unsuccessful jobs' payloads in the shards led here.
    pub own_failed_bytes: Mutex<Vec<(String, u64)>>,
    /// The owners whose payloads in all shards are near their quota or over it.
    pub failed_payloads: ArcSwap<Vec<FailedPayloads>>,
    /// The shards led here whose replicas have been examined. `None`: all of them are current.
    pub replication: Mutex<BTreeMap<u16, Option<DegradedShard>>>,
    pub damaged_bodies: AtomicU32,
    pub lost_bodies: AtomicU32,
    pub config_fails: AtomicBool,
    pub starvation: super::starvation::Starvation,
    pub write_times: Arc<Mutex<WriteTimes>>,
}

impl HealthState {
    pub fn new(disk: Arc<Disk>, failing_tasks: FailingTasks) -> Self {
        let (lost, stale, log_damage, outlook, is_stopping) = Default::default();
        let (disk_usage, replication, lost_bodies, damaged_bodies, config_fails, starvation) = Default::default();
        HealthState {
            disk,
            failing_tasks,
            lost,
            stale,
            log_damage,
            outlook,
            is_stopping,
            disk_usage,
            own_failed_bytes: Mutex::default(),
            failed_payloads: ArcSwap::default(),
            replication,
            lost_bodies,
            damaged_bodies,
            config_fails,
            starvation,
            write_times: Arc::default(),
        }
    }

    /// The disk of the data directory.
    pub fn disk(&self) -> &Arc<Disk> {
        &self.disk
    }

    pub fn disk_shortage(&self) -> DiskShortage {
        let (mut shortage, disk) = (DiskShortage::default(), &self.disk);
        (shortage.is_outgrown, shortage.refuses_leases) = (disk.is_outgrown(), !disk.has_room_for_outputs());
        shortage.exhausted_s = disk.exhausted_for().map(|time| time.as_secs());
        shortage.crowded_shards = disk.ledger.shortages().into_iter().map(|(shard, _)| shard).collect();
        shortage
    }

    pub fn failing_tasks(&self) -> &FailingTasks {
        &self.failing_tasks
    }

    /// Shards whose replica on this node is lost. It must be replaced by one with another ID.
    pub fn lost(&self) -> Guard<Arc<Vec<u16>>> {
        self.lost.load()
    }

    pub fn set_lost(&self, lost: Vec<u16>) {
        self.lost.store(Arc::new(lost));
    }

    pub fn outlook(&self) -> Guard<Arc<Outlook>> {
        self.outlook.load()
    }

    pub fn set_outlook(&self, outlook: Outlook) {
        self.outlook.store(Arc::new(outlook));
    }

    /// Shards whose replica on this node is relearning entries that it has lost.
    pub fn stale(&self) -> Vec<u16> {
        self.stale.lock().iter().copied().collect()
    }

    pub fn set_stale(&self, shard: u16, is_stale: bool) {
        let mut stale = self.stale.lock();
        if is_stale {
            stale.insert(shard);
        } else {
            stale.remove(&shard);
        }
    }

    pub fn log_damage(&self) -> Option<String> {
        self.log_damage.lock().clone()
    }

    pub fn set_log_damage(&self, error: Option<String>) {
        *self.log_damage.lock() = error;
    }

    /// A node that is stopping should lead nothing.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    pub fn begin_stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }
}
