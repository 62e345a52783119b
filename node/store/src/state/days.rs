//! The days on which the archive or the status log may have records. They are kept in memory, because RocksDB would
//! have to skip all deleted records to find the first one.

use super::{ARCH, HIST, StateStore};
use moso_base::error::Result;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

pub(super) type Days = BTreeSet<u16>;

impl StateStore {
    /// Those of `days` that may have records, in ascending order. A wrong clock leaves some that are years apart.
    pub(super) fn stored_days(&self, days: RangeInclusive<u16>) -> Result<Vec<u16>> {
        self.with_days(|stored| stored.range(days.start()..).take_while(|day| days.contains(day)).copied().collect())
    }

    /// Call this before the records are written.
    pub(super) fn add_days(&self, days: &Days) -> Result<()> {
        if days.is_empty() { Ok(()) } else { self.with_days(|stored| stored.extend(days)) }
    }

    pub(super) fn with_days<T>(&self, f: impl FnOnce(&mut Days) -> T) -> Result<T> {
        match &mut *self.days.lock() {
            Some(days) => Ok(f(days)),
            unknown => Ok(f(unknown.insert(self.read_days()?))),
        }
    }

    fn read_days(&self) -> Result<Days> {
        let mut days = Days::new();
        for family in [HIST, ARCH] {
            let (mut iter, mut next) = (self.db.raw_iterator_cf(self.family(family)), Some(0_u16));
            while let Some(from) = next {
                iter.seek(from.to_be_bytes());
                let day = iter.key().and_then(|key| Some(u16::from_be_bytes(*key.first_chunk()?)));
                days.extend(day);
                next = day.and_then(|day| day.checked_add(1));
            }
            iter.status().map_err(|error| self.read_error("archive", 0, error))?;
        }
        Ok(days)
    }
}
