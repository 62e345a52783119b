//! Carries out the [`duties`] of the shards led here, and deletes the blobs and pools that nobody needs.

use super::router::Router;
use super::successors::locate;
use crate::shards::calls::{FindFollowers, GetOutputs, GetRemade, ResumeTask};
use crate::shards::query::{forget, on_reactor, outdated, sweep_batch_jobs};
use futures::future::{join_all, try_join_all};
use moso_proto::{ShardId, level, setting};
use moso_queue::Fault;
use moso_queue::leader::duties::{self, Due, Facts, Following};
use moso_queue::meta::limits::DAY_MS;
use moso_queue::records::command::{Command, Update};
use moso_queue::records::workflow::{Outputs, Reopened};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Pause between two looks at the parents, as a multiple of the last one's time.
const PAUSE_FACTOR: u32 = 30;
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Timeout for the reply of a parent's shard, which is asked again in the next round.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of parents in one call.
const CALL_TASKS: usize = 500;
/// Pause between two checks for reopened tasks.
const RESUME_PAUSE: Duration = Duration::from_secs(1);
/// Longest time between two searches for what can be deleted.
const SWEEP_MAX: Duration = Duration::from_secs(600);

/// How long a call waits for a cluster that is about to raise its feature level.
const LEVEL_WAIT: Duration = Duration::from_secs(3);

/// Empty if this node no longer leads the shard.
async fn due(router: &Router, shard: u16) -> Due {
    let (meta, usage) = (router.node_state.meta.load_full(), router.node_state.accounting.usage().clone());
    let due = on_reactor(&router.local, shard, move |s| duties::due(s.machine, Facts { meta: &meta, usage: &usage }));
    due.await.unwrap_or_default()
}

/// Runs until the node stops.
pub async fn follow_parents(router: Arc<Router>) {
    loop {
        let start = Instant::now();
        join_all(router.node_state.with_effects().map(|shard| follow_in(&router, shard))).await;
        let pause = (start.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        sleep_until(router.node_state.clock.beat_after(pause)).await;
    }
}

async fn follow_in(router: &Router, shard: u16) {
    let mut by_shard: BTreeMap<u16, Vec<Following>> = BTreeMap::new();
    for task in due(router, shard).await.following {
        by_shard.entry(locate(task.parent).0).or_default().push(task);
    }
    let calls = by_shard.iter().flat_map(|(&other, all)| all.chunks(CALL_TASKS).map(move |some| (other, some)));
    // What fails is tried again in the next round.
    join_all(calls.map(|(other, some)| timeout(REPLY_TIMEOUT, tell(router, shard, other, some)))).await;
}

/// Tells downstream tasks in `shard` what is new about their parents in `other`.
async fn tell(router: &Router, shard: u16, other: u16, tasks: &[Following]) -> Result<(), Fault> {
    let call = GetOutputs { seen: tasks.iter().map(|task| (locate(task.parent).1, task.seen)).collect() };
    let now = router.query(other, &call).await?;
    let updates: Vec<Update> = tasks.iter().zip(now).filter_map(|(task, now)| task.update(now)).collect();
    join_all(updates.into_iter().map(|update| router.update(shard, update))).await;
    Ok(())
}

/// Runs until the node stops. It needs every shard, so it is separate from [`follow_parents`], which must not wait for
/// an unavailable one.
pub async fn resume_reopened(router: Arc<Router>) {
    loop {
        sleep_until(router.node_state.clock.beat_after(RESUME_PAUSE)).await;
        join_all(router.node_state.with_effects().map(|shard| resume_in(&router, shard))).await;
    }
}

async fn resume_in(router: &Router, shard: u16) {
    for reopened in due(router, shard).await.reopened {
        let task = ShardId(shard).id(reopened.task);
        let resumed = async {
            router.resume_downstream(task).await?.into_iter().try_for_each(|(_, result)| result)?;
            router.update(shard, Update::Resumed(reopened)).await
        };
        if let Err(fault) = resumed.await {
            tracing::debug!(task, reason = fault.message, "cannot resume the downstream tasks; will retry");
        }
    }
}

/// Runs until the node stops. `upload_life`: how long a blob stays that no task needs.
pub async fn clean_up(router: Arc<Router>, upload_life: Duration) {
    loop {
        sleep(SWEEP_MAX.min(upload_life / 4).mul_f64(rand::random_range(0.5..1.0))).await;
        let meta = router.node_state.meta.load_full();
        // The archive must not know a task whose results are gone.
        let days = meta.setting(&setting::TASK_DAYS).max(meta.setting(&setting::ARCHIVE_DAYS) + 1);
        let leads_meta = router.node_state.meta.leader() == router.node_state.node;
        if leads_meta
            && meta.level() >= level::STEPS
            && let Err(fault) = router.sweep_pools((days + 1) * DAY_MS).await
        {
            tracing::debug!(reason = fault.message, "cannot delete unused pools; will retry");
        }
        let led = router.node_state.led_here().map(|slot| slot.shard).filter(|_| meta.level() >= level::STEPS);
        for shard in led.collect::<Vec<_>>() {
            let swept = async {
                forget_old(&router, shard, days * DAY_MS).await?;
                while router.sweep_blobs(shard, upload_life.as_millis() as u64).await? {
                    // The next search must see what this one has changed.
                    on_reactor(&router.local, shard, |_| ()).await?;
                }
                while sweep_batch_jobs(&router.local, shard, meta.setting(&setting::ARCHIVE_DAYS) * DAY_MS).await? {}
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
        let has_downstream = |seq: u64| followers.iter().any(|(parent, _)| *parent == ShardId(shard).id(seq));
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

    /// Resumes the tasks that read a task's outputs, where necessary, and marks their stale jobs. Returns the ID and
    /// result of each. It is safe to repeat.
    pub async fn resume_downstream(&self, id: u64) -> Result<Vec<(u64, Result<(), Fault>)>, Fault> {
        let (shard, seq) = locate(id);
        // Read first, so that a task that is missing from the list cannot have read the earlier outputs.
        let remade = self.query(shard, &GetRemade { task: seq }).await?;
        let downstream: Vec<u64> = self.followers(vec![id]).await?.into_iter().map(|(_, task)| task).collect();
        let call = GetOutputs { seen: vec![(seq, Outputs::default())] };
        let parent = self.query(shard, &call).await?.pop().flatten().unwrap_or_default();
        // One task that cannot be resumed now must not hold up the others.
        let mut results = Vec::new();
        for id in downstream {
            let (shard, task) = locate(id);
            results.push((id, self.write(shard, &ResumeTask { task, parent, remade: remade.clone() }).await));
        }
        if let Some(remade) = remade.filter(|_| results.iter().all(|(_, result)| result.is_ok())) {
            // Recorded at once, so that tasks that are submitted next are not marked. If this fails, the leader repeats it.
            let _ = self.update(shard, Update::Resumed(Reopened { task: seq, round: remade.round })).await;
        }
        Ok(results)
    }

    /// Records what this node has read or done for a shard.
    pub async fn update(&self, shard: u16, update: Update) -> Result<(), Fault> {
        self.command_once(shard, Command::Update(Box::new(update)).to_bytes().into()).await.map(drop)
    }

    /// Whether tasks can have steps. A new cluster needs a moment to find out that all its nodes know them.
    pub async fn has_steps(&self) -> bool {
        let deadline = Instant::now() + LEVEL_WAIT;
        loop {
            let changed = self.node_state.meta.changed();
            let meta = self.node_state.meta.load_full();
            let knows = |&node: &u32| self.peers.level_if_connected(node) >= Some(level::STEPS);
            if meta.level() >= level::STEPS {
                return true;
            }
            if !meta.nodes().keys().all(knows) || tokio::time::timeout_at(deadline, changed).await.is_err() {
                return false;
            }
        }
    }
}
