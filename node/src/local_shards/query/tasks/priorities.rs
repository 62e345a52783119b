//! Finds the shares and priorities that the jobs of a task really have. An operator may have given a step or single jobs
//! others than those of the task.

use crate::local_shards::calls::{GetPriorities, Priorities, StepPriorities};
use crate::local_shards::local::LocalShards;
use crate::local_shards::query::{ShardCall, ShardQuery, on_disk, on_reactor, window};
use moso_proto::Code;
use moso_queue::Fault;

/// The priority of a step or plain task, and that together with those of its live jobs.
async fn of_step(local: &LocalShards, shard: u16, step: u64) -> Result<StepPriorities, Fault> {
    let live = window::live(local, shard, step, u32::MAX).await?;
    let window = on_disk(move || live.read(|_| false)).await?;
    let (record, key) = window.ok_or_else(|| Fault::new(Code::NotFound, "the task has expired from the archive"))?.step;
    let mut all = on_reactor(local, shard, move |s| Priorities::of_live_jobs(s.machine, step)).await?;
    all.add(key.share, record.priority);
    Ok(StepPriorities { own: record.priority, jobs: all })
}

impl ShardCall for GetPriorities {
    async fn run(self, asked: ShardQuery<'_>) -> Result<StepPriorities, Fault> {
        of_step(asked.local, asked.shard, self.step).await
    }
}
