//! Adds jobs to a task. If the task has ended, the leader reads it from the archive, as for a rerun.

use super::notices;
use crate::local_shards::calls::ExtendTask;
use crate::local_shards::local::LocalShards;
use crate::local_shards::query::{
    ShardCall, ShardQuery, damaged, homes, not_found, on_disk, on_reactor, store_of, wrong_command,
};
use moso_base::error::Error;
use moso_proto::{Code, ShardId};
use moso_queue::Fault;
use moso_queue::records::command::{Command, Extend, Reply};
use moso_queue::records::ended::EndedTask;
use moso_store::keys::EndedKind;

async fn run(local: &LocalShards, shard: u16, mut extend: Extend) -> Result<Reply, Fault> {
    let (store, seq) = (store_of(local, shard)?, extend.task);
    let (lives, round) = on_reactor(local, shard, move |s| (s.machine.task(seq).is_some(), s.machine.rounds())).await?;
    if !lives {
        let replaced = !extend.body.is_empty();
        let read = move || {
            let found = store.ended(EndedKind::Task, seq, 0..=u16::MAX).map_err(Error::into_fault)?;
            let (_, record) = found.ok_or_else(|| not_found("task", ShardId(shard).id(seq)))?;
            let gone = || Fault::new(Code::NotFound, "the task's command is no longer stored: submit a new task");
            let body =
                store.body(seq).map_err(Error::into_fault)?.or(replaced.then(Default::default)).ok_or_else(gone)?;
            Ok(Box::new((EndedTask::decode(seq, record).map_err(damaged)?, body)))
        };
        let mut ended = on_disk(read).await?;
        notices::add_to(&mut ended.0, local, shard).await?;
        homes::claim_key(local, shard, round, &ended.0).await?;
        (extend.round, extend.ended) = (round, Some(ended));
    }
    local.command(shard, Command::Extend(Box::new(extend)).to_bytes().into()).await
}

impl ShardCall for ExtendTask {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Reply, Fault> {
        let Ok(Command::Extend(extend)) = Command::decode(self.command) else {
            return Err(wrong_command("a task extension"));
        };
        run(asked.local, asked.shard, *extend).await
    }
}
