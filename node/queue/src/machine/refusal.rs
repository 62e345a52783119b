//! Which jobs an action would leave as they are, and why.

use super::Machine;
use super::act::{Tally, is_forced, with_code};
use crate::command::{ActRefusal, Action, Reply, Target};
use crate::job::{Job, Reason};
use crate::task::Task;
use moso_proto::{JobState, level};

impl Machine {
    /// What [`Command::Act`](crate::Command::Act) would reply.
    pub fn would_act(&self, action: &Action, targets: &[Target]) -> Reply {
        let (action, mut tally) = (&with_code(action), Tally::default());
        for target in targets {
            let (refusal, count, example) = match *target {
                Target::Job(seq) => {
                    let unmade =
                        || self.task_of(seq).filter(|task| task.position(seq).is_some_and(|at| task.is_unmade(at)));
                    let job = self.jobs.get(seq).cloned().or_else(|| unmade().map(|task| task.unmade(seq)));
                    (job.map_or(Some(ActRefusal::Ended), |job| self.refusal(&job, action)), 1, seq)
                }
                Target::Rest(seq) => {
                    let task = self.tasks.get(&seq);
                    (task.and_then(|task| rest_refusal(task, action)), task.map_or(0, |task| task.rest_len()), seq)
                }
            };
            match refusal {
                Some(why) if count > 0 => tally.refuse(why, count.into(), example),
                _ => tally.changed += u64::from(count),
            }
        }
        tally.reply()
    }

    /// Why an action leaves a live job as it is, if it does.
    pub(super) fn refusal(&self, job: &Job, action: &Action) -> Option<ActRefusal> {
        let same = |same: bool| same.then_some(ActRefusal::Same);
        match action {
            Action::Finish(_) | Action::Hold(_) if job.state.is_leased() => {
                let held = matches!(action, Action::Hold(_)) && job.reason == Reason::Held;
                if self.level < level::AGAIN {
                    Some(ActRefusal::Leased)
                } else {
                    same(held || job.reason == Reason::TaskDone)
                }
            }
            Action::Kill(code) | Action::Finish(code) => {
                let told = job.state.is_leased() && job.kill != 0;
                same(told && !is_forced(*code, &self.classes.get(job.class).key.label))
            }
            Action::Hold(_) => same(job.state == JobState::Throttled),
            Action::Release => {
                let held = if job.state.is_leased() { job.reason == Reason::Held } else { waits(job) };
                (!held).then_some(ActRefusal::NotHeld)
            }
            Action::Retry(_) => None,
            Action::Priority(priority) => same(job.priority == *priority),
            Action::Move(queue) => same(self.classes.get(job.class).key.queue == *queue && job.home == 0),
        }
    }
}

/// Whether a release changes a job without a lease. A job that waits for other jobs of its task keeps waiting.
fn waits(job: &Job) -> bool {
    matches!(job.state, JobState::Defined | JobState::Throttled) || job.state == JobState::Waiting && job.unmet == 0
}

/// Why an action leaves the array jobs without a record as they are, if it does.
pub(super) fn rest_refusal(task: &Task, action: &Action) -> Option<ActRefusal> {
    match action {
        Action::Priority(priority) if task.priority == *priority => Some(ActRefusal::Same),
        Action::Hold(_) if task.rest_state == JobState::Throttled => Some(ActRefusal::Same),
        Action::Release if task.rest_state == JobState::Activated => Some(ActRefusal::NotHeld),
        _ => None,
    }
}
