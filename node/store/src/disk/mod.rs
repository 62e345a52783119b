//! Watches the disk under the data folder: whether it has space, and whether it responds.
//!
//! ```text
//! ledger.rs   the budget of free space   reserve.rs  a file that is deleted when the disk is full
//! pulse.rs    duration of log writes     watch.rs    the threads that check both
//! debt.rs     whether compactions keep up
//! ```
//!
//! [`Level`] describes what a node does as its disk fills up. Once there is space again, everything returns to normal.
//! A node whose disk hangs must not lead either, because other nodes' disks work.

mod debt;
mod ledger;
mod pulse;
mod reserve;
pub mod watch;

pub use debt::{Debt, DebtLimit};
pub use ledger::{Claim, Ledger};
pub use moso_queue::base::disk_budget::{Draw, Level, Limits};
pub use pulse::{Pulse, Verdict};
pub use reserve::Reserve;

use crate::SpaceReclaimer;
use crossbeam::atomic::AtomicCell;
use moso_base::error::{Error, Result};
use moso_base::process;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Free space is checked each time the log has grown by this part of the reserve.
const CHECKS_PER_RESERVE: u64 = 16;
const TRY_EVERY: Duration = Duration::from_millis(500);
/// If a leadership could not be handed over within this time after the disk hung, the leader steps down, ms.
const STEP_DOWN_AFTER_MS: u64 = 3_000;

/// Invariant: `level` is at least [`Level::Full`] while the reserve is deleted.
pub struct Disk {
    node: u32,
    folder: PathBuf,
    limits: Limits,
    level: AtomicCell<Level>,
    is_outgrown: AtomicBool,
    has_room_for_outputs: AtomicBool,
    has_shortages: AtomicBool,
    exhausted_at: Mutex<Option<Instant>>,
    unchecked_bytes: AtomicU64,
    start_reserve: Reserve,
    pub ledger: Ledger,
    stuck: AtomicBool,
    stopping: AtomicBool,
    reserve: Mutex<Reserve>,
    /// Watches how long writes to the log take.
    pub pulse: Pulse,
    /// Refuses submissions while compactions are behind.
    pub compaction: DebtLimit,
}

impl Disk {
    /// Checks the disk of a data folder and creates the reserve. Starting a node requires `need` free bytes.
    ///
    /// # Errors
    /// `Folder` if there is less space, even without the reserve; `Io` if the reserve cannot be created for another
    /// reason.
    pub fn open(node: u32, folder: &Path, limits: Limits, stuck_ms: u64, need: u64) -> Result<Disk> {
        let reserve = Reserve::new(folder, limits.reserve);
        let start_reserve = Reserve::for_starts(folder, need.max(limits.reserve / 2));
        let missing = || need.saturating_sub(process::disk_free_bytes(folder));
        if missing() > 0 {
            reserve.give_up()?;
        }
        if missing() > 0 {
            start_reserve.shrink(missing().next_multiple_of(1 << 16));
        }
        let level = if reserve.is_made()? || process::disk_free_bytes(folder) >= limits.low.max(2 * limits.reserve) {
            Level::Enough
        } else {
            Level::Full
        };
        let free = process::disk_free_bytes(folder);
        if free < need {
            let (free, need) = (free >> 20, need >> 20);
            let reason = format!(
                "its disk has {free} MiB free, but a node needs {need} MiB to start: free some space, then start \
                 the node again; nothing is lost"
            );
            return Err(Error::folder(folder, reason));
        }
        let disk = Disk {
            node,
            folder: folder.to_owned(),
            limits,
            level: AtomicCell::new(level),
            is_outgrown: AtomicBool::new(false),
            has_room_for_outputs: AtomicBool::new(true),
            has_shortages: AtomicBool::new(false),
            exhausted_at: Mutex::default(),
            unchecked_bytes: AtomicU64::new(0),
            start_reserve,
            ledger: Ledger::new(folder, limits),
            stuck: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            reserve: Mutex::new(reserve),
            pulse: Pulse::new(stuck_ms),
            compaction: DebtLimit::default(),
        };
        disk.check_space();
        disk.take_back_reserve();
        Ok(disk)
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    pub fn node(&self) -> u32 {
        self.node
    }

    pub fn level(&self) -> Level {
        self.level.load()
    }

    /// Whether the node's own data has made the disk nearly full.
    pub fn is_outgrown(&self) -> bool {
        self.is_outgrown.load(Ordering::Relaxed)
    }

    pub fn has_room_for_outputs(&self) -> bool {
        self.has_room_for_outputs.load(Ordering::Relaxed)
    }

    /// For how long the node has taken no entries.
    pub fn exhausted_for(&self) -> Option<Duration> {
        self.exhausted_at.lock().map(|at| at.elapsed())
    }

    /// Counts a write to the log, which could otherwise use up the reserve between two periodic checks.
    pub fn wrote(&self, bytes: u64) {
        if self.unchecked_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > self.limits.reserve / CHECKS_PER_RESERVE {
            self.check_space();
        }
    }

    pub fn is_stuck(&self) -> bool {
        self.stuck.load(Ordering::Relaxed)
    }

    /// Whether other nodes should lead instead of this one.
    pub fn is_unwilling(&self) -> bool {
        self.level() >= Level::Full || self.is_stuck()
    }

    /// Whether this node must not lead, even if no other node is ready to.
    pub fn must_not_lead(&self, now_ms: u64) -> bool {
        self.is_stuck() && self.pulse.stuck_for(now_ms) >= STEP_DOWN_AFTER_MS
    }

    /// The reason for refusing submissions, with advice; `None`: they are accepted.
    pub fn refusal(&self) -> Option<String> {
        let (node, folder) = (self.node, self.folder.display());
        let state = match self.level() {
            Level::Enough => return None,
            Level::Low => "nearly full",
            Level::Full | Level::Exhausted => "full",
        };
        Some(format!(
            "the disk of node {node} is {state}; try again later. An operator must free space for {folder}, for \
             example by killing and deleting jobs: see `moso doctor`"
        ))
    }

    /// Checks the free space, and reacts if its level has changed.
    pub fn check_space(&self) {
        self.unchecked_bytes.store(0, Ordering::Relaxed);
        let (before, budget) = (self.level(), self.ledger.budget());
        let after = budget.level(before);
        self.is_outgrown.store(after != Level::Enough && budget.is_outgrown(), Ordering::Relaxed);
        self.has_room_for_outputs.store(budget.room(Draw::Output) > 0, Ordering::Relaxed);
        self.has_shortages.store(!self.ledger.shortages().is_empty(), Ordering::Relaxed);
        // Several threads check, and the time must belong to the level that was set last.
        let mut exhausted_at = self.exhausted_at.lock();
        // If a write found the disk full in the meantime, that takes precedence.
        if before == after || self.level.compare_exchange(before, after).is_err() {
            return;
        }
        *exhausted_at = (after == Level::Exhausted).then(Instant::now);
        drop(exhausted_at);
        let (free_mib, needed_mib, folder) =
            (budget.free >> 20, budget.floor(Draw::Submission) >> 20, self.folder.display());
        self.take_back_reserve();
        match self.level() {
            Level::Exhausted => {
                tracing::error!(free_mib, %folder, "the disk is full: taking no more log entries until there is space")
            }
            Level::Full => drop(self.found_full()),
            Level::Low => {
                tracing::warn!(free_mib, needed_mib, %folder, "the disk is nearly full, and has no room for submissions: see `moso doctor`")
            }
            Level::Enough => tracing::info!(free_mib, "the disk has space again: accepting submissions"),
        }
    }

    /// Deletes the reserve, because a write found the disk full or is about to. Returns whether that freed space.
    pub fn found_full(&self) -> bool {
        let reserve = self.reserve.lock();
        // Under the lock, so that no concurrent check creates the reserve again.
        self.level.store(self.level().max(Level::Full));
        match reserve.give_up() {
            Ok(false) => false,
            Ok(true) => {
                tracing::error!(
                    folder = %self.folder.display(),
                    reserve_mib = self.limits.reserve >> 20,
                    "the disk is full: deleting the reserve file, refusing submissions and transferring shard \
                     leadership to other nodes; free some space"
                );
                true
            }
            Err(error) => {
                tracing::error!(%error, "the disk is full, and the reserve file cannot be deleted");
                false
            }
        }
    }

    /// Called when RocksDB found no space. RocksDB keeps reporting that for some seconds after space was freed.
    pub fn store_found_full(&self) {
        if process::disk_free_bytes(&self.folder) < self.limits.low {
            self.found_full();
        }
    }

    fn take_back_reserve(&self) {
        let reserve = self.reserve.lock();
        if self.level() >= Level::Full {
            return;
        }
        if let Err(error) = self.start_reserve.make().and_then(|()| reserve.make()) {
            self.level.store(Level::Full);
            tracing::warn!(%error, "cannot create the file that reserves emergency disk space: refusing submissions");
        }
    }

    /// Repeats `write` about every second while the disk is full. Nothing is lost meanwhile, because the log has the
    /// data. Gives up when the node stops.
    pub fn while_full<T>(&self, mut write: impl FnMut() -> Result<T>) -> Result<T> {
        let mut told = false;
        loop {
            match write() {
                Err(error) if error.is_no_space() && !self.stopping.load(Ordering::Relaxed) => {
                    if !std::mem::replace(&mut told, true) {
                        tracing::error!(%error, "the disk is full: retrying until space is available");
                    }
                    self.store_found_full();
                    std::thread::sleep(2 * TRY_EVERY);
                }
                result => return result,
            }
        }
    }

    /// Ends all waiting for space, because the node is stopping.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    /// Checks whether the log's write hangs, and logs changes. `false`: it has hung for so long that the process must
    /// end.
    pub fn check_pulse(&self, now_ms: u64) -> bool {
        let verdict = self.pulse.verdict(now_ms);
        let stuck = verdict != Verdict::Answers;
        let ms = self.pulse.stuck_for(now_ms);
        if self.stuck.swap(stuck, Ordering::Relaxed) != stuck {
            match stuck {
                true => tracing::error!(
                    ms,
                    folder = %self.folder.display(),
                    "the disk is not responding: a write to the log is stuck; transferring shard leadership to \
                     other nodes"
                ),
                false => tracing::info!("the disk is responding again"),
            }
        }
        verdict != Verdict::Hopeless
    }
}

impl SpaceReclaimer for Disk {
    fn disk_is_full(&self, _tries: u32) -> bool {
        // The disk did respond, though with an error.
        self.pulse.end();
        if self.found_full() {
            return true;
        }
        std::thread::sleep(TRY_EVERY);
        !self.stopping.load(Ordering::Relaxed)
    }

    fn disk_is_low(&self) -> bool {
        self.level() != Level::Enough || self.has_shortages.load(Ordering::Relaxed)
    }

    fn is_cleaning(&self) -> bool {
        self.ledger.is_cleaning()
    }
}

#[cfg(test)]
mod tests;
