//! Changes what the jobs of a task run and need.

mod bodies;
mod inputs;
mod pieces;
mod results;
mod scripts;
mod table;

use crate::error::{Error, Result};
use crate::parameters::Parameters;
use crate::steps;
use bytes::Bytes;
use moso_client::v1::{ActReply, Needs, Positions, StepChange, TaskView, UpdateTaskRequest};
use moso_client::{Client, Code, StagedCommand};
use moso_proto::step::Role;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Maximum number of tries while the task is being extended.
const TRIES_MAX: u32 = 5;

/// A task's list of files or rows after a correction, and the jobs that this makes stale.
struct NewList {
    manifest: Bytes,
    changed_jobs: Vec<Positions>,
}

/// A change of a task's commands, parameters, environment, needs, queue or share. It applies to every job that starts
/// from now on. The cluster also runs again what it makes stale: a build, a merge, and the jobs of corrected rows.
///
/// ```no_run
/// # async fn example(client: moso_client::Client) -> moso_data::Result<()> {
/// use moso_client::v1::Needs;
///
/// let more = Needs { memory_mib: 8_192, ..Needs::default() };
/// let again = moso_data::Amendment::default().needs(more).retry(&client, 17, 0).await?;
/// println!("{} jobs run again", again.changed);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use = "nothing happens until the amendment is applied"]
#[non_exhaustive]
pub struct Amendment {
    /// What changes in each of the chosen steps.
    change: StepChange,
    only: Option<Role>,
    commands: BTreeMap<Role, Vec<String>>,
    sent: Vec<PathBuf>,
    input_roots: Option<Vec<PathBuf>>,
    env: BTreeMap<String, String>,
    cwd: Option<String>,
    is_here: bool,
    parameters: Option<Parameters>,
    includes_finished: bool,
    overwrites: bool,
    cut: pieces::Cut,
}

impl Amendment {
    /// Sets those of the cores, memory, disk and wall time that are not 0.
    pub fn needs(mut self, needs: Needs) -> Self {
        self.change.needs = (needs != Needs::default()).then_some(needs);
        self
    }

    /// Sets the queue or pool.
    pub fn queue(mut self, queue: impl Into<String>) -> Self {
        self.change.queue = queue.into();
        self
    }

    /// Sets the share.
    pub fn share(mut self, share: impl Into<String>) -> Self {
        self.change.share = share.into();
        self
    }

    /// Sets the priority.
    pub fn priority(mut self, priority: i32) -> Self {
        self.change.priority = Some(priority);
        self
    }

    /// Changes needs, queue and share of this step only. Default: of all steps.
    pub fn only(mut self, step: Role) -> Self {
        self.only = Some(step);
        self
    }

    /// Replaces the program and the arguments of a step. Its files and variables stay. A build or merge then runs again.
    pub fn command(mut self, step: Role, argv: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.commands.insert(step, argv.into_iter().map(Into::into).collect());
        self
    }

    /// Sends a new or corrected file or directory, as [`FileTask::send`](crate::FileTask::send) does. The other files
    /// that were sent stay. A build then runs again.
    pub fn send(mut self, path: impl Into<PathBuf>) -> Self {
        self.sent.push(path.into());
        self
    }

    /// Sets an environment variable in all steps, and keeps the others. A build then runs again.
    pub fn env(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.env.insert(name.into(), value.into());
        self
    }

    /// Sets the working directory of all steps, as an absolute path. Refused if the jobs run in a copy of sent files.
    pub fn cwd(mut self, directory: impl Into<String>) -> Self {
        self.cwd = Some(directory.into());
        self
    }

    /// Gives all steps this process's environment, as [`FileTask::here`](crate::FileTask::here) does. They also get its
    /// working directory, unless each job has its own. A build then runs again.
    pub fn here(mut self, is_here: bool) -> Self {
        self.is_here = is_here;
        self
    }

    /// Lets outputs replace any file but an input from now on; see [`FileTask::overwrite`](crate::FileTask::overwrite).
    pub fn overwrite(mut self, overwrites: bool) -> Self {
        self.overwrites = overwrites;
        self
    }

    /// Replaces the task's table with one that has the same columns and number of rows. The jobs whose rows
    /// have changed run again.
    pub fn parameters(mut self, corrected: Parameters) -> Self {
        self.parameters = Some(corrected);
        self
    }

    /// Makes a [retry](Self::retry) run all finished jobs of the work again too.
    pub fn finished(mut self, includes_finished: bool) -> Self {
        self.includes_finished = includes_finished;
        self
    }

    /// Makes a [retry](Self::retry) of an ended task replace its unsuccessful jobs by jobs with at most this many files.
    pub fn files_per_job(mut self, files: u32) -> Self {
        self.cut.files_per_job = Some(files);
        self
    }

    /// Makes a retry of an ended task go on without this input file of an unsuccessful job, given by its location or
    /// its name. The task is then [incomplete](crate::Missing).
    pub fn exclude(mut self, file: impl Into<String>) -> Self {
        self.cut.excluded_files.push(file.into());
        self
    }

    /// Makes a retry of an ended task go on without all unsuccessful jobs, and merge what exists. The task is then
    /// [incomplete](crate::Missing).
    pub fn exclude_failed(mut self, excludes: bool) -> Self {
        self.cut.excludes_failed = excludes;
        self
    }

    /// Makes a retry of an ended task run the jobs that were excluded before.
    pub fn include_excluded(mut self, includes: bool) -> Self {
        self.cut.includes_excluded = includes;
        self
    }

    /// Makes a retry look for changed input files only in these directories, and never in S3. A service that acts for
    /// other people needs this, because it accesses files with its own identity.
    pub fn inputs_under(mut self, roots: Vec<PathBuf>) -> Self {
        self.input_roots = Some(roots);
        self
    }

    /// Whether a task's jobs run in a copy of files that were sent along.
    ///
    /// # Errors
    /// If a call of the cluster fails, or the task's command cannot be read.
    pub async fn has_sent_files(client: &Client, task: u64) -> Result<bool> {
        let task = client.task(task).await?;
        Ok(StagedCommand::is_body_type(&task.body_type)
            && steps::work_body(client, &task, None).await?.0.bundle.is_some())
    }

    /// Changes a task that has not ended.
    ///
    /// # Errors
    /// If the task has no such step, if a file's name could run as a part of a new command, or if the cluster refuses.
    pub async fn apply(&self, client: &Client, task: u64) -> Result<ActReply> {
        if self.cut != pieces::Cut::default() {
            return Err(Error::Invalid("jobs can be split or excluded only as part of a retry".into()));
        }
        self.ask(client, task, false, 0).await
    }

    /// Changes a task, and runs its jobs again that ended without success. These get their script and input files as they are now.
    /// `attempts`: 0 for as many as at first.
    ///
    /// # Errors
    /// The same as [`apply`](Self::apply).
    pub async fn retry(&self, client: &Client, task: u64, attempts: u32) -> Result<ActReply> {
        Box::pin(self.cut.apply(client, task, self.overwrites)).await?;
        self.ask(client, task, true, attempts).await
    }

    /// Whether a task's script, or any of its input files, has changed. Only [`retry`](Self::retry) accepts that.
    ///
    /// # Errors
    /// If a call of the cluster fails.
    pub async fn has_changed_inputs(client: &Client, task: u64) -> Result<bool> {
        Amendment::default().finds_changed_inputs(client, task).await
    }

    /// Like [`has_changed_inputs`](Self::has_changed_inputs), but obeys [`inputs_under`](Self::inputs_under).
    ///
    /// # Errors
    /// If a call of the cluster fails.
    pub async fn finds_changed_inputs(&self, client: &Client, task: u64) -> Result<bool> {
        let task = client.task(task).await?;
        Ok(self.finds_edited_script(client, &task).await
            || inputs::manifest(client, &task, self.input_roots.clone()).await?.is_some())
    }

    async fn ask(&self, client: &Client, task: u64, retry: bool, attempts: u32) -> Result<ActReply> {
        let mut tries = 1;
        loop {
            let task = client.task(task).await?;
            let request = Box::pin(self.request(client, &task, retry)).await?;
            let request = UpdateTaskRequest { retry, attempts, finished: self.includes_finished, ..request };
            if request.finished && !request.replaces.is_empty() {
                results::check_none_running(&task)?;
            }
            match client.update_task(request).await.map_err(Error::from) {
                Err(Error::Cluster(error)) if error.code() == Some(Code::Conflict) && tries < TRIES_MAX => tries += 1,
                reply => return reply,
            }
        }
    }

    async fn request(&self, client: &Client, task: &TaskView, retry: bool) -> Result<UpdateTaskRequest> {
        let task_id = task.task_id;
        if let Some(role) = self.commands.keys().chain(&self.only).find(|role| !steps::has(task, **role)) {
            return Err(Error::Invalid(format!("task {task_id} has no {} step", role.name())));
        }
        if self.commands.contains_key(&Role::Merge) {
            results::check_merging_again(client, task).await?;
        }
        let list = match &self.parameters {
            Some(table) => table::corrected(client, task, table).await?,
            None if retry => inputs::manifest(client, task, self.input_roots.clone()).await?,
            None => None,
        };
        let (manifest, changed_jobs) = list.map_or((None, Vec::new()), |list| (Some(list.manifest), list.changed_jobs));
        let bodies::Bodies { mut changed, replaces, files } = self.bodies(client, task, manifest, retry).await?;
        let mut steps = Vec::new();
        for role in Role::ALL.iter().copied().filter(|role| steps::has(task, *role)) {
            // The jobs of a watch or a closing step need next to nothing, whatever the others need.
            let needs = self.change.needs.clone().filter(|_| role <= Role::Merge || self.only == Some(role));
            let change = StepChange { needs, ..self.change.clone() };
            let mut change = self.only.is_none_or(|only| only == role).then_some(change);
            if let Some(body) = changed.remove(&role) {
                let body_type =
                    if bodies::needs_new_type(task, role, &body) { moso_client::StagedCommand::BODY_TYPE } else { "" }
                        .to_owned();
                let (body, again) = (body.encode(), role == Role::Build);
                change = Some(StepChange { body, body_type, again, ..change.unwrap_or_default() });
            }
            let change = change.filter(|change| *change != StepChange::default());
            steps.extend(change.map(|change| StepChange { step: role.name().into(), ..change }));
        }
        Ok(UpdateTaskRequest { task_id, steps, replaces, files, changed_jobs, ..UpdateTaskRequest::default() })
    }
}
