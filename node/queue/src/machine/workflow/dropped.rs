//! Lets a workflow go on without some of its [jobs](crate::records::dropped).

use crate::machine::Machine;
use crate::records::effect::Effects;
use crate::records::plan::Dropped;
use crate::records::workflow::Outputs;
use moso_proto::JobState;

impl Machine {
    /// Completes an extension that drops jobs. The added jobs are closed, so that the retry which follows starts them
    /// with its changes, and not before.
    pub(crate) fn drop_jobs(&mut self, work: u64, jobs: Dropped, effects: &mut Effects) {
        self.end_rest(work, JobState::Closed, 0, effects);
        let Some(plan) = self.tasks.edit(work).and_then(|work| work.plan.as_mut()) else { return };
        if let Some(remake) = &mut plan.progress.remake {
            jobs.iter().for_each(|range| _ = remake.stale.remove(range));
        }
        plan.progress.dropped = (jobs != Dropped::default()).then(|| Box::new(jobs));
        self.resume_workflow(work);
    }

    pub(super) fn see_parent_end(&mut self, task: u64, seen: Outputs, is_incomplete: bool) {
        let follows = self.workflows.get(&task).is_some_and(|workflow| workflow.follows());
        let work = self.tasks.edit_if(task, |work| {
            follows && work.plan.as_ref().is_some_and(|plan| plan.progress.has_incomplete_parent != is_incomplete)
        });
        if let Some(plan) = work.and_then(|work| work.plan.as_mut()) {
            plan.progress.has_incomplete_parent = is_incomplete;
        }
        self.see_parent(task, Some(seen));
    }
}
