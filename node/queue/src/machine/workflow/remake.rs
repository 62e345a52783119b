//! The consequences of finished jobs that [run again](crate::records::remake).

use crate::base::error::Refusal;
use crate::machine::Machine;
use crate::records::command::Reply;
use crate::records::effect::Effects;
use crate::records::ended::EndedTask;
use crate::records::job::{EndedJob, Job};
use crate::records::ranges::Ranges;
use crate::records::remake::{RANGES_MAX, Remade};
use crate::records::task::Task;
use crate::records::workflow::{Reopened, Stop};
use bytes::Bytes;
use moso_proto::step::Role;
use moso_proto::{Code, JobState};

/// No worker has this session, so a job with it accepts no late or repeated result of its last attempt.
pub(super) const NO_SESSION: u64 = 0;

/// How an owner has said that a part of a task is enough. A retry cancels that, but remaking outputs must not.
#[derive(Clone, Copy)]
pub(crate) struct AcceptedPart {
    goal: u32,
    finished_early: bool,
}

impl Machine {
    /// Call it before the `jobs` of a task or step come back. `None`: not all of them have finished.
    pub(crate) fn accepted_part(
        &self,
        seq: u64,
        ended: Option<&EndedTask>,
        jobs: &[(EndedJob, Bytes)],
    ) -> Option<AcceptedPart> {
        let live = self.task(seq);
        let task = live.as_deref().or_else(|| ended?.parts().map(|(part, _)| part).find(|part| part.seq == seq))?;
        let workflow = self.workflow_of(seq).or_else(|| Some(ended?.steps()?.workflow));
        jobs.iter().all(|(ended, _)| ended.job.state == JobState::Finished).then(|| AcceptedPart {
            goal: task.plan.as_ref().map_or(0, |plan| plan.policy.goal),
            finished_early: workflow.is_some_and(|workflow| workflow.stop == Some(Stop::Finish)),
        })
    }

    pub(crate) fn accept_again(&mut self, seq: u64, accepted: AcceptedPart) {
        let task = self.tasks.edit(seq).expect("the caller holds a live task");
        let (jobs, outputs) = (task.jobs, task.finished() + (task.jobs - task.ended()));
        if let Some(plan) = task.plan.as_mut().filter(|plan| plan.policy.goal == 0) {
            plan.policy.goal = accepted.goal;
            // A plain task does not record which jobs have come back, so reaching the goal could close them.
            if plan.is_reached(jobs, outputs - 1) {
                plan.policy.goal = 0;
            }
        }
        if let Some(task) = self.workflow_of(seq).map(|workflow| workflow.seq).filter(|_| accepted.finished_early) {
            self.workflows.edit(&task).expect("just looked at").stop = Some(Stop::Finish);
        }
    }

    /// The remade outputs of a task of which its downstream tasks may not know yet.
    pub fn remade(&self, task: u64) -> Option<&Remade> {
        self.remade.get(&task)
    }

    /// Whether a finished job of a live task or step can run again.
    pub(crate) fn can_remake(&self, task: &Task, job: u64) -> bool {
        let is_unfinished =
            task.remake().zip(task.position(job)).is_some_and(|(remake, at)| remake.unfinished.contains(at));
        self.level.remakes_finished_jobs()
            && task.array
            && !is_unfinished
            && matches!(task.role, None | Some(Role::Work | Role::Merge))
            && self.steps(task.seq).is_none_or(|steps| steps.can_remake())
    }

    /// Updates the step of a job that has just come back from the state `was`.
    pub(crate) fn note_remake(&mut self, job: &mut Job, was: JobState) {
        let had_finished = was == JobState::Finished;
        if !had_finished && !self.tasks.live(job.task).is_stale(job.seq) {
            return;
        }
        job.session = NO_SESSION;
        self.make_fresh(job.task, job.seq);
        if let Some(step) = self.tasks.edit_if(job.task, |task| had_finished && task.role.is_some()) {
            let at = step.position(job.seq).expect("the job is the step's");
            step.remake_mut().unfinished.insert(at..at + 1);
        }
    }

    /// Marks the merge jobs that have read these outputs of a step, or leaves the downstream tasks to the leader.
    pub(crate) fn remake(&mut self, step: u64, outputs: &Ranges, is_owed: bool, effects: &mut Effects) {
        let Some(steps) = self.steps(step).filter(|_| !outputs.is_empty()) else { return };
        let (task, last, round) = (steps.work.seq, steps.last().seq, self.rounds);
        if step != last {
            return self.mark_readers((last, Role::Merge), outputs, is_owed, effects);
        }
        let mut all = self.remade.remove(&task).unwrap_or_default().outputs;
        all.cover(outputs, RANGES_MAX);
        self.remade.insert(Remade { task, round, outputs: all });
        self.reopened.insert(Reopened { task, round });
    }

    /// A task that had ended is reopened for the change.
    pub(super) fn parent_remade(
        &mut self,
        (round, task, ended): (u64, u64, Option<Bytes>),
        remade: &Remade,
        is_owed: bool,
        effects: &mut Effects,
    ) -> Reply {
        let conflict = || {
            let text = "the task changed while its jobs were being marked as stale: try again";
            Reply::Refused(Refusal::new(Code::VersionMismatch, text))
        };
        if round != self.rounds {
            return conflict();
        }
        self.rounds += 1;
        if !self.workflows.contains_key(&task) {
            let ended = ended.and_then(|record| EndedTask::decode(task, record).ok());
            let Some(ended) = ended.filter(|ended| ended.task.seq == task) else { return conflict() };
            if !self.classes.has_room_for(ended.parts().map(|(_, key)| &**key)) {
                return Reply::Refused(Refusal::new(Code::Busy, "this shard has no room for more jobs"));
            }
            if !self.reopen_workflow(ended, effects) {
                return conflict();
            }
        }
        self.mark_readers((task, Role::Work), &remade.outputs, is_owed, effects);
        self.tasks.edit(task).expect("a live workflow has its steps").remake_mut().parent_round = remade.round;
        Reply::Done
    }

    /// Notes that a job has been leased again, and so gets the current body and inputs. The end of its earlier attempt
    /// is too early for this, because a late result may still be accepted.
    pub(crate) fn clear_stale(&mut self, step: u64, job: u64) {
        self.make_fresh(step, job);
    }

    /// Marks the jobs of a step that read these outputs as stale. `is_owed`: the cluster runs them again.
    fn mark_readers(&mut self, (seq, role): (u64, Role), outputs: &Ranges, is_owed: bool, effects: &mut Effects) {
        let Some(batches) = self.live_steps(seq).workflow.batches(role) else { return };
        let readers = batches.readers(outputs, self.tasks.live(seq).jobs);
        if is_owed { self.outdate(seq, &readers, effects) } else { self.mark_stale(seq, &readers) }
    }

    /// Marks the jobs of a step at these positions, except those that have yet to start.
    pub(crate) fn mark_stale(&mut self, seq: u64, positions: &Ranges) {
        let step = self.tasks.live(seq);
        let mut stale = step.remake().map(|remake| remake.stale.clone()).unwrap_or_default();
        stale.cover(positions, RANGES_MAX);
        stale.remove(step.jobs..u32::MAX);
        step.dropped().iter().flat_map(|jobs| jobs.iter()).for_each(|range| _ = stale.remove(range));
        for &(start, end) in &step.rest {
            stale.remove(start..end);
        }
        for job in self.unleased(seq) {
            let at = (job - seq - 1) as u32;
            if stale.remove(at..at + 1) {
                self.jobs.edit(job).expect("just listed").session = NO_SESSION;
            }
        }
        self.tasks.edit(seq).expect("just looked at").remake_mut().stale = stale;
        self.touch(seq);
    }
}
