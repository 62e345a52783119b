//! Lists workflows by the shards' indexes: first the numbers of those on the page, and then their views.

use super::lists::merge::Merge;
use super::{JobsApi, PAGE, PAGE_MAX};
use crate::serve::api::check;
use crate::serve::status::invalid;
use crate::shards::calls::{FindCall, Found, GetWorkflows};
use futures::future::try_join_all;
use moso_proto::{ShardId, v1};
use moso_queue::Fault;
use std::collections::BTreeMap;

/// Maximum number of views that a shard makes at once, which takes its reactor about a millisecond.
const VIEWS_MAX: usize = 500;

/// For each shard, its last task on earlier pages: the time of its end, and its number.
type Cursor = BTreeMap<u16, (u64, u64)>;

impl JobsApi {
    pub(crate) async fn find(&self, request: v1::FindRequest) -> Result<v1::TaskList, Fault> {
        let v1::FindRequest { owner, key, since_ms, limit, cursor, command_digest } = request;
        let command_digest = Some(command_digest).filter(|digest| *digest != 0 && !key.is_empty());
        [("owner", &owner), ("key", &key)]
            .into_iter()
            .try_for_each(|(field, name)| check::name(field, name).map(drop))?;
        let limit = if limit == 0 { PAGE } else { limit.min(PAGE_MAX) } as usize;
        let mut cursor = read_cursor(&cursor)?;
        let keyed = self.shard_of_key(&owner, &key).0;
        let read = |shard: u16, count: usize| {
            let after = cursor.get(&shard).copied().unwrap_or((u64::MAX, u64::MAX));
            self.find_in(
                shard,
                FindCall { owner: owner.clone(), key: key.clone(), command_digest, since_ms, after, limit: count },
            )
        };
        let shards: Vec<u16> = if key.is_empty() { (1..=self.shards()).collect() } else { vec![keyed] };
        let merge = Merge::<(Found, u16)> { at_once: shards.len(), shards, limit, order: |a, b| b.cmp(a) };
        let found = merge.page(read).await?;
        cursor.extend(found.iter().map(|(found, shard)| (*shard, (found.ended_ms, found.seq))));
        let cursor = if found.len() == limit && key.is_empty() { write_cursor(&cursor) } else { String::new() };
        Ok(v1::TaskList { tasks: self.views(&found).await?, cursor })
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
