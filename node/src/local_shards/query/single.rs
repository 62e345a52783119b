//! Reads one job or task, whether it is live or has ended.

use super::archive::{Archive, array_of};
use super::jobs::attempts;
use super::peeked::{Peeked, Wanted, live_or_stored};
use super::{ShardCall, ShardQuery, damaged, not_found, on_disk, on_reactor, peek};
use crate::local_shards::calls::{GetJob, GetTask};
use crate::model::views;
use crate::shared_state::request::ConfirmedState;
use bytes::Bytes;
use moso_base::clock::Clock;
use moso_proto::{ShardId, v1};
use moso_queue::meta::MetaView;
use moso_queue::records::effect::Change;
use moso_queue::records::job::EndedJob;
use moso_queue::records::rows::{self, batch};
use moso_queue::{Fault, Machine};
use moso_store::keys::EndedKind;

/// What a reactor knows of a job.
struct JobInMemory {
    view: Option<v1::JobView>,
    /// The rest of an array has ended without records. If this job had one, it is in the archive.
    may_be_archived: bool,
    task_lives: bool,
    /// The number of the body, if that is wanted. It is a guess unless the task lives.
    body_at: Option<u64>,
    status_log: Vec<Change>,
    attempts: Vec<Bytes>,
    /// The store still has the records of this deleted job.
    is_deleted: bool,
    peeked: Peeked,
}

fn records_of(seq: u64, all: &[(u64, u64, Bytes)]) -> impl DoubleEndedIterator<Item = &Bytes> {
    all.iter().filter(move |record| record.0 == seq).map(|record| &record.2)
}

impl JobInMemory {
    fn read(
        s: &ConfirmedState<'_>,
        seq: u64,
        body_at: Option<u64>,
        meta: &MetaView,
        clock: Clock,
    ) -> Result<JobInMemory, Fault> {
        let (machine, unwritten, id) = (s.machine, s.volatile.unwritten(), s.machine.shard().id(seq));
        let end = records_of(seq, unwritten.ended_jobs()).next_back();
        let recorded = match (machine.job(seq), end) {
            (Some(job), _) => Some(attempts::live_job(machine, job, meta, clock)),
            (None, Some(record)) if !record.is_empty() => {
                Some(views::ended_job(machine.shard(), &EndedJob::decode(seq, record.clone()).map_err(damaged)?, meta))
            }
            (None, _) => None,
        };
        let task = machine.task_of(seq);
        let task = task.as_deref();
        let unmade = || {
            let task = task.filter(|t| t.array)?;
            let position = task.position(seq)?;
            // A job that was created and is not live has ended, and is in the archive.
            let never = task.is_unmade(position) || task.rest_end_of(position).is_some();
            never.then(|| views::live_unmade_job(machine, task, seq, meta))
        };
        let (has_record, view) = (recorded.is_some(), recorded.or_else(unmade));
        let logged = [seq, view.as_ref().map_or(seq, array_of)];
        let may_be_archived = !has_record && view.as_ref().is_none_or(|view| view.ended_ms > 0);
        let body_at = body_at.map(|guess| task.map_or(guess, |task| if task.array { task.seq } else { seq }));
        let wanted = Wanted {
            rows: Vec::from_iter(may_be_archived.then(|| rows::ended_job(seq))),
            task_up_to: (task.is_none() && (view.is_none() || body_at.is_some())).then_some(seq),
            body: body_at,
            ..Wanted::ranges([batch::of_job(id), batch::lost_output_of(id)])
        };
        Ok(JobInMemory {
            view,
            may_be_archived,
            task_lives: task.is_some(),
            body_at,
            status_log: unwritten.status_log().iter().filter(|row| logged.contains(&row.seq)).cloned().collect(),
            attempts: records_of(seq, unwritten.attempts()).cloned().collect(),
            is_deleted: !has_record && end.is_some(),
            peeked: Peeked::of(s, wanted),
        })
    }

    /// Adds what the store has. If the body may be wrong, also returns its number.
    fn complete(self, archive: &Archive, seq: u64) -> Result<(v1::JobView, Option<u64>), Fault> {
        let JobInMemory { mut view, peeked, task_lives, body_at, .. } = self;
        if self.may_be_archived
            && let Some(record) = peeked.archived(EndedKind::Job, seq, &rows::ended_job(seq))?
        {
            let ended = EndedJob::decode(seq, record).map_err(damaged)?;
            view = Some(views::ended_job(archive.shard, &ended, &archive.meta));
        }
        let needs_task = !task_lives && (view.is_none() || body_at.is_some());
        let task = if needs_task { peeked.ended_task_up_to(seq)? } else { None };
        let task = task.filter(|ended| ended.parts().any(|(step, _)| step.position(seq).is_some()));
        let view = view.or_else(|| archive.unmade(task.as_ref()?, seq));
        let (mut view, mut doubtful) = (view.ok_or_else(|| not_found("job", archive.shard.id(seq)))?, None);
        if let Some(guess) = body_at {
            let at = match task {
                _ if task_lives => guess,
                Some(ended) if ended.task.array => array_of(&view),
                _ => seq,
            };
            let body = peeked.body(at)?;
            // A live job has a body, unless it has finished since the peek.
            doubtful = (at != guess || body.is_none() && view.ended_ms == 0).then_some(at);
            view.body = body.unwrap_or_default();
        }
        view.batch_jobs = peeked.batch_jobs(view.job_id)?;
        archive.add_log(&mut view, seq, &self.status_log)?;
        archive.add_attempts(&mut view, seq, self.attempts)?;
        peeked.add_lost_output(&mut view)?;
        Ok((view, doubtful))
    }
}

impl ShardQuery<'_> {
    pub(super) async fn job(&self, seq: u64, body: bool) -> Result<v1::JobView, Fault> {
        let (view, doubtful) = self.read_job(seq, body.then_some(seq)).await?;
        if doubtful.is_some() { Ok(self.read_job(seq, doubtful).await?.0) } else { Ok(view) }
    }

    async fn read_job(&self, seq: u64, body_at: Option<u64>) -> Result<(v1::JobView, Option<u64>), Fault> {
        let (meta, archive, clock) = (self.meta.clone(), self.archive()?, self.local.node_state.clock);
        let read = move |s: ConfirmedState<'_>| JobInMemory::read(&s, seq, body_at, &meta, clock);
        let mut known = peek(self.local, self.shard, read.clone()).await??;
        // Only a write removes its status log and attempts. That is rare, and happens once for each deletion.
        if known.is_deleted {
            known = on_reactor(self.local, self.shard, read).await??;
        }
        on_disk(move || known.complete(&archive, seq)).await
    }

    pub(super) async fn task(&self, seq: u64) -> Result<v1::TaskView, Fault> {
        let (shard, meta, of_live) = (ShardId(self.shard), self.meta.clone(), self.meta.clone());
        let live = move |machine: &Machine| {
            machine.task(seq).filter(|task| task.is_task()).map(|task| views::live_task(machine, &task, &of_live))
        };
        live_or_stored(self.local, self.shard, live, Wanted::tasks([seq]), move |peeked| {
            let ended = peeked.ended_task(seq)?.ok_or_else(|| not_found("task", shard.id(seq)))?;
            Ok(views::ended_task(shard, &ended, &meta))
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
