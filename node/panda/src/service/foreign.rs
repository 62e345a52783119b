//! The boundary to the tasks that this crate has not accepted.
//!
//! A foreign task either has steps, like any other, and only its bodies name other rules. Or it is a [`ForeignTask`],
//! which is made of several moso tasks.

use super::{Call, PandaService};
use crate::http::reply::Refusal;
use crate::job::body::{Body, ForeignRules, TaskBody};
use crate::job::params::{Params, TaskParams};
use crate::job::progress::Progress;
use crate::job::spec::{Role, Spec};
use crate::job::steps::Divided;
use async_trait::async_trait;
use moso_proto::TaskId;
use moso_proto::v1::{DatasetFile, Lease, TaskView};
use moso_queue::Fault;
use moso_queue::records::workflow::slices::Unsliced;
use serde_json::Value;
use std::sync::Arc;
use tokio::sync::watch;

/// Continues foreign tasks. It has no method that creates one.
#[async_trait]
pub trait Foreign: Send + Sync {
    /// Takes the fields that belong to its rules out of a stored body. `None`: the rules are unknown.
    fn decode(&self, fields: &mut Params) -> Option<Arc<dyn ForeignRules>>;

    /// Makes the body that of one job. Returns whether the job has anything to do, and fails if it cannot run.
    async fn load_input(
        &self,
        service: &PandaService,
        job: u64,
        index: u32,
        body: &mut TaskBody,
    ) -> Result<bool, Fault>;

    /// Tells a merge job of a [`ForeignTask`] what to read.
    async fn add_unmerged(
        &self,
        service: &PandaService,
        lease: &Lease,
        body: &TaskBody,
        job: &mut Spec,
    ) -> Result<(), Fault>;

    /// Proposes the next jobs of a task that follows its parent.
    async fn slice(&self, service: &PandaService, task: TaskId, body: &TaskBody, due: Unsliced) -> Result<(), Refusal>;

    /// The files of the primary input, with their states.
    async fn primary_files(
        &self,
        service: &PandaService,
        task: &TaskView,
        body: &TaskBody,
    ) -> Result<Vec<DatasetFile>, Fault>;

    fn secondary_files(&self, body: &TaskBody) -> Result<Vec<DatasetFile>, Fault>;

    /// Adds jobs for the input files of `asked` that the task lacks, and returns the number of those files. If there are
    /// any, `params` hold from now on.
    async fn add_files(
        &self,
        service: &PandaService,
        call: &Call,
        task: &TaskView,
        old: &TaskBody,
        params: Params,
        asked: Params,
    ) -> Result<usize, Refusal>;

    /// Changes the body so that the unfinished jobs obey the limits. `None`: they do already.
    async fn divide(
        &self,
        service: &PandaService,
        body: &mut TaskBody,
        limits: &TaskParams<'_>,
        finished: &[bool],
        pool: &str,
    ) -> Result<Option<Divided>, Refusal>;

    /// Whether there may be any [`ForeignTask`]. The answer costs no call.
    fn has_tasks(&self, service: &PandaService) -> bool;

    async fn task(&self, service: &PandaService, id: u64) -> Result<Option<ForeignTask>, Fault>;

    async fn tasks(&self, service: &PandaService) -> Result<Vec<ForeignTask>, Fault>;

    async fn params(&self, service: &PandaService, task: &ForeignTask) -> Result<Params, Fault>;

    /// The body of each part.
    async fn bodies(&self, service: &PandaService, task: &ForeignTask) -> Result<Vec<TaskBody>, Fault>;

    /// The files of the primary and the secondary inputs.
    async fn input_files(&self, service: &PandaService, task: &ForeignTask) -> Result<[Vec<DatasetFile>; 2], Fault>;

    async fn progress(&self, service: &PandaService, task: &ForeignTask) -> Result<Progress, Fault>;

    /// Records what a command has changed.
    async fn note(
        &self,
        service: &PandaService,
        call: &Call,
        task: &ForeignTask,
        change: Change<'_>,
    ) -> Result<(), Fault>;

    /// Reruns the unfinished jobs of an ended task with new parameters, and returns their number.
    async fn retry_jobs(
        &self,
        service: &PandaService,
        call: &Call,
        task: &ForeignTask,
        old: &Params,
        new: Params,
    ) -> Result<u64, Refusal>;

    /// Ends the jobs that wait for a build that has failed.
    async fn end_unbuilt(&self, service: &PandaService, task: &ForeignTask) -> Result<(), Fault>;

    /// Kills the jobs that an interrupted call has submitted for the user's task of this name.
    async fn end_unlisted(&self, service: &PandaService, user: &str, name: &str) -> Result<(), Fault>;

    /// Keeps what the tasks need, and deletes those that have expired. Only the meta group's leader calls this.
    async fn sweep(&self, service: &PandaService) -> Result<(), Fault>;

    /// Completes the outputs of ended tasks in Rucio, until `stopping`.
    async fn complete_outputs(&self, service: &PandaService, stopping: watch::Receiver<bool>);
}

/// A client's task that is made of several moso tasks.
#[derive(Clone)]
pub struct ForeignTask {
    pub id: u64,
    pub name: String,
    pub user: String,
    pub group: String,
    pub site: String,
    pub label: String,
    pub vo: String,
    pub priority: i32,
    pub jobs: u32,
    pub created_ms: u64,
    pub changed_ms: u64,
    /// In the order of their submission.
    pub parts: Vec<Part>,
    /// Why its outputs are not registered.
    pub registration_error: Option<String>,
    pub rules: Arc<dyn ForeignRules>,
    pub keeper: &'static dyn Foreign,
    /// What the keeper has stored.
    pub record: Value,
}

/// A moso task with jobs of a [`ForeignTask`].
#[derive(Clone, Copy)]
pub struct Part {
    pub task: u64,
    pub role: Role,
    /// The number of its jobs, or of those whose outputs it merges.
    pub jobs: u32,
    /// No retry has replaced it.
    pub is_present: bool,
}

impl ForeignTask {
    /// The parts that have every job that is not finished yet.
    pub fn present(&self) -> impl Iterator<Item = &Part> {
        self.parts.iter().filter(|part| part.is_present)
    }
}

/// What a command has changed about a task.
#[derive(Clone, Copy)]
pub enum Change<'a> {
    /// `kill`, `finish`, `pause`, or none to resume.
    Command(&'a str),
    Site(&'a str),
    Priority(i32),
}

impl PandaService {
    /// Sets what continues foreign tasks. Without it, their bodies count as those of other programs.
    #[must_use]
    pub fn with_foreign(mut self, foreign: &'static dyn Foreign) -> Self {
        self.foreign = Some(foreign);
        self
    }

    /// Reads a body as it is stored. `None`: the job was not submitted as PanDA's.
    pub fn decode(&self, bytes: &[u8]) -> Option<Body> {
        Body::read(bytes, |fields| self.foreign?.decode(fields))
    }

    /// Returns `None` for a body of this crate.
    pub(crate) fn foreign_of(&self, body: &TaskBody) -> Option<&'static dyn Foreign> {
        self.foreign.filter(|_| body.foreign.is_some())
    }

    pub(crate) async fn foreign_task(&self, id: u64) -> Result<Option<ForeignTask>, Fault> {
        let Some(foreign) = self.foreign else { return Ok(None) };
        foreign.task(self, id).await
    }

    pub(crate) async fn foreign_tasks(&self) -> Result<Vec<ForeignTask>, Fault> {
        let Some(foreign) = self.foreign else { return Ok(Vec::new()) };
        foreign.tasks(self).await
    }

    /// The body of the jobs of a moso task, if that is a part of a foreign task.
    pub(crate) async fn body_of_part(&self, id: u64) -> Result<Option<TaskBody>, Fault> {
        let tasks = match self.foreign_task(id).await? {
            Some(task) => vec![task],
            None => self.foreign_tasks().await?,
        };
        for task in &tasks {
            if let Some(at) = task.parts.iter().position(|part| part.task == id) {
                return Ok(task.keeper.bodies(self, task).await?.into_iter().nth(at));
            }
        }
        Ok(None)
    }
}
