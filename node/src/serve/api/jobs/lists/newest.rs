//! The newest jobs or tasks of all shards.

use super::merge::Merge;
use crate::coordination::router::Router;
use crate::local_shards::calls::From;
use crate::local_shards::calls::{ListNewest, Page, Read, View};
use crate::local_shards::query::ShardCall;
use crate::serve::api::selector::Scope;
use crate::serve::api::selector::write_cursor;
use moso_queue::Fault;
use std::cmp::Reverse;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, Ordering};

/// Maximum shards queried concurrently.
const SHARDS: usize = 8;

pub async fn list<V: View>(router: &Router, scope: Scope, limit: usize) -> Result<(Vec<V>, String), Fault>
where
    ListNewest<V>: ShardCall<Reply = Page<V>> + Read,
{
    let stopped_early = &AtomicBool::new(false);
    let read = |shard: u16, count: usize| {
        let call = ListNewest::<V> { filter: scope.filters[&shard].clone(), of: PhantomData, limit, part: count };
        async move {
            let page = router.query(shard, &call).await?;
            stopped_early.fetch_or(page.next.is_some(), Ordering::Relaxed);
            Ok(page.items)
        }
    };
    let by_end = scope.filters.values().all(|filter| filter.is_indexed() && filter.wants_only_ended());
    let newest = merge(scope.filters.keys().copied().collect(), limit, by_end, read).await?;
    // A full page says by itself that there may be more.
    let is_incomplete = newest.len() < limit && stopped_early.load(Ordering::Relaxed);
    Ok((newest, if is_incomplete { write_cursor(1, From::Start) } else { String::new() }))
}

/// The page is sorted by creation time. With `by_end`, each shard sends the items that ended last, so the page must be
/// chosen by that time too. Otherwise an old task that fails late would hide the newer failures of its shard.
async fn merge<V: View, F>(
    shards: Vec<u16>,
    limit: usize,
    by_end: bool,
    read: impl Fn(u16, usize) -> F,
) -> Result<Vec<V>, Fault>
where
    F: Future<Output = Result<Vec<V>, Fault>>,
{
    let mut merge = Merge::<V> { shards, at_once: SHARDS, limit, order: |a, b| b.created_ms().cmp(&a.created_ms()) };
    if by_end {
        merge.order = |a, b| b.ended_ms().cmp(&a.ended_ms());
    }
    let mut page = merge.page(read).await?;
    page.sort_by_key(|item| Reverse(item.created_ms()));
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::v1::JobView;

    #[tokio::test]
    async fn late_failures_of_an_old_task_do_not_hide_newer_ones() {
        let job = |job_id, created_ms, ended_ms| JobView { job_id, created_ms, ended_ms, ..JobView::default() };
        let busy: Vec<_> = (1..=8).map(|id| job(id, 1, 90)).chain([job(9, 50, 60)]).collect();
        let read = |shard: u16, count: usize| {
            let last_ended = if shard == 0 { busy.clone() } else { vec![job(10 + u64::from(shard), 10, 20)] };
            std::future::ready(Ok(last_ended.into_iter().take(count).collect()))
        };
        let page = merge((0..=20).collect(), 10, true, read).await.unwrap();
        assert_eq!(page.iter().map(|job| job.job_id).collect::<Vec<_>>(), [9, 11, 1, 2, 3, 4, 5, 6, 7, 8]);
    }
}
