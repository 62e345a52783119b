//! Reruns ended jobs. The leader reads them from the archive and proposes them as a command. If another rerun came in
//! between, the command changes nothing, and the caller repeats the call.

use super::{on_disk, on_reactor, store_of};
use crate::model::clock::day_of;
use crate::model::error::Error;
use crate::shards::local::LocalShards;
use crate::store::keys::EndedKind;
use crate::store::state::StateStore;
use bytes::Bytes;
use moso_proto::{Code, JobState, setting};
use moso_queue::command::{Command, Reply};
use moso_queue::job::EndedJob;
use moso_queue::limits::COMMAND_JOBS_MAX;
use moso_queue::task::{EndedTask, Task};
use moso_queue::{ArchivedTask, Fault};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Selects the ended jobs of a task to rerun.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RerunCall {
    pub task: u64,
    /// Only these jobs; empty: all.
    pub jobs: BTreeSet<u64>,
    /// Only those in these states; empty: all.
    pub states: Vec<JobState>,
    /// Only those with this exit code or error code.
    pub error: Option<i32>,
    /// Only those that ended at these times, Unix ms.
    pub ended_ms: Range<u64>,
    pub attempts: u32,
    pub actor: String,
    pub dry_run: bool,
    /// Position at which an array is continued.
    pub from: u32,
}

/// What one step has done.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RerunReply {
    /// Jobs that are rerun, or would be in a dry run.
    pub jobs: Vec<u64>,
    /// Jobs that are not rerun, because jobs on which they depend have failed.
    pub blocked: Vec<u64>,
    /// Jobs whose bodies are no longer kept.
    pub gone: BTreeSet<u64>,
    /// Time of the step, Unix ms. This call does not cover jobs that end later.
    pub now_ms: u64,
    /// Position at which to continue; `None`: the task is done.
    pub next: Option<u32>,
}

impl RerunCall {
    fn wants(&self, ended: &EndedJob) -> bool {
        let code = |error: i32| ended.report.exit_code == error || ended.report.errors.iter().any(|e| e.1 == error);
        (self.jobs.is_empty() || self.jobs.contains(&ended.job.seq))
            && (self.states.is_empty() || self.states.contains(&ended.job.state))
            && self.error.is_none_or(code)
            && self.ended_ms.contains(&ended.ended_ms)
    }
}

/// The part of a task that is in the shard's memory.
struct Live {
    round: u64,
    now_ms: u64,
    task: Option<EndedTask>,
    /// Jobs of this step that have not ended.
    jobs: BTreeSet<u64>,
}

/// Reads the archive's part of a task. Arrays are read in steps; other tasks, whose jobs may depend on each other, as a
/// whole.
fn archived(
    store: &StateStore,
    live: Live,
    call: &RerunCall,
    whole: impl Fn(u64) -> bool,
) -> Result<ArchivedTask, Fault> {
    let damaged = |error: moso_queue::Error| Fault::new(Code::Internal, error.to_string());
    let lives = live.task.is_some();
    let task = match live.task {
        Some(task) => task,
        None => {
            let found = store.ended(EndedKind::Task, call.task, 0..=u16::MAX).map_err(Error::into_fault)?;
            let (_, record) = found.ok_or_else(|| Fault::new(Code::NotFound, "the task has left the archive"))?;
            EndedTask::decode(call.task, record).map_err(damaged)?
        }
    };
    let (first, step) = (task.task.first(), step(&task, call.from));
    let records = store.ended_among(first + u64::from(step.start)..first + u64::from(step.end));
    let mut jobs = BTreeMap::new();
    for (seq, record) in records.map_err(Error::into_fault)? {
        jobs.insert((seq - first) as u32, EndedJob::decode(seq, record).map_err(damaged)?);
    }
    // If the archive has dropped a day of the task, it is unknown which array jobs had a record.
    let all = if whole(task.task.created_ms) { step } else { 0..0 };
    let known: BTreeSet<u32> = jobs.keys().copied().collect();
    let unmade = all.filter(|at| !known.contains(at) && !live.jobs.contains(&(first + u64::from(*at))));
    Ok(ArchivedTask::new(live.round, task, lives, jobs, unmade))
}

/// The positions of one step.
fn step(task: &EndedTask, from: u32) -> Range<u32> {
    match task.task.array {
        true => from..from.saturating_add(COMMAND_JOBS_MAX as u32).min(task.task.jobs),
        false => 0..task.task.jobs,
    }
}

pub(super) async fn run(local: &LocalShards, shard: u16, call: RerunCall) -> Result<RerunReply, Fault> {
    let (store, seq, from) = (store_of(local, shard)?, call.task, call.from);
    let live = on_reactor(local, shard, move |s| {
        let key = |task: &Task| s.machine.classes().get(task.class).key.clone();
        let task = s.machine.task(seq).map(|task| EndedTask { task: task.clone(), key: key(task) });
        let step = task.as_ref().map_or(0..0, |task| step(task, from));
        let jobs = s.machine.jobs().from(seq + 1 + u64::from(step.start)).map(|job| job.seq);
        let jobs = jobs.take_while(|&job| job <= seq + u64::from(step.end)).collect();
        Live { round: s.machine.rounds(), now_ms: s.machine.now_ms(), task, jobs }
    })
    .await?;
    let kept = local.node_state.meta.load().setting(&setting::ARCHIVE_DAYS);
    let (reply, command) = on_disk(move || plan(&store, live, call, kept)).await?;
    let Some(command) = command else { return Ok(reply) };
    match local.command(shard, command).await? {
        Reply::Acted { .. } => Ok(reply),
        other => Err(Fault::new(Code::Internal, format!("unexpected answer: {other:?}"))),
    }
}

/// Chooses the jobs of a step, and makes the command for them.
fn plan(store: &StateStore, live: Live, call: RerunCall, kept: u64) -> Result<(RerunReply, Option<Bytes>), Fault> {
    let now_ms = live.now_ms;
    let oldest = u64::from(day_of(now_ms)).saturating_sub(kept);
    let archived = archived(store, live, &call, |created_ms| u64::from(day_of(created_ms)) >= oldest)?;
    let task = &archived.task.task;
    let behind = step(&archived.task, call.from).end;
    let mut reply = RerunReply { now_ms, next: (behind < task.jobs).then_some(behind), ..RerunReply::default() };
    loop {
        let chosen = archived.choose(&reply.gone, |job| call.wants(job));
        let seqs = |positions: &[u32]| positions.iter().map(|&at| task.first() + u64::from(at)).collect::<Vec<u64>>();
        (reply.jobs, reply.blocked) = (seqs(&chosen.jobs), seqs(&chosen.blocked));
        let body = |seq| store.body(seq).map_err(Error::into_fault);
        let (rerun, count, gone) = archived.command(&chosen.jobs, call.attempts, &call.actor, body)?;
        if !gone.is_empty() {
            reply.gone.extend(gone);
            continue;
        }
        if call.dry_run || count == 0 {
            return Ok((reply, None));
        }
        reply.jobs.truncate(count);
        if let Some(&next) = chosen.jobs.get(count) {
            // In a task whose jobs may depend on each other, the next step selects from the start again.
            reply.next = Some(if task.array { next } else { 0 });
            if !task.array {
                (reply.blocked, reply.gone) = Default::default();
            }
        }
        return Ok((reply, Some(Command::Rerun(Box::new(rerun)).to_bytes().into())));
    }
}
