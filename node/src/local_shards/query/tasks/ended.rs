//! Reports which tasks have ended, for the tasks that wait for them.

use crate::local_shards::calls::{Ended, WhichEnded};
use crate::local_shards::local::{LocalShards, QUERY_TIMEOUT, in_time};
use crate::local_shards::query::peeked::{Wanted, peek_store};
use crate::local_shards::query::{ShardCall, ShardQuery};
use crate::shared_state::request::{JobRequest, Request};
use moso_proto::TaskState;
use moso_queue::Fault;
use tokio::sync::oneshot;

/// Live tasks are looked up in memory, without a quorum read, because this query is polled.
async fn run(local: &LocalShards, shard: u16, tasks: Vec<u64>) -> Result<Ended, Fault> {
    let (reply, answer) = oneshot::channel();
    local.request(shard, Request::Own(JobRequest::Gone { tasks, reply }))?;
    let (rounds, gone) = in_time(answer, QUERY_TIMEOUT, shard).await?;
    if gone.is_empty() {
        return Ok(Ended { rounds, ..Ended::default() });
    }
    peek_store(local, shard, Wanted::tasks(gone.clone()), move |peeked| {
        let state = |seq| {
            let ended = peeked.ended_task(seq)?;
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
