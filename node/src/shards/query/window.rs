//! Reads a task with some of its ended jobs, whether it is live or not. The cost follows the number of these jobs.

use super::{damaged, on_reactor, store_of};
use crate::shards::local::LocalShards;
use bytes::Bytes;
use moso_base::clock::day_of;
use moso_base::error::Error;
use moso_queue::Fault;
use moso_queue::base::limits::COMMAND_JOBS_MAX;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::job::ClassKeyRef;
use moso_queue::records::task::Task;
use moso_store::state::StateStore;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// What the shard's memory has of a window.
pub(super) struct Live {
    pub store: Arc<StateStore>,
    pub round: u64,
    pub level: u32,
    pub now_ms: u64,
    /// When the time was last set back.
    pub era_ms: u64,
    /// The first day that the archive is sure to have.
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
    /// Records of ended jobs, by position.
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
    let read = move |s: crate::node_state::request::ConfirmedState<'_>| {
        let (machine, record) = (s.machine, s.machine.task(step));
        let positions = record.map_or(0..0, |record| positions(record, from));
        let jobs = machine.jobs().from(step + 1 + u64::from(positions.start)).map(|job| job.seq);
        let jobs = jobs.take_while(|&job| job <= step + u64::from(positions.end)).collect();
        let task = record.map(|record| machine.record_of(record));
        let (round, now_ms) = (machine.rounds(), machine.now_ms());
        Live {
            store,
            round,
            level: machine.level(),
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
        let (step, key) = task.parts().find(|(part, _)| part.seq == self.step).expect("it was found by its step");
        let positions = if wanted(step) { positions(step, self.from) } else { step.jobs..step.jobs };
        let seq = |position: u32| step.first() + u64::from(position);
        let records = self.store.ended_among(seq(positions.start)..seq(positions.end)).map_err(Error::into_fault)?;
        let records: BTreeMap<u32, Bytes> =
            records.into_iter().map(|(job, record)| ((job - step.first()) as u32, record)).collect();
        // If the archive has dropped a day of a plain task, it is unknown which of its jobs had a record.
        let is_whole = step.role.is_some() || u64::from(day_of(step.created_ms)) >= self.oldest;
        let has_none = |at: &u32| !records.contains_key(at) && !self.jobs.contains(&seq(*at));
        let unmade =
            positions.clone().filter(|&at| is_whole && has_none(&at) && step.rest_end_of(at).is_some()).collect();
        Ok(Some(Window { step: (step.clone(), key.clone()), task, lives, positions, records, unmade }))
    }
}
