//! Gathers the facts for the node's [`Budget`], and keeps track of the space that has been promised or refused.

use crate::folders::{log_dir, shards_dir};
use moso_base::process::disk_bytes;
use moso_queue::base::disk_budget::{Budget, Draw, Limits};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// A leader offers a refused snapshot again within this time.
const SHORTAGE_LIFE: Duration = Duration::from_secs(60);
/// The cleaner continues within this time if it has more to do.
const CLEANING_LIFE: Duration = Duration::from_secs(4);

pub struct Ledger {
    limits: Limits,
    /// Directories on the file system of the states, and on that of the log if it has its own.
    states: PathBuf,
    log: Option<PathBuf>,
    promised: Arc<AtomicU64>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    state_bytes: u64,
    log_bytes: u64,
    live_jobs: u64,
    shortages: BTreeMap<u16, (u64, Instant)>,
    cleaned_at: Option<Instant>,
}

/// Free space that nothing else may count on. Dropping it returns the rest.
pub struct Claim {
    promised: Arc<AtomicU64>,
    bytes: u64,
}

impl Claim {
    /// Records that a part has been written, and so is no longer free.
    pub fn spend(&mut self, bytes: u64) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        self.promised.fetch_sub(bytes, Relaxed);
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.spend(self.bytes);
    }
}

impl Ledger {
    pub(super) fn new(data: &Path, limits: Limits) -> Ledger {
        let [states, log] =
            [shards_dir(data), log_dir(data)].map(|dir| if dir.exists() { dir } else { data.to_owned() });
        let device = |dir: &Path| dir.metadata().map(|found| found.dev()).ok();
        let log = Some(log).filter(|log| device(log) != device(&states));
        Ledger { limits, states, log, promised: Arc::default(), known: Mutex::default() }
    }

    pub fn set_data(&self, state_bytes: u64, log_bytes: u64, live_jobs: u64) {
        let mut known = self.known.lock();
        (known.state_bytes, known.log_bytes, known.live_jobs) = (state_bytes, log_bytes, live_jobs);
    }

    /// The budget of the file system that is closest to refusing submissions.
    pub fn budget(&self) -> Budget {
        let states = self.of_states();
        let Some((size, free)) = self.log.as_deref().map(disk_bytes) else { return states };
        let log = Budget { limits: self.limits, size, free, data: self.known.lock().log_bytes, ..Budget::default() };
        std::cmp::min_by_key(states, log, |budget| (budget.room(Draw::Submission), budget.free))
    }

    fn of_states(&self) -> Budget {
        let (size, free) = disk_bytes(&self.states);
        let Known { state_bytes, log_bytes, live_jobs, .. } = *self.known.lock();
        let data = state_bytes + if self.log.is_none() { log_bytes } else { 0 };
        Budget { limits: self.limits, size, free, data, promised: self.promised.load(Relaxed), live_jobs }
    }

    /// How much may be added to the states for this purpose.
    pub fn room(&self, draw: Draw) -> u64 {
        self.of_states().room(draw)
    }

    /// # Errors
    /// The number of bytes that are missing.
    pub fn claim(&self, draw: Draw, bytes: u64) -> Result<Claim, u64> {
        let budget = self.of_states();
        let missing =
            |promised| Budget { promised, ..budget }.floor(draw).saturating_add(bytes).saturating_sub(budget.free);
        let granted =
            self.promised.try_update(Relaxed, Relaxed, |promised| (missing(promised) == 0).then(|| promised + bytes));
        granted.map(|_| Claim { promised: self.promised.clone(), bytes }).map_err(missing)
    }

    /// Records by how much a shard's snapshot did not fit, or with `None` that it did.
    pub fn set_shortage(&self, shard: u16, missing: Option<u64>) {
        let shortages = &mut self.known.lock().shortages;
        match missing {
            Some(bytes) => shortages.insert(shard, (bytes, Instant::now())),
            None => shortages.remove(&shard),
        };
    }

    /// The shards whose snapshots wait for space, and the bytes that each lacks.
    pub fn shortages(&self) -> Vec<(u16, u64)> {
        let shortages = &mut self.known.lock().shortages;
        shortages.retain(|_, (_, at)| at.elapsed() < SHORTAGE_LIFE);
        shortages.iter().map(|(shard, (bytes, _))| (*shard, *bytes)).collect()
    }

    /// Records that the cleaner is freeing urgently needed space, or would if no copy of a state pinned it.
    pub fn note_cleaning(&self) {
        self.known.lock().cleaned_at = Some(Instant::now());
    }

    pub fn is_cleaning(&self) -> bool {
        self.known.lock().cleaned_at.is_some_and(|at| at.elapsed() < CLEANING_LIFE)
    }

    /// Whether work is in progress after which there may be more room.
    pub fn is_changing(&self) -> bool {
        self.is_cleaning() || self.promised.load(Relaxed) > 0
    }
}
