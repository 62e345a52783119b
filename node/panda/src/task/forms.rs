//! The operations that differ between a task in one shard and a [`ForeignTask`]. Calls use these, and never ask which
//! form a task has.

use super::{ClientTask, Form, status};
use crate::http::reply::{Refusal, Reply};
use crate::job::body::{Body, ForeignRules};
use crate::job::params::Params;
use crate::job::progress::{Progress, of_state};
use crate::job::spec::Role;
use crate::service::foreign::{Change, ForeignTask};
use crate::service::{Call, PandaService, claim};
use moso_proto::step;
use moso_proto::v1::{DatasetFile, JobView, TaskView};
use moso_queue::Fault;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

impl From<ForeignTask> for ClientTask {
    fn from(task: ForeignTask) -> Self {
        let ForeignTask { id, name, user, group, site, label, vo, priority, jobs, created_ms, changed_ms, .. } =
            task.clone();
        let form = Form::Foreign(Box::new(task));
        ClientTask { id, name, user, group, site, label, vo, priority, jobs, created_ms, changed_ms, form }
    }
}

impl ClientTask {
    fn parted(&self) -> Option<&ForeignTask> {
        match &self.form {
            Form::Foreign(task) => Some(task),
            Form::Whole(_) => None,
        }
    }

    /// Whether it can get more files or other parameters before its end.
    pub fn is_amendable(&self) -> bool {
        self.parted().is_none()
    }

    /// Whether another task can read its outputs as they appear.
    pub fn can_be_followed(&self) -> bool {
        self.parted().is_none()
    }

    /// Reruns its unfinished jobs with new parameters, and returns their number. `amend` does that for a task that
    /// [is amendable](Self::is_amendable). Any other task gets new parts.
    pub async fn retry_jobs<F>(
        &self,
        service: &PandaService,
        call: &Call,
        old: &Params,
        new: Params,
        amend: impl FnOnce(Params) -> F,
    ) -> Result<u64, Refusal>
    where
        F: Future<Output = Result<u64, Refusal>>,
    {
        match self.parted() {
            Some(task) => task.keeper.retry_jobs(service, call, task, old, new).await,
            None => amend(new).await,
        }
    }

    /// Records what a command has changed, which only a task of several parts does not know by itself.
    pub async fn note(&self, service: &PandaService, call: &Call, change: Change<'_>) -> Result<(), Fault> {
        let Some(task) = self.parted() else { return Ok(()) };
        task.keeper.note(service, call, task, change).await
    }

    /// The rules under which it was accepted, unless they are those of this crate.
    pub async fn foreign_rules(&self, service: &PandaService) -> Result<Option<Arc<dyn ForeignRules>>, Fault> {
        match self.parted() {
            Some(task) => Ok(Some(task.rules.clone())),
            None => Ok(self.body_of(service, step::Role::Work).await?.and_then(|body| body.foreign)),
        }
    }

    /// The primary and the secondary input files of a task that has no [`files`](Self::files).
    pub async fn files_without_states(&self, service: &PandaService) -> Result<[Vec<DatasetFile>; 2], Fault> {
        let Some(task) = self.parted() else { return Ok(Default::default()) };
        task.keeper.input_files(service, task).await
    }

    /// Its record in its shard, unless it is made of parts.
    pub fn view(&self) -> Option<&TaskView> {
        match &self.form {
            Form::Whole(view) => Some(view),
            Form::Foreign(_) => None,
        }
    }

    /// Makes a call that retries the task. For a task of several parts no other such call may be under way.
    pub async fn alone(&self, service: &PandaService, call: impl Future<Output = Reply>) -> Reply {
        if self.parted().is_some() { claim::alone(service, &self.user, &self.name, call).await } else { call.await }
    }

    /// The ids by which a selector names its live jobs.
    pub fn selected(&self) -> Vec<u64> {
        self.parted().map_or_else(|| vec![self.id], |task| task.present().map(|part| part.task).collect())
    }

    /// The ids of its jobs, step by step.
    pub fn job_ids(&self) -> Vec<(Role, Range<u64>)> {
        let ids = |first: u64, jobs: u32| first..first + u64::from(jobs);
        match &self.form {
            Form::Whole(view) if view.steps.is_empty() => vec![(Role::Work, ids(view.first_job_id, view.jobs))],
            Form::Whole(view) => {
                // PanDA knows neither watches nor closing jobs.
                let known = view.steps.iter().filter(|step| Role::named(&step.step).name() == step.step);
                known.map(|step| (Role::named(&step.step), ids(step.first_job_id, step.jobs))).collect()
            }
            Form::Foreign(task) => {
                let parts = task.parts.iter().filter(|part| part.role != Role::Merge);
                parts.map(|part| (part.role, ids(part.task + 1, part.jobs))).collect()
            }
        }
    }

    /// The IDs to select for finishing it early. Finished outputs are still merged.
    pub fn selected_to_finish(&self) -> Vec<u64> {
        let parts = || self.parted().into_iter().flat_map(|task| &task.parts);
        let merges = |id: &u64| parts().any(|part| part.task == *id && part.role == Role::Merge);
        self.selected().into_iter().filter(|id| !merges(id)).collect()
    }

    pub(super) fn role_of(&self, job: &JobView) -> Role {
        let part = self.parted().and_then(|task| task.parts.iter().find(|part| part.task == job.task_id));
        part.map_or_else(|| Role::named(&job.step), |part| part.role)
    }

    /// Why its outputs are not registered, unless its verdict says that.
    pub(super) fn registration_error(&self) -> Option<&str> {
        self.parted()?.registration_error.as_deref()
    }

    /// The bodies of its jobs, by the task ID and the step in their views.
    pub async fn bodies(&self, service: &PandaService) -> Result<BTreeMap<(u64, &'static str), Body>, Fault> {
        if let Some(task) = self.parted() {
            let bodies = task.keeper.bodies(service, task).await?.into_iter().map(Body::Task);
            return Ok(task.parts.iter().map(|part| (part.task, "")).zip(bodies).collect());
        }
        let mut bodies = BTreeMap::new();
        for role in [step::Role::Build, step::Role::Work] {
            bodies.extend(self.body_of(service, role).await?.map(|body| ((self.id, role.name()), Body::Task(body))));
        }
        Ok(bodies)
    }

    pub async fn params(&self, service: &PandaService) -> Result<Params, Fault> {
        match self.parted() {
            Some(task) => task.keeper.params(service, task).await,
            None => Ok(self.body(service).await?.map(|body| body.params).unwrap_or_default()),
        }
    }

    pub async fn progress(&self, service: &PandaService) -> Result<Progress, Fault> {
        match &self.form {
            Form::Foreign(task) => task.keeper.progress(service, task).await,
            Form::Whole(view) => Ok(Progress {
                status: status(view).to_owned(),
                finished: of_state(&view.counts, "finished"),
                failed: ["failed", "cancelled", "closed"].iter().map(|state| of_state(&view.counts, state)).sum(),
                ended_ms: view.ended_ms,
            }),
        }
    }

    /// The task's jobs, or those in one state.
    pub async fn jobs(&self, service: &PandaService, state: Option<&str>, max: usize) -> Result<Vec<JobView>, Fault> {
        let all = self.parted().map_or_else(|| vec![self.id], |task| task.parts.iter().map(|part| part.task).collect());
        service.jobs_of(all, state, max).await
    }

    /// The number of its jobs in a state when it was loaded. A task of several parts has no counts of its own, and gives 0.
    pub fn counted(&self, state: &str) -> usize {
        match &self.form {
            Form::Whole(view) => of_state(&view.counts, state) as usize,
            Form::Foreign(_) => 0,
        }
    }
}
