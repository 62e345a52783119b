//! Unused files of the log, kept for later segments.

use std::fs::File;
use std::sync::Arc;

/// A file, and the number in its name.
type Spare = (u32, Arc<File>);

/// Minimum number of files kept.
const KEPT_MIN: usize = 4;
/// Maximum number of files kept: 1 GiB with segments of 16 MiB.
const KEPT_MAX: usize = 64;
/// The number of files to keep is adjusted each time this many segments have begun.
const LOOK_SEGMENTS: u32 = 64;
/// Maximum files deleted at a time.
const REMOVED_MAX: usize = 2;

/// The unused files. The log's size varies by several hundred MiB as shards flush, so recently needed files are kept:
/// deleting one of 16 MiB delays syncs by 10 ms on a disk with online discard, and every sync to a new file waits for
/// new blocks.
#[derive(Default)]
pub struct Spares {
    files: Vec<Spare>,
    /// Fewest unused files since the last adjustment.
    unused: usize,
    /// Segments begun since then.
    begun: u32,
    /// Files to delete, because they were not needed between the last two adjustments.
    surplus: usize,
}

impl Spares {
    pub fn new(files: Vec<Spare>) -> Spares {
        Spares { unused: files.len(), files, ..Spares::default() }
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.files.len()
    }

    /// Takes a file for a new segment; `None`: create one.
    pub fn take(&mut self) -> Option<Spare> {
        let spare = self.files.pop();
        self.unused = self.unused.min(self.files.len());
        self.begun += 1;
        if self.begun >= LOOK_SEGMENTS {
            self.surplus = self.unused.saturating_sub(KEPT_MIN);
            (self.unused, self.begun) = (self.files.len(), 0);
        }
        spare
    }

    /// Whether one more file would be kept.
    pub fn has_room(&self, disk_is_low: bool) -> bool {
        self.files.len() < if disk_is_low { KEPT_MIN } else { KEPT_MAX }
    }

    pub fn add(&mut self, files: &mut Vec<Spare>) {
        self.files.append(files);
    }

    /// Files to delete now, a few at a time. On a disk that is nearly full, all but the minimum.
    pub fn give_up(&mut self, disk_is_low: bool) -> impl Iterator<Item = Spare> {
        let most = if disk_is_low { KEPT_MIN } else { KEPT_MAX };
        let count = self.surplus.max(self.files.len().saturating_sub(most)).min(self.files.len()).min(REMOVED_MAX);
        self.surplus = self.surplus.saturating_sub(count);
        self.unused = self.unused.saturating_sub(count);
        // The longest unused come first.
        self.files.drain(..count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(count: u32) -> Vec<Spare> {
        (0..count).map(|slot| (slot, Arc::new(tempfile::tempfile().unwrap()))).collect()
    }

    /// Begins segments, each of which releases a file, and deletes surplus files.
    fn turn_over(spares: &mut Spares, segments: u32) {
        for _ in 0..segments {
            let taken = spares.take();
            spares.add(&mut taken.into_iter().collect());
            spares.give_up(false).for_each(drop);
        }
    }

    #[test]
    fn what_is_needed_from_time_to_time_is_kept() {
        let mut spares = Spares::new(files(20));
        for _ in 0..20 {
            let mut taken: Vec<Spare> = (0..18).filter_map(|_| spares.take()).collect();
            assert_eq!(taken.len(), 18);
            spares.add(&mut taken);
            assert_eq!(spares.give_up(false).count(), 0);
        }
    }

    #[test]
    fn what_nobody_needs_goes() {
        let mut spares = Spares::new(files(20));
        turn_over(&mut spares, 3 * LOOK_SEGMENTS);
        assert_eq!(spares.len(), KEPT_MIN + 1);
        let mut spares = Spares::new(files(KEPT_MAX as u32 + 10));
        turn_over(&mut spares, 5);
        assert_eq!(spares.len(), KEPT_MAX);
    }

    #[test]
    fn there_may_be_none() {
        let mut spares = Spares::default();
        assert!(spares.take().is_none());
        assert_eq!(spares.give_up(false).count(), 0);
    }

    #[test]
    fn a_disk_that_is_nearly_full_gets_them_back() {
        let mut spares = Spares::new(files(20));
        assert_eq!(spares.give_up(false).count(), 0);
        for _ in 0..20 {
            spares.give_up(true).for_each(drop);
        }
        assert_eq!(spares.len(), KEPT_MIN);
    }
}
