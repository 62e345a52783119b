//! Reruns ended jobs. The leader reads them from the archive and proposes them as a command. If another rerun came in
//! between, the command changes nothing, and the caller repeats the call.

use super::notices;
use crate::local_shards::calls::{AmendTask, Amendment, RetryCall, RetryReply};
use crate::local_shards::local::LocalShards;
use crate::local_shards::query::window::{self, Live};
use crate::local_shards::query::{ShardCall, ShardQuery, homes, on_disk};
use bytes::Bytes;
use moso_base::error::Error;
use moso_proto::Code;
use moso_queue::leader::retry::{Storage, Window};
use moso_queue::records::command::{Command, Reply, RetryCommand};
use moso_queue::{ArchivedTask, Fault};
use std::ops::Range;

impl Storage for Live {
    fn body(&self, seq: u64) -> Result<Option<Bytes>, Fault> {
        self.store.body(seq).map_err(Error::into_fault)
    }

    fn values(&self, keys: Range<Vec<u8>>) -> Result<Vec<Bytes>, Fault> {
        let rows = self.store.first_keyed(keys, usize::MAX).map_err(Error::into_fault)?;
        Ok(rows.into_iter().map(|(_, value)| value).collect())
    }
}

async fn run(
    local: &LocalShards,
    shard: u16,
    call: RetryCall,
    amendment: Option<Amendment>,
) -> Result<RetryReply, Fault> {
    let mut turn = window::turn(local, shard).await;
    if turn.as_ref().is_some_and(|precedence| precedence.holds_back(&call, local.node_state.clock.mono_ms())) {
        return Ok(RetryReply::default());
    }
    let live = window::live(local, shard, call.task, call.from).await?;
    let plan = move || {
        let (archived, window) = archived(&live, &call)?;
        let steps = archived.task.parts().filter_map(|(part, _)| part.role.map(|_| part.seq));
        let outdated: Vec<u64> = steps.filter(|_| call.outdates(amendment.as_ref())).collect();
        Ok((archived.plan(&call, amendment, window, &live)?, call, outdated))
    };
    let ((reply, retry), call, outdated) = on_disk(plan).await?;
    if let Some(retry) = retry {
        commit(local, shard, retry).await?;
    }
    if let Some(precedence) = &mut turn {
        precedence.note_call(&call, &reply, &outdated, local.node_state.clock.mono_ms());
    }
    Ok(reply)
}

async fn commit(local: &LocalShards, shard: u16, mut retry: RetryCommand) -> Result<(), Fault> {
    // Without jobs, the command only changes the task, which may be what lets a full cluster drain.
    if !retry.jobs.is_empty() {
        local.admit_work(shard)?;
    }
    if let Some(ended) = &mut retry.ended {
        notices::add_to(&mut ended.0, local, shard).await?;
        homes::claim_key(local, shard, retry.round, &ended.0).await?;
    }
    metrics::counter!("moso_retry_commands_total").increment(1);
    match local.command(shard, Command::Retry(Box::new(retry)).to_bytes().into()).await? {
        Reply::Acted { .. } => Ok(()),
        other => Err(Fault::new(Code::Internal, format!("unexpected answer: {other:?}"))),
    }
}

/// Reads the archive's part of a task.
fn archived(live: &Live, call: &RetryCall) -> Result<(ArchivedTask, Window), Fault> {
    let gone = || Fault::new(Code::NotFound, "the task has expired from the archive");
    let window = live.read(|_| !call.ended_ms.is_empty())?.ok_or_else(gone)?;
    // The archive may keep a workflow longer than its rows.
    if window.task.workflow.is_some() && live.store.body(call.task).map_err(Error::into_fault)?.is_none() {
        return Err(gone());
    }
    live.decode(window)
}

impl ShardCall for RetryCall {
    async fn run(self, asked: ShardQuery<'_>) -> Result<RetryReply, Fault> {
        run(asked.local, asked.shard, self, None).await
    }
}

impl ShardCall for AmendTask {
    async fn run(self, asked: ShardQuery<'_>) -> Result<RetryReply, Fault> {
        run(asked.local, asked.shard, self.retry, Some(self.amendment)).await
    }
}
