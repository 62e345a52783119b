//! Lists unsuccessful jobs or tasks by their index, in the order of their ends.

use crate::local_shards::calls::View;
use crate::local_shards::query::archive::{Archive, MatchingView};
use crate::local_shards::query::{ARCHIVE_STEP, STEP_BYTES};
use moso_base::clock::day_of;
use moso_base::error::Error;
use moso_queue::Fault;
use moso_queue::leader::select::Filter;
use moso_queue::records::failure::{Group, Subject};
use moso_store::keys::EndedKind;
use moso_store::state::{Direction, IndexKey};
use std::ops::Range;

impl Archive {
    pub(super) fn has_index_for(&self, filter: &Filter) -> Result<bool, Fault> {
        Ok(filter.is_indexed() && self.store.is_indexed().map_err(Error::into_fault)?)
    }

    /// Returns up to `limit` matching items, and the keys that are left if the search has not reached their end.
    pub(super) fn search_index<V: View>(
        &self,
        (filter, view): (&Filter, MatchingView<V>),
        mut keys: Range<IndexKey>,
        direction: Direction,
        limit: usize,
    ) -> Result<(Vec<V>, Option<Range<IndexKey>>), Fault> {
        if let Some(ending) = &filter.ending {
            keys = keys.start.max((ending.ended_ms.start, 0))..keys.end.min((ending.ended_ms.end, 0));
            if keys.is_empty() {
                return Ok((Vec::new(), None));
            }
        }
        let is_wanted = |group: &Group| {
            matches!(group.of, Subject::Job(_)) == (V::KIND == EndedKind::Job) && filter.index_group(group)
        };
        let groups = self.store.unsuccessful_groups(is_wanted).map_err(Error::into_fault)?;
        let (mut items, mut bytes) = (Vec::new(), 0);
        // The first step is enough unless the filter has conditions by which the index is not ordered.
        for step in [limit, ARCHIVE_STEP / 10, ARCHIVE_STEP] {
            let found = self.store.unsuccessful(&groups, keys.clone(), direction, step).map_err(Error::into_fault)?;
            for &((ended_ms, seq), ref entry) in &found {
                keys = if direction == Direction::Up {
                    (ended_ms, seq + 1)..keys.end
                } else {
                    keys.start..(ended_ms, seq)
                };
                let day = day_of(ended_ms);
                if filter.index_entry(entry)
                    && let Some((_, record)) = self.store.ended(V::KIND, seq, day..=day).map_err(Error::into_fault)?
                    && let Some(item) = view(self, filter, seq, record)?
                {
                    bytes += item.encoded_len();
                    items.push(item);
                    if items.len() == limit || bytes >= STEP_BYTES {
                        return Ok((items, Some(keys)));
                    }
                }
            }
            if found.len() < step {
                return Ok((items, None));
            }
        }
        Ok((items, Some(keys)))
    }
}
