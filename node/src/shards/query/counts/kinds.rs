//! Counts a shard's jobs by their kind, and its failed jobs by their error.

use crate::node_state::request::ConfirmedState;
use crate::shards::calls::{CountKinds, Counted, CountedFailures, CountedKinds, GroupFailures};
use crate::shards::query::{ShardCall, ShardQuery, on_disk, on_reactor, peek, store_of};
use moso_base::error::Error;
use moso_proto::JobState;
use moso_queue::Fault;
use moso_queue::leader::select::{Filter, kinds};
use moso_queue::records::failure::{Group, Subject};
use moso_store::state::{Direction, StateStore, Total};
use std::collections::BTreeMap;

/// Number of entries that one call examines. Their causes fit in a frame between nodes even if all differ.
const STEP_ENTRIES: usize = 4_000;

fn failed(store: &StateStore, filter: &Filter) -> Result<Vec<(Group, Total)>, Error> {
    store.unsuccessful_groups(|group| group.of == Subject::Job(JobState::Failed) && filter.index_group(group))
}

impl ShardCall for CountKinds {
    async fn run(self, ShardQuery { local, shard, .. }: ShardQuery<'_>) -> Result<CountedKinds, Fault> {
        let (filter, store) = (self.filter.clone(), store_of(local, shard)?);
        let live = move |s: ConfirmedState<'_>| kinds::count_live(s.machine, &filter, self.from);
        if self.from > 0 {
            return peek(local, shard, live).await.map(|(counts, next)| Counted { counts, next, is_indexed: true });
        }
        let (mut counts, next) = on_reactor(local, shard, live).await?;
        on_disk(move || {
            let is_indexed = store.is_indexed().map_err(Error::into_fault)?;
            for (group, total) in failed(&store, &self.filter).map_err(Error::into_fault)? {
                counts.entry(group.kind).or_default().failed += total.entries;
            }
            Ok(Counted { counts, next, is_indexed })
        })
        .await
    }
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
        Ok(Counted { counts, next: found.get(STEP_ENTRIES - 1).map(|(last, _)| *last), is_indexed })
    }
}

impl ShardCall for GroupFailures {
    async fn run(self, asked: ShardQuery<'_>) -> Result<CountedFailures, Fault> {
        asked.read_store(move |store| self.count(store).map_err(Error::into_fault)).await
    }
}
