//! Reads one job or task, whether it is live or has ended.

use super::archive::{self, array_of};
use super::jobs::{attempts, batch_jobs};
use super::{ShardCall, ShardQuery, damaged, not_found, on_disk, on_reactor};
use crate::model::{error, views};
use crate::shards::calls::{GetJob, GetTask};
use crate::store::keys::EndedKind;
use moso_proto::{ShardId, v1};
use moso_queue::Fault;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::rows;

impl ShardQuery<'_> {
    pub(super) async fn job(&self, seq: u64, body: bool) -> Result<v1::JobView, Fault> {
        let (shard, meta, archive) = (ShardId(self.shard), self.meta.clone(), self.archive()?);
        let clock = self.local.node_state.clock;
        let found = on_reactor(self.local, self.shard, move |s| {
            let live = s.machine.job(seq).map(|job| attempts::live_job(s.machine, job, &meta, clock));
            let unmade = || {
                let task = s.machine.task_of(seq).filter(|t| t.array)?;
                let position = task.position(seq)?;
                // A job that was created and is not live has ended, and is in the archive.
                let never = task.is_unmade(position) || task.rest_end_of(position).is_some();
                never.then(|| views::live_unmade_job(s.machine, task, seq, &meta))
            };
            let body_at = s.machine.task_of(seq).map(|task| if task.array { task.seq } else { seq });
            (live.or_else(unmade), body_at)
        })
        .await?;
        on_disk(move || {
            let (live, body_at) = found;
            let mut view = match live {
                // The rest of an array ended without records. If this job had one, it is in the archive.
                Some(view) if view.ended_ms == 0 => view,
                live => match archive.job(seq)?.or(live) {
                    Some(view) => view,
                    None => archive.unmade(seq)?.ok_or_else(|| not_found("job", shard.id(seq)))?,
                },
            };
            if body {
                let at = match body_at {
                    Some(at) => at,
                    None => {
                        let is_array = archive.task_of(seq)?.is_some_and(|ended| ended.task.array);
                        if is_array { array_of(&view) } else { seq }
                    }
                };
                view.body = archive.store.body(at).map_err(error::Error::into_fault)?.unwrap_or_default();
            }
            view.batch_jobs = batch_jobs::of_job(&archive.store, view.job_id)?;
            archive.add_log(&mut view, seq)?;
            archive.add_attempts(&mut view, seq)?;
            archive.add_lost_output(&mut view)?;
            Ok(view)
        })
        .await
    }

    pub(super) async fn task(&self, seq: u64) -> Result<v1::TaskView, Fault> {
        let (meta, archive) = (self.meta.clone(), self.archive()?);
        let live = on_reactor(self.local, self.shard, move |s| {
            s.machine.task(seq).filter(|t| t.is_task()).map(|t| views::live_task(s.machine, t, &meta))
        })
        .await?;
        if let Some(view) = live {
            return Ok(view);
        }
        on_disk(move || {
            // A workflow's row takes one read, and the archive one for each day.
            let found = match archive.store.keyed(&rows::ended_workflow(seq)) {
                Ok(None) => archive.store.ended(EndedKind::Task, seq, archive::ALL_DAYS),
                row => row.map(|row| row.map(|record| (0, record))),
            };
            let (_, bytes) =
                found.map_err(error::Error::into_fault)?.ok_or_else(|| not_found("task", archive.shard.id(seq)))?;
            let ended = EndedTask::decode(seq, bytes).map_err(damaged)?;
            Ok(views::ended_task(archive.shard, &ended, &archive.meta))
        })
        .await
    }
}

impl ShardCall for GetJob {
    const SHOWS_NAMES: bool = true;

    async fn run(self, asked: ShardQuery<'_>) -> Result<v1::JobView, Fault> {
        asked.job(self.seq, self.body).await
    }
}

impl ShardCall for GetTask {
    const SHOWS_NAMES: bool = true;

    async fn run(self, asked: ShardQuery<'_>) -> Result<v1::TaskView, Fault> {
        asked.task(self.seq).await
    }
}
