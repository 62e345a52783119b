//! Reads those parts of the shards' archives that may have jobs which the history lacks.

use crate::shared_state::ends::{Places, Source, include};
use bytes::Bytes;
use moso_base::error::Result;
use moso_store::keys::EndedKind;
use moso_store::state::StateStore;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// Maximum jobs read at a time, so that they fit in the processor's cache.
const PAGE_JOBS: usize = 1_000;

/// Numbers and records of jobs.
type Page = Vec<(u64, Bytes)>;
pub type Stores = BTreeMap<u16, Arc<StateStore>>;

/// What is still to be read of a source.
#[derive(Default)]
pub struct Unread {
    /// Shards of which all days are.
    pub whole: BTreeSet<u16>,
    pub places: Places,
    /// What is left of the places that were begun. Kept apart, or new ones would make them begin again and again.
    begun: Places,
}

impl Unread {
    pub fn shards(&self) -> BTreeSet<u16> {
        let places = self.places.keys().chain(self.begun.keys());
        places.map(|(_, shard)| shard).chain(&self.whole).copied().collect()
    }

    pub fn retain(&mut self, is_led: impl Fn(u16) -> bool) {
        self.whole.retain(|shard| is_led(*shard));
        self.places.retain(|(_, shard), _| is_led(*shard));
        self.begun.retain(|(_, shard), _| is_led(*shard));
    }

    /// The next numbers and records in one of these stores, with their shard; the last days first. `None`: there are no
    /// more.
    pub fn next_page(&mut self, source: Source, stores: &Stores) -> Result<Option<(u16, Page)>> {
        for (&shard, store) in stores {
            if self.whole.contains(&shard) {
                for day in store.ended_days(0..=u16::MAX)? {
                    // A day is thinned only once the history has it, but its jobs may be retried later.
                    if source == Source::EarlierEnds || !store.is_thinned(day)? {
                        include(&mut self.places, (day, shard), 0..u64::MAX);
                    }
                }
                self.whole.remove(&shard);
            }
        }
        let last = |places: &Places| places.keys().rev().find(|(_, shard)| stores.contains_key(shard)).copied();
        let Some(place) = last(&self.begun).max(last(&self.places)) else { return Ok(None) };
        let seqs = self.begun.remove(&place).or_else(|| self.places.remove(&place)).unwrap_or_default();
        let counted = |page: Page| (page.len() >= PAGE_JOBS, page);
        let page = match source {
            Source::EarlierEnds => stores[&place.1].first_earlier_ends(place.0, seqs.clone(), PAGE_JOBS).map(counted),
            Source::Rests => stores[&place.1].first_ended_rests(place.0, seqs.clone(), PAGE_JOBS).map(counted),
            Source::Attempts => stores[&place.1].first_attempts(place.0, seqs.clone(), PAGE_JOBS).map(counted),
            Source::Jobs => page(&stores[&place.1], place.0, &seqs),
        };
        match &page {
            Ok((false, _)) => {}
            Ok((true, page)) => drop(self.begun.insert(place, page[page.len() - 1].0 + 1..seqs.end)),
            Err(_) => drop(self.begun.insert(place, seqs)),
        }
        Ok(Some((place.1, page?.1)))
    }
}

/// Whether more may follow, and the records of the first of these jobs.
fn page(store: &StateStore, day: u16, seqs: &Range<u64>) -> Result<(bool, Page)> {
    // No job has the number 0: its task comes before it.
    let rows = store.scan_ended(EndedKind::Job, Some((day, seqs.start.saturating_sub(1))), PAGE_JOBS)?;
    let is_wanted = |(of, seq, _): &(u16, u64, Bytes)| *of == day && *seq < seqs.end;
    let has_more = rows.continues_after().is_some_and(is_wanted);
    Ok((has_more, rows.into_iter().take_while(is_wanted).map(|(_, seq, record)| (seq, record)).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_queue::meta::limits::DAY_MS;
    use moso_store::state::Applied;
    use moso_store::{SharedOptions, SharedRocks};

    #[test]
    fn each_end_is_read_once_whether_or_not_its_job_ran_again() {
        let (directory, rocks) = (tempfile::tempdir().unwrap(), SharedRocks::new(&SharedOptions::default()).unwrap());
        let store = StateStore::open(directory.path(), 1, &rocks).unwrap();
        let (mut batch, mut stored) = (store.writer(), Vec::new());
        // Jobs have a last end, earlier ends, or both. The second day has only earlier ends.
        for (day, seqs, has_last, earlier) in
            [(0, 1..1_500, true, 0), (0, 1_500..3_000, false, 3), (0, 3_000..4_500, true, 1), (1, 7..9, false, 1)]
        {
            for (seq, run) in seqs.flat_map(|seq| (u64::from(!has_last)..=earlier).map(move |run| (seq, run))) {
                let record = format!("{day} {run}");
                match run {
                    0 => batch.put_ended_job(day, seq, record.as_bytes()),
                    _ => batch.put_earlier_end(seq, u64::from(day) * DAY_MS + run, record.as_bytes()),
                }
                stored.push((seq, Bytes::from(record)));
            }
        }
        store.commit(batch, Applied { index: 1, term: 1 }, Some(&Default::default())).unwrap();

        let (stores, mut read) = (Stores::from([(1, Arc::new(store))]), Vec::new());
        for source in Source::ALL {
            let mut unread = Unread { whole: [1].into(), ..Unread::default() };
            while let Some((_, page)) = unread.next_page(source, &stores).unwrap() {
                assert!(page.len() < PAGE_JOBS + 3, "{}", page.len());
                assert!(page.iter().all(|(_, record)| record.ends_with(b" 0") == (source == Source::Jobs)));
                read.extend(page);
            }
        }
        read.sort();
        stored.sort();
        assert!(read == stored, "{} of {} ends were read", read.len(), stored.len());
    }
}
