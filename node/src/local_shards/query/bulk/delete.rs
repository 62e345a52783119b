//! Reads the tasks for a batch of deletions, and proposes its command.

use super::STEP_TIME;
use crate::local_shards::calls::Pass;
use crate::local_shards::calls::{DeleteTasks, Deleted, FindNeeded};
use crate::local_shards::local::{QUERY_TIMEOUT, in_time};
use crate::local_shards::query::window::{self, Live};
use crate::local_shards::query::{ShardCall, ShardQuery, on_disk, peek};
use crate::shared_state::request::{JobRequest, Request};
use moso_base::error::Error;
use moso_proto::ShardId;
use moso_queue::Fault;
use moso_queue::base::limits::COMMAND_JOBS_MAX;
use moso_queue::leader::control::Skipped;
use moso_queue::leader::control::delete::{DeleteBatch, Whole};
use moso_queue::records::ended::EndedTask;
use moso_queue::records::rows;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Instant;
use tokio::sync::oneshot;

impl ShardCall for DeleteTasks {
    async fn run(self, ShardQuery { local, shard, .. }: ShardQuery<'_>) -> Result<Deleted, Fault> {
        let _turn = window::turn(local, shard).await;
        let (live, node_state) = (window::round(local, shard).await?, local.node_state.clone());
        let mut batch = DeleteBatch::new(ShardId(shard), self.caller.0.clone(), self.call.clone(), live.round);
        let (awaits_history, overrides_history) = (self.awaits_history, self.call.overrides_history);
        // A history that works gets its rows even from a forced deletion.
        let skips_history = overrides_history && (!awaits_history || node_state.ends().fails.load(Ordering::Relaxed));
        let gather = peek(local, shard, move |s| {
            batch.needed =
                s.machine.due_notices().map(|notices| notices.task).chain(self.needed.iter().copied()).collect();
            if !skips_history {
                batch.history_before_ms = node_state.history_before_ms(s.machine).min(s.machine.now_ms() + 1);
            }
            let tasks = self.tasks.iter().filter_map(|candidate| s.machine.task(candidate.task));
            (tasks.map(|task| (task.seq, s.machine.record_of(&task))).collect(), batch, self)
        });
        let (live_tasks, mut batch, call) = gather.await?;
        let (reply, mut batch) = on_disk(move || Ok((call.plan(&live, live_tasks, &mut batch)?, batch))).await?;
        let lacks_jobs = batch.tally.skipped.contains_key(&Skipped::NotInHistory);
        if awaits_history && lacks_jobs && (local.node_state.ends().hurry() || overrides_history) {
            return Ok(Deleted::default());
        }
        if let Some(command) = batch.take_command() {
            local.command(shard, command.to_bytes().into()).await?;
        }
        let values = batch.value_files.into_iter().map(|(task, file)| (ShardId(shard).id(task), file));
        Ok(Deleted { values: values.collect(), tally: batch.tally, ..reply })
    }
}

impl DeleteTasks {
    fn plan(
        self,
        live: &Live,
        mut live_tasks: BTreeMap<u64, EndedTask>,
        batch: &mut DeleteBatch,
    ) -> Result<Deleted, Fault> {
        let (mut reply, began, mut records) = (Deleted { from: self.from, ..Deleted::default() }, Instant::now(), 0);
        for candidate in self.tasks {
            let lives = live_tasks.contains_key(&candidate.task);
            let mut task = if lives { live_tasks.remove(&candidate.task) } else { candidate.read(&live.store)? };
            reply
                .workflows
                .extend(task.take_if(|task| task.workflow.is_some() && !self.with_workflows).map(|_| candidate));
            let start = |has_jobs_elsewhere| Some((Pass::Delete { has_jobs_elsewhere }, (candidate.task, 0)));
            let check =
                task.as_ref().filter(|task| batch.needs_check(task)).map(|_| (Pass::Check, (candidate.task, 0)));
            let mut next = reply.from.take().or(check).or(start(false));
            while let Some((task, (pass, at))) = task.as_ref().zip(next) {
                if records >= COMMAND_JOBS_MAX || records > 0 && began.elapsed() >= STEP_TIME {
                    return Ok(Deleted { from: next, ..reply });
                }
                let (archived, window) = live.decode(live.window(task.clone(), lives, at, |_| true)?)?;
                let later = task.parts().map(|(step, _)| (step.seq, 0)).filter(|(step, _)| *step > at.0).min();
                next = (window.end < archived.step().jobs).then_some((at.0, window.end)).or(later).map(|at| (pass, at));
                records += 1 + window.end.saturating_sub(at.1) as usize;
                match pass {
                    Pass::Check if batch.has_jobs_elsewhere(&archived) => next = start(true),
                    Pass::Check => next = next.or(start(false)),
                    Pass::Delete { has_jobs_elsewhere } => {
                        let is_forgotten = task.workflow.is_some()
                            && live
                                .store
                                .keyed(&rows::ended_workflow(candidate.task))
                                .map_err(Error::into_fault)?
                                .is_none();
                        batch.add(
                            &archived,
                            window,
                            Whole { has_later_windows: next.is_some(), has_jobs_elsewhere, is_forgotten },
                        );
                    }
                }
            }
            reply.done += 1;
        }
        Ok(reply)
    }
}

impl ShardCall for FindNeeded {
    async fn run(self, ShardQuery { local, shard, .. }: ShardQuery<'_>) -> Result<BTreeSet<u64>, Fault> {
        // Only a leader knows the waits. The reads before and after that one confirm that this replica leads.
        peek(local, shard, |_| ()).await?;
        let (reply, answer) = oneshot::channel();
        local.request(shard, Request::Own(JobRequest::Waits(reply)))?;
        let waits = in_time(answer, QUERY_TIMEOUT, shard).await?;
        peek(local, shard, move |s| s.machine.parents().chain(waits.iter().map(|wait| wait.after)).collect()).await
    }
}
