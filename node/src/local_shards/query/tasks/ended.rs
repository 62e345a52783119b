//! Reports which tasks have ended, for the tasks that wait for them.

use crate::local_shards::calls::{Ended, WhichEnded};
use crate::local_shards::local::{LocalShards, QUERY_TIMEOUT, in_time};
use crate::local_shards::query::archive::ALL_DAYS;
use crate::local_shards::query::{ShardCall, ShardQuery, damaged, on_disk, store_of, written};
use crate::shared_state::request::{JobRequest, Request};
use moso_base::error::Error;
use moso_proto::TaskState;
use moso_queue::Fault;
use moso_queue::records::ended::EndedTask;
use moso_store::keys::EndedKind;
use tokio::sync::oneshot;

/// Live tasks are looked up in memory, without a quorum read or a write of the state, because this query is polled.
async fn run(local: &LocalShards, shard: u16, tasks: Vec<u64>) -> Result<Ended, Fault> {
    let (reply, answer) = oneshot::channel();
    local.request(shard, Request::Own(JobRequest::Gone { tasks, reply }))?;
    let (rounds, gone) = in_time(answer, QUERY_TIMEOUT, shard).await?;
    if gone.is_empty() {
        return Ok(Ended { rounds, ..Ended::default() });
    }
    written(local, shard).await?;
    let store = store_of(local, shard)?;
    on_disk(move || {
        let state = |seq| {
            let found = store.ended(EndedKind::Task, seq, ALL_DAYS).map_err(Error::into_fault)?;
            let ended = found.map(|(_, bytes)| EndedTask::decode(seq, bytes).map_err(damaged)).transpose()?;
            Ok((seq, ended.map(|ended| if ended.has_succeeded() { TaskState::Done } else { ended.state() })))
        };
        Ok(Ended { rounds, tasks: gone.into_iter().map(state).collect::<Result<_, Fault>>()? })
    })
    .await
}

impl ShardCall for WhichEnded {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Ended, Fault> {
        run(asked.local, asked.shard, self.tasks).await
    }
}
