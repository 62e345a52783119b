//! Watches the disk under the data folder: whether it has space, and whether it responds.
//!
//! ```text
//! space.rs    levels of free space       reserve.rs  a file that is deleted when the disk is full
//! pulse.rs    duration of log writes     watch.rs    the threads that check both
//! debt.rs     whether compactions keep up
//! ```
//!
//! While free space is low, the node refuses submissions and hands its leaderships to other nodes; everything else
//! continues. When the disk is full, it also deletes its reserve file, so that work in progress can be written. Once
//! there is space again, everything returns to normal. A node whose disk hangs must not lead either, because other
//! nodes' disks work.

mod debt;
mod pulse;
mod reserve;
mod space;
pub mod watch;

pub use debt::{Debt, DebtLimit};
pub use pulse::{Pulse, Verdict};
pub use reserve::Reserve;
pub use space::{Level, Limits};

use crate::SpaceReclaimer;
use moso_base::error::{Error, Result};
use moso_base::process;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

/// Maximum retries of a write once the reserve is gone. They take a minute, in which leaderships move away and the
/// operator may free space.
const TRIES_MAX: u32 = 120;
const TRY_EVERY: Duration = Duration::from_millis(500);
/// If a leadership could not be handed over within this time after the disk hung, the leader steps down, ms.
const STEP_DOWN_AFTER_MS: u64 = 3_000;

/// Invariant: `level` is [`Level::Full`] while the reserve is deleted.
pub struct Disk {
    node: u32,
    folder: PathBuf,
    limits: Limits,
    level: AtomicU8,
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
        let held = reserve.is_made()?;
        if held && process::disk_free_bytes(folder) < need {
            reserve.give_up()?;
        }
        let free = process::disk_free_bytes(folder);
        if free < need {
            let (free, need) = (free >> 20, need >> 20);
            let reason = format!(
                "its disk has {free} MiB free, but a node needs {need} MiB to start: free some space, then start \
                 the node again; nothing is lost"
            );
            return Err(Error::Folder { path: folder.to_owned(), reason });
        }
        let disk = Disk {
            node,
            folder: folder.to_owned(),
            limits,
            level: AtomicU8::new(Level::Full as u8),
            stuck: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            reserve: Mutex::new(reserve),
            pulse: Pulse::new(stuck_ms),
            compaction: DebtLimit::default(),
        };
        disk.set(disk.limits.level(Level::Enough, free));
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
        Level::from_number(self.level.load(Ordering::Relaxed))
    }

    pub fn is_stuck(&self) -> bool {
        self.stuck.load(Ordering::Relaxed)
    }

    /// Whether other nodes should lead instead of this one.
    pub fn is_unwilling(&self) -> bool {
        self.level() != Level::Enough || self.is_stuck()
    }

    /// Whether this node must not lead, even if no other node is ready to.
    pub fn must_not_lead(&self, now_ms: u64) -> bool {
        self.is_stuck() && self.pulse.stuck_for(now_ms) >= STEP_DOWN_AFTER_MS
    }

    /// The reason for refusing submissions, with advice; `None`: they are accepted.
    pub fn refusal(&self) -> Option<String> {
        let (node, folder) = (self.node, self.folder.display());
        let low = self.limits.low >> 20;
        match self.level() {
            Level::Enough => None,
            Level::Low => Some(format!(
                "the disk of node {node} is nearly full; try again later. An operator must free space for {folder} \
                 (at least {low} MiB)"
            )),
            Level::Full => Some(format!(
                "the disk of node {node} is full; try again later. An operator must free space for {folder} (at \
                 least {} MiB)",
                (self.limits.low + self.limits.reserve) >> 20
            )),
        }
    }

    /// Checks the free space, and reacts if its level has changed.
    pub fn check_space(&self) {
        let free = process::disk_free_bytes(&self.folder);
        let (before, after) = (self.level(), self.limits.level(self.level(), free));
        let changed = self.level.compare_exchange(before as u8, after as u8, Ordering::Relaxed, Ordering::Relaxed);
        // If a write found the disk full in the meantime, that takes precedence.
        if before == after || changed.is_err() {
            return;
        }
        let free_mib = free >> 20;
        match after {
            Level::Full => {
                self.found_full();
            }
            Level::Low => tracing::warn!(
                free_mib,
                folder = %self.folder.display(),
                "the disk is nearly full: refusing submissions and transferring shard leadership to other nodes; \
                 free some space"
            ),
            Level::Enough => {
                self.take_back_reserve();
                if self.level() == Level::Enough {
                    tracing::info!(free_mib, "the disk has space again: accepting submissions");
                }
            }
        }
    }

    /// Deletes the reserve, because a write found the disk full or is about to. Returns whether that freed space.
    pub fn found_full(&self) -> bool {
        let reserve = self.reserve.lock();
        // Under the lock, so that no concurrent check creates the reserve again.
        self.set(Level::Full);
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
        if self.level() == Level::Full {
            return;
        }
        if let Err(error) = reserve.make() {
            self.set(Level::Full);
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

    fn set(&self, level: Level) {
        self.level.store(level as u8, Ordering::Relaxed);
    }
}

impl SpaceReclaimer for Disk {
    fn disk_is_full(&self, tries: u32) -> bool {
        // The disk did respond, though with an error.
        self.pulse.end();
        if self.found_full() {
            return true;
        }
        std::thread::sleep(TRY_EVERY);
        tries <= TRIES_MAX && !self.stopping.load(Ordering::Relaxed)
    }

    fn disk_is_low(&self) -> bool {
        self.level() != Level::Enough
    }
}

#[cfg(test)]
mod tests;
