//! The rule by which everything on a node shares its free disk space. See `ops/docs/disks.md`.
//!
//! Each use of the disk must leave a certain amount free, its *floor*. The more a use helps to empty the disk, the lower
//! is its floor.

/// The space that is set aside for the record of each accepted job, bytes. An array takes none until its jobs end.
const RECORD_BYTES: u64 = 256;

/// A use of disk space. A disk that fills up refuses them roughly in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Draw {
    /// Submissions, retries and users' files.
    Submission,
    /// Temporary copies, such as a snapshot that is being received.
    Copy,
    /// New leases and stored outputs. The result of a running job is never refused.
    Output,
    /// Any log entry of a data shard.
    Entry,
    /// Rewriting data in order to free more than that takes.
    Cleanup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Enough,
    /// There is no room for submissions.
    Low,
    /// The reserve file is deleted, and the node leads no shard that another one can lead.
    Full,
    /// The node takes no more entries.
    Exhausted,
}

/// The configured thresholds, bytes. `reserve` is at most `low`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub low: u64,
    pub reserve: u64,
}

/// The state of one file system. All sizes are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Budget {
    pub limits: Limits,
    pub size: u64,
    pub free: u64,
    /// The node's lasting data. Floors follow this instead of the size, because others may have filled a large disk.
    pub data: u64,
    /// Free space that transfers and compactions in progress are going to use.
    pub promised: u64,
    pub live_jobs: u64,
}

impl Budget {
    pub fn floor(&self, draw: Draw) -> u64 {
        let Limits { low, reserve } = self.limits;
        match draw {
            Draw::Submission => low.max(self.working_space()) + self.promised,
            Draw::Copy => low.midpoint(reserve) + self.promised,
            Draw::Output => (reserve / 4 * 3).max(low.midpoint(reserve).min(self.data / 16)),
            Draw::Entry => reserve / 8 * 3,
            Draw::Cleanup => reserve / 8 + self.promised,
        }
    }

    /// New tasks go to at least three shards, so half of the data holds a second copy of one, and its compactions.
    fn working_space(&self) -> u64 {
        self.data / 2 + self.live_jobs.saturating_mul(RECORD_BYTES)
    }

    pub fn room(&self, draw: Draw) -> u64 {
        self.free.saturating_sub(self.floor(draw))
    }

    /// Whether the disk would be too small for more work even without other programs' files.
    pub fn is_outgrown(&self) -> bool {
        self.data + self.working_space() + 2 * self.limits.reserve > self.size
    }

    /// The level that follows `before`. A level is left later than it is entered, so that it does not flap.
    pub fn level(&self, before: Level) -> Level {
        let has = |free: u64, floor: u64, level: Level| free >= floor + if before >= level { floor / 8 } else { 0 };
        let reserve = self.limits.reserve;
        let free = self.free.saturating_sub(if before >= Level::Full { reserve } else { 0 });
        if before >= Level::Full && !has(self.free, self.floor(Draw::Entry), Level::Exhausted) {
            Level::Exhausted
        } else if !has(free, reserve, Level::Full) {
            Level::Full
        } else if !has(free, self.floor(Draw::Submission), Level::Low) {
            Level::Low
        } else {
            Level::Enough
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Level::{Enough, Exhausted, Full, Low};
    use super::*;

    const MIB: u64 = 1 << 20;
    const DEFAULTS: Limits = Limits { low: 256 * MIB, reserve: 64 * MIB };

    fn disk(size: u64, data: u64, foreign: u64) -> Budget {
        let [size, data, free] = [size, data, size - data - foreign - 96].map(|mib| mib * MIB);
        Budget { limits: DEFAULTS, size, data, free, ..Budget::default() }
    }

    #[test]
    fn levels_do_not_flap() {
        let mut level = Enough;
        let falling = [(256, Enough), (255, Low), (287, Low), (288, Enough), (0, Full), (64, Full), (23, Exhausted)];
        for (free, expected) in falling.into_iter().chain([(26, Exhausted), (135, Full), (136, Low), (288, Enough)]) {
            level = Budget { limits: DEFAULTS, free: free * MIB, ..Budget::default() }.level(level);
            assert_eq!(level, expected, "with {free} MiB");
        }
    }

    #[test]
    fn submissions_stop_while_a_third_of_the_data_can_still_be_copied() {
        assert_eq!(disk(4_096, 2_600, 0).level(Enough), Enough);
        let full = disk(4_096, 2_700, 0);
        assert!(full.level(Enough) == Low && full.is_outgrown());
        assert!(
            [Draw::Copy, Draw::Output, Draw::Entry, Draw::Cleanup].iter().all(|draw| full.room(*draw) > full.data / 3)
        );
    }

    #[test]
    fn a_large_disk_that_others_have_filled_is_usable() {
        assert_eq!(disk(1_000_000, 100, 999_500).level(Enough), Enough);
        assert!(!disk(1_000_000, 100, 999_800).is_outgrown());
    }

    #[test]
    fn accepted_jobs_and_promises_count_before_they_take_space() {
        assert_eq!(Budget { live_jobs: 4_000_000, ..disk(1_000, 0, 0) }.level(Enough), Low);
        assert_eq!(Budget { promised: 700 * MIB, ..disk(1_000, 0, 0) }.level(Enough), Low);
    }
}
