//! Counts a shard's failed jobs by their error.

use crate::local_shards::calls::{CountedFailures, GroupFailures};
use crate::local_shards::query::{ShardCall, ShardQuery};
use moso_base::error::Error;
use moso_proto::JobState;
use moso_queue::Fault;
use moso_queue::leader::select::Filter;
use moso_queue::records::failure::{Group, Subject};
use moso_store::state::{Direction, StateStore, Total};
use std::collections::BTreeMap;

/// Number of entries that one call examines. Their causes fit in a frame between nodes even if all differ.
const STEP_ENTRIES: usize = 4_000;

fn failed(store: &StateStore, filter: &Filter) -> Result<Vec<(Group, Total)>, Error> {
    store.unsuccessful_groups(|group| group.of == Subject::Job(JobState::Failed) && filter.index_group(group))
}

impl GroupFailures {
    fn count(&self, store: &StateStore) -> Result<CountedFailures, Error> {
        let (is_indexed, mut counts) = (store.is_indexed()?, BTreeMap::new());
        let found =
            store.unsuccessful(&failed(store, &self.filter)?, (0, 0)..self.below, Direction::Down, STEP_ENTRIES)?;
        for (key, entry) in found.iter().filter(|(_, entry)| self.filter.index_entry(entry)) {
            let cause = self.caller.sees(&entry.cause, &entry.owner, &entry.group);
            counts.entry(cause.to_owned()).or_insert((0, *key)).0 += 1;
        }
        Ok(CountedFailures { counts, next: found.get(STEP_ENTRIES - 1).map(|(last, _)| *last), is_indexed })
    }
}

impl ShardCall for GroupFailures {
    async fn run(self, asked: ShardQuery<'_>) -> Result<CountedFailures, Fault> {
        asked.read_store(move |store| self.count(store).map_err(Error::into_fault)).await
    }
}
