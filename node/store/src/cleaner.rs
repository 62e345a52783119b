//! Frees the log segments that are retained for few job bodies, or for none.

use super::{SegmentLog, StateStore};
use moso_base::error::Result;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A segment is sparse if bodies fill less than one part in this many. This bounds the space that a backlog takes.
const SPARSE_PARTS: u64 = 4;
/// While space is short, a segment is cleaned if that frees one part in this many. A body is never moved twice.
const URGENT_GAIN_PARTS: u64 = 8;
/// Bodies that fill less than one part in this many are so cheap to move that waiting is not worth the space.
const NEARLY_EMPTY_PARTS: u64 = 64;
/// How long a segment may stay sparse, and then empty. Under load, jobs end and states are flushed without any help.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// The backlog is draining if it shrinks by more than one part in this many within [`PATIENCE`]. Sparse segments then
/// get more time, because their last jobs are likely to end too.
const DRAINING_PARTS: u64 = 32;
/// Bytes of bodies after which a pass takes on no further segment, so that it does not flood the memtables.
const PASS_BYTES: u64 = 64 << 20;
/// A pass uses one part in this many of the free space, because RocksDB may rewrite the tables of four passes at once.
const ROOM_PARTS: u64 = 8;

/// The state of the disk during a pass.
#[derive(Clone, Copy)]
pub struct Pressure {
    pub is_urgent: bool,
    /// The free space that the cleaner may use, bytes.
    pub room: u64,
}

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

    /// Moves bodies out of sparse segments, and flushes the states that still pin empty ones. Returns whether
    /// it has made progress, or would have if no copy of a state pinned the segments.
    pub fn pass(&mut self, log: &SegmentLog, stores: Vec<Arc<StateStore>>, pressure: Pressure, now: Instant) -> bool {
        let pinned: Vec<_> = stores.iter().map(|store| store.pinned_segments()).collect();
        let mut live: BTreeMap<u64, u64> = log.segments().retained().into_iter().map(|number| (number, 0)).collect();
        let mut total = 0_u64;
        for &(number, bytes) in pinned.iter().flatten() {
            total += bytes;
            live.entry(number).and_modify(|sum| *sum += bytes);
        }
        metrics::gauge!("moso_log_body_bytes").set(total as f64);
        metrics::gauge!("moso_log_retained_bytes").set(self.retained_bytes(log) as f64);
        let (mut holders, segments) = (BTreeMap::<u64, usize>::new(), log.segments());
        for (store, pinned) in stores.iter().zip(&pinned) {
            for (number, _) in pinned {
                *holders.entry(*number).or_default() += 1;
                if store.is_damaged() {
                    live.remove(number);
                }
            }
        }
        let is_held = |number: &u64| segments.holders(*number) > holders.get(number).copied().unwrap_or(0);
        let sparse = live.iter().filter(|(number, bytes)| self.is_sparse(**number, **bytes, pressure));
        let stuck: BTreeSet<u64> = sparse.map(|(number, _)| *number).filter(is_held).collect();
        let due = self.due(live, &stuck, pressure, now);
        let mut has_failed = false;
        for (store, pinned) in stores.into_iter().zip(pinned).filter(|(store, _)| !store.is_damaged()) {
            let Err(error) = clean(&store, &pinned, &due, pressure) else { continue };
            has_failed = true;
            if !error.is_no_space() && !error.is_damaged_body() {
                tracing::warn!(%error, state = %store.dir().display(), "cannot free log segments; will retry");
            }
        }
        !has_failed && due.len() + stuck.len() > 0
    }

    fn is_sparse(&self, number: u64, bytes: u64, pressure: Pressure) -> bool {
        let size = self.sizes.get(&number).copied().unwrap_or(self.segment_bytes);
        bytes < if pressure.is_urgent { size - size / URGENT_GAIN_PARTS } else { self.segment_bytes / SPARSE_PARTS }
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

    /// Selects the segments to free now, given the bytes of bodies in each. Those that are `stuck` are also pinned by a
    /// scrub, a snapshot or a backup, so moving their bodies would only take more space.
    fn due(
        &mut self,
        live: BTreeMap<u64, u64>,
        stuck: &BTreeSet<u64>,
        pressure: Pressure,
        now: Instant,
    ) -> BTreeMap<u64, u64> {
        let (before, mut moved) = (std::mem::take(&mut self.since), 0_u64);
        let backlog: u64 = live.values().sum();
        let mut live = Vec::from_iter(live);
        // Similar segments stay in their order, so that the tables of two passes seldom overlap and need no compaction.
        live.sort_by_key(|(_, bytes)| (bytes * SPARSE_PARTS).div_ceil(self.segment_bytes));
        live.retain(|&(number, bytes)| {
            if !self.is_sparse(number, bytes, pressure) || stuck.contains(&number) {
                return false;
            }
            let key = (number, bytes == 0);
            let (mut since, mut earlier) = before.get(&key).copied().unwrap_or((now, backlog));
            if bytes > 0 && backlog < earlier - earlier / DRAINING_PARTS {
                (since, earlier) = (now, backlog);
            }
            self.since.insert(key, (since, earlier));
            let is_cheap = (1..self.segment_bytes / NEARLY_EMPTY_PARTS).contains(&bytes);
            let fits = moved < PASS_BYTES.min(pressure.room / ROOM_PARTS) && moved + bytes <= pressure.room;
            let is_due = (pressure.is_urgent || is_cheap || now >= since + PATIENCE) && (bytes == 0 || fits);
            if is_due {
                moved += bytes;
            }
            is_due
        });
        // What the cleaner itself moves is no sign of draining.
        self.since.values_mut().for_each(|(_, earlier)| *earlier = earlier.saturating_sub(moved));
        live.into_iter().collect()
    }
}

fn clean(store: &StateStore, pinned: &[(u64, u64)], due: &BTreeMap<u64, u64>, pressure: Pressure) -> Result<()> {
    let own = || pinned.iter().filter_map(|(number, _)| due.get_key_value(number));
    let moved = own().map(|(number, _)| {
        while let bytes @ 1.. = store.move_bodies_from(*number)? {
            metrics::counter!("moso_log_body_moved_bytes_total").increment(bytes);
        }
        Ok(())
    });
    // One damaged body must not hold up the other segments.
    let moved: Vec<Result<()>> = moved.collect();
    // Until a flush, the next pass would count the space of the moved bodies as free.
    if own().any(|(_, bytes)| pressure.is_urgent || *bytes == 0) {
        store.flush()?;
    }
    moved.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparse_segments_wait_while_the_backlog_drains() {
        let (mut cleaner, start) = (Cleaner::new(1_000), Instant::now());
        for (pass, (dense, is_due)) in (0_u32..).zip([(900_u64, false), (700, false), (500, false), (495, true)]) {
            let live = BTreeMap::from([(1, 100), (2, dense)]);
            let due = cleaner.due(
                live,
                &BTreeSet::new(),
                Pressure { is_urgent: false, room: u64::MAX },
                start + PATIENCE * pass,
            );
            assert_eq!(due.contains_key(&1), is_due, "pass {pass}");
        }
    }

    #[test]
    fn a_pass_takes_neighbouring_segments_and_leaves_room_for_a_compaction() {
        let live = BTreeMap::from([(1, 700), (2, 420), (3, 440), (4, 400), (5, 410), (6, 100)]);
        let pressure = Pressure { is_urgent: true, room: 7_000 };
        let due = Cleaner::new(1_000).due(live, &BTreeSet::new(), pressure, Instant::now());
        assert_eq!(Vec::from_iter(due.into_keys()), [2, 3, 6]);
    }

    #[test]
    fn segments_that_cannot_be_freed_do_not_use_up_a_pass() {
        let due = |stuck: BTreeSet<u64>| -> Vec<u64> {
            let live = (1..=5).map(|number| (number, PASS_BYTES / 2)).collect();
            Cleaner::new(4 * PASS_BYTES)
                .due(live, &stuck, Pressure { is_urgent: true, room: u64::MAX }, Instant::now())
                .into_keys()
                .collect()
        };
        assert_eq!(due(BTreeSet::new()), [1, 2]);
        assert_eq!(due(BTreeSet::from([1, 2])), [3, 4]);
    }
}
