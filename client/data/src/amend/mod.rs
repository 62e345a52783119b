//! Changes what the jobs of a task run and need.

mod inputs;

use crate::error::{Error, Result, blocking, refuse};
use crate::manifest::Manifest;
use crate::split::Jobs;
use crate::{bundle, check, placeholders, steps};
use bytes::Bytes;
use moso_client::v1::{AgainReply, AmendRequest, Needs, StepChange, TaskView};
use moso_client::{Client, Code, Command, StagedCommand};
use moso_proto::step::Role;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Maximum number of tries while the task is being extended.
const TRIES_MAX: u32 = 5;

/// A change of a task's commands, needs, queue or share. Jobs that are running get it with their next attempt.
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

    /// Replaces the program and the arguments of a step. Its files and variables stay. A build then runs again.
    pub fn command(mut self, step: Role, argv: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.commands.insert(step, argv.into_iter().map(Into::into).collect());
        self
    }

    /// Sends a file or folder again, or a further one, as [`FileTask::send`](crate::FileTask::send) does. The other files
    /// that were sent stay. A build then runs again.
    pub fn send(mut self, path: impl Into<PathBuf>) -> Self {
        self.sent.push(path.into());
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
    pub async fn apply(&self, client: &Client, task: u64) -> Result<AgainReply> {
        self.ask(client, task, false, 0).await
    }

    /// Changes a task, and runs its jobs again that ended without success. These read their input files as they are now.
    /// `attempts`: 0 for as many as at first.
    ///
    /// # Errors
    /// The same as [`apply`](Self::apply).
    pub async fn retry(&self, client: &Client, task: u64, attempts: u32) -> Result<AgainReply> {
        self.ask(client, task, true, attempts).await
    }

    /// Whether input files of a task's unsuccessful jobs have changed. Only [`retry`](Self::retry) can run these jobs then.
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
        Ok(inputs::manifest(client, &client.task(task).await?, self.input_roots.clone()).await?.is_some())
    }

    async fn ask(&self, client: &Client, task: u64, retry: bool, attempts: u32) -> Result<AgainReply> {
        let mut tries = 1;
        loop {
            match client.amend(AmendRequest { retry, attempts, ..self.request(client, task, retry).await? }).await {
                Err(error) if error.code() == Some(Code::Conflict) && tries < TRIES_MAX => tries += 1,
                reply => return Ok(reply?),
            }
        }
    }

    async fn request(&self, client: &Client, task_id: u64, retry: bool) -> Result<AmendRequest> {
        let task = client.task(task_id).await?;
        if let Some(role) = self.commands.keys().chain(&self.only).find(|role| !steps::has(&task, **role)) {
            return Err(Error::Invalid(format!("task {task_id} has no {} step", role.name())));
        }
        let mended = if retry { inputs::manifest(client, &task, self.input_roots.clone()).await? } else { None };
        let (mut bodies, mut replaces, mut steps, mut files) = (BTreeMap::new(), Bytes::new(), Vec::new(), Vec::new());
        if mended.is_some() || !self.sent.is_empty() || !self.commands.is_empty() {
            let (before, stored) = steps::work_body(client, &task, None).await?;
            let work = self.with_new_files(client, &task, before.clone(), mended).await?;
            bodies = self.bodies(client, &task, &work).await?;
            if work.bundle != before.bundle && steps::has(&task, Role::Build) && !bodies.contains_key(&Role::Build) {
                bodies.insert(
                    Role::Build,
                    steps::build_body(&work, &steps::build_command(client, &task).await?).encode(),
                );
            }
            if work != before {
                bodies.entry(Role::Work).or_insert_with(|| work.encode());
                files = work.manifest.into_iter().chain(work.bundle).collect();
            }
            replaces = if bodies.contains_key(&Role::Work) { stored } else { replaces };
        }
        for role in Role::ALL.iter().copied().filter(|role| steps::has(&task, *role)) {
            // The jobs of a watch or a closing step need next to nothing, whatever the others need.
            let needs = self.change.needs.clone().filter(|_| role <= Role::Merge || self.only == Some(role));
            let change = StepChange { needs, ..self.change.clone() };
            let mut change = Some(change).filter(|_| self.only.is_none_or(|only| only == role));
            if let Some(body) = bodies.remove(&role) {
                change = Some(StepChange { body, again: role == Role::Build, ..change.unwrap_or_default() });
            }
            let change = change.filter(|change| *change != StepChange::default());
            steps.extend(change.map(|change| StepChange { step: role.name().into(), ..change }));
        }
        Ok(AmendRequest { task_id, steps, replaces, files, ..AmendRequest::default() })
    }

    /// Stores the files that are sent again and a mended manifest, and names them in the body of the work.
    async fn with_new_files(
        &self,
        client: &Client,
        task: &TaskView,
        mut work: StagedCommand,
        manifest: Option<Bytes>,
    ) -> Result<StagedCommand> {
        let id = task.task_id;
        if manifest.is_none() && self.sent.is_empty() {
            return Ok(work);
        }
        if !self.sent.is_empty() {
            let Some(name) = work.bundle.as_ref().filter(|_| !task.steps.is_empty()) else {
                refuse!("task {id} has no uploaded files to replace: omit --send, or submit a new task");
            };
            let (old, paths) = (client.get_file(name, 0, bundle::BYTES_MAX as u64).await?, self.sent.clone());
            work.bundle = Some(client.put_file(blocking(move || bundle::repack(&old, &paths)).await?).await?.name);
        }
        if work.manifest.as_ref().is_some_and(|name| !task.files.contains(name)) {
            refuse!("task {id} was extended while this change was being made: try again");
        }
        if let Some(manifest) = manifest {
            tracing::warn!("input files of task {id} have changed; their current contents will be used");
            work.manifest = Some(client.put_file(manifest).await?.name);
        }
        Ok(work)
    }

    /// The bodies with the new commands, checked as at a submission.
    async fn bodies(&self, client: &Client, task: &TaskView, work: &StagedCommand) -> Result<BTreeMap<Role, Bytes>> {
        if self.commands.is_empty() {
            return Ok(BTreeMap::new());
        }
        let id = task.task_id;
        let manifest = match &work.manifest {
            Some(name) => Some(Manifest::open(client, name).await?),
            None => None,
        };
        let jobs = match &manifest {
            Some(manifest) => Jobs { count: task.jobs, ..manifest.jobs().await? },
            None => Jobs::default(),
        };
        let has_inputs = work.reads_outputs || manifest.as_ref().is_some_and(Manifest::has_inputs);
        let targets = manifest.map(|manifest| manifest.targets().clone()).unwrap_or_default();
        let mut bodies = BTreeMap::new();
        for (&role, argv) in &self.commands {
            let command = steps::checked(Command::new(argv))?;
            let body = match (role, targets.output.as_ref().zip(targets.merged.as_ref())) {
                (Role::Build, _) => steps::build_body(work, &command),
                (Role::Work, _) => {
                    let mut body = work.clone();
                    body.command.argv = command.argv;
                    body.fills |= placeholders::check_words(&body, has_inputs, &jobs.parameters.row(0), &targets)?;
                    if body.fills && task.body_type == Command::BODY_TYPE {
                        refuse!(
                            "task {id} was submitted without placeholders, so its new command cannot contain \
                             any: use $MOSO_ARRAY_INDEX, or submit a new task"
                        );
                    }
                    placeholders::check(&body, &jobs, 0, &targets).map(|()| body)?
                }
                (Role::Watch | Role::Close, _) => refuse!("the {} step does not run a command", role.name()),
                (_, Some((target, merged))) => {
                    check::merge(&command, &jobs, target, merged)?;
                    steps::merge_body(work, &command, merged)
                }
                (_, None) => refuse!("cannot determine where task {id} writes its merged output: submit a new task"),
            };
            bodies.insert(role, body.encode());
        }
        Ok(bodies)
    }
}
