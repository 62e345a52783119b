//! Reads one job or task, whether it is live or has ended.

use super::archive::{self, Archive, array_of};
use super::jobs::{attempts, batch_jobs};
use super::{ShardCall, ShardQuery, damaged, not_found, on_disk, on_reactor, peek};
use crate::local_shards::calls::FindByKey;
use crate::local_shards::calls::{GetJob, GetTask};
use crate::model::views;
use crate::shared_state::request::ConfirmedState;
use bytes::Bytes;
use moso_base::clock::Clock;
use moso_base::error;
use moso_proto::v1;
use moso_queue::Fault;
use moso_queue::meta::MetaView;
use moso_queue::records::effect::Change;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::job::EndedJob;
use moso_queue::records::rows::{self, batch};
use moso_store::keys::EndedKind;

/// What a reactor knows of a job.
struct JobInMemory {
    view: Option<v1::JobView>,
    /// The rest of an array has ended without records. If this job had one, it is in the archive.
    may_be_archived: bool,
    body_at: Option<u64>,
    status_log: Vec<Change>,
    attempts: Vec<Bytes>,
    /// The job has unwritten changes of a rare kind, which only a write merges with the stored ones.
    needs_write: bool,
}

fn records_of(seq: u64, all: &[(u64, u64, Bytes)]) -> impl DoubleEndedIterator<Item = &Bytes> {
    all.iter().filter(move |record| record.0 == seq).map(|record| &record.2)
}

impl JobInMemory {
    fn read(s: &ConfirmedState<'_>, seq: u64, meta: &MetaView, clock: Clock) -> Result<JobInMemory, Fault> {
        let (machine, unwritten, id) = (s.machine, s.volatile.unwritten(), s.machine.shard().id(seq));
        let ends: Vec<&Bytes> = records_of(seq, unwritten.ended_jobs()).collect();
        let recorded = match (machine.job(seq), ends.last()) {
            (Some(job), _) => Some(attempts::live_job(machine, job, meta, clock)),
            (None, Some(&record)) if !record.is_empty() => {
                Some(views::ended_job(machine.shard(), &EndedJob::decode(seq, record.clone()).map_err(damaged)?, meta))
            }
            (None, _) => None,
        };
        let unmade = || {
            let task = machine.task_of(seq).filter(|t| t.array)?;
            let position = task.position(seq)?;
            // A job that was created and is not live has ended, and is in the archive.
            let never = task.is_unmade(position) || task.rest_end_of(position).is_some();
            never.then(|| views::live_unmade_job(machine, task, seq, meta))
        };
        let (has_record, view) = (recorded.is_some(), recorded.or_else(unmade));
        let logged = [seq, view.as_ref().map_or(seq, array_of)];
        Ok(JobInMemory {
            may_be_archived: !has_record && view.as_ref().is_none_or(|view| view.ended_ms > 0),
            view,
            body_at: machine.task_of(seq).map(|task| if task.array { task.seq } else { seq }),
            status_log: unwritten.status_log().iter().filter(|row| logged.contains(&row.seq)).cloned().collect(),
            attempts: records_of(seq, unwritten.attempts()).cloned().collect(),
            needs_write: ends.iter().any(|record| record.is_empty())
                || [batch::of_job(id), batch::lost_output_of(id)].iter().any(|keys| unwritten.changes_rows(keys)),
        })
    }

    /// The job without its body, if it has a record or a live task.
    fn find(&mut self, archive: &Archive, seq: u64) -> Result<Option<v1::JobView>, Fault> {
        Ok(if self.may_be_archived { archive.job(seq)? } else { None }.or(self.view.take()))
    }

    fn complete(self, mut view: v1::JobView, archive: &Archive, seq: u64) -> Result<v1::JobView, Fault> {
        view.batch_jobs = batch_jobs::of_job(&archive.store, view.job_id)?;
        archive.add_log(&mut view, seq, &self.status_log)?;
        archive.add_attempts(&mut view, seq, self.attempts)?;
        archive.add_lost_output(&mut view)?;
        Ok(view)
    }
}

impl ShardQuery<'_> {
    pub(super) async fn job(&self, seq: u64, body: bool) -> Result<v1::JobView, Fault> {
        if !body && let Some(view) = self.job_without_write(seq).await? {
            return Ok(view);
        }
        let (meta, archive, clock) = (self.meta.clone(), self.archive()?, self.local.node_state.clock);
        let mut known = on_reactor(self.local, self.shard, move |s| JobInMemory::read(&s, seq, &meta, clock)).await??;
        on_disk(move || {
            let mut view = match known.find(&archive, seq)? {
                Some(view) => view,
                None => archive.unmade(seq)?.ok_or_else(|| not_found("job", archive.shard.id(seq)))?,
            };
            if body {
                let at = match known.body_at {
                    Some(at) => at,
                    None => {
                        let is_array = archive.task_of(seq)?.is_some_and(|ended| ended.task.array);
                        if is_array { array_of(&view) } else { seq }
                    }
                };
                view.body = archive.store.body(at).map_err(error::Error::into_fault)?.unwrap_or_default();
            }
            known.complete(view, &archive, seq)
        })
        .await
    }

    async fn job_without_write(&self, seq: u64) -> Result<Option<v1::JobView>, Fault> {
        let (meta, archive, clock) = (self.meta.clone(), self.archive()?, self.local.node_state.clock);
        let mut known = peek(self.local, self.shard, move |s| JobInMemory::read(&s, seq, &meta, clock)).await??;
        if known.needs_write {
            return Ok(None);
        }
        on_disk(move || known.find(&archive, seq)?.map(|view| known.complete(view, &archive, seq)).transpose()).await
    }

    pub(super) async fn task(&self, seq: u64) -> Result<v1::TaskView, Fault> {
        let (meta, archive) = (self.meta.clone(), self.archive()?);
        let read = move |s: ConfirmedState<'_>| {
            if let Some(task) = s.machine.task(seq).filter(|task| task.is_task()) {
                return (Some(views::live_task(s.machine, task, &meta)), None, false);
            }
            let unwritten = s.volatile.unwritten();
            let record = records_of(seq, unwritten.ended_tasks()).next_back().cloned();
            let needs_write = record.as_ref().is_some_and(Bytes::is_empty)
                || unwritten.changes_rows(&(rows::ended_workflow(seq)..rows::ended_workflow(seq.saturating_add(1))));
            (None, record, needs_write)
        };
        let (live, unwritten, _) = match peek(self.local, self.shard, read.clone()).await? {
            (.., true) => on_reactor(self.local, self.shard, read).await?,
            found => found,
        };
        if let Some(view) = live {
            return Ok(view);
        }
        on_disk(move || {
            // A workflow's row takes one read, and the archive one for each day.
            let found = match archive.store.keyed(&rows::ended_workflow(seq)).map(|row| row.or(unwritten)) {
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

impl ShardCall for FindByKey {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Option<(u64, u32)>, Fault> {
        peek(asked.local, asked.shard, move |s| s.machine.task_with_key(self.key).map(|task| (task.seq, task.jobs)))
            .await
    }
}
