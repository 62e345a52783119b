//! Counts a shard's jobs from the counters of its classes, and the totals of its index of unsuccessful jobs.

use crate::local_shards::calls::{CountJobs, CountedJobs};
use crate::local_shards::query::{ShardCall, ShardQuery, on_disk, on_reactor, peek, store_of};
use crate::shared_state::request::ConfirmedState;
use moso_base::error::Error;
use moso_queue::Fault;
use moso_queue::leader::select::counts;

impl ShardCall for CountJobs {
    async fn run(self, ShardQuery { local, shard, .. }: ShardQuery<'_>) -> Result<CountedJobs, Fault> {
        let CountJobs { filter, by, unsuccessful } = self;
        let of_live = filter.clone();
        let live = move |state: ConfirmedState<'_>| {
            let startable = state.volatile.startable();
            counts::count_live(state.machine, &of_live, by, |class| startable.held_back(class))
        };
        if !unsuccessful {
            return Ok(CountedJobs { rows: peek(local, shard, live).await?.into_iter().collect(), is_indexed: true });
        }
        let store = store_of(local, shard)?;
        let mut rows = on_reactor(local, shard, live).await?;
        on_disk(move || {
            let is_indexed = store.is_indexed().map_err(Error::into_fault)?;
            let totals = store.unsuccessful_groups(|group| filter.index_group(group)).map_err(Error::into_fault)?;
            totals.iter().for_each(|(group, total)| counts::add_unsuccessful(&mut rows, by, group, total.entries));
            Ok(CountedJobs { rows: rows.into_iter().collect(), is_indexed })
        })
        .await
    }
}
