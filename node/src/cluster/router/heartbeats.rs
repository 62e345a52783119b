//! Routing of heartbeats. A worker's jobs are spread over many shards, so its heartbeat is split by node: the number of
//! calls does not grow with the number of shards.

use super::Router;
use crate::model::calls::{HeartbeatAnswer, HeartbeatBatch, HeartbeatCall};
use futures::future::join_all;
use moso_proto::level;
use std::collections::BTreeMap;

impl Router {
    /// Sends a session's heartbeat to a shard. `None`: no leader answered.
    pub async fn heartbeat(&self, shard: u16, call: HeartbeatCall) -> Option<HeartbeatAnswer> {
        let leader = self.leader(shard).ok()?;
        if leader == self.node_state.node {
            return self.local.heartbeat(shard, call).await;
        }
        self.send(leader, shard, &call).await.ok()?
    }

    /// Sends a session's heartbeat to several shards, and returns the answers by shard. A shard is missing from them if
    /// no leader answered.
    pub async fn heartbeats(&self, calls: Vec<(u16, HeartbeatCall)>) -> BTreeMap<u16, HeartbeatAnswer> {
        let mut by_node: BTreeMap<u32, HeartbeatBatch> = BTreeMap::new();
        for (shard, call) in calls {
            if let Ok(leader) = self.leader(shard) {
                by_node.entry(leader).or_default().shards.push((shard, call));
            }
        }
        let answers = join_all(by_node.into_iter().map(|(node, batch)| self.heartbeats_at(node, batch))).await;
        answers.into_iter().flatten().collect()
    }

    async fn heartbeats_at(&self, node: u32, batch: HeartbeatBatch) -> Vec<(u16, HeartbeatAnswer)> {
        let shards: Vec<u16> = batch.shards.iter().map(|(shard, _)| *shard).collect();
        let accepts_batches = self.node_state.meta.load().level() >= level::SCHEDULER;
        let answers = if node == self.node_state.node {
            self.local.heartbeats(batch).await
        } else if accepts_batches {
            self.send(node, 0, &batch).await.unwrap_or_default()
        } else {
            join_all(batch.shards.into_iter().map(|(shard, call)| self.heartbeat(shard, call))).await
        };
        shards.into_iter().zip(answers).filter_map(|(shard, answer)| Some((shard, answer?))).collect()
    }
}
