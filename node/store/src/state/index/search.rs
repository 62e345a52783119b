//! Reads the index of unsuccessful jobs and tasks.

use super::{IndexKey, Total, UNSUCCESSFUL, entry_key, total_key};
use crate::keys::EndedKind;
use crate::state::{Direction, StateStore};
use moso_base::clock::day_of;
use moso_base::error::{Result, damaged_record};
use moso_queue::records::ended::EndedTask;
use moso_queue::records::failure::{Entry, Group, Subject};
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

    /// The jobs of the unsuccessful plain tasks that were live at this time and have ended since.
    pub fn jobs_of_tasks_across(&self, time_ms: u64) -> Result<Vec<Range<u64>>> {
        let groups = self.unsuccessful_groups(|group| matches!(group.of, Subject::Task { is_single: false, .. }))?;
        let (mut jobs, mut from) = (Vec::new(), Some((time_ms, 0)));
        while let Some(first) = from.take() {
            for ((ended_ms, seq), _) in self.unsuccessful(&groups, first..super::LAST_KEY, Direction::Up, 1_000)? {
                from = Some((ended_ms, seq + 1));
                let Some((_, record)) = self.ended(EndedKind::Task, seq, day_of(ended_ms)..=day_of(ended_ms))? else {
                    continue;
                };
                let task = EndedTask::decode(seq, record)
                    .map_err(|error| self.noted(damaged_record(self.shard, seq, &error)))?
                    .task;
                if task.role.is_none() && task.created_ms < time_ms {
                    jobs.push(task.first()..task.first() + u64::from(task.jobs));
                }
            }
        }
        Ok(jobs)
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
