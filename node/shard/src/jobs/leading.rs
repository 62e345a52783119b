//! A shard leader's in-memory state: the ready index, leases, timers, and the state of
//! periodic tasks. It is built from the machine when the leadership starts, and dropped when it ends.

use super::clock::ShardClock;
use super::leases::{ExpiryPolicy, LeaseTable};
use super::settlements::Settlements;
use crate::limits::PHASES_MAX;
use moso_proto::JobState;
use moso_queue::base::limits::{COMMAND_JOBS_MAX, EXPIRY_DOUBT_MS, START_DOUBT_MS};
use moso_queue::leader::ready_jobs::ReadyJobs;
use moso_queue::leader::upstream::Wait;
use moso_queue::records::plan::{Stage, Step};
use moso_queue::{Effects, Machine};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The leader's volatile state.
pub struct Leading {
    pub ready: ReadyJobs,
    pub leases: LeaseTable,
    /// Jobs and tasks to wake: by wall-clock time and first number, the end of a run of numbers.
    timers: BTreeMap<(u64, u64), u64>,
    /// Phases reported by workers but not proposed yet.
    pub phases: Vec<(u64, u32, u8)>,
    /// Reports of held leases that are not compared yet.
    pub settlements: Settlements,
    /// Job at which the search for timeouts continues.
    pub sweep_from: u64,
    /// Task at which the search for timeouts continues among array jobs that have no record.
    pub sweep_arrays_from: u64,
    pub clock: ShardClock,
    /// When the last tick was, monotonic ms.
    pub tick_ms: u64,
    /// The time without heartbeats by which the leases have yet to be extended.
    pub deaf_ms: u64,
    /// When the once-a-second work was last done, monotonic ms.
    pub second_ms: u64,
    /// When submissions were last pruned.
    pub pruned_ms: u64,
    /// Tasks with scouts that have ended since the task was last judged.
    scouted: BTreeSet<u64>,
    /// Tasks that wait for other tasks. [`Leading::waits`] removes those that no longer do.
    pending: BTreeSet<u64>,
    /// Cached dependencies of `pending`; cleared when one of these tasks changes.
    waits: Option<Arc<Vec<Wait>>>,
    /// Satisfied dependencies that are not proposed yet, by waiting task.
    met: BTreeMap<u64, Vec<u64>>,
}

impl Leading {
    pub fn new(machine: &mut Machine, now_ms: u64, policy: ExpiryPolicy) -> Self {
        let leases = LeaseTable::new(machine, now_ms, policy);
        let mut leading = Leading {
            ready: ReadyJobs::new(machine),
            leases,
            timers: BTreeMap::new(),
            phases: Vec::new(),
            settlements: Settlements::default(),
            sweep_from: 0,
            sweep_arrays_from: 0,
            clock: ShardClock::new(machine),
            tick_ms: now_ms,
            deaf_ms: 0,
            second_ms: now_ms,
            pruned_ms: now_ms,
            scouted: BTreeSet::new(),
            pending: machine.large_tasks_from(0).filter(|task| task.is_pending()).map(|task| task.seq).collect(),
            waits: None,
            met: BTreeMap::new(),
        };
        for task in machine.large_tasks_from(0) {
            if task.plan.as_ref().is_some_and(|plan| plan.progress.stage == Stage::Scouts) {
                leading.scouted.insert(task.seq);
            }
        }
        leading.set_timers(machine);
        leading
    }

    fn set_timers(&mut self, machine: &Machine) {
        self.timers.clear();
        for job in machine.jobs().from(0).filter(|j| j.state == JobState::Defined) {
            self.timer(machine, job.ready_ms, job.seq);
        }
        // Includes times in the past: the previous leader may not have woken these jobs.
        for task in machine.tasks_from(0) {
            if task.rest_state == JobState::Defined {
                self.timer(machine, task.not_before_ms, task.seq);
            }
            if task.expires_at_ms > 0 {
                self.timer(machine, task.expires_at_ms, task.seq);
            }
        }
    }

    fn timer(&mut self, machine: &Machine, time_ms: u64, seq: u64) {
        let expires = machine.task(seq).is_some_and(|task| task.expires_at_ms == time_ms);
        let due_ms = machine.jumps().due_ms(time_ms, if expires { EXPIRY_DOUBT_MS } else { START_DOUBT_MS });
        let end = self.timers.remove(&(due_ms, seq + 1)).unwrap_or(seq + 1);
        match self.timers.range_mut((due_ms, 0)..=(due_ms, seq)).next_back() {
            Some((_, before)) if *before >= seq => *before = end.max(*before),
            _ => drop(self.timers.insert((due_ms, seq), end)),
        }
    }

    /// Updates the leader's state after an entry was applied.
    pub fn take_effects(&mut self, machine: &mut Machine, effects: &Effects, now_ms: u64, policy: ExpiryPolicy) {
        for &(time, seq) in &effects.timers {
            self.timer(machine, time, seq);
        }
        for &seq in &effects.leased {
            self.leases.leased(machine, seq, now_ms, policy);
        }
        self.scouted.extend(&effects.scouted);
        self.pending.extend(&effects.pending);
        if effects.tasks.iter().any(|task| self.pending.contains(task)) {
            self.waits = None;
        }
        if effects.jump.is_some() {
            self.set_timers(machine);
        }
    }

    /// Records a phase reported by a worker. `false`: there is no room.
    pub fn phase(&mut self, seq: u64, attempt: u32, phase: u8) -> bool {
        let room = self.phases.len() < PHASES_MAX;
        if room {
            self.phases.push((seq, attempt, phase));
        }
        room
    }

    /// Removes and returns jobs and tasks due at `wall_ms`.
    pub fn due(&mut self, wall_ms: u64, max: usize) -> Vec<u64> {
        let mut out = Vec::new();
        while out.len() < max
            && let Some(timer) = self.timers.first_entry().filter(|timer| timer.key().0 <= wall_ms)
        {
            let ((due_ms, first), end) = timer.remove_entry();
            let rest = end.min(first + (max - out.len()) as u64);
            out.extend(first..rest);
            self.timers.extend((rest < end).then_some(((due_ms, rest), end)));
        }
        out
    }

    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The dependencies of waiting tasks. Returns the same `Arc` as before if nothing has changed.
    pub fn waits(&mut self, machine: &Machine) -> Arc<Vec<Wait>> {
        if let Some(waits) = &self.waits {
            return waits.clone();
        }
        let mut waits = Vec::with_capacity(self.pending.len());
        self.pending.retain(|&seq| {
            let Some(task) = machine.task(seq).filter(|task| task.is_pending()) else { return false };
            let Some(plan) = &task.plan else { return false };
            let (all, any, met) = (&plan.policy.after, plan.policy.after_any, &plan.progress.met);
            let of = all.len() as u32;
            waits.extend(all.iter().map(|&after| Wait { after, task: seq, any, is_met: met.contains(&after), of }));
            true
        });
        self.waits.insert(Arc::new(waits)).clone()
    }

    /// Records all dependencies of some tasks as they were last seen. That is proposed with the next tick.
    pub fn met(&mut self, waits: impl IntoIterator<Item = Wait>) {
        self.waits = None;
        let mut seen = BTreeMap::<u64, Vec<u64>>::new();
        waits.into_iter().for_each(|wait| seen.entry(wait.task).or_default().extend(wait.is_met.then_some(wait.after)));
        self.met.extend(seen);
    }

    /// The next plan steps for tasks whose scouts allow a verdict, and for tasks with satisfied dependencies.
    pub fn judge(&mut self, machine: &Machine) -> Vec<(u64, Step)> {
        let judged = std::mem::take(&mut self.scouted)
            .into_iter()
            .filter_map(|seq| Some((seq, machine.task(seq)?.judge_scouts(|job| machine.job(job).is_some())?)));
        let met = std::iter::from_fn(|| self.met.pop_first()).take(COMMAND_JOBS_MAX);
        judged.chain(met.map(|(task, ended)| (task, Step::Seen(ended)))).collect()
    }

    pub fn memory_bytes(&self, machine: &Machine) -> usize {
        // Each task has a place in the index, which costs much more than its further jobs.
        let entries = self.ready.index().entries() as usize;
        entries * 16
            + entries.min(machine.task_count()) * 72
            + self.leases.memory_bytes()
            + self.settlements.memory_bytes()
            + self.timers.len() * 48
            + self.phases.capacity() * 16
    }
}
