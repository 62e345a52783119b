//! Reads those parts of the shards' archives that may have jobs which the history lacks.

use crate::node_state::ends::{Places, include};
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

/// A kind of record in the archive, and of row in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    Attempts,
    Jobs,
}

impl Table {
    pub const ALL: [Table; 2] = [Table::Attempts, Table::Jobs];
}

/// What is still to be read of a table.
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
    pub fn next_page(&mut self, table: Table, stores: &Stores) -> Result<Option<(u16, Page)>> {
        for (&shard, store) in stores {
            if self.whole.contains(&shard) {
                let days = if table == Table::Jobs { days(store) } else { store.attempt_days(0..=u16::MAX) };
                days?.into_iter().for_each(|day| include(&mut self.places, (day, shard), 0..u64::MAX));
                self.whole.remove(&shard);
            }
        }
        let last = |places: &Places| places.keys().rev().find(|(_, shard)| stores.contains_key(shard)).copied();
        let Some(place) = last(&self.begun).max(last(&self.places)) else { return Ok(None) };
        let seqs = self.begun.remove(&place).or_else(|| self.places.remove(&place)).unwrap_or_default();
        let page = match table {
            Table::Attempts => stores[&place.1].first_attempts(place.0, seqs.clone(), PAGE_JOBS),
            Table::Jobs => page(&stores[&place.1], place.0, &seqs),
        };
        match &page {
            Ok(page) if page.len() < PAGE_JOBS => {}
            Ok(page) => drop(self.begun.insert(place, page[page.len() - 1].0 + 1..seqs.end)),
            Err(_) => drop(self.begun.insert(place, seqs)),
        }
        Ok(Some((place.1, page?)))
    }
}

/// The days on which jobs ended. After a wrong clock, they may be any.
fn days(store: &StateStore) -> Result<Vec<u16>> {
    let mut days: Vec<u16> = Vec::new();
    while let Some((day, ..)) = store.newest_ended(EndedKind::Job, days.last().map(|day| (*day, 0)), 1)?.pop() {
        days.push(day);
    }
    Ok(days)
}

fn page(store: &StateStore, day: u16, seqs: &Range<u64>) -> Result<Page> {
    // No job has the number 0: its task comes before it.
    let rows = store.scan_ended(EndedKind::Job, Some((day, seqs.start.saturating_sub(1))), PAGE_JOBS)?;
    let rows = rows.into_iter().take_while(|(of, seq, _)| *of == day && *seq < seqs.end);
    Ok(rows.map(|(_, seq, record)| (seq, record)).collect())
}
