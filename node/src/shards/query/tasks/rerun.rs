//! Reruns ended jobs. The leader reads them from the archive and proposes them as a command. If another rerun came in
//! between, the command changes nothing, and the caller repeats the call.

use super::notices;
use crate::shards::calls::{AmendTask, Amendment, Force, RerunCall, RerunReply};
use crate::shards::local::LocalShards;
use crate::shards::query::window::{self, Live};
use crate::shards::query::{ShardCall, ShardQuery, damaged, on_disk};
use moso_base::error::Error;
use moso_proto::Code;
use moso_queue::records::command::{Amend, Command, Reply, Rerun};
use moso_queue::records::job::EndedJob;
use moso_queue::{ArchivedTask, Fault, Task};

impl RerunCall {
    fn wants(&self, ended: &EndedJob, step: &Task, live: &Live) -> bool {
        let (seq, state) = (ended.job.seq, ended.job.state);
        // A clock that was ahead must not keep a job from being retried until its date has come.
        let ended_ms = if ended.ended_ms > live.now_ms { live.era_ms } else { ended.ended_ms };
        let code = |error: i32| ended.report.exit_code == error || ended.report.errors.iter().any(|e| e.1 == error);
        (self.jobs.is_empty() || self.jobs.contains(&seq))
            && (self.states.contains(&state) || self.finished.contains(&seq) || self.stale && step.is_stale(seq))
            && self.error.is_none_or(code)
            && self.ended_ms.contains(&ended_ms)
    }
}

async fn run(
    local: &LocalShards,
    shard: u16,
    call: RerunCall,
    amendment: Option<Amendment>,
) -> Result<RerunReply, Fault> {
    let live = window::live(local, shard, call.task, call.from).await?;
    let plan = move || {
        let (mut archived, end) = archived(&live, &call)?;
        let step = archived.step().clone();
        let refused = archived.redo(|job| call.wants(job, &step, &live)).err();
        let (mut reply, rerun) = choose(&live, &archived, end, &call)?;
        // The next call reports the jobs from its own position on.
        reply.refused = refused.map(|(why, mut jobs)| {
            jobs.retain(|&job| reply.next.is_none_or(|next| job < step.first() + u64::from(next)));
            (why, jobs)
        });
        let force = amendment.as_ref().map_or(Force::Never, |amendment| amendment.force);
        if force == Force::IfLive && !archived.lives {
            return Err(Fault::new(Code::WrongState, "the task has ended: it can only be changed as part of a retry"));
        }
        let has_body = amendment.iter().flat_map(|amendment| &amendment.amend.steps).any(|step| !step.body.is_empty());
        if has_body && !archived.step().array {
            return Err(Fault::new(
                Code::Invalid,
                "cannot change the task's command, because its jobs have different commands",
            ));
        }
        let is_forced = force != Force::Never && (archived.lives || archived.task.workflow.is_some());
        // Without a change, the command is a retry, which also lets a live follower read on.
        let is_change = |amend: &Amend| force != Force::Always || *amend != Amend::default();
        let amend = amendment.map(|amendment| amendment.amend).filter(is_change).map(Box::new);
        Ok((
            reply,
            Some(Rerun { amend, ..rerun }).filter(|rerun| !call.dry_run && (is_forced || !rerun.jobs.is_empty())),
        ))
    };
    let (reply, rerun) = on_disk(plan).await?;
    let Some(mut rerun) = rerun else { return Ok(reply) };
    // Without jobs, the command only changes the task, which may be what lets a full cluster drain.
    if !rerun.jobs.is_empty() {
        local.admit_work(shard)?;
    }
    if let Some(ended) = &mut rerun.ended {
        notices::add_to(&mut ended.0, local, shard).await?;
    }
    match local.command(shard, Command::Rerun(Box::new(rerun)).to_bytes().into()).await? {
        Reply::Acted { .. } => Ok(reply),
        other => Err(Fault::new(Code::Internal, format!("unexpected answer: {other:?}"))),
    }
}

/// Reads the archive's part of a task. Also returns the position after those that were read.
fn archived(live: &Live, call: &RerunCall) -> Result<(ArchivedTask, u32), Fault> {
    let gone = || Fault::new(Code::NotFound, "the task has expired from the archive");
    let window = live.read(|_| !call.ended_ms.is_empty())?.ok_or_else(gone)?;
    // The archive may keep a workflow longer than its rows.
    if window.task.workflow.is_some() && live.store.body(call.task).map_err(Error::into_fault)?.is_none() {
        return Err(gone());
    }
    let first = window.step.0.first();
    let decode = |(at, record): (u32, _)| Ok((at, EndedJob::decode(first + u64::from(at), record).map_err(damaged)?));
    let jobs = window.records.into_iter().map(decode).collect::<Result<_, Fault>>()?;
    let task = (window.task, call.task);
    Ok((
        ArchivedTask::new((live.round, live.level), task, window.lives, jobs, window.unmade.into_iter()),
        window.positions.end,
    ))
}

/// Chooses the jobs below position `end`, and makes the command for them.
fn choose(live: &Live, archived: &ArchivedTask, end: u32, call: &RerunCall) -> Result<(RerunReply, Rerun), Fault> {
    let (task, store) = (archived.step(), &live.store);
    let mut reply = RerunReply { now_ms: live.now_ms, next: (end < task.jobs).then_some(end), ..RerunReply::default() };
    loop {
        let chosen = archived.choose(&reply.gone, |job| call.wants(job, task, live));
        let seqs = |positions: &[u32]| positions.iter().map(|&at| task.first() + u64::from(at)).collect::<Vec<u64>>();
        (reply.jobs, reply.blocked) = (seqs(&chosen.jobs), seqs(&chosen.blocked));
        let body = |seq| store.body(seq).map_err(Error::into_fault);
        let (mut rerun, count, gone) = archived.command(&chosen.jobs, call.attempts, &call.actor, body)?;
        if !gone.is_empty() {
            reply.gone.extend(gone);
            continue;
        }
        if call.dry_run || count == 0 {
            let ended = chosen.jobs.iter().filter_map(|at| archived.jobs.get(at));
            ended.for_each(|ended| reply.priorities.add(ended.key.share, ended.job.priority));
            return Ok((reply, rerun));
        }
        let values = |keys| store.first_keyed(keys, usize::MAX).map(|rows| rows.into_iter().map(|row| row.1).collect());
        archived.find_outputs(&mut rerun, values).map_err(Error::into_fault)?;
        reply.jobs.truncate(count);
        if let Some(&next) = chosen.jobs.get(count) {
            // In a task whose jobs may depend on each other, the next step selects from the start again.
            reply.next = Some(if task.array { next } else { 0 });
            if !task.array {
                (reply.blocked, reply.gone) = Default::default();
            }
        }
        return Ok((reply, rerun));
    }
}

impl ShardCall for RerunCall {
    async fn run(self, asked: ShardQuery<'_>) -> Result<RerunReply, Fault> {
        run(asked.local, asked.shard, self, None).await
    }
}

impl ShardCall for AmendTask {
    async fn run(self, asked: ShardQuery<'_>) -> Result<RerunReply, Fault> {
        run(asked.local, asked.shard, self.rerun, Some(self.amendment)).await
    }
}
