//! The newest jobs or tasks of all shards.

use super::decode;
use crate::cluster::router::Router;
use crate::model::calls::unpack;
use crate::serve::api::selector::{Of, Scope};
use crate::shards::query::{Page, QueryCall};
use futures::{StreamExt as _, stream};
use moso_proto::v1;
use moso_queue::Fault;
use std::cmp::Reverse;

/// Maximum shards queried concurrently.
const SHARDS: usize = 8;

pub async fn list(router: &Router, scope: Scope, of: Of, limit: usize) -> Result<(Vec<Vec<u8>>, String), Fault> {
    let ask = async |(shard, filter)| -> Result<Page, Fault> {
        let call = QueryCall::Newest { filter, tasks: of == Of::Tasks, limit };
        unpack(&router.query(shard, &call).await?)
    };
    let mut pages = stream::iter(scope.filters).map(ask).buffer_unordered(SHARDS);
    let mut newest = Vec::new();
    while let Some(page) = pages.next().await {
        for item in page?.items {
            newest.push((created_ms(of, &item)?, item));
        }
        newest.sort_by_key(|(created_ms, _)| Reverse(*created_ms));
        newest.truncate(limit);
    }
    Ok((newest.into_iter().map(|(_, item)| item).collect(), String::new()))
}

fn created_ms(of: Of, item: &[u8]) -> Result<u64, Fault> {
    let item = item.to_vec().into();
    Ok(match of {
        Of::Jobs => decode::<v1::JobView>(item)?.created_ms,
        Of::Tasks => decode::<v1::TaskView>(item)?.created_ms,
    })
}
