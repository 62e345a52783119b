//! Frees the space of deleted rows. RocksDB compacts only when new tables arrive, so a shard that takes no more jobs
//! would keep it.

use super::{ARCH, BODY, HIST, HOT, StateStore};
use crate::rocks::COMPACTION_BYTES;
use moso_base::error::Result;
use rocksdb::{LiveFile, ReadOptions};

/// Smaller column families are not worth a compaction, bytes.
const BYTES_MIN: u64 = 2 << 20;
/// Measuring a column family costs a read of its rows, so it waits until one in this many has been deleted.
const DELETED_PARTS: u64 = 8;

/// How many rows have been deleted since a store was opened.
#[derive(Clone, Copy, Default)]
pub struct Deletions {
    pub(super) jobs: u64,
    pub(super) bodies: u64,
    pub(super) ended: u64,
}

impl Deletions {
    pub(super) fn add(&mut self, more: Deletions) {
        *self = Deletions {
            jobs: self.jobs + more.jobs,
            bodies: self.bodies + more.bodies,
            ended: self.ended + more.ended,
        };
    }
}

/// What the earlier calls of [`StateStore::collect_garbage`] have seen of each column family.
#[derive(Clone, Copy, Default)]
pub(super) struct Seen {
    /// The number of deletions at the last call.
    last: u64,
    /// That at the last measurement, and whether it was urgent.
    measured: Option<(u64, bool)>,
}

impl StateStore {
    fn tables(&self) -> Result<Vec<LiveFile>> {
        self.db.live_files().map_err(|error| self.read_error("list of tables", 0, error))
    }

    /// The size of this state's bodies in the log.
    pub fn logged_bytes(&self) -> u64 {
        self.pinned_segments().iter().map(|(_, bytes)| bytes).sum()
    }

    /// The size of its tables, apart from those of ended jobs, and the size of these.
    pub fn table_bytes(&self) -> (u64, u64) {
        let of = |name| {
            self.db
                .property_int_value_cf(self.family(name), rocksdb::properties::LIVE_SST_FILES_SIZE)
                .ok()
                .flatten()
                .unwrap_or(0)
        };
        (of(HOT) + of(BODY), of(HIST) + of(ARCH))
    }

    /// Compacts the column families of which half is garbage, or an eighth if that `is_urgent`. `claim` must grant the
    /// bytes that a compaction needs. Blocks until it is done.
    pub fn collect_garbage<C>(&self, is_urgent: bool, claim: impl Fn(u64) -> Option<C>) -> Result<()> {
        let (tables, Deletions { jobs, bodies, ended }) = (self.tables()?, *self.deletions.lock());
        let families = [(BODY, bodies), (HOT, jobs), (ARCH, ended), (HIST, ended)];
        for ((name, deleted), seen) in families.into_iter().zip(&mut *self.garbage.lock()) {
            let own = || tables.iter().filter(|table| table.column_family_name == name);
            let (bytes, rows): (u64, u64) =
                (own().map(|table| table.size as u64).sum(), own().map(|table| table.num_entries).sum());
            let has_paused = std::mem::replace(&mut seen.last, deleted) == deleted;
            let new = deleted - seen.measured.map_or(0, |(deleted, _)| deleted);
            let is_unknown = seen.measured.is_none_or(|(_, was_urgent)| is_urgent && !was_urgent)
                && own().any(|table| table.num_deletions > 0);
            // A few bodies may take most of the space.
            let is_due =
                new * DELETED_PARTS >= rows || (is_urgent || name == BODY) && (is_unknown || new > 0 && has_paused);
            if bytes < BYTES_MIN || !is_due {
                continue;
            }
            // Records shrink so much when they are compressed that only their number says how many are left.
            let worthwhile = |all: u64| if is_urgent { all - all / 8 } else { all / 2 };
            let live = match name {
                BODY => self.sum_below(name, worthwhile(bytes), |size| size)?,
                _ => self.sum_below(name, worthwhile(rows), |_| 1)?.map(|live| bytes.div_ceil(rows) * live),
            };
            if let Some(live) = live {
                let Some(_claim) = claim(live.min(COMPACTION_BYTES)) else { continue };
                self.flush()?;
                self.compact(name);
            }
            seen.measured = Some((deleted, is_urgent));
        }
        Ok(())
    }

    pub(super) fn compact(&self, family: &str) {
        self.db.compact_range_cf(self.family(family), None::<&[u8]>, None::<&[u8]>);
    }

    /// Adds up the weights of the rows of a column family, given their sizes. `None`: they reach `limit`.
    fn sum_below(&self, family: &str, limit: u64, weight: fn(u64) -> u64) -> Result<Option<u64>> {
        let (mut options, mut sum) = (ReadOptions::default(), 0);
        options.fill_cache(false);
        let mut rows = self.db.raw_iterator_cf_opt(self.family(family), options);
        rows.seek_to_first();
        while let Some((key, value)) = rows.item().filter(|_| sum < limit) {
            sum += weight((key.len() + value.len()) as u64);
            rows.next();
        }
        rows.status().map(|()| (sum < limit).then_some(sum)).map_err(|error| self.read_error("record", 0, error))
    }
}
