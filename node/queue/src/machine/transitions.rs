//! The changes of a job's state that several commands share, and their consequences for its task.

use super::{End, Machine};
use crate::records::class::{ClassId, ClassKey};
use crate::records::effect::{Change, Effects, Signal};
use crate::records::ended::EndedTask;
use crate::records::job::{EndedJob, Job, Reason, Report, StepOf};
use crate::records::plan::{Sample, Stage};
use crate::records::rows::{self, Row};
use crate::records::task::Task;
use moso_proto::JobState;

impl Machine {
    /// Changes a live job's state to another one that is not final.
    pub(super) fn set_state(&mut self, seq: u64, state: JobState, reason: Reason, effects: &mut Effects) {
        debug_assert!(!state.is_final());
        let now = self.now_ms;
        let job = self.jobs.edit(seq).expect("the caller holds a live job");
        let old = self.tallies.change(job, |job| job.enter(state, reason, now));
        let (class, task) = (job.class, job.task);
        self.recount(class, task, old, state);
        if old == JobState::Activated && !state.is_leased() {
            effects.unready += 1;
        }
    }

    /// Counts a job in another state.
    #[inline]
    pub(super) fn recount(&mut self, class: ClassId, task: u64, from: JobState, to: JobState) {
        let counts = self.classes.counts_mut(class);
        counts[from as usize] -= 1;
        counts[to as usize] += 1;
        self.tasks.recount(task, from, to);
    }

    /// Makes a job ready, now or at `ready_ms`.
    pub(super) fn make_ready(&mut self, seq: u64, ready_ms: u64, reason: Reason, effects: &mut Effects) {
        let now = self.now_ms;
        if ready_ms > now {
            self.set_state(seq, JobState::Defined, reason, effects);
            self.jobs.edit(seq).expect("just set").ready_ms = ready_ms;
            effects.timers.push((ready_ms, seq));
        } else {
            self.set_state(seq, JobState::Activated, Reason::None, effects);
            let job = self.jobs.edit(seq).expect("just set");
            job.ready_ms = now;
            effects.ready.push((seq, job.class, job.priority));
        }
    }

    /// Ends a job, and handles the consequences for its task.
    pub(super) fn end_job(&mut self, seq: u64, state: JobState, reason: Reason, report: Report, effects: &mut Effects) {
        debug_assert!(state.is_final());
        let Some(task) = self.end_one(seq, state, reason, report, effects) else { return };
        let mut pending = Vec::new();
        self.after_end(task, seq, state, &mut pending, effects);
        self.end_pending(pending, effects);
    }

    /// Ends these jobs, and those that must end because of them.
    pub(super) fn end_pending(&mut self, mut pending: Vec<End>, effects: &mut Effects) {
        while let Some((seq, state, reason, report)) = pending.pop() {
            let Some(task) = self.end_one(seq, state, reason, report, effects) else { continue };
            self.after_end(task, seq, state, &mut pending, effects);
        }
    }

    /// Removes a job and writes its archive record. Returns its task.
    pub(super) fn end_one(
        &mut self,
        seq: u64,
        state: JobState,
        reason: Reason,
        report: Report,
        effects: &mut Effects,
    ) -> Option<u64> {
        let mut job = self.jobs.remove(seq)?;
        self.tallies.remove(&job);
        self.setbacks.remove(&seq);
        self.failed_starts.remove(&job.task);
        if let Some(jumps) = self.jumps.get(&()) {
            for time_ms in [&mut job.ready_ms, &mut job.leased_ms, &mut job.started_ms] {
                *time_ms = jumps.caught_up_ms(*time_ms);
            }
        }
        let worker = self.holders.name(job.session);
        let was_leased = job.state.is_leased();
        if was_leased {
            self.holders.release(job.session);
        } else if job.state == JobState::Activated {
            effects.unready += 1;
        }
        self.classes.counts_mut(job.class)[job.state as usize] -= 1;
        let key = self.classes.get(job.class).key.clone();
        effects.count_outcome(&key, state, 1);
        self.classes.release(job.class);
        self.tasks.recount(job.task, job.state, state);
        let (task, created_ms) = (job.task, self.tasks.created_ms(job.task));
        let (is_array, role, has_plan) =
            self.tasks.whole(task).map_or((false, None, false), |task| (task.array, task.role, task.plan.is_some()));
        if has_plan {
            self.weigh_end(&job, state, &key, &report, effects);
        }
        match state {
            _ if is_array => {}
            JobState::Finished => effects.bodies_dropped.push(seq),
            _ => effects.bodies_kept.push((seq, self.now_ms)),
        }
        let has_output = role.is_some() && state == JobState::Finished;
        let output = if has_output { self.tasks.edit(task).and_then(|task| task.number_output(seq)) } else { None };
        let step = role.map(|role| StepOf { workflow: self.number_of(&self.tasks.live(task)), role });
        job.state = state;
        job.reason = reason;
        job.changed_ms = self.now_ms;
        let mut ended = EndedJob { job, key, created_ms, ended_ms: self.now_ms, worker, report, step };
        self.keep_last(&mut ended, was_leased, effects);
        let record = effects.record_of(&ended);
        if step.is_some() {
            // With the value, because this row outlives the archive, and those who await the job read it.
            effects.rows.push(Row::Put(rows::ended_job(seq), record.clone()));
        }
        if let Some(output) = output {
            let end = [self.now_ms, seq].map(u64::to_be_bytes).concat();
            effects.rows.push(Row::Put(rows::finished(task, output), end.into()));
        }
        effects.ended_jobs.push((seq, self.now_ms, record));
        self.ended_jobs += 1;
        Some(task)
    }

    /// Counts the end of a job in its task's plan.
    fn weigh_end(&mut self, job: &Job, state: JobState, key: &ClassKey, report: &Report, effects: &mut Effects) {
        let Some(Task { seq, class, plan: Some(plan), .. }) = self.tasks.edit(job.task) else { return };
        if self.level.counts_failure_runs() {
            plan.count_end(state);
        }
        // A scout that somebody released may end before the others begin.
        if !matches!(plan.progress.stage, Stage::After | Stage::Scouts) {
            return;
        }
        effects.scouted.push(*seq);
        if state == JobState::Finished && job.seq - *seq <= u64::from(plan.policy.scouts) {
            let (sample, usual) = (Sample::of(job, report, self.now_ms), &self.classes.get(*class).key);
            if let Some(limits) = plan.policy.waste {
                limits.count(&mut plan.progress.scout_cpu, key.cores, sample.run_ms, report.cpu_ms);
            }
            let sample = if self.level.learns_from_scouts() { sample.scaled(plan, usual, key) } else { sample };
            plan.progress.samples.push(sample);
        }
    }

    /// Consequences of a job's end for the rest of its task.
    pub(super) fn after_end(
        &mut self,
        task_seq: u64,
        seq: u64,
        state: JobState,
        pending: &mut Vec<End>,
        effects: &mut Effects,
    ) {
        let affects_others = |task: &Task| state == JobState::Failed || task.plan.is_some() || task.deps().is_some();
        if !self.tasks.whole(task_seq).is_some_and(affects_others) {
            return self.settle_task(task_seq, effects);
        }
        self.tell_children(task_seq, seq, state, pending, effects);
        let task = self.tasks.get(task_seq).expect("a task lives as long as its jobs");
        // Only once, when the limit is exceeded. Jobs that are still running then are not retried if they fail.
        if state == JobState::Failed
            && task.too_many_failed()
            && task.counts[JobState::Failed as usize] == task.max_failed + 1
        {
            let rest = self.unleased(task_seq);
            pending.extend(rest.into_iter().map(|s| (s, JobState::Closed, Reason::TooManyFailures, Report::default())));
            self.end_rest(task_seq, JobState::Closed, 0, effects);
        }
        self.weigh(task_seq, pending, effects);
        self.settle_task(task_seq, effects);
    }

    /// Releases or ends the jobs that depend on one that has ended.
    pub(super) fn tell_children(
        &mut self,
        task_seq: u64,
        seq: u64,
        state: JobState,
        pending: &mut Vec<End>,
        effects: &mut Effects,
    ) {
        let task = self.tasks.get(task_seq).expect("a task lives as long as its jobs");
        let Some(deps) = task.deps() else { return };
        let position = task.position(seq).expect("the job is the task's");
        let first = task.first();
        let run = state == JobState::Finished || task.run_dependents;
        let children: Vec<u64> = deps.children(position).map(|c| first + u64::from(c)).collect();
        for child in children {
            if run {
                self.parent_met(child, effects);
            } else if self.jobs.get(child).is_some() {
                pending.push((child, JobState::Closed, Reason::ParentFailed, Report::default()));
            }
        }
    }

    /// Jobs of a task that have a record and no lease.
    pub(super) fn unleased(&self, task_seq: u64) -> Vec<u64> {
        let Some(task) = self.tasks.get(task_seq) else { return Vec::new() };
        let end = task.first() + u64::from(task.jobs);
        let jobs = self.jobs.from(task.first()).take_while(|j| j.seq < end);
        jobs.filter(|j| !j.state.is_leased()).map(|j| j.seq).collect()
    }

    /// A job on which `child` depends has finished.
    pub(super) fn parent_met(&mut self, child: u64, effects: &mut Effects) {
        let Some(job) = self.jobs.edit(child) else { return };
        job.unmet = job.unmet.saturating_sub(1);
        if job.unmet == 0 && job.state == JobState::Waiting {
            self.advance(child, Reason::NotBefore, effects);
        }
    }

    /// Ends all array jobs without a record. Returns their number.
    pub(super) fn end_rest(&mut self, task_seq: u64, state: JobState, code: u8, effects: &mut Effects) -> u32 {
        let now = self.now_ms;
        let Some(task) = self.tasks.edit_if(task_seq, |task| !task.rest.is_empty()) else { return 0 };
        let count = task.rest_len();
        task.counts[task.rest_state as usize] -= count;
        task.counts[state as usize] += count;
        for (class, jobs) in task.rest_by_class() {
            self.classes.counts_mut(class)[task.rest_state as usize] -= jobs;
        }
        let key = &self.classes.get(task.class).key;
        effects.count_outcome(key, state, count);
        if task.rest_state == JobState::Activated {
            effects.unready += u64::from(count);
        }
        task.rest_end = Some(crate::records::task::RestEnd { state, code, time_ms: now });
        let jobs = task.rest_numbers().map(|(start, end)| start..end).collect();
        task.rest = Vec::new();
        self.keep_rest(task_seq, jobs, effects);
        self.unmade -= u64::from(count);
        self.ended_jobs += u64::from(count);
        count
    }

    /// Moves a task to the archive if all its jobs have ended. A step waits for its workflow.
    pub(super) fn settle_task(&mut self, seq: u64, effects: &mut Effects) {
        self.touch(seq);
        if !self.tasks.is_over(seq) {
            return;
        }
        let mut task = self.tasks.remove(seq).expect("just looked at");
        self.task_bytes -= task.memory_bytes();
        task.ended_ms = self.now_ms;
        let key = self.classes.get(task.class).key.clone();
        task.classes().for_each(|class| self.classes.release(class));
        // This is an array's body, or the dependencies, which are also in the archive.
        if task.keeps_body() {
            effects.bodies_kept.push((seq, self.now_ms));
        } else if task.array || task.deps().is_some() {
            effects.bodies_dropped.push(seq);
        }
        if task.array || task.finished() < task.jobs {
            effects.indexed_tasks.push(seq);
        }
        self.note_use(key.queue);
        self.note_end(seq, task.state(), effects);
        let record = effects.record_of_task(&EndedTask { task, key, workflow: None });
        effects.ended_tasks.push((seq, self.now_ms, record));
    }

    /// Keeps an attempt that did not end the job, and writes it to the status log. `is_counted`: it has used up one of
    /// the job's attempts.
    pub(super) fn log_attempt(
        &mut self,
        job: &Job,
        reason: Reason,
        is_counted: bool,
        report: &Report,
        effects: &mut Effects,
    ) {
        let text = report.errors.first().map_or("", |(_, _, text)| text);
        self.log_end(job, self.worker(job.session), (self.now_ms, JobState::Failed, reason), text, effects);
        self.keep_attempt(job, (reason, is_counted), report, effects);
    }

    /// Writes the last attempt of a job to the status log: its times, and how it ended.
    pub(super) fn log_end(
        &self,
        job: &Job,
        worker: &str,
        (ended_ms, state, reason): (u64, JobState, Reason),
        text: &str,
        effects: &mut Effects,
    ) {
        let mut row = |time_ms, state, who: &str, reason, text: &str| {
            if time_ms > 0 {
                effects.changes.push(Change {
                    seq: job.seq,
                    time_ms,
                    state,
                    attempt: job.attempt,
                    who: who.into(),
                    reason,
                    text: text.into(),
                });
            }
        };
        if job.attempt > 0 {
            row(job.ready_ms, JobState::Activated, "moso", Reason::None, "");
            row(job.leased_ms, JobState::Sent, worker, Reason::None, "");
            row(job.started_ms, JobState::Running, worker, Reason::None, "");
        }
        row(ended_ms, state, worker, reason, text);
    }

    pub(super) fn signal(&self, seq: u64, gone: bool, effects: &mut Effects) {
        if let Some(job) = self.jobs.get(seq).filter(|j| j.state.is_leased()) {
            effects.signals.push(Signal { seq, attempt: job.attempt, session: job.session, gone });
        }
    }
}
