//! Remakes stale jobs, and lets downstream tasks read on after their parent was reopened. Every step is safe to repeat.

use super::locate;
use crate::Fault;
use crate::leader::retry::{RetryCall, RetryReply};
use crate::records::command::Update;
use crate::records::remake::Remade;
use crate::records::workflow::{Outputs, Reopened};
use moso_proto::ShardId;

/// Calls to the leaders of shards. Tasks are named by their IDs.
#[expect(async_fn_in_trait, reason = "callers know the implementation, and the simulator's futures are not `Send`")]
pub trait Leaders {
    async fn remade(&self, task: u64) -> Result<Option<Remade>, Fault>;

    /// The live and ended tasks that read this task's outputs.
    async fn readers(&self, task: u64) -> Result<Vec<u64>, Fault>;

    async fn outputs(&self, task: u64) -> Result<Outputs, Fault>;

    /// Commits [`resume`](crate::leader::duties::resume), and then [`mark_stale`](crate::leader::duties::mark_stale).
    async fn resume(&self, task: u64, parent: Outputs, remade: Option<Remade>) -> Result<(), Fault>;

    async fn record(&self, shard: u16, update: Update) -> Result<(), Fault>;

    async fn retry_stale(&self, shard: u16, call: RetryCall) -> Result<RetryReply, Fault>;
}

/// Reruns the stale jobs of the task or step with this ID, if they are due. See [`RetryCall::yields`].
pub async fn remake(leaders: &impl Leaders, step: u64, yields: bool) -> Result<(), Fault> {
    let ((shard, step), mut next) = (locate(step), Some(0));
    while let Some(from) = next {
        next = leaders.retry_stale(shard, RetryCall { from, yields, ..RetryCall::remake(step) }).await?.next;
    }
    Ok(())
}

/// Resumes the tasks that read a task's outputs, where necessary, and marks their stale jobs. Returns the ID and result
/// of each.
pub async fn readers_of(leaders: &impl Leaders, id: u64) -> Result<Vec<(u64, Result<(), Fault>)>, Fault> {
    // Read first, so that a task that is missing from the list cannot have read the earlier outputs.
    let remade = leaders.remade(id).await?;
    let readers = leaders.readers(id).await?;
    let outputs = leaders.outputs(id).await?;
    // One task that cannot be resumed now must not hold up the others.
    let mut results = Vec::new();
    for reader in readers {
        results.push((reader, leaders.resume(reader, outputs, remade.clone()).await));
        if remade.is_some() {
            // If this fails, the reader's leader does it.
            let _ = remake(leaders, reader, true).await;
        }
    }
    if let Some(remade) = remade.filter(|_| results.iter().all(|(_, result)| result.is_ok())) {
        // Recorded at once, so that tasks that are submitted next are not marked. If this fails, the leader repeats it.
        let (shard, task) = locate(id);
        let _ = leaders.record(shard, Update::Resumed(Reopened { task, round: remade.round })).await;
    }
    Ok(results)
}

/// Does what a shard's leader owes a reopened task, and records that it is done.
pub async fn complete(leaders: &impl Leaders, shard: ShardId, reopened: Reopened) -> Result<(), Fault> {
    for (_, result) in readers_of(leaders, shard.id(reopened.task)).await? {
        result?;
    }
    leaders.record(shard.0, Update::Resumed(reopened)).await
}
