//! Carries out decisions on plans: lets the jobs of a task run, all at once or its scouts first, or closes them.

use super::{End, Machine};
use crate::records::command::{Action, Reply, Target};
use crate::records::effect::Effects;
use crate::records::job::{Job, Reason, Report};
use crate::records::plan::{Stage, Step};
use moso_proto::JobState;
use std::collections::BTreeSet;

impl Machine {
    pub(super) fn plan(&mut self, task_seq: u64, step: Step, effects: &mut Effects) -> Reply {
        let stage = if matches!(step, Step::Met(_) | Step::Seen(_)) { Stage::After } else { Stage::Scouts };
        // In any other stage, the task's plan has been decided in the meantime.
        let task = self.tasks.edit_if(task_seq, |task| task.stage() == Some(stage));
        let Some(plan) = task.and_then(|task| task.plan.as_mut()) else { return Reply::Done };
        match step {
            Step::Met(tasks) => {
                plan.policy.after.retain(|task| !tasks.contains(task));
                if plan.policy.after.is_empty() {
                    self.open(task_seq, effects);
                }
            }
            Step::Seen(tasks) => {
                plan.progress.met = plan.policy.after.iter().copied().filter(|task| tasks.contains(task)).collect();
                if plan.progress.met.len() == plan.policy.after.len() {
                    (plan.policy.after, plan.progress.met) = Default::default();
                    self.open(task_seq, effects);
                }
            }
            Step::Go { memory_mib, verdict } => {
                plan.progress.verdict = verdict;
                let task = self.tasks.live(task_seq);
                let waste = task.plan.as_ref().and_then(|plan| plan.waste(&self.classes.get(task.class).key));
                match self.level.learns_from_scouts() {
                    true => self.learn(task_seq, memory_mib, effects),
                    false => self.ask_for(task_seq, memory_mib, effects),
                }
                self.open(task_seq, effects);
                if let Some(verdict) = waste {
                    let plan = self.tasks.edit(task_seq).and_then(|task| task.plan.as_mut()).expect("just opened");
                    (plan.progress.stage, plan.progress.verdict) = (Stage::Paused, verdict.as_str().into());
                    self.hold_waiting(task_seq, &Action::Hold(verdict.into()), effects);
                    self.touch(task_seq);
                }
            }
            Step::Stop { verdict } => {
                (plan.progress.verdict, plan.progress.stage) = (verdict, Stage::Stopped);
                let first = task_seq + 1 + u64::from(plan.policy.scouts);
                // Jobs that were released by hand are not closed.
                let waits =
                    |job: &&Job| matches!(job.state, JobState::Waiting | JobState::Throttled) && job.attempt == 0;
                let jobs = self.jobs_of(task_seq).filter(|job| job.seq >= first);
                let closed: Vec<u64> = jobs.filter(waits).map(|job| job.seq).collect();
                if self.level.frees_spared_jobs() {
                    // Released jobs wait for the scouts again after a hold or a retry, and nothing else would end that
                    // wait.
                    let gated = self.gated(task_seq, Reason::Scouts);
                    let spared: Vec<u64> = gated.filter(|job| closed.binary_search(job).is_err()).collect();
                    spared.into_iter().for_each(|job| self.advance(job, Reason::NotBefore, effects));
                }
                let rest = self.end_rest(task_seq, JobState::Closed, 0, effects);
                for job in closed {
                    self.end_job(job, JobState::Closed, Reason::ScoutsFailed, Report::default(), effects);
                }
                if rest > 0 {
                    self.settle_task(task_seq, effects);
                }
            }
        }
        Reply::Done
    }

    /// Starts the next stage of a task's plan: that of its scouts if it has any, else that of all its jobs.
    pub(super) fn open(&mut self, task_seq: u64, effects: &mut Effects) {
        let task = self.tasks.edit(task_seq).expect("the caller holds a live task");
        let (first, array) = (task.first(), task.array);
        let Some(plan) = task.plan.as_mut() else { return };
        let scouts = if plan.progress.stage == Stage::After { plan.policy.scouts } else { 0 };
        plan.progress.stage = if scouts > 0 { Stage::Scouts } else { Stage::Open };
        // Failures of scouts have been judged, and do not count towards a pause.
        task.count_anew();
        if scouts > 0 {
            // The scouts may have ended already.
            effects.scouted.push(task_seq);
        }
        if array && scouts > 0 {
            for scout in first..first + u64::from(scouts) {
                self.materialise(task_seq, scout, effects);
            }
        } else if task.awaits_input_from().is_some() {
            self.start_arrived(task_seq, effects);
        } else if array && task.rest_state == JobState::Waiting {
            self.start_rest(task_seq, effects);
        }
        let reasons = [Reason::AfterTasks, Reason::EarlierStep, Reason::Scouts];
        let waiting: Vec<u64> = reasons.into_iter().flat_map(|reason| self.gated(task_seq, reason)).collect();
        waiting.into_iter().for_each(|job| self.advance(job, Reason::NotBefore, effects));
    }

    /// After a failed attempt of a job in a pool: pauses its task if too many attempts in a row have failed.
    pub(super) fn weigh_retry(&mut self, task_seq: u64, effects: &mut Effects) {
        let can_pause = |task: &crate::Task| {
            task.plan.as_ref().is_some_and(|plan| plan.progress.stage == Stage::Open && plan.policy.pause.permille > 0)
        };
        let Some(task) = self.tasks.edit_if(task_seq, can_pause) else { return };
        let (max_attempts, running) = (task.retry.max_attempts, task.running());
        let plan = task.plan.as_mut().expect("a task that can pause has a plan");
        if plan.count_retry(max_attempts, running) {
            let verdict =
                format!("the last {} attempts have failed, so the jobs are held", plan.progress.retried_in_a_row);
            (plan.progress.stage, plan.progress.verdict) = (Stage::Paused, verdict.as_str().into());
            self.hold_waiting(task_seq, &Action::Hold(verdict.into()), effects);
        }
    }

    /// After the end of a job: holds the others if too many have failed, or closes them if enough have finished.
    pub(super) fn weigh(&mut self, task_seq: u64, pending: &mut Vec<End>, effects: &mut Effects) {
        let Some((stage, verdict)) = self.tasks.get(task_seq).and_then(|task| task.next_stage()) else { return };
        let plan = self.tasks.edit(task_seq).and_then(|task| task.plan.as_mut()).expect("it has a next stage");
        (plan.progress.stage, plan.progress.verdict) = (stage, verdict.as_str().into());
        if stage == Stage::Paused {
            return self.hold_waiting(task_seq, &Action::Hold(verdict.into()), effects);
        }
        let live: Vec<u64> = self.jobs_of(task_seq).map(|job| job.seq).collect();
        for seq in live {
            self.signal(seq, true, effects);
            pending.push((seq, JobState::Closed, Reason::GoalReached, Report::default()));
        }
        self.end_rest(task_seq, JobState::Closed, 0, effects);
    }

    /// Holds the jobs of a task that have no lease. Those that run are held if their attempt fails.
    fn hold_waiting(&mut self, task_seq: u64, hold: &Action, effects: &mut Effects) {
        for seq in self.unleased(task_seq) {
            // Some are held already.
            let _ = self.act_on_job(seq, hold, "moso", effects);
        }
        if self.act_on_rest(task_seq, hold, effects).is_ok_and(|held| held > 0) {
            self.log_rest(task_seq, hold, "moso", effects);
        }
    }

    /// Tasks whose plan a release of these targets may open: paused tasks, and tasks of jobs that wait because of a
    /// plan.
    pub(super) fn plans_of(&self, targets: &[Target]) -> BTreeSet<u64> {
        let waits = |job: &Job| job.state == JobState::Waiting && job.unmet == 0 && job.reason != Reason::EarlierStep;
        let task = |target: &Target| match *target {
            Target::Job(seq) => {
                let task = self.task_of(seq)?;
                (task.is_paused() || self.jobs.get(seq).is_some_and(waits)).then_some(task.seq)
            }
            Target::Rest(seq) => self.tasks.get(seq).filter(|task| task.is_paused()).map(|task| task.seq),
            Target::Whole(_) | Target::Range(..) => None,
        };
        targets.iter().filter_map(task).collect()
    }

    /// Opens a plan once every job that it kept waiting or held has been released individually.
    pub(super) fn open_if_released(&mut self, task_seq: u64) {
        let waits = |reason| self.gated(task_seq, reason).next().is_some();
        let task = self.tasks.live(task_seq);
        let released = match task.is_paused() {
            true => task.counts[JobState::Throttled as usize] == 0,
            false => task.rest_len() == 0 && ![Reason::AfterTasks, Reason::Scouts].into_iter().any(waits),
        };
        self.touch(task_seq);
        if released {
            let task = self.tasks.edit(task_seq).expect("just looked at");
            task.count_anew();
            let plan = task.plan.as_mut().expect("its jobs waited for it");
            (plan.progress.stage, plan.progress.verdict) = (Stage::Open, "released by hand".into());
        }
    }

    /// Jobs with a record that wait because of the task's plan.
    pub(super) fn gated(&self, task_seq: u64, reason: Reason) -> impl Iterator<Item = u64> {
        let jobs = self.jobs_of(task_seq);
        jobs.filter(move |job| job.state == JobState::Waiting && job.reason == reason).map(|job| job.seq)
    }

    pub(super) fn jobs_of(&self, task_seq: u64) -> impl Iterator<Item = &Job> {
        let task = self.tasks.live(task_seq);
        let end = task.first() + u64::from(task.jobs);
        self.jobs.from(task.first()).take_while(move |job| job.seq < end)
    }

    /// Lets a job that neither runs nor waits for a retry go on: it waits for other jobs, for its task's plan or its
    /// start time, or is ready. `reason`: why it waits for the time.
    pub(super) fn advance(&mut self, seq: u64, reason: Reason, effects: &mut Effects) {
        let job = self.jobs.get(seq).expect("the caller holds a live job");
        let (unmet, ready_ms, task) = (job.unmet, job.ready_ms, &self.tasks.live(job.task));
        let closed = task.position(seq).and_then(|position| task.closed(position));
        match (unmet, closed) {
            (0, None) => self.make_ready(seq, ready_ms, reason, effects),
            (0, Some(closed)) => self.set_state(seq, JobState::Waiting, closed, effects),
            _ => self.set_state(seq, JobState::Waiting, Reason::Parents, effects),
        }
    }

    /// Replays an old verdict of scouts: sets the memory of the task's waiting jobs, except where their owner has specified it.
    fn ask_for(&mut self, task_seq: u64, memory_mib: u32, effects: &mut Effects) {
        if memory_mib == 0 {
            return;
        }
        let learn = |key: &mut crate::ClassKey| {
            if key.memory_mib == 0 {
                key.memory_mib = memory_mib;
            }
        };
        self.reclass_task(task_seq, learn, effects);
        let jobs: Vec<u64> = self.gated(task_seq, Reason::Scouts).collect();
        for job in jobs {
            self.reclass(job, learn, effects);
        }
    }
}
