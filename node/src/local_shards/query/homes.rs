//! Reads a shard's unique keys and claims, and takes keys again for retries.

use super::{ShardCall, ShardQuery, peek};
use crate::local_shards::local::{Claimed, LocalShards};
use moso_proto::ShardId;
use moso_queue::Fault;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::home::{HomeFacts, HomeQuery};
use moso_queue::records::origin::{UniqueKey, key_is_taken};
use std::collections::BTreeSet;
use std::sync::Arc;

impl ShardCall for HomeQuery {
    async fn run(self, asked: ShardQuery<'_>) -> Result<HomeFacts, Fault> {
        peek(asked.local, asked.shard, move |s| s.machine.read_home(&self)).await
    }
}

/// See [`moso_queue::leader::homes::claim_keys`].
pub(super) async fn claim_keys(local: &LocalShards, shard: u16, round: u64, keys: BTreeSet<Arc<UniqueKey>>) -> Claimed {
    local.claimer.get().ok_or_else(|| Fault::not_leader(shard))?((shard, round), keys).await
}

/// Refuses to reopen a task in `round` if another shard holds its key.
pub(super) async fn claim_key(local: &LocalShards, shard: u16, round: u64, ended: &EndedTask) -> Result<(), Fault> {
    let taken = claim_keys(local, shard, round, ended.task.unique_key().into_iter().cloned().collect()).await?;
    taken
        .into_values()
        .next()
        .map_or(Ok(()), |other| Err(key_is_taken(ShardId(shard).id(ended.task.seq), other).into()))
}
