//! The newest jobs or tasks of all shards.

use super::merge::Merge;
use crate::cluster::router::Router;
use crate::serve::api::selector::Scope;
use crate::serve::api::selector::write_cursor;
use crate::shards::calls::From;
use crate::shards::calls::{ListNewest, Page, Read, View};
use crate::shards::query::ShardCall;
use moso_queue::Fault;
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
        let call = ListNewest::<V> { filter: scope.filters[&shard].clone(), of: PhantomData, limit, part: Some(count) };
        async move {
            let page = router.query(shard, &call).await?;
            stopped_early.fetch_or(page.next.is_some(), Ordering::Relaxed);
            Ok(page.items)
        }
    };
    let shards = scope.filters.keys().copied().collect();
    let merge = Merge::<V> { shards, at_once: SHARDS, limit, order: |a, b| b.created_ms().cmp(&a.created_ms()) };
    let newest = merge.page(read).await?;
    // A full page says by itself that there may be more.
    let is_incomplete = newest.len() < limit && stopped_early.load(Ordering::Relaxed);
    Ok((newest, if is_incomplete { write_cursor(1, From::Start) } else { String::new() }))
}
