//! Deletes the old workflows of the shards led here, and the blobs and pools that nobody needs.

use super::deletion::needed;
use super::router::Router;
use crate::local_shards::calls::FindFollowers;
use crate::local_shards::query::{forget, on_reactor, outdated, sweep_batch_jobs};
use futures::future::try_join_all;
use moso_proto::ShardId;
use moso_queue::Fault;
use moso_queue::meta::limits::DAY_MS;
use moso_queue::records::command::{Command, Update};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Longest time between two searches for what can be deleted.
const SWEEP_MAX: Duration = Duration::from_secs(600);

/// Runs until the node stops. `upload_life`: how long a blob stays that no task needs.
pub async fn clean_up(router: Arc<Router>, upload_life: Duration) {
    loop {
        sleep(SWEEP_MAX.min(upload_life / 4).mul_f64(rand::random_range(0.5..1.0))).await;
        let meta = router.node_state.meta.load_full();
        let kept = meta.kept_days();
        let leads_meta = router.node_state.meta.leader() == router.node_state.node;
        if leads_meta && let Err(fault) = router.sweep_pools((kept.with_steps + 1) * DAY_MS).await {
            tracing::debug!(reason = fault.message, "cannot delete unused pools; will retry");
        }
        let led = router.node_state.led_here().map(|slot| slot.shard).filter(|_| meta.version() > 0);
        for shard in led.collect::<Vec<_>>() {
            let swept = async {
                forget_old(&router, shard, kept.with_steps * DAY_MS).await?;
                while router.sweep_blobs(shard, upload_life.as_millis() as u64).await? {
                    // The next search must see what this one has changed.
                    on_reactor(&router.local, shard, |_| ()).await?;
                }
                while sweep_batch_jobs(&router.local, shard, kept.any * DAY_MS).await? {}
                Ok::<(), Fault>(())
            };
            if let Err(fault) = swept.await {
                tracing::debug!(shard, reason = fault.message, "cannot delete old tasks and files; will retry");
            }
        }
    }
}

/// Deletes the workflows that ended long ago.
async fn forget_old(router: &Router, shard: u16, kept_ms: u64) -> Result<(), Fault> {
    let mut after = (0, 0);
    while let old @ [.., last] = &outdated(&router.local, shard, kept_ms, after).await?[..] {
        after = *last;
        let followers = router.followers(old.iter().map(|&(_, seq)| ShardId(shard).id(seq)).collect()).await?;
        let mut upstream = needed(router).await?;
        upstream.extend(followers.into_iter().map(|(parent, _)| parent));
        let has_downstream = |seq: u64| upstream.contains(&ShardId(shard).id(seq));
        forget(&router.local, shard, kept_ms, old.iter().map(|&(_, seq)| seq).collect(), has_downstream).await?;
    }
    Ok(())
}

impl Router {
    /// The tasks that follow these, live or ended, as pairs of the parent's id and the follower's.
    pub async fn followers(&self, parents: Vec<u64>) -> Result<Vec<(u64, u64)>, Fault> {
        let (call, mut all) = (FindFollowers { parents }, Vec::new());
        let replies = try_join_all(self.node_state.shards.iter().map(|slot| self.query(slot.shard, &call))).await?;
        for (slot, reply) in self.node_state.shards.iter().zip(replies) {
            all.extend(reply.into_iter().map(|(parent, seq)| (parent, ShardId(slot.shard).id(seq))));
        }
        Ok(all)
    }

    /// Records what this node has read or done for a shard.
    pub async fn update(&self, shard: u16, update: Update) -> Result<(), Fault> {
        self.command_once(shard, Command::Update(Box::new(update)).to_bytes().into()).await.map(drop)
    }
}
