//! Queries about workflows: those that read an index, and those that lead to a command.

use super::notices;
use crate::local_shards::calls::{
    FindCall, FindFollowers, Found, GetRemade, GetWorkflows, ResumeTask, SubmitUnique, TaskViews,
};
use crate::local_shards::local::LocalShards;
use crate::local_shards::query::peeked::{Keys, Peeked, Wanted, live_or_ended_tasks, peek_store};
use crate::local_shards::query::{ShardCall, ShardQuery, on_disk, on_reactor, peek, store_of, wrong_command};
use crate::model::views;
use moso_base::error::Error;
use moso_proto::{Code, ShardId, v1};
use moso_queue::leader::duties;
use moso_queue::records::command::{Command, Reply, SubmitWorkflow};
use moso_queue::records::ended::EndedTask;
use moso_queue::records::remake::Remade;
use moso_queue::records::rows;
use moso_queue::records::workflow::Outputs;
use moso_queue::{Fault, Machine};

/// Maximum number of workflows that one command deletes.
const FORGOTTEN_MAX: usize = 256;
/// Maximum number of followers in one reply: the newest of each parent.
const FOLLOWERS_MAX: usize = 10_000;

/// The keys that name the live and ended tasks that read the outputs of the task with this ID.
pub(super) fn followers_of(parent: u64) -> Keys {
    rows::by_parent(parent, 0)..rows::by_parent(parent, u64::MAX)
}

fn followers(peeked: &Peeked, parents: &[u64]) -> Result<Vec<(u64, u64)>, Fault> {
    let mut found = Vec::new();
    for &parent in parents {
        let rows = peeked.last(followers_of(parent), (FOLLOWERS_MAX / parents.len()).max(1))?;
        found.extend(rows.iter().map(|(key, _)| rows::end_of(key)));
    }
    Ok(found)
}

impl ShardQuery<'_> {
    async fn submit_unique(&self, submit: Box<SubmitWorkflow>) -> Result<Reply, Fault> {
        let digest = submit.work.plan.as_ref().map_or(0, |plan| plan.policy.command_digest);
        let reply = self.find_or_submit(submit).await?;
        // A task's digest never changes, so this also holds for one that has won a race for the key.
        if let Reply::Submitted { task, repeated: true, .. } = reply {
            self.check_command(task, digest).await?;
        }
        Ok(reply)
    }

    /// Refuses to let a task stand in for a submission of another command. A digest of 0 is unknown.
    async fn check_command(&self, task: u64, digest: u64) -> Result<(), Fault> {
        let record = if digest == 0 { None } else { self.workflow(task).await? };
        let own = record.as_ref().and_then(|record| record.task.plan.as_ref()).map(|plan| plan.policy.command_digest);
        if own.is_none_or(|own| own == 0 || own == digest) {
            return Ok(());
        }
        let id = ShardId(self.shard).id(task);
        let text = format!(
            "this key belongs to task {id}, which was submitted with another command, script or files: choose another \
             key, or change that task with `moso retry {id}`"
        );
        Err(Fault::new(Code::Conflict, text))
    }

    /// The number of the owner's newest workflow with this key, and the number below which it was searched.
    async fn with_key(&self, owner: &str, key: &str) -> Result<(Option<u64>, u64), Fault> {
        let keys = rows::by_key(owner, key, 0)..rows::by_key(owner, key, u64::MAX);
        let wanted = Wanted::ranges([keys.clone()]);
        let (below, peeked) =
            peek(self.local, self.shard, move |s| (s.machine.next_seq(), Peeked::of(&s, wanted))).await?;
        let newest = on_disk(move || peeked.last(keys, 1)).await?.pop();
        Ok((newest.map(|(key, _)| rows::last_number(&key)), below))
    }

    async fn find_or_submit(&self, mut submit: Box<SubmitWorkflow>) -> Result<Reply, Fault> {
        let (found, below) = self.with_key(&submit.work.class.owner, &submit.options.key).await?;
        if let Some(task) = found {
            return Ok(Reply::Submitted { task, jobs: self.task(task).await?.jobs, repeated: true });
        }
        submit.options.unique_below = Some(below);
        self.local.command(self.shard, Command::SubmitWorkflow(submit).to_bytes().into()).await
    }

    async fn resume(&self, task: u64, parent: Outputs) -> Result<(), Fault> {
        let (local, shard) = (self.local, self.shard);
        let round = peek(local, shard, |s| s.machine.rounds()).await?;
        let record = self.workflow(task).await?;
        let retry = record.and_then(|record| duties::resume(record, parent, round, &self.meta));
        let Some(mut retry) = retry else { return Ok(()) };
        if let Some(ended) = &mut retry.ended {
            notices::add_to(&mut ended.0, local, shard).await?;
        }
        local.command(shard, Command::Retry(Box::new(retry)).to_bytes().into()).await.map(drop)
    }

    async fn mark_stale(&self, task: u64, remade: Remade) -> Result<(), Fault> {
        let (local, shard) = (self.local, self.shard);
        let round = peek(local, shard, |s| s.machine.rounds()).await?;
        let Some(mut record) = self.workflow(task).await? else { return Ok(()) };
        notices::add_to(&mut record, local, shard).await?;
        let Some(update) = duties::mark_stale(&record, remade, round) else { return Ok(()) };
        local.command(shard, Command::Update(Box::new(update)).to_bytes().into()).await.map(drop)
    }

    async fn find(&self, call: FindCall) -> Result<Vec<Found>, Fault> {
        let FindCall { owner, key, command_digest, since_ms, after, limit } = call;
        if !key.is_empty() {
            let (Some(seq), _) = self.with_key(&owner, &key).await? else { return Ok(Vec::new()) };
            self.check_command(seq, command_digest.unwrap_or(0)).await?;
            return Ok(vec![Found { ended_ms: 0, created_ms: 0, seq }]);
        }
        let (store, of, lists_live) = (store_of(self.local, self.shard)?, owner.clone(), after.0 == u64::MAX);
        let mut found: Vec<Found> = on_reactor(self.local, self.shard, move |s| {
            let live = s.machine.workflows_below(&of, after.1).take(if lists_live { limit } else { 0 });
            let found = |seq| Some(Found { ended_ms: u64::MAX, created_ms: s.machine.task(seq)?.created_ms, seq });
            live.filter_map(found).collect()
        })
        .await?;
        on_disk(move || {
            let keys = rows::by_end(&owner, since_ms, 0)..rows::by_end(&owner, after.0, after.1);
            let ended = store.last_keyed(keys, limit - found.len()).map_err(Error::into_fault)?;
            let ended = ended.iter().map(|(key, _)| rows::end_of(key));
            found.extend(ended.map(|(ended_ms, seq)| Found { ended_ms, created_ms: 0, seq }));
            Ok(found)
        })
        .await
    }

    async fn views(&self, tasks: Vec<u64>) -> Result<Vec<v1::TaskView>, Fault> {
        let (shard, meta, of_live) = (ShardId(self.shard), self.meta.clone(), self.meta.clone());
        let live =
            move |machine: &Machine, seq: u64| machine.task(seq).map(|task| views::live_task(machine, &task, &of_live));
        let found = live_or_ended_tasks(self.local, self.shard, tasks, live, move |peeked, seq| {
            Ok(peeked.ended_workflow(seq)?.map(|ended| views::ended_task(shard, &ended, &meta)))
        });
        Ok(found.await?.into_iter().flatten().collect())
    }
}

/// See [`NodeState::kept_since_ms`](crate::shared_state::NodeState::kept_since_ms). This writes the state, because
/// its callers go on to scan the store for what is older.
pub async fn kept_since_ms(local: &LocalShards, shard: u16, span_ms: u64) -> Result<u64, Fault> {
    let node_state = local.node_state.clone();
    on_reactor(local, shard, move |s| node_state.kept_since_ms(s.machine, span_ms)).await
}

/// End time and number of some workflows that ended more than `kept_ms` ago: the oldest after `after`.
pub async fn outdated(
    local: &LocalShards,
    shard: u16,
    kept_ms: u64,
    after: (u64, u64),
) -> Result<Vec<(u64, u64)>, Fault> {
    let (store, until_ms) = (store_of(local, shard)?, kept_since_ms(local, shard, kept_ms).await?);
    let keys = rows::by_end("", after.0, after.1 + 1)..rows::by_end("", until_ms, 0);
    let found = on_disk(move || store.first_keyed(keys, FORGOTTEN_MAX).map_err(Error::into_fault)).await?;
    Ok(found.iter().map(|(key, _)| rows::end_of(key)).collect())
}

/// Deletes those of these workflows that have not run again, and are [`outdated`] by the shard's clock too.
pub async fn forget(
    local: &LocalShards,
    shard: u16,
    kept_ms: u64,
    tasks: Vec<u64>,
    has_downstream: impl Fn(u64) -> bool,
) -> Result<(), Fault> {
    let wanted = Wanted::rows(tasks.iter().copied().map(rows::ended_workflow));
    let (round, shard_ms, peeked) =
        peek(local, shard, move |s| (s.machine.rounds(), s.machine.now_ms(), Peeked::of(&s, wanted))).await?;
    let until_ms = shard_ms.saturating_sub(kept_ms).min(kept_since_ms(local, shard, kept_ms).await?);
    let read = move || tasks.into_iter().filter_map(|seq| peeked.ended_workflow(seq).transpose()).collect();
    let records: Vec<EndedTask> = on_disk(read).await?;
    if let Some(update) = duties::forget(records, has_downstream, until_ms, round) {
        local.command(shard, Command::Update(Box::new(update)).to_bytes().into()).await?;
    }
    Ok(())
}

impl ShardCall for ResumeTask {
    async fn run(self, asked: ShardQuery<'_>) -> Result<(), Fault> {
        // In this order, because an ended task with stale jobs has not succeeded, and would not be resumed.
        asked.resume(self.task, self.parent).await?;
        match self.remade {
            Some(remade) => asked.mark_stale(self.task, remade).await,
            None => Ok(()),
        }
    }
}

impl ShardCall for GetRemade {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Option<Remade>, Fault> {
        peek(asked.local, asked.shard, move |s| s.machine.remade(self.task).cloned()).await
    }
}

impl ShardCall for SubmitUnique {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Reply, Fault> {
        let Ok(Command::SubmitWorkflow(submit)) = Command::decode(self.command) else {
            return Err(wrong_command("a submission"));
        };
        asked.submit_unique(submit).await
    }
}

impl ShardCall for FindCall {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Vec<Found>, Fault> {
        asked.find(self).await
    }
}

impl ShardCall for GetWorkflows {
    async fn run(self, asked: ShardQuery<'_>) -> Result<TaskViews, Fault> {
        Ok(TaskViews { tasks: asked.views(self.tasks).await? })
    }
}

impl ShardCall for FindFollowers {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Vec<(u64, u64)>, Fault> {
        let wanted = Wanted::ranges(self.parents.iter().copied().map(followers_of));
        peek_store(asked.local, asked.shard, wanted, move |peeked| followers(peeked, &self.parents)).await
    }
}
