//! The part of a retry that concerns finished and stale jobs.

use super::Done;
use crate::serve::api::jobs::{JobsApi, PAGE_MAX};
use crate::serve::status::invalid;
use crate::shards::calls::{Amendment, Force, RerunCall};
use moso_proto::step::Role;
use moso_proto::{Code, JobId, JobState, level, v1};
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use moso_queue::records::command::Amend;
use std::collections::BTreeSet;

/// Narrows a call to one step. Finished jobs of other steps than the work run again only if they are named or stale.
pub(super) fn for_step(call: &RerunCall, step: &v1::StepView) -> RerunCall {
    let mut call = RerunCall { task: JobId(step.first_job_id).seq() - 1, ..call.clone() };
    if Role::named(&step.step) != Some(Role::Work) {
        call.states.retain(|state| *state != JobState::Finished);
        call.finished.clear();
    }
    call
}

/// Whether a call may select any job of a step.
pub(super) fn may_select(call: &RerunCall, step: &v1::StepView) -> bool {
    let call = for_step(call, step);
    let is_wanted = |count: &v1::StateCount| call.states.iter().any(|state| state.name() == count.state);
    !call.jobs.is_empty()
        || !call.finished.is_empty()
        || call.stale && step.stale > 0
        || step.counts.iter().any(is_wanted)
}

/// Whether a call may select finished jobs of a task.
pub(super) fn may_remake(call: &RerunCall, task: &v1::TaskView) -> bool {
    let has_stale = task.steps.iter().any(|step| step.stale > 0);
    call.states.contains(&JobState::Finished) || !call.finished.is_empty() || call.stale && has_stale
}

impl JobsApi {
    /// Checks a request to run the selected finished jobs again.
    pub(super) fn check_redo(&self, selector: &v1::Selector) -> Result<(), Fault> {
        if selector.jobs.is_empty() && selector.tasks.is_empty() {
            return Err(invalid("to run finished jobs again, specify the tasks or jobs by their IDs"));
        }
        self.needs_redo()
    }

    fn needs_redo(&self) -> Result<(), Fault> {
        if self.meta().level() < level::REDO {
            return Err(Fault::new(Code::WrongState, moso_queue::NoRedo::Level.text()));
        }
        Ok(())
    }

    /// Checks the finished jobs that a change of a task runs again: `all`, or those with these IDs. Returns the numbers
    /// of the latter.
    pub(in crate::serve::api::jobs) fn finished_of(
        &self,
        task: &v1::TaskView,
        retry: bool,
        all: bool,
        ids: &[u64],
    ) -> Result<BTreeSet<u64>, Fault> {
        if !all && ids.is_empty() {
            return Ok(BTreeSet::new());
        }
        if !retry {
            return Err(invalid("`finished` and `finished_jobs` can be set only for a retry"));
        }
        if ids.len() > PAGE_MAX as usize {
            return Err(invalid(format!(
                "{} finished jobs are listed, but the maximum is {PAGE_MAX}: run all of them again, or fewer at a time",
                ids.len()
            )));
        }
        self.needs_redo()?;
        let work = task.first_job_id..task.first_job_id + u64::from(task.jobs);
        match ids.iter().find(|id| !work.contains(id)) {
            Some(id) => Err(invalid(format!("job {id} is not a work job of task {}", task.task_id))),
            None => Ok(ids.iter().map(|&id| JobId(id).seq()).collect()),
        }
    }

    /// Reruns the merge jobs that `call` has made stale. They wait for the work. If this fails, they stay marked, so the
    /// task cannot succeed before another retry has picked them up.
    pub(super) async fn merge_again(
        &self,
        who: &Principal,
        task: &v1::TaskView,
        call: &RerunCall,
        amend: Option<&Amend>,
        done: &mut Done,
    ) -> Result<(), Fault> {
        let Some(merge) = task.steps.iter().find(|step| step.step == Role::Merge.name()) else { return Ok(()) };
        let (attempts, actor) = (call.attempts, call.actor.clone());
        let call = RerunCall { stale: true, ended_ms: 0..u64::MAX, attempts, actor, ..RerunCall::default() };
        match self.may_rerun(who, task, std::slice::from_ref(merge), &call, amend).await {
            Err(fault) if matches!(fault.code, Code::Forbidden | Code::TooLarge) => {
                done.tally.deny(fault, 1, merge.first_job_id);
                return Ok(());
            }
            checked => checked?,
        }
        let amendment = amend.cloned().map(|mut amend| {
            amend.steps.iter_mut().for_each(|change| change.again = false);
            Amendment { amend, force: Force::Never }
        });
        let (shard, _) = self.job_shard(task.task_id)?;
        self.rerun_step(shard, for_step(&call, merge), amendment, done).await
    }
}
