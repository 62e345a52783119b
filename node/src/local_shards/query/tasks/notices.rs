//! Reads and changes whom to tell about a task.

use crate::local_shards::calls::{AdoptNotices, ChangeNotices};
use crate::local_shards::local::LocalShards;
use crate::local_shards::query::{ShardCall, ShardQuery, damaged, not_found, on_disk, on_reactor, store_of, window};
use moso_base::error::Error;
use moso_proto::ShardId;
use moso_queue::Fault;
use moso_queue::base::codec::decode_value;
use moso_queue::records::command::{Command, EndedAs, Update};
use moso_queue::records::ended::EndedTask;
use moso_queue::records::notice::Notices;
use moso_queue::records::rows;

/// The notifications of a task, from memory or else from their row.
async fn read(local: &LocalShards, shard: u16, task: u64) -> Result<Option<Notices>, Fault> {
    let store = store_of(local, shard)?;
    if let Some(notices) = on_reactor(local, shard, move |s| s.machine.notices(task).cloned()).await? {
        return Ok(Some(notices));
    }
    let row = on_disk(move || store.keyed(&rows::ended_notices(task)).map_err(Error::into_fault)).await?;
    row.map(|row| decode_value(&row, "notification record").map_err(damaged)).transpose()
}

/// Adds its notifications to a workflow that is about to be reopened.
pub(super) async fn add_to(ended: &mut EndedTask, local: &LocalShards, shard: u16) -> Result<(), Fault> {
    if let Some(workflow) = &mut ended.workflow {
        workflow.notices = read(local, shard, ended.task.seq).await?;
    }
    Ok(())
}

/// Adds targets, after removing all if `stop`. `initial` stands in for the task's notifications if it has none.
async fn change(
    local: &LocalShards,
    shard: u16,
    ChangeNotices { task, stop, add }: ChangeNotices,
    initial: Option<Notices>,
) -> Result<(), Fault> {
    let store = store_of(local, shard)?;
    let (round, lives) =
        on_reactor(local, shard, move |s| (s.machine.rounds(), s.machine.task(task).is_some())).await?;
    let ended = match lives {
        true => None,
        false => {
            let ended = on_disk(move || window::ended_task(&store, task)).await?;
            let ended = ended.ok_or_else(|| not_found("task", ShardId(shard).id(task)))?;
            Some(EndedAs { state: ended.state(), is_workflow: ended.workflow.is_some() })
        }
    };
    let stored = read(local, shard, task).await?.or(initial);
    let update = Update::Notify { round, task, stored, ended, stop, add };
    local.command(shard, Command::Update(Box::new(update)).to_bytes().into()).await.map(drop)
}

impl ShardCall for ChangeNotices {
    async fn run(self, ShardQuery { local, shard, .. }: ShardQuery<'_>) -> Result<Notices, Fault> {
        let task = self.task;
        if self.stop || !self.add.is_empty() {
            change(local, shard, self, None).await?;
        }
        Ok(read(local, shard, task).await?.unwrap_or_default())
    }
}

impl ShardCall for AdoptNotices {
    async fn run(self, ShardQuery { local, shard, .. }: ShardQuery<'_>) -> Result<(), Fault> {
        let nothing = ChangeNotices { task: self.notices.task, stop: false, add: Vec::new() };
        change(local, shard, nothing, Some(self.notices)).await
    }
}
