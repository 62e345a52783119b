//! Reads a task with some of its ended jobs, whether it is live or not. The cost follows the number of these jobs.

use super::archive::ALL_DAYS;
use super::{damaged, on_reactor, store_of};
use crate::local_shards::local::LocalShards;
use bytes::Bytes;
use moso_base::clock::day_of;
use moso_base::error::Error;
use moso_queue::ArchivedTask;
use moso_queue::Fault;
use moso_queue::base::limits::COMMAND_JOBS_MAX;
use moso_queue::leader::retry;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::job::ClassKeyRef;
use moso_queue::records::job::EndedJob;
use moso_queue::records::task::Task;
use moso_store::state::StateStore;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// What the shard's memory has of a window.
pub(super) struct Live {
    pub store: Arc<StateStore>,
    pub round: u64,
    pub now_ms: u64,
    /// When the time was last set back.
    pub era_ms: u64,
    /// The first day of which the archive is sure to have everything.
    oldest: u64,
    step: u64,
    from: u32,
    task: Option<EndedTask>,
    /// Jobs in the window that have not ended.
    jobs: BTreeSet<u64>,
}

/// Consecutive jobs of a plain task or a step.
pub(super) struct Window {
    pub task: EndedTask,
    pub lives: bool,
    /// The plain task or step, and its class.
    pub step: (Task, ClassKeyRef),
    pub positions: Range<u32>,
    /// [Shortened](EndedJob::shortened) records of ended jobs, by position.
    pub records: BTreeMap<u32, Bytes>,
    /// Positions of jobs that neither live nor ever had a record.
    pub unmade: Vec<u32>,
}

/// Arrays are read in parts; other tasks, whose jobs may depend on each other, as a whole.
fn positions(step: &Task, from: u32) -> Range<u32> {
    match step.array {
        true => from.min(step.jobs)..from.saturating_add(COMMAND_JOBS_MAX as u32).min(step.jobs),
        false => 0..step.jobs,
    }
}

/// Begins to read the jobs from position `from` on. `step`: the number of a plain task or a step.
pub(super) async fn live(local: &LocalShards, shard: u16, step: u64, from: u32) -> Result<Live, Fault> {
    let (store, node_state) = (store_of(local, shard)?, local.node_state.clone());
    let read = move |s: crate::shared_state::request::ConfirmedState<'_>| {
        let (machine, record) = (s.machine, s.machine.task(step));
        let record = record.as_deref();
        let positions = record.map_or(0..0, |record| positions(record, from));
        let jobs = machine.jobs().from(step + 1 + u64::from(positions.start)).map(|job| job.seq);
        let jobs = jobs.take_while(|&job| job <= step + u64::from(positions.end)).collect();
        let task = record.map(|record| machine.record_of(record));
        let (round, now_ms) = (machine.rounds(), machine.now_ms());
        Live {
            store,
            round,
            now_ms,
            era_ms: machine.jumps().era_start_ms(),
            oldest: node_state.oldest_day(machine).into(),
            step,
            from,
            task,
            jobs,
        }
    };
    on_reactor(local, shard, read).await
}

/// Hold this from reading the round until the command is applied. Otherwise small changes would keep overtaking a large one.
pub(super) async fn turn(local: &LocalShards, shard: u16) -> Option<tokio::sync::MutexGuard<'_, retry::Precedence>> {
    Some(local.node_state.shard(shard)?.archive_turn.lock().await)
}

/// Begins to read any number of tasks.
pub(super) async fn round(local: &LocalShards, shard: u16) -> Result<Live, Fault> {
    // No task has the number 0.
    live(local, shard, 0, 0).await
}

/// The ended task that is or has this step.
pub(super) fn ended_task(store: &StateStore, step: u64) -> Result<Option<EndedTask>, Fault> {
    let found = store.ended_task_before(step + 1, 0..=u16::MAX).map_err(Error::into_fault)?;
    let ended = found.map(|(seq, record)| EndedTask::decode(seq, record).map_err(damaged)).transpose()?;
    Ok(ended.filter(|ended| ended.parts().any(|(part, _)| part.seq == step)))
}

impl Live {
    /// Reads the rest from the disk, if the step is `wanted`. `None`: the task is unknown.
    pub(super) fn read(&self, wanted: impl Fn(&Task) -> bool) -> Result<Option<Window>, Fault> {
        let lives = self.task.is_some();
        let Some(task) = (if lives { self.task.clone() } else { ended_task(&self.store, self.step)? }) else {
            return Ok(None);
        };
        self.window(task, lives, (self.step, self.from), wanted).map(Some)
    }

    /// Reads a window of any task, as of the same round. For a live one, only the jobs that have records are right.
    pub(super) fn window(
        &self,
        task: EndedTask,
        lives: bool,
        (step, from): (u64, u32),
        wanted: impl Fn(&Task) -> bool,
    ) -> Result<Window, Fault> {
        let unknown = || Fault::new(moso_proto::Code::Internal, format!("task {} has no step {step}", task.task.seq));
        let (step, key) = task.parts().find(|(part, _)| part.seq == step).ok_or_else(unknown)?;
        let last_day = day_of(step.ended_ms);
        let days = if !lives && task.is_single() { last_day..=last_day } else { ALL_DAYS };
        let positions = if wanted(step) { positions(step, from) } else { step.jobs..step.jobs };
        let seq = |position: u32| step.first() + u64::from(position);
        let records =
            self.store.shortened_within(seq(positions.start)..seq(positions.end), days).map_err(Error::into_fault)?;
        let records: BTreeMap<u32, Bytes> =
            records.into_iter().map(|(job, record)| ((job - step.first()) as u32, record)).collect();
        let has_none = |at: &u32| !records.contains_key(at) && !self.jobs.contains(&seq(*at));
        let mut unmade: Vec<u32> =
            positions.clone().filter(|&at| has_none(&at) && step.rest_end_of(at).is_some()).collect();
        // A plain task keeps its records while it has unsuccessful jobs. If it was successful for a time, it may have
        // lost some, and then it is unknown which of its jobs had one.
        if step.role.is_none() && u64::from(day_of(step.created_ms)) < self.oldest {
            let recorded = records.values().filter(|record| !EndedJob::is_success(record)).count();
            if unmade.len() + recorded > (step.ended() - step.finished()) as usize {
                unmade.clear();
            }
        }
        Ok(Window { step: (step.clone(), key.clone()), task, lives, positions, records, unmade })
    }

    /// Decodes a window for the rules.
    pub(super) fn decode(&self, window: Window) -> Result<(ArchivedTask, retry::Window), Fault> {
        let Window { task, lives, step: (step, _), positions, records, unmade } = window;
        let decode =
            |(at, record): (u32, _)| Ok((at, EndedJob::decode(step.first() + u64::from(at), record).map_err(damaged)?));
        let jobs = records.into_iter().map(decode).collect::<Result<_, Fault>>()?;
        let task = ArchivedTask::new(self.round, (task, step.seq), lives, jobs, unmade.into_iter());
        Ok((task, retry::Window { end: positions.end, now_ms: self.now_ms, era_ms: self.era_ms }))
    }
}
