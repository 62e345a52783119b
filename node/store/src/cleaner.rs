//! Frees the log segments that are retained for few job bodies, or for none.

use super::{SegmentLog, StateStore};
use moso_base::error::Result;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A segment is sparse if bodies fill less than one part in this many. This bounds the space that a backlog takes.
const SPARSE_PARTS: u64 = 4;
/// The same on a disk that is nearly full.
const LOW_DISK_PARTS: u64 = 2;
/// Bodies that fill less than one part in this many are so cheap to move that waiting is not worth the space.
const NEARLY_EMPTY_PARTS: u64 = 64;
/// How long a segment may stay sparse, and then empty. Under load, jobs end and states are flushed without any help.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// The backlog is draining if it shrinks by more than one part in this many within [`PATIENCE`]. Sparse segments then
/// get more time, because their last jobs are likely to end too.
const DRAINING_PARTS: u64 = 32;
/// Bytes of bodies after which a pass takes on no further segment, so that it does not flood the memtables.
const PASS_BYTES: u64 = 64 << 20;

pub struct Cleaner {
    segment_bytes: u64,
    /// Since when each segment has been sparse (`false`) or empty (`true`), and the backlog's bytes at that time.
    since: BTreeMap<(u64, bool), (Instant, u64)>,
    /// The file sizes of the retained segments in bytes. They do not change, and a large backlog has thousands.
    sizes: BTreeMap<u64, u64>,
}

impl Cleaner {
    pub fn new(segment_bytes: u64) -> Cleaner {
        Cleaner { segment_bytes, since: BTreeMap::new(), sizes: BTreeMap::new() }
    }

    /// Moves bodies out of sparse segments, and flushes the states that still pin empty ones.
    pub fn pass(&mut self, log: &SegmentLog, stores: Vec<Arc<StateStore>>, disk_is_low: bool, now: Instant) {
        let pinned: Vec<_> = stores.iter().map(|store| store.pinned_segments()).collect();
        let mut live: BTreeMap<u64, u64> = log.segments().retained().into_iter().map(|number| (number, 0)).collect();
        let mut total = 0_u64;
        for &(number, bytes) in pinned.iter().flatten() {
            total += bytes;
            live.entry(number).and_modify(|sum| *sum += bytes);
        }
        metrics::gauge!("moso_log_body_bytes").set(total as f64);
        metrics::gauge!("moso_log_retained_bytes").set(self.retained_bytes(log) as f64);
        let damaged = stores.iter().zip(&pinned).filter(|(store, _)| store.is_damaged());
        let stuck: BTreeSet<u64> = damaged.flat_map(|(_, pinned)| pinned).map(|(number, _)| *number).collect();
        let due = self.due(live, &stuck, disk_is_low, now);
        for (store, pinned) in stores.into_iter().zip(pinned).filter(|(store, _)| !store.is_damaged()) {
            if let Err(error) = clean(&store, &pinned, &due)
                && !error.is_no_space()
            {
                tracing::warn!(%error, state = %store.dir().display(), "cannot free log segments; will retry");
            }
        }
    }

    /// The total size of the retained files. A file is shorter than `segment_bytes` if the next batch did not fit.
    pub(super) fn retained_bytes(&mut self, log: &SegmentLog) -> u64 {
        let (segments, known) = (log.segments(), std::mem::take(&mut self.sizes));
        for number in segments.retained() {
            let measure = || Some(segments.pin(number)?.path.metadata().ok()?.len());
            if let Some(bytes) = known.get(&number).copied().or_else(measure) {
                self.sizes.insert(number, bytes);
            }
        }
        self.sizes.values().sum()
    }

    /// Selects the segments to free now, given the bytes of bodies in each. Those that are `stuck` are pinned by a
    /// damaged state until it is rebuilt, and would use up the budget of every pass.
    fn due(
        &mut self,
        mut live: BTreeMap<u64, u64>,
        stuck: &BTreeSet<u64>,
        disk_is_low: bool,
        now: Instant,
    ) -> BTreeMap<u64, u64> {
        let sparse_below = self.segment_bytes / if disk_is_low { LOW_DISK_PARTS } else { SPARSE_PARTS };
        let (before, mut moved) = (std::mem::take(&mut self.since), 0_u64);
        let backlog: u64 = live.values().sum();
        live.retain(|&number, &mut bytes| {
            if bytes >= sparse_below || stuck.contains(&number) {
                return false;
            }
            let key = (number, bytes == 0);
            let (mut since, mut earlier) = before.get(&key).copied().unwrap_or((now, backlog));
            if bytes > 0 && backlog < earlier - earlier / DRAINING_PARTS {
                (since, earlier) = (now, backlog);
            }
            self.since.insert(key, (since, earlier));
            let is_cheap = (1..self.segment_bytes / NEARLY_EMPTY_PARTS).contains(&bytes);
            let is_due = (disk_is_low || is_cheap || now >= since + PATIENCE) && (bytes == 0 || moved < PASS_BYTES);
            if is_due {
                moved += bytes;
            }
            is_due
        });
        // What the cleaner itself moves is no sign of draining.
        self.since.values_mut().for_each(|(_, earlier)| *earlier = earlier.saturating_sub(moved));
        live
    }
}

fn clean(store: &StateStore, pinned: &[(u64, u64)], due: &BTreeMap<u64, u64>) -> Result<()> {
    if pinned.iter().any(|(number, _)| due.get(number) == Some(&0)) {
        store.flush()?;
    }
    for (number, _) in pinned.iter().filter(|(number, _)| due.contains_key(number)) {
        while let bytes @ 1.. = store.move_bodies_from(*number)? {
            metrics::counter!("moso_log_body_moved_bytes_total").increment(bytes);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparse_segments_wait_while_the_backlog_drains() {
        let (mut cleaner, start) = (Cleaner::new(1_000), Instant::now());
        for (pass, (dense, is_due)) in (0_u32..).zip([(900_u64, false), (700, false), (500, false), (495, true)]) {
            let live = BTreeMap::from([(1, 100), (2, dense)]);
            let due = cleaner.due(live, &BTreeSet::new(), false, start + PATIENCE * pass);
            assert_eq!(due.contains_key(&1), is_due, "pass {pass}");
        }
    }

    #[test]
    fn segments_of_a_damaged_state_do_not_use_up_a_pass() {
        let due = |stuck: BTreeSet<u64>| -> Vec<u64> {
            let live = (1..=5).map(|number| (number, PASS_BYTES / 2)).collect();
            Cleaner::new(4 * PASS_BYTES).due(live, &stuck, true, Instant::now()).into_keys().collect()
        };
        assert_eq!(due(BTreeSet::new()), [1, 2]);
        assert_eq!(due(BTreeSet::from([1, 2])), [3, 4]);
    }
}
