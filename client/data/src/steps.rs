//! The steps before and after the work of a task.

use crate::error::{Error, Result, refuse};
use crate::placeholders::common_directory;
use crate::target::Merged;
use bytes::Bytes;
use moso_client::v1::{Needs, RetryPolicy, StepSpec, TaskView};
use moso_client::{Client, Command, Replaced, StagedCommand, StagedKind};
use moso_proto::step::Role;
use std::collections::BTreeSet;

/// The step that merges the outputs of a task's jobs, once these have succeeded. In its command, `{inputs}` stands for
/// the outputs in the order of the task's inputs, and `{output}` for the file to write.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Merge {
    pub(crate) command: Command,
    pub(crate) location: String,
    pub(crate) jobs_per_job: u32,
}

impl Merge {
    /// Merges all outputs into the file at this location. If the task is extended, they are all merged again.
    pub fn new(command: Command, location: impl Into<String>) -> Merge {
        Merge { command, location: location.into(), jobs_per_job: 0 }
    }

    /// Merges the outputs of each so many jobs into a file of their own. The location is then a folder, or has
    /// `{index}` in its name. 0: all into one.
    #[must_use]
    pub fn every(mut self, jobs: u32) -> Merge {
        self.jobs_per_job = jobs;
        self
    }

    pub(crate) fn merged(&self) -> Result<Merged> {
        Merged::parse(&self.location, self.jobs_per_job)
    }
}

/// Whether a task has such a step. A plain task is all work.
pub(crate) fn has(task: &TaskView, role: Role) -> bool {
    role == Role::Work || task.steps.iter().any(|step| step.step == role.name())
}

/// Refuses a command that names no program.
pub(crate) fn checked(command: Command) -> Result<Command> {
    Command::decode(&command.encode()).map_err(|error| Error::Invalid(error.to_string()))
}

/// The first job of a task's watch. `None`: it has none.
pub(crate) fn watch_job(task: &TaskView) -> Option<u64> {
    task.steps.iter().find(|step| step.step == Role::Watch.name()).map(|step| step.first_job_id)
}

/// What the work step of a task runs now, also as it is stored. A worker may ask only for a `watch` job that it holds.
pub(crate) async fn work_body(client: &Client, task: &TaskView, watch: Option<u64>) -> Result<(StagedCommand, Bytes)> {
    let (id, body_type) = (task.task_id, &task.body_type);
    if body_type != Command::BODY_TYPE && !StagedCommand::is_body_type(body_type) {
        return Err(Error::Invalid(format!(
            "the jobs of task {id} do not run a command: their body type is {body_type:?}"
        )));
    }
    let stored = match watch.or(watch_job(task)) {
        Some(job) => client.inputs(job).await?.body,
        None if task.jobs > 0 => client.job_with_body(task.first_job_id).await?.body,
        None => client.step_body(id, Role::Work).await?.body,
    };
    match StagedCommand::decode(body_type, &stored) {
        Ok(body) => Ok((body, stored)),
        Err(_) => refuse!("the cluster no longer stores the command of task {id}: submit a new task"),
    }
}

/// The current command of a task's work, or of its first job if each job has its own.
///
/// # Errors
/// If the task runs no command, the caller may not read it, or the cluster no longer stores it.
pub async fn command_of(client: &Client, task: &TaskView) -> Result<Command> {
    Ok(work_body(client, task, None).await?.0.command)
}

/// What the build or the merge of a task runs.
pub(crate) async fn step_command(client: &Client, task: &TaskView, role: Role) -> Result<Command> {
    let (id, name) = (task.task_id, role.name());
    let body = client.step_body(id, role).await?.body;
    match StagedCommand::decode(StagedCommand::BODY_TYPE, &body) {
        Ok(body) => Ok(body.command),
        Err(_) => refuse!("the cluster no longer stores the {name} command of task {id}: specify it with --{name}"),
    }
}

/// The step that looks for new files. A file system or server may be away for a week.
pub(crate) fn watching(tags: Vec<String>, every_s: u32) -> StepSpec {
    let body = StagedCommand::default().with_kind(StagedKind::Watch { unchanged_s: every_s });
    let retry = RetryPolicy {
        max_attempts: 1_000,
        backoff_initial_ms: Some(2_000),
        backoff_ceiling_ms: 600_000,
        ..Default::default()
    };
    let (needs, retry) = (Some(Needs { tags, ..Needs::default() }), Some(retry));
    StepSpec { body_type: StagedCommand::BODY_TYPE.into(), body: body.encode(), needs, retry, ..StepSpec::default() }
}

/// The step that deletes obsolete outputs, on workers with these tags, and closes these datasets. `None`: there are none.
pub(crate) fn closing(datasets: &[String], replaced: &[Replaced], tags: &BTreeSet<String>) -> Option<StepSpec> {
    let mut body = match datasets {
        [] if replaced.is_empty() => return None,
        [] => StagedCommand::default(),
        [dataset, others @ ..] => StagedCommand::default().with_kind(StagedKind::Close { dataset, others }),
    };
    body.removes = replaced.to_vec();
    let needs = (!tags.is_empty()).then(|| Needs { tags: tags.iter().cloned().collect(), ..Needs::default() });
    Some(StepSpec { body_type: StagedCommand::BODY_TYPE.into(), body: body.encode(), needs, ..StepSpec::default() })
}

/// The body of the build that prepares this work.
pub(crate) fn build_body(work: &StagedCommand, command: &Command) -> StagedCommand {
    beside(work, command).with_kind(StagedKind::Build)
}

/// The body of the jobs that merge the outputs of this work.
pub(crate) fn merge_body(work: &StagedCommand, command: &Command, merged: &Merged) -> StagedCommand {
    let mut body = beside(work, command);
    (body.uses_build, body.reads_outputs) = (work.uses_build, true);
    body.with_kind(StagedKind::Merge { folder: &merged.target.folder.to_string(), name: &merged.target.name })
}

/// A command with the files that were sent along, and the work's folder and variables unless it sets its own.
fn beside(work: &StagedCommand, command: &Command) -> StagedCommand {
    let env = work.command.env.clone().into_iter().chain(command.env.clone()).collect();
    let shared = |cwd: &str| if work.fills_cwd { common_directory(cwd) } else { cwd.to_owned() };
    let cwd = command.cwd.clone().or_else(|| work.command.cwd.as_deref().map(shared));
    let mut body = StagedCommand::from(Command { argv: command.argv.clone(), env, cwd });
    body.bundle.clone_from(&work.bundle);
    body.inherited.clone_from(&work.inherited);
    body.packed_variables.clone_from(&work.packed_variables);
    (body.account, body.limits) = (work.account, work.limits.clone());
    body.image.clone_from(&work.image);
    (body.digest, body.owner_digest, body.overwrites) = (work.digest, work.owner_digest, work.overwrites);
    (body.variant, body.is_revised) = (work.variant, work.is_revised);
    body
}
