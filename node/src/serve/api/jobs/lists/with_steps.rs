//! Lists workflows by the shards' indexes: first the numbers of those on the page, and then their views.

use super::merge::Merge;
use super::page_size;
use super::partial::Missing;
use crate::local_shards::calls::{FindCall, Found, GetWorkflows};
use crate::serve::api::jobs::JobsApi;
use crate::serve::api::selector::Of;
use crate::serve::status::invalid;
use futures::future::try_join_all;
use moso_proto::{ShardId, TaskId, v1};
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use std::collections::BTreeMap;

/// Maximum number of views that a shard makes at once, which takes its reactor about a millisecond.
const VIEWS_MAX: usize = 500;

/// For each shard, its last task on earlier pages: the time of its end, and its number.
type Cursor = BTreeMap<u16, (u64, u64)>;

impl JobsApi {
    pub(super) async fn list_with_steps(
        &self,
        who: &Principal,
        request: v1::ListRequest,
        missing: &mut Missing,
    ) -> Result<(Vec<v1::TaskView>, String), Fault> {
        let (limit, mut cursor) = (page_size(&request), read_cursor(&request.cursor)?);
        let selector = request.selector.unwrap_or_default();
        let since_ms = selector.ended_from_ms;
        let mut scope = self.scope_of_list(who, selector, Of::Tasks).await?;
        missing.take_from(&mut scope.filters);
        let read = async |shard: u16, count: usize| {
            let (filter, after) = (&scope.filters[&shard], cursor.get(&shard).copied().unwrap_or((u64::MAX, u64::MAX)));
            if filter.by_id {
                let earlier = filter.tasks.iter().rev().filter(|&&seq| seq < after.1);
                return Ok(earlier
                    .take(count)
                    .map(|&seq| (Found { ended_ms: u64::MAX, created_ms: 0, seq }, shard))
                    .collect());
            }
            // No task has ended that late, so only live ones are left.
            let since_ms = if filter.wants_ended() { since_ms } else { i64::MAX as u64 };
            let (owner, key) = (filter.owner.clone(), String::new());
            self.find_in(shard, FindCall { owner, key, command_digest: None, since_ms, after, limit: count }).await
        };
        let shards: Vec<u16> = scope.filters.keys().copied().collect();
        let merge = Merge::<(Found, u16)> { at_once: shards.len().max(1), shards, limit, order: |a, b| b.cmp(a) };
        let found = merge.page(&read).await?;
        cursor.extend(found.iter().map(|(found, shard)| (*shard, (found.ended_ms, found.seq))));
        let (mut tasks, meta) = (self.views(&found).await?, self.meta());
        tasks.retain(|task| {
            let filter = TaskId(task.task_id).shard().and_then(|shard| scope.filters.get(&shard.0));
            !task.steps.is_empty() && filter.is_some_and(|filter| filter.task_view(task, &meta))
        });
        Ok((tasks, if found.len() == limit { write_cursor(&cursor) } else { String::new() }))
    }

    async fn find_in(&self, shard: u16, call: FindCall) -> Result<Vec<(Found, u16)>, Fault> {
        let found: Vec<Found> = self.router.query(shard, &call).await?;
        Ok(found.into_iter().map(|found| (found, shard)).collect())
    }

    /// The views of these tasks, in their order.
    async fn views(&self, found: &[(Found, u16)]) -> Result<Vec<v1::TaskView>, Fault> {
        let mut by_shard: BTreeMap<u16, Vec<u64>> = BTreeMap::new();
        found.iter().for_each(|(found, shard)| by_shard.entry(*shard).or_default().push(found.seq));
        let calls =
            by_shard.iter().flat_map(|(&shard, all)| all.chunks(VIEWS_MAX).map(move |some| (shard, some.to_vec())));
        let ask =
            async |(shard, tasks)| self.router.query(shard, &GetWorkflows { tasks }).await.map(|views| views.tasks);
        let views = try_join_all(calls.collect::<Vec<_>>().into_iter().map(ask)).await?.into_iter().flatten();
        let mut views: BTreeMap<u64, v1::TaskView> = views.map(|view| (view.task_id, view)).collect();
        Ok(found.iter().filter_map(|(found, shard)| views.remove(&ShardId(*shard).id(found.seq))).collect())
    }
}

fn write_cursor(cursor: &Cursor) -> String {
    cursor.iter().map(|(shard, (time, seq))| format!("{shard}.{time:x}.{seq:x}")).collect::<Vec<_>>().join("-")
}

fn read_cursor(text: &str) -> Result<Cursor, Fault> {
    let part = |part: &str| match part.splitn(4, '.').collect::<Vec<_>>()[..] {
        [shard, time, seq] => {
            Some((shard.parse().ok()?, (u64::from_str_radix(time, 16).ok()?, u64::from_str_radix(seq, 16).ok()?)))
        }
        _ => None,
    };
    let cursor: Option<Cursor> = text.split_terminator('-').map(part).collect();
    cursor.ok_or_else(|| invalid(format!("{text:.100} is not a cursor returned by a previous request")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_are_read_back_and_other_texts_refused() {
        for cursor in [Cursor::new(), Cursor::from([(1, (u64::MAX, 7)), (12, (5, 9))])] {
            assert_eq!(read_cursor(&write_cursor(&cursor)).unwrap(), cursor);
        }
        assert!(["x", "1.2", "1.2.3.4", "1.2.3--"].iter().all(|text| read_cursor(text).is_err()));
    }
}
