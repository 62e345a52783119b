//! Lists ended jobs and tasks in order, for programs that follow them.

use super::{JobsApi, PAGE_MAX};
use crate::local_shards::calls::{Ends, ListEnded, Read, View};
use crate::local_shards::query::ShardCall;
use crate::serve::status::invalid;
use futures::future::join_all;
use moso_proto::v1;
use moso_queue::Fault;
use moso_queue::leader::rights::{Principal, redact, redact_task};
use moso_queue::records::time::Position;
use std::marker::PhantomData;
use std::time::{Duration, Instant};

/// Default page size, which is also the minimum requested from a shard.
const PAGE: u32 = 1_000;
const SHARD_PAGE_MIN: usize = 10;
/// Half of a client's default deadline.
const SKIP_TIME: Duration = Duration::from_secs(5);

/// Parses the position in each shard: a time, and how many records with that end time were read.
fn read_cursor(cursor: &str) -> Option<Vec<(u64, u32)>> {
    let position =
        |text: &str| text.split_once('.').and_then(|(ms, read)| Some((ms.parse().ok()?, read.parse().ok()?)));
    cursor.split(',').map(position).collect()
}

impl JobsApi {
    /// The positions in a cursor. Shards that were added since it was made are read from their beginning.
    async fn positions(&self, cursor: &str) -> Result<Vec<(u64, u32)>, Fault> {
        let (shards, foreign) = (usize::from(self.shards()), || invalid("the cursor is not from this cluster"));
        let mut positions = read_cursor(cursor).ok_or_else(foreign)?;
        if positions.len() < self.router.node_state.shards.founding().into() {
            return Err(foreign());
        }
        // Another node may know shards that are being added. They are empty, or this one would know them too.
        if positions.len() > shards {
            let growth = self.router.growth().await?;
            if positions.len() > usize::from(growth.usable) + growth.first_replicas.len() {
                return Err(foreign());
            }
        }
        positions.resize(shards, (Position::at(0).0, 0));
        Ok(positions)
    }

    pub(super) async fn ended(&self, who: &Principal, request: v1::EndedRequest) -> Result<v1::EndedList, Fault> {
        let v1::EndedRequest { tasks, from_ms, cursor, limit } = request;
        let shards = usize::from(self.shards());
        let mut positions = match cursor.as_str() {
            "" => vec![(Position::at(from_ms).0, 0); shards],
            cursor => self.positions(cursor).await?,
        };
        let limit = if limit == 0 { PAGE } else { limit.min(PAGE_MAX) } as usize;
        let limit = limit.div_ceil(shards).max(SHARD_PAGE_MIN);
        let mut list = v1::EndedList::default();
        if tasks {
            list.tasks = self.next_page::<v1::TaskView>(&mut positions, limit).await?;
            list.tasks.sort_by_key(|task: &v1::TaskView| task.ended_ms);
            list.tasks.iter_mut().for_each(|task| redact_task(task, who));
        } else {
            list.jobs = self.next_page::<v1::JobView>(&mut positions, limit).await?;
            list.jobs.sort_by_key(|job: &v1::JobView| job.ended_ms);
            list.jobs.iter_mut().filter(|job| !who.may_read(&job.owner, &job.group)).for_each(redact);
        }
        list.cursor = positions.iter().map(|(ms, read)| format!("{ms}.{read}")).collect::<Vec<_>>().join(",");
        Ok(list)
    }

    /// Skips deleted records, because clients take an empty page for the end.
    async fn next_page<V: View>(&self, positions: &mut [(u64, u32)], limit: usize) -> Result<Vec<V>, Fault>
    where
        ListEnded<V>: ShardCall<Reply = Ends<V>> + Read,
    {
        let began = Instant::now();
        loop {
            let before = positions.to_vec();
            let items = self.next_ends(positions, limit).await?;
            if !items.is_empty() || before == positions || began.elapsed() >= SKIP_TIME {
                return Ok(items);
            }
        }
    }

    /// Reads up to `limit` items from each shard, and advances the positions.
    async fn next_ends<V: View>(&self, positions: &mut [(u64, u32)], limit: usize) -> Result<Vec<V>, Fault>
    where
        ListEnded<V>: ShardCall<Reply = Ends<V>> + Read,
    {
        let calls = (1..).zip(positions.to_vec()).map(|(shard, (from_ms, skip))| async move {
            self.router.query(shard, &ListEnded::<V> { of: PhantomData, from_ms, skip, limit }).await
        });
        let (mut items, mut answered) = (Vec::new(), Ok(()));
        for (ends, position) in join_all(calls).await.into_iter().zip(positions) {
            match ends {
                Ok(ends) => {
                    items.extend(ends.items);
                    *position = ends.next;
                }
                // The shard's records follow in a later page, once it has a leader.
                Err(fault) => answered = Err(fault),
            }
        }
        // An empty page says that nothing has ended, which needs the answer of every shard.
        if items.is_empty() {
            answered?;
        }
        Ok(items)
    }
}
