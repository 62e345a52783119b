//! Routing of heartbeats. A worker's jobs may be in many shards, so its heartbeat is split by node: the number of
//! calls does not grow with the number of shards.

use super::{CALL_TIMEOUT, Router};
use crate::local_shards::local::{HEARTBEAT_PATIENCE, HEARTBEAT_TIMEOUT};
use crate::model::calls::{HeartbeatAnswer, HeartbeatBatch, HeartbeatCall};
use futures::future::join_all;
use std::collections::BTreeMap;
use tokio::time::{Instant, timeout_at};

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
        if node != self.node_state.node {
            let send = move |batch: HeartbeatBatch| async move {
                let answers = self.send(node, 0, &batch).await.unwrap_or_default();
                (batch, answers)
            };
            return collect_answers(batch, send).await;
        }
        let shards: Vec<u16> = batch.shards.iter().map(|(shard, _)| *shard).collect();
        let answers = self.local.heartbeats(batch, HEARTBEAT_TIMEOUT).await;
        shards.into_iter().zip(answers).filter_map(|(shard, answer)| Some((shard, answer?))).collect()
    }
}

/// Sends a batch to another node. If that node stopped waiting for its slow shards, they are asked again. All calls
/// share one timeout, because the worker's other answers wait for these.
async fn collect_answers<F>(
    mut batch: HeartbeatBatch,
    send: impl Fn(HeartbeatBatch) -> F,
) -> Vec<(u16, HeartbeatAnswer)>
where
    F: Future<Output = (HeartbeatBatch, Vec<Option<HeartbeatAnswer>>)>,
{
    let mut found = Vec::with_capacity(batch.shards.len());
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        let (sent_at, before) = (Instant::now(), found.len());
        let call = timeout_at(deadline, send(std::mem::take(&mut batch)));
        let Ok((sent, answers)) = call.await else { return found };
        for ((shard, call), answer) in sent.shards.into_iter().zip(answers) {
            match answer {
                Some(answer) => found.push((shard, answer)),
                None => batch.shards.push((shard, call)),
            }
        }
        if batch.shards.is_empty() || found.len() == before || sent_at.elapsed() < HEARTBEAT_PATIENCE {
            return found;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local_shards::local::tests::leader;
    use crate::shared_state::request::{JobRequest, Request};
    use moso_shard::jobs::HeartbeatReply;
    use std::time::Duration;
    use tokio::time::sleep;

    /// Sends heartbeats that take these times at the leader. Returns the times of those that were answered.
    async fn answered(delays_ms: &[u64], round_trip_ms: u64) -> Vec<u64> {
        let (local, inbox) = leader();
        let reactor = tokio::spawn(async move {
            loop {
                while let Some((Request::Own(JobRequest::Heartbeat { call, reply }), _)) = inbox.take() {
                    tokio::spawn(async move {
                        sleep(Duration::from_millis(call.session)).await;
                        let _ = reply.send(Some(HeartbeatReply { lost: vec![call.session], ..Default::default() }));
                    });
                }
                sleep(Duration::from_millis(10)).await;
            }
        });
        let local = &local;
        let send = move |batch: HeartbeatBatch| async move {
            let copy = batch_of(batch.shards.iter().map(|(_, call)| call.session));
            let answers = local.heartbeats(copy, HEARTBEAT_PATIENCE).await;
            sleep(Duration::from_millis(round_trip_ms)).await;
            (batch, answers)
        };
        let answers = collect_answers(batch_of(delays_ms.iter().copied()), send).await;
        reactor.abort();
        answers.into_iter().flat_map(|(_, answer)| answer.lost).collect()
    }

    fn batch_of(sessions: impl Iterator<Item = u64>) -> HeartbeatBatch {
        HeartbeatBatch {
            shards: sessions.map(|session| (1, HeartbeatCall { session, ..Default::default() })).collect(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_shard_on_a_distant_node_loses_only_its_own_answer() {
        assert_eq!(answered(&[60_000, 1, 2], 600).await, [1, 2]);
        assert_eq!(answered(&[60_000, 1, 2], 3_500).await, [1, 2]);
        assert_eq!(answered(&[60_000, 1_500, 1], 600).await, [1, 1_500], "a slow shard is asked again");
        assert_eq!(answered(&[4_200, 4_300], 100).await, [4_200, 4_300], "a slow node gets the whole timeout");
    }
}
