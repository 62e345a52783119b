//! Finds a shard's downstream tasks in its two indexes: of tasks that read outputs, and of tasks that wait.

use super::workflows::followers_of;
use crate::local_shards::calls::FindDownstream;
use crate::local_shards::local::{QUERY_TIMEOUT, in_time};
use crate::local_shards::query::peeked::{Wanted, peek_store};
use crate::local_shards::query::{ShardCall, ShardQuery, peek};
use crate::shared_state::request::{JobRequest, Request};
use moso_proto::ShardId;
use moso_queue::Fault;
use moso_queue::records::rows;
use std::collections::BTreeSet;
use tokio::sync::oneshot;

impl ShardCall for FindDownstream {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Vec<u64>, Fault> {
        let (shard, ranges) = (asked.shard, Vec::from_iter(self.upstream.iter().copied().map(followers_of)));
        let readers = peek_store(asked.local, shard, Wanted::ranges(ranges.clone()), move |peeked| {
            let mut found: Vec<u64> = Vec::new();
            for keys in ranges {
                found.extend(peeked.first(keys, usize::MAX)?.iter().map(|(key, _)| rows::last_number(key)));
            }
            Ok(found)
        });
        let mut candidates = readers.await?;
        // Only a leader knows the waits. The reads before and after this one confirm that this replica leads.
        let (reply, answer) = oneshot::channel();
        asked.local.request(shard, Request::Own(JobRequest::Waits(reply)))?;
        let waits = in_time(answer, QUERY_TIMEOUT, shard).await?;
        candidates.extend(waits.iter().filter(|wait| self.upstream.contains(&wait.after)).map(|wait| wait.task));
        peek(asked.local, shard, move |s| {
            let live = candidates.into_iter().filter_map(|seq| s.machine.task(seq));
            let ids: BTreeSet<u64> = live.map(|step| ShardId(shard).id(s.machine.number_of(&step))).collect();
            ids.into_iter().take(Self::TASKS_MAX + 1).collect()
        })
        .await
    }
}
