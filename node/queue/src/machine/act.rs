//! Actions of operators, wake-ups and time-outs.

mod release;

use super::Machine;
use super::refusal::{Tally, is_forced, rest_refusal, with_code};
use crate::base::limits::ATTEMPTS_MAX;
use crate::machine::tables::Setbacks;
use crate::records::command::{ActRefusal, Action, Outcome, Reply, Target};
use crate::records::effect::{Change, Effects};
use crate::records::job::{Job, Reason, Report, killed_state};
use crate::records::plan::Stage;
use crate::records::task::{RestEnd, Task};
use moso_proto::JobState;
use std::borrow::Cow;
use std::collections::BTreeSet;

impl Machine {
    pub(super) fn act(&mut self, action: &Action, targets: &[Target], actor: &str, effects: &mut Effects) -> Reply {
        let targets = &*self.without_ranges(targets);
        match action {
            Action::ReleaseHeld => return self.act(&Action::Release, &self.held_among(targets), actor, effects),
            Action::Resume => return self.resume(targets, actor, effects),
            Action::StartNow => return self.start_now(targets, actor, effects),
            _ => {}
        }
        let mut tally = Tally::default();
        let action = &with_code(action);
        let released = if *action == Action::Release { self.plans_of(targets) } else { BTreeSet::new() };
        for target in targets {
            match *target {
                Target::Job(seq) => {
                    if self.jobs.get(seq).is_none()
                        && let Some(task) = self.task_of(seq).map(|t| t.seq)
                    {
                        self.materialise(task, seq, effects);
                        // The array's feed may not have added the job to the ready index yet, and skips it now that it
                        // has a record.
                        if let Some(job) = self.jobs.get(seq).filter(|j| j.state == JobState::Activated) {
                            effects.ready.push((seq, job.class, job.priority));
                        }
                    }
                    match self.act_on_job(seq, action, actor, effects) {
                        Ok(()) => tally.changed += 1,
                        Err(why) => tally.refuse(why, 1, seq),
                    }
                }
                Target::Rest(task) => match self.act_on_rest(task, action, effects) {
                    Ok(count) => {
                        tally.changed += u64::from(count);
                        if count > 0 && self.level.logs_unmade_jobs() {
                            self.log_rest(task, action, actor, effects);
                        }
                    }
                    Err((why, count)) => tally.refuse(why, u64::from(count), task),
                },
                Target::Whole(task) => {
                    tally.changed += u64::from(self.would_act_on_whole(task, action));
                    self.act_on_whole(task, action, effects);
                }
                Target::Range(..) => {}
            }
        }
        self.act_on_added(action, targets, effects);
        released.into_iter().for_each(|task| self.open_if_released(task));
        tally.reply()
    }

    /// Replaces each range with its live jobs. This comes first, because the action itself can give jobs a record, and
    /// must not change them twice.
    pub(super) fn without_ranges<'a>(&self, targets: &'a [Target]) -> Cow<'a, [Target]> {
        if !targets.iter().any(|target| matches!(target, Target::Range(..))) {
            return targets.into();
        }
        let mut all = Vec::with_capacity(targets.len());
        for &target in targets {
            match target {
                Target::Range(start, end) => {
                    all.extend(self.jobs.from(start).take_while(|job| job.seq < end).map(|job| Target::Job(job.seq)));
                }
                other => all.push(other),
            }
        }
        all.into()
    }

    pub(super) fn act_on_job(
        &mut self,
        seq: u64,
        action: &Action,
        actor: &str,
        effects: &mut Effects,
    ) -> Result<(), ActRefusal> {
        let job = self.jobs.get(seq).ok_or(ActRefusal::Ended)?.clone();
        if let Some(why) = self.refusal(&job, action) {
            return Err(why);
        }
        match action {
            Action::Finish(code) if job.state.is_leased() => {
                self.set_next(&job, Reason::TaskDone, actor, &format!("kill code {code}"), effects);
            }
            Action::Kill(code) | Action::Finish(code) => self.kill(&job, *code, actor, effects),
            Action::Hold(text) if job.state.is_leased() => self.set_next(&job, Reason::Held, actor, text, effects),
            Action::Hold(text) => {
                self.set_state(seq, JobState::Throttled, Reason::Held, effects);
                self.log_change(seq, JobState::Throttled, Reason::Held, actor, text, effects);
            }
            Action::Reschedule(start_ms) => self.reschedule(&job, *start_ms, actor, effects),
            Action::Release | Action::ReleaseHeld | Action::Resume | Action::StartNow => {
                self.setbacks.edit(&seq).into_iter().for_each(Setbacks::forget_returns);
                match job.state {
                    state if state.is_leased() => {
                        self.jobs.edit(seq).expect("just looked at").reason = Reason::None;
                    }
                    JobState::Defined | JobState::Waiting => self.make_ready(seq, 0, Reason::None, effects),
                    // The wait that the hold interrupted continues if it is not over.
                    _ => {
                        let reason = if job.attempt > 0 { Reason::BackOff } else { Reason::NotBefore };
                        self.advance(seq, reason, effects);
                    }
                }
                let state = self.jobs.get(seq).expect("just set").state;
                self.log_change(seq, state, Reason::None, actor, "released", effects);
            }
            Action::Retry(attempts) => {
                let last_attempt = job.last_attempt.saturating_add(*attempts).min(self.level.leases_max());
                self.jobs.edit(seq).expect("just looked at").last_attempt = last_attempt;
                if job.state == JobState::Defined && matches!(job.reason, Reason::BackOff | Reason::Postponed) {
                    self.make_ready(seq, 0, Reason::None, effects);
                }
            }
            Action::Priority(priority) => {
                self.jobs.edit(seq).expect("just looked at").priority = *priority;
                if job.state == JobState::Activated {
                    effects.unready += 1;
                    effects.ready.push((seq, job.class, *priority));
                }
            }
            Action::Move(queue) => {
                self.note_use(*queue);
                let leased = job.state.is_leased();
                if leased {
                    self.set_home(seq, *queue);
                } else if !self.reclass(seq, |key| (key.queue, key.avoid) = (*queue, 0), effects) {
                    return Err(ActRefusal::Full);
                }
                let state = self.jobs.get(seq).expect("just looked at").state;
                self.log_change(seq, state, job.reason, actor, "moved to another queue", effects);
            }
        }
        Ok(())
    }

    fn reschedule(&mut self, job: &Job, start_ms: u64, actor: &str, effects: &mut Effects) {
        if matches!(job.state, JobState::Defined | JobState::Activated) {
            let reason = if job.state == JobState::Defined { job.reason } else { Reason::NotBefore };
            self.make_ready(job.seq, start_ms, reason, effects);
        } else {
            self.jobs.edit(job.seq).expect("the caller holds a live job").ready_ms = start_ms.max(self.now_ms);
        }
        // If the job is killed and retried, it gets its start time from the task.
        if let Some(task) = self.tasks.edit_if(job.task, |task| task.jobs == 1 && !task.array) {
            task.not_before_ms = start_ms;
        }
        let state = self.jobs.get(job.seq).expect("just set").state;
        self.log_change(job.seq, state, Reason::None, actor, "rescheduled", effects);
    }

    /// Decides what follows if a running job's attempt fails: it is held, or not started again.
    fn set_next(&mut self, job: &Job, next: Reason, actor: &str, text: &str, effects: &mut Effects) {
        self.jobs.edit(job.seq).expect("just looked at").reason = next;
        self.log_change(job.seq, job.state, next, actor, text, effects);
    }

    fn kill(&mut self, job: &Job, code: u8, actor: &str, effects: &mut Effects) {
        let seq = job.seq;
        let text = format!("kill code {code}");
        if !job.state.is_leased() {
            let (state, reason) = killed_state(code);
            self.jobs.edit(seq).expect("just looked at").kill = code;
            self.log_change(seq, state, reason, actor, &text, effects);
            self.end_job(seq, state, reason, Report::default(), effects);
        } else if is_forced(code, &self.classes.get(job.class).key.label) {
            self.jobs.edit(seq).expect("just looked at").kill = code;
            self.log_change(seq, JobState::Cancelled, Reason::Killed, actor, &text, effects);
            self.signal(seq, true, effects);
            self.end_job(seq, JobState::Cancelled, Reason::Killed, Report::default(), effects);
        } else {
            self.jobs.edit(seq).expect("just looked at").kill = code;
            self.log_change(seq, job.state, Reason::Killed, actor, &text, effects);
            self.signal(seq, false, effects);
        }
    }

    pub(super) fn act_on_rest(
        &mut self,
        task_seq: u64,
        action: &Action,
        effects: &mut Effects,
    ) -> Result<u32, (ActRefusal, u32)> {
        let Some(task) = self.task(task_seq) else { return Ok(0) };
        let count = task.rest_len();
        if count == 0 {
            return Ok(0);
        }
        if let Some(why) = rest_refusal(&task, action) {
            return Err((why, count));
        }
        match action {
            Action::Kill(code) | Action::Finish(code) => {
                let (state, _) = killed_state(*code);
                self.end_rest(task_seq, state, *code, effects);
                self.settle_task(task_seq, effects);
            }
            Action::Priority(priority) => {
                let task = self.tasks.edit(task_seq).expect("just looked at");
                task.priority = *priority;
                let state = task.rest_state;
                self.set_rest_state(task_seq, state, effects);
            }
            Action::Retry(attempts) => {
                let retry = &mut self.tasks.edit(task_seq).expect("just looked at").retry;
                retry.max_attempts = retry.max_attempts.saturating_add(*attempts).min(ATTEMPTS_MAX);
            }
            Action::Hold(_) => self.set_rest_state(task_seq, JobState::Throttled, effects),
            // The wait that the hold interrupted continues if it is not over.
            Action::Release if task.rest_state == JobState::Throttled => match task.closed(task.jobs - 1) {
                Some(_) => self.set_rest_state(task_seq, JobState::Waiting, effects),
                // The last job's input may have arrived before that of the others.
                None if self.level.releases_await_input() && task.awaits_input_from().is_some() => {
                    self.set_rest_state(task_seq, JobState::Waiting, effects);
                }
                None => self.start_rest(task_seq, effects),
            },
            Action::Release if task.rest_state == JobState::Waiting => {
                let task = self.tasks.edit(task_seq).expect("just looked at");
                let plan = task.plan.as_mut().expect("only a plan lets them wait");
                // A release of these jobs also skips the scouts.
                (plan.progress.stage, plan.progress.verdict) = (Stage::Scouts, "released by hand".into());
                self.open(task_seq, effects);
                self.note_arrival(
                    task_seq,
                    (None, 0),
                    "its jobs were released before their input had arrived".into(),
                    effects,
                );
            }
            Action::Reschedule(_) => return Ok(0),
            Action::Release | Action::ReleaseHeld | Action::Resume | Action::StartNow => {
                let task = self.tasks.edit(task_seq).expect("just looked at");
                task.not_before_ms = task.not_before_ms.min(self.now_ms);
                self.set_rest_state(task_seq, JobState::Activated, effects);
            }
            Action::Move(queue) => {
                if !self.reclass_task(task_seq, |key| key.queue = *queue, effects) {
                    return Err((ActRefusal::Full, count));
                }
            }
        }
        Ok(count)
    }

    /// Makes the array jobs without a record ready, now or at their start time.
    pub(super) fn start_rest(&mut self, task_seq: u64, effects: &mut Effects) {
        let task = self.tasks.live(task_seq);
        let start_ms = task.not_before_ms;
        if task.awaits_build() {
            self.set_rest_state(task_seq, JobState::Waiting, effects);
        } else if start_ms > self.now_ms {
            effects.timers.push((start_ms, task_seq));
            self.set_rest_state(task_seq, JobState::Defined, effects);
        } else {
            self.set_rest_state(task_seq, JobState::Activated, effects);
        }
    }

    /// Changes the state of all array jobs without a record. Setting activated again adds them to the ready index anew.
    pub(super) fn set_rest_state(&mut self, task_seq: u64, new: JobState, effects: &mut Effects) {
        let task = self.tasks.edit(task_seq).expect("the caller holds a live task");
        let (count, old) = (task.rest_len(), task.rest_state);
        task.rest_state = new;
        if old != new && self.level.dates_unmade_jobs() {
            task.rest_end = Some(RestEnd { state: new, code: 0, time_ms: self.now_ms });
        }
        task.counts[old as usize] -= count;
        task.counts[new as usize] += count;
        for (class, jobs) in task.rest_by_class() {
            let counts = self.classes.counts_mut(class);
            counts[old as usize] -= jobs;
            counts[new as usize] += jobs;
        }
        if old == JobState::Activated {
            effects.unready += u64::from(count);
        }
        if new == JobState::Activated {
            effects.ready_arrays.push(task_seq);
        }
    }

    /// Writes an action on array jobs without a record to the status log of their task.
    pub(super) fn log_rest(&self, task: u64, action: &Action, actor: &str, effects: &mut Effects) {
        match action {
            Action::Kill(code) | Action::Finish(code) => {
                let (state, reason) = killed_state(*code);
                self.log_change(task, state, reason, actor, &format!("kill code {code}"), effects);
            }
            Action::Hold(text) => self.log_change(task, JobState::Throttled, Reason::Held, actor, text, effects),
            Action::Release | Action::ReleaseHeld | Action::Resume | Action::StartNow => {
                self.log_change(task, self.tasks.live(task).rest_state, Reason::None, actor, "released", effects);
            }
            Action::Move(_) => {
                let state = self.tasks.live(task).rest_state;
                self.log_change(task, state, Reason::None, actor, "moved to another queue", effects);
            }
            Action::Retry(_) | Action::Priority(_) | Action::Reschedule(_) => {}
        }
    }

    pub(super) fn log_change(
        &self,
        seq: u64,
        state: JobState,
        reason: Reason,
        who: &str,
        text: &str,
        effects: &mut Effects,
    ) {
        let attempt = self.jobs.get(seq).map_or(0, |j| j.attempt);
        effects.changes.push(Change {
            seq,
            time_ms: self.now_ms,
            state,
            attempt,
            who: who.into(),
            reason,
            text: text.into(),
        });
    }

    /// Handles wake-ups: of jobs, and of tasks for the start or expiry of an array. Checks the time, so a wake-up that
    /// comes too early changes nothing.
    pub(super) fn wake(&mut self, jobs: &[u64], effects: &mut Effects) -> Reply {
        for &seq in jobs {
            if self.tasks.contains(seq) {
                self.wake_task(seq, effects);
            } else if let Some(job) = self.jobs.get(seq)
                && job.state == JobState::Defined
                && job.ready_ms <= self.now_ms
            {
                self.make_ready(seq, 0, Reason::None, effects);
            }
        }
        Reply::Done
    }

    fn wake_task(&mut self, seq: u64, effects: &mut Effects) {
        let task = self.tasks.live(seq);
        if self.has_expired(&task) {
            self.touch(seq);
            let late = self.unleased(seq);
            // The task must outlive its jobs here: the last one to end settles it.
            let rest = self.end_rest(seq, JobState::Closed, 0, effects);
            for job in late {
                self.end_job(job, JobState::Closed, Reason::Expired, Report::default(), effects);
            }
            if rest > 0 {
                self.settle_task(seq, effects);
            }
        } else if task.rest_state == JobState::Defined && task.not_before_ms <= self.now_ms {
            let _ = self.act_on_rest(seq, &Action::Release, effects);
        }
    }

    /// Times out jobs, unless they have changed since.
    pub(super) fn time_out(
        &mut self,
        jobs: &[(u64, JobState, u64)],
        fail: bool,
        code: u8,
        effects: &mut Effects,
    ) -> Reply {
        for &(seq, state, changed_ms) in jobs {
            let waits = |task: &&Task| task.rest_state == state && task.rest_since_ms() == changed_ms;
            if self.level.dates_unmade_jobs()
                && let Some(task) = self.task_of(seq).as_deref().filter(waits).map(|task| task.seq)
            {
                self.materialise(task, seq, effects);
            }
            let Some(job) = self.jobs.get(seq) else { continue };
            if job.state != state || job.changed_ms != changed_ms {
                continue;
            }
            self.signal(seq, true, effects);
            let leased = state.is_leased();
            if !fail {
                let (to, _) = killed_state(code);
                self.jobs.edit(seq).expect("just looked at").kill = code;
                self.end_job(seq, to, Reason::TimedOut, Report::default(), effects);
                continue;
            }
            let text = format!("too long in state {state}");
            let report =
                Report { errors: vec![("jobDispatcher".into(), i32::from(code), text.into())], ..Report::default() };
            if leased {
                self.end_attempt(seq, Reason::TimedOut, report, Outcome::Failed, None, effects);
            } else {
                // The job is not leased, so there is no attempt to fail.
                self.end_job(seq, JobState::Failed, Reason::TimedOut, report, effects);
            }
        }
        Reply::Done
    }
}
