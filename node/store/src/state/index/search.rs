//! Reads the index of unsuccessful jobs and tasks.

use super::{IndexKey, Total, UNSUCCESSFUL, entry_key, total_key};
use crate::state::{Direction, StateStore};
use moso_base::error::Result;
use moso_queue::records::failure::{Entry, Group};
use moso_queue::records::rows::end_of;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

/// Entries in the order of the search.
pub type Found = Vec<(IndexKey, Entry)>;

impl StateStore {
    /// The wanted groups, with those that have grown last at the front.
    pub fn unsuccessful_groups(&self, wanted: impl Fn(&Group) -> bool) -> Result<Vec<(Group, Total)>> {
        let mut groups = Vec::new();
        for (key, total) in self.totals(UNSUCCESSFUL)? {
            groups.extend(Some(self.decoded(&key[1..])?).filter(&wanted).map(|group| (group, total)));
        }
        groups.sort_by_key(|(_, total)| Reverse(total.newest_ms));
        Ok(groups)
    }

    /// The first or last `limit` entries of these groups within `keys`.
    pub fn unsuccessful(
        &self,
        groups: &[(Group, Total)],
        mut keys: Range<IndexKey>,
        direction: Direction,
        limit: usize,
    ) -> Result<Found> {
        let (mut best, is_up) = (BTreeMap::new(), direction == Direction::Up);
        for (group, total) in groups {
            if total.newest_ms < keys.start.0 {
                continue;
            }
            let group = total_key(UNSUCCESSFUL, group);
            let rows = self.read_keyed(entry_key(&group, keys.start)..entry_key(&group, keys.end), limit, !is_up)?;
            best.extend(rows.into_iter().map(|(key, entry)| (end_of(&key), entry)));
            while best.len() > limit {
                if is_up {
                    best.pop_last()
                } else {
                    best.pop_first()
                };
            }
            // The other groups are only searched for entries that come before those found so far.
            match (best.first_key_value(), best.last_key_value()) {
                _ if best.len() < limit => {}
                (_, Some((last, _))) if is_up => keys.end = *last,
                (Some((first, _)), _) => keys.start = *first,
                _ => {}
            }
        }
        let found = best.into_iter().map(|(key, entry)| Ok((key, self.decoded(&entry)?)));
        if is_up { found.collect() } else { found.rev().collect() }
    }
}
