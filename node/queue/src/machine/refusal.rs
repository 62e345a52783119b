//! Which jobs an action would leave as they are, and why.

use super::Machine;
use crate::records::command::{ActRefusal, Action, Reply, Target};
use crate::records::job::{Job, Reason};
use crate::records::plan::Stage;
use crate::records::task::Task;
use crate::records::workflow::FINISH_CODE;
use moso_proto::JobState;
use moso_proto::step::Role;

/// The code of kills that name none.
const DEFAULT_KILL: u8 = 9;

/// Whether a kill ends a leased job at once, instead of asking its worker to stop it. As in PanDA: codes 9 and 52 for
/// production and test jobs, and 99, for which the API requires the production role.
pub(super) fn is_forced(code: u8, label: &str) -> bool {
    match code {
        9 | 52 => matches!(label, "managed" | "test"),
        99 => true,
        _ => false,
    }
}

/// In a job's record, kill code 0 means that it is not being killed.
pub(super) fn with_code(action: &Action) -> Action {
    match action {
        Action::Kill(0) => Action::Kill(DEFAULT_KILL),
        Action::Finish(0) => Action::Finish(DEFAULT_KILL),
        action => action.clone(),
    }
}

#[derive(Default)]
pub(super) struct Tally {
    pub changed: u64,
    refused: Vec<(ActRefusal, u64, u64)>,
}

impl Tally {
    pub fn refuse(&mut self, why: ActRefusal, count: u64, example: u64) {
        match self.refused.iter_mut().find(|(w, _, _)| *w == why) {
            Some((_, n, _)) => *n += count,
            None => self.refused.push((why, count, example)),
        }
    }

    pub fn reply(mut self) -> Reply {
        self.refused.sort_unstable();
        Reply::Acted { changed: self.changed, refused: self.refused }
    }
}

impl Machine {
    /// What [`Command::Act`](crate::Command::Act) would reply.
    pub fn would_act(&self, action: &Action, targets: &[Target]) -> Reply {
        let targets = &*self.without_ranges(targets);
        match action {
            Action::ReleaseHeld => return self.would_act(&Action::Release, &self.held_among(targets)),
            Action::Resume => return self.would_resume(targets),
            Action::StartNow => return self.would_act(&Action::Release, targets),
            _ => {}
        }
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
                    let task = self.tasks.get(seq);
                    let task = task.as_deref();
                    (task.and_then(|task| rest_refusal(task, action)), task.map_or(0, |task| task.rest_len()), seq)
                }
                Target::Whole(seq) => (None, self.would_act_on_whole(seq, action), seq),
                Target::Range(..) => continue,
            };
            match refusal {
                Some(why) if count > 0 => tally.refuse(why, count.into(), example),
                _ => tally.changed += u64::from(count),
            }
        }
        tally.reply()
    }

    pub(super) fn held_among(&self, targets: &[Target]) -> Vec<Target> {
        let is_rest_held = |task: Option<&Task>| task.is_some_and(|task| task.rest_state == JobState::Throttled);
        let is_held = |target: &Target| match *target {
            Target::Job(seq) => {
                self.jobs.get(seq).map_or_else(|| is_rest_held(self.task_of(seq).as_deref()), Job::is_held)
            }
            Target::Rest(seq) => is_rest_held(self.task(seq).as_deref()),
            Target::Whole(seq) => self.workflows.get(&seq).is_some_and(|workflow| workflow.held),
            Target::Range(..) => false,
        };
        targets.iter().copied().filter(is_held).collect()
    }

    /// Why an action leaves a live job as it is, if it does.
    pub(super) fn refusal(&self, job: &Job, action: &Action) -> Option<ActRefusal> {
        let same = |same: bool| same.then_some(ActRefusal::Same);
        match action {
            _ if is_spared(&self.tasks.live(job.task), action) => Some(ActRefusal::Same),
            Action::Finish(_) | Action::Hold(_) if job.state.is_leased() => {
                let held = matches!(action, Action::Hold(_)) && job.reason == Reason::Held;
                if !self.level.holds_leased_jobs() {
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
            Action::Reschedule(_) => job.state.is_leased().then_some(ActRefusal::Leased),
            Action::Release | Action::ReleaseHeld | Action::Resume | Action::StartNow => {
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
pub(super) fn waits(job: &Job) -> bool {
    let by_plan = job.state == JobState::Waiting && job.unmet == 0 && job.reason != Reason::EarlierStep;
    matches!(job.state, JobState::Defined | JobState::Throttled) || by_plan
}

/// A task that is finished early still merges what it has.
fn is_spared(task: &Task, action: &Action) -> bool {
    task.role == Some(Role::Merge) && matches!(action, Action::Kill(FINISH_CODE) | Action::Finish(FINISH_CODE))
}

/// Why an action leaves the array jobs without a record as they are, if it does.
pub(super) fn rest_refusal(task: &Task, action: &Action) -> Option<ActRefusal> {
    let is_blocked =
        task.rest_state == JobState::Waiting && (task.stage() == Some(Stage::Blocked) || task.awaits_build());
    match action {
        _ if is_spared(task, action) => Some(ActRefusal::Same),
        Action::Priority(priority) if task.priority == *priority => Some(ActRefusal::Same),
        Action::Reschedule(_) => Some(ActRefusal::Same),
        Action::Hold(_) if task.rest_state == JobState::Throttled => Some(ActRefusal::Same),
        Action::Release if task.rest_state == JobState::Activated || is_blocked => Some(ActRefusal::NotHeld),
        _ => None,
    }
}
