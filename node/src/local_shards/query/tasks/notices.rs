//! Reads and changes whom to tell about a task.

use crate::local_shards::calls::{AdoptNotices, ChangeNotices};
use crate::local_shards::local::LocalShards;
use crate::local_shards::query::peeked::{Peeked, Wanted, live_or_stored};
use crate::local_shards::query::{ShardCall, ShardQuery, not_found, on_disk, peek};
use moso_proto::ShardId;
use moso_queue::records::command::{Command, EndedAs, Update};
use moso_queue::records::ended::EndedTask;
use moso_queue::records::notice::Notices;
use moso_queue::records::rows;
use moso_queue::{Fault, Machine};

/// The notifications of a task, from memory or else from their row.
async fn read(local: &LocalShards, shard: u16, task: u64) -> Result<Option<Notices>, Fault> {
    let live = move |machine: &Machine| machine.notices(task).cloned().map(Some);
    let key = rows::ended_notices(task);
    let wanted = Wanted::rows([key.clone()]);
    live_or_stored(local, shard, live, wanted, move |peeked| peeked.value(&key, "notification record")).await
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
    let read_round = peek(local, shard, move |s| {
        (s.machine.rounds(), s.machine.task(task).is_none().then(|| Peeked::of(&s, Wanted::tasks([task]))))
    });
    let (round, gone) = read_round.await?;
    let ended = match gone {
        None => None,
        Some(peeked) => {
            let ended = on_disk(move || peeked.ended_task(task)).await?;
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
