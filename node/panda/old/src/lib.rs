//! Continues the PanDA tasks that moso 0.1 to 0.4 have accepted, with exactly the jobs that those versions would have
//! made. It can show, kill, retry and extend such a task, but never creates one.
//!
//! `moso-panda` reaches this crate only through [`OldTasks`]. The modules are layers, from the lowest to the highest:
//!
//! | module | job |
//! |---|---|
//! | `rules` | how the parameters of such a task become jobs: pure functions, whose results must never change |
//! | `steps` | tasks with steps, which are in one shard and have their lists of files in their parameters |
//! | `parts` | tasks from before there were steps, which an object of the meta group lists |

#![cfg_attr(test, allow(clippy::unwrap_used))]

#[cfg(test)]
#[path = "../../src/fake.rs"]
mod fake;
mod parts;
mod rules;
mod steps;

use async_trait::async_trait;
use moso_panda::PandaService;
use moso_panda::foreign::{Call, Change, Foreign, ForeignTask, Refusal};
use moso_panda::job::body::{ForeignRules, TaskBody};
use moso_panda::job::params::{Params, TaskParams};
use moso_panda::job::progress::Progress;
use moso_panda::job::spec::{Role, Spec};
use moso_panda::job::steps::Divided;
use moso_proto::v1::{DatasetFile, Lease, TaskView};
use moso_proto::{Code, TaskId};
use moso_queue::Fault;
use moso_queue::records::workflow::slices::Unsliced;
use parts::PartedTask;
use rules::Old;
use std::sync::Arc;
use tokio::sync::watch;

/// Pass this to [`PandaService::with_foreign`].
pub struct OldTasks;

fn exported(task: &PartedTask) -> ForeignTask {
    task.export(&OldTasks)
}

fn imported(task: &ForeignTask) -> Result<PartedTask, Fault> {
    let damaged = |error| Fault::new(Code::Internal, format!("cannot read the record of task {}: {error}", task.id));
    serde::Deserialize::deserialize(&task.record).map_err(damaged)
}

#[async_trait]
impl Foreign for OldTasks {
    fn decode(&self, fields: &mut Params) -> Option<Arc<dyn ForeignRules>> {
        fields.get_mut("params")?.as_object_mut().map(parts::files::name_blob);
        Some(Arc::new(Old::take(fields)?))
    }

    async fn load_input(
        &self,
        service: &PandaService,
        job: u64,
        index: u32,
        body: &mut TaskBody,
    ) -> Result<bool, Fault> {
        steps::follow::load_input(service, job, index, body).await
    }

    async fn add_unmerged(
        &self,
        service: &PandaService,
        lease: &Lease,
        body: &TaskBody,
        job: &mut Spec,
    ) -> Result<(), Fault> {
        parts::merge::add_inputs(service, lease, body, job).await
    }

    async fn slice(&self, service: &PandaService, task: TaskId, body: &TaskBody, due: Unsliced) -> Result<(), Refusal> {
        steps::follow::propose_slices(service, task, body, due).await
    }

    async fn primary_files(
        &self,
        service: &PandaService,
        view: &TaskView,
        body: &TaskBody,
    ) -> Result<Vec<DatasetFile>, Fault> {
        steps::files::Files { service, view, body }.primary().await
    }

    fn secondary_files(&self, body: &TaskBody) -> Result<Vec<DatasetFile>, Fault> {
        steps::files::secondary(body)
    }

    async fn add_files(
        &self,
        service: &PandaService,
        call: &Call,
        task: &TaskView,
        old: &TaskBody,
        params: Params,
        asked: Params,
    ) -> Result<usize, Refusal> {
        steps::change::add_files(service, call, task, old, params, asked).await
    }

    async fn divide(
        &self,
        service: &PandaService,
        body: &mut TaskBody,
        limits: &TaskParams<'_>,
        finished: &[bool],
        pool: &str,
    ) -> Result<Option<Divided>, Refusal> {
        steps::change::divide(service, body, limits, finished, pool).await
    }

    fn has_tasks(&self, service: &PandaService) -> bool {
        PartedTask::may_exist(service)
    }

    async fn task(&self, service: &PandaService, id: u64) -> Result<Option<ForeignTask>, Fault> {
        Ok(PartedTask::load(service, id).await?.as_ref().map(exported))
    }

    async fn tasks(&self, service: &PandaService) -> Result<Vec<ForeignTask>, Fault> {
        Ok(PartedTask::all(service).await?.iter().map(exported).collect())
    }

    async fn params(&self, service: &PandaService, task: &ForeignTask) -> Result<Params, Fault> {
        imported(task)?.params(service).await
    }

    async fn bodies(&self, service: &PandaService, task: &ForeignTask) -> Result<Vec<TaskBody>, Fault> {
        let task = imported(task)?;
        let params = task.params(service).await?;
        Ok(task.parts.iter().map(|part| task.body_of(params.clone(), part)).collect())
    }

    async fn input_files(&self, service: &PandaService, task: &ForeignTask) -> Result<[Vec<DatasetFile>; 2], Fault> {
        let task = imported(task)?;
        steps::files::without_states(&task.body_of(task.params(service).await?, &parts::TaskPart::of(Role::Work)))
    }

    async fn progress(&self, service: &PandaService, task: &ForeignTask) -> Result<Progress, Fault> {
        imported(task)?.progress(service).await
    }

    async fn note(
        &self,
        service: &PandaService,
        call: &Call,
        task: &ForeignTask,
        change: Change<'_>,
    ) -> Result<(), Fault> {
        let apply = |task: &mut PartedTask| match change {
            Change::Command(command) => command.clone_into(&mut task.command),
            Change::Site(site) => site.clone_into(&mut task.site),
            Change::Priority(priority) => task.priority = priority,
        };
        imported(task)?.change(service, &call.caller.user, apply).await
    }

    async fn retry_jobs(
        &self,
        service: &PandaService,
        call: &Call,
        task: &ForeignTask,
        old: &Params,
        new: Params,
    ) -> Result<u64, Refusal> {
        parts::retry::retry_jobs(service, call, &imported(task)?, old, new).await
    }

    async fn end_unbuilt(&self, service: &PandaService, task: &ForeignTask) -> Result<(), Fault> {
        imported(task)?.end_unbuilt(service).await
    }

    async fn end_unlisted(&self, service: &PandaService, user: &str, name: &str) -> Result<(), Fault> {
        parts::unlisted::end_unlisted(service, user, name).await
    }

    async fn sweep(&self, service: &PandaService) -> Result<(), Fault> {
        parts::files::keep_uploads(service).await?;
        parts::sweep(service).await
    }

    async fn complete_outputs(&self, service: &PandaService, stopping: watch::Receiver<bool>) {
        parts::outputs::complete_tasks(service, stopping).await;
    }
}
