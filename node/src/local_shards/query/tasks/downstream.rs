//! Finds a shard's downstream tasks in its two indexes: of tasks that read outputs, and of tasks that wait.

use crate::local_shards::calls::FindDownstream;
use crate::local_shards::local::{QUERY_TIMEOUT, in_time};
use crate::local_shards::query::{ShardCall, ShardQuery, on_reactor};
use crate::shared_state::request::{JobRequest, Request};
use moso_base::error::Error;
use moso_base::limits::ROWS_READ_MAX;
use moso_proto::ShardId;
use moso_queue::Fault;
use moso_queue::records::rows;
use moso_store::state::StateStore;
use std::collections::BTreeSet;
use tokio::sync::oneshot;

impl ShardCall for FindDownstream {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Vec<u64>, Fault> {
        let (shard, parents) = (asked.shard, self.upstream.clone());
        let mut candidates = asked.read_store(move |store| readers(store, &parents)).await?;
        // Only a leader knows the waits. The reads before and after this one confirm that this replica leads.
        let (reply, answer) = oneshot::channel();
        asked.local.request(shard, Request::Own(JobRequest::Waits(reply)))?;
        let waits = in_time(answer, QUERY_TIMEOUT, shard).await?;
        candidates.extend(waits.iter().filter(|wait| self.upstream.contains(&wait.after)).map(|wait| wait.task));
        on_reactor(asked.local, shard, move |s| {
            let live = candidates.into_iter().filter_map(|seq| s.machine.task(seq));
            let ids: BTreeSet<u64> = live.map(|step| ShardId(shard).id(s.machine.number_of(step))).collect();
            ids.into_iter().take(Self::TASKS_MAX + 1).collect()
        })
        .await
    }
}

/// The numbers of the live and ended tasks that read the outputs of these.
fn readers(store: &StateStore, parents: &BTreeSet<u64>) -> Result<Vec<u64>, Fault> {
    let mut found = Vec::new();
    for &parent in parents {
        let mut next = Some(0);
        while let Some(from) = next {
            let keys = rows::by_parent(parent, from)..rows::by_parent(parent, u64::MAX);
            let page = store.first_keyed(keys, ROWS_READ_MAX).map_err(Error::into_fault)?;
            found.extend(page.iter().map(|(key, _)| rows::last_number(key)));
            next = found.last().filter(|_| page.len() == ROWS_READ_MAX).map(|last| last + 1);
        }
    }
    Ok(found)
}
