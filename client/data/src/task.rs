//! Submits a task with the files that it sends along, reads and writes.

use crate::error::{Error, Result, blocking};
use crate::find::{absolute, find};
use crate::location::Location;
use crate::manifest::{self, Source};
use crate::split::{Jobs, SplitRule};
use crate::target::Target;
use crate::{bundle, locality, overwrite, placeholders, storage};
use moso_client::v1::{Plan, RetryPolicy, SubmitReply, TaskSpec};
use moso_client::{Client, Command, StagedCommand, Submission};
use moso_proto::object::kind::QUEUE;
use std::path::PathBuf;
use std::sync::Arc;

/// The priority that `moso submit` gives by default.
const PRIORITY: i32 = 1_000;
/// Maximum number of times that a job checks whether a dataset has arrived, at most ten minutes apart.
const ARRIVAL_CHECKS_MAX: u32 = 100;

/// A task whose jobs run a command over files. See the [crate's example](crate).
///
/// In the command, `{inputs}` stands for the files of a job, `{input}` for the first, `{name}` and `{stem}` for its
/// name with and without the extension, `{output}` for the file to write, and `{index}` for the job's number.
#[derive(Clone, Debug)]
#[must_use = "nothing happens until the task is submitted"]
pub struct FileTask {
    spec: TaskSpec,
    plan: Plan,
    array: Option<u32>,
    inputs: Vec<String>,
    rule: SplitRule,
    output: Option<String>,
    sent: Vec<PathBuf>,
}

/// A task that the cluster has accepted.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Submitted {
    /// The ids of the task and its jobs.
    pub reply: SubmitReply,
    /// Number of input files.
    pub files: u64,
    /// Size of all input files.
    pub bytes: u64,
    /// Datasets that Rucio must copy before the jobs can start, each with the site that it goes to.
    pub transfers: Vec<(Location, String)>,
}

impl Submitted {
    /// The task's id.
    pub fn id(&self) -> u64 {
        self.reply.task_id
    }
}

impl FileTask {
    /// A task with these settings. If it gets files, its body must be a [`Command`].
    pub fn new(spec: TaskSpec) -> Self {
        let (plan, rule) = (Plan::default(), SplitRule::default());
        FileTask { spec, plan, array: None, inputs: Vec::new(), rule, output: None, sent: Vec::new() }
    }

    /// A task that runs a command in a queue or pool, with the defaults of `moso submit`.
    pub fn command(queue: impl Into<String>, command: Command) -> Self {
        let name = command.argv.first().and_then(|program| program.rsplit('/').next()).unwrap_or_default().to_owned();
        let (body_type, body) = (Command::BODY_TYPE.into(), command.encode());
        FileTask::new(TaskSpec {
            name,
            queue: queue.into(),
            priority: PRIORITY,
            body_type,
            body,
            ..TaskSpec::default()
        })
    }

    /// Adds input files, named as for [`find`].
    pub fn input(self, word: impl Into<String>) -> Self {
        self.inputs([word])
    }

    /// Like [`input`](Self::input), for several words.
    pub fn inputs(mut self, words: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.inputs.extend(words.into_iter().map(Into::into));
        self
    }

    /// Sets how much each job reads. Default: one file.
    pub fn split(mut self, rule: SplitRule) -> Self {
        self.rule = rule;
        self
    }

    /// Sets the number of jobs of a task without input files. Default 1.
    pub fn array(mut self, jobs: u32) -> Self {
        self.array = Some(jobs);
        self
    }

    /// Sets where the jobs write, as [`Target::parse`] reads it. An output appears there once its job has succeeded.
    pub fn output(mut self, location: impl Into<String>) -> Self {
        self.output = Some(location.into());
        self
    }

    /// Gives each job a copy of a file or folder. The job then runs in a folder of its own.
    pub fn send(mut self, path: impl Into<PathBuf>) -> Self {
        self.sent.push(path.into());
        self
    }

    /// Sets when the jobs may run, and what follows when some fail.
    pub fn plan(mut self, plan: Plan) -> Self {
        self.plan = plan;
        self
    }

    /// Finds the files, stores their manifest in the cluster, and submits the task.
    ///
    /// # Errors
    /// [`Error::Refused`] if there are no input files, if no queue sees them, if two jobs would write the same file, if
    /// an output would replace an input or a folder, or if a file's name could run as a part of the command.
    pub async fn submit(mut self, client: &Client) -> Result<Submitted> {
        let has_manifest = !self.inputs.is_empty() || self.output.is_some();
        let (mut submitted, mut count) = (Submitted::default(), self.array.unwrap_or(1));
        // With TLS, the cluster knows the caller.
        if self.spec.owner.is_empty() && client.options().tls.is_none() {
            self.spec.owner.clone_from(&client.options().author);
        }
        let (mut staged, mut dataset) = (StagedCommand::default(), None);
        if has_manifest || !self.sent.is_empty() {
            staged.command = self.checked_command()?;
            let paths = std::mem::take(&mut self.sent);
            let bundle = blocking(move || (!paths.is_empty()).then(|| bundle::pack(&paths)).transpose()).await?;
            if has_manifest {
                let (jobs, target) = self.prepare(client, &staged.command, &mut submitted).await?;
                let words = self.inputs.iter().map(|word| absolute(word)).collect::<Result<Vec<_>>>()?;
                let source = (!words.is_empty()).then_some(Source { words, rule: self.rule });
                count = jobs.count;
                dataset = target.clone().map(|target| target.folder).filter(storage::must_be_closed);
                staged.manifest = Some(client.put_file(manifest::write(&jobs, target, source)).await?.name);
            }
            if let Some(bundle) = bundle {
                staged.bundle = Some(client.put_file(bundle).await?.name);
            }
            (self.spec.body_type, self.spec.body) = (StagedCommand::BODY_TYPE.into(), staged.encode());
        }
        for (dataset, site) in &submitted.transfers {
            self.plan.after.push(client.submit(bringing(&self.spec, dataset, site)).await?.task_id);
        }
        submitted.reply = client.submit(Submission::new(self.spec.clone()).array(count).plan(self.plan)).await?;
        let id = submitted.id();
        for name in staged.bundle.iter().chain(&staged.manifest) {
            if let Err(error) = client.keep_file(name, id).await {
                tracing::warn!("task {id} has its files for a few days only: {error}");
            }
        }
        if let Some(dataset) = dataset {
            client.submit(closing(&self.spec, &dataset, id)).await?;
        }
        Ok(submitted)
    }

    fn checked_command(&self) -> Result<Command> {
        self.rule.check()?;
        if self.array.is_some() && !self.inputs.is_empty() {
            return Err(Error::Invalid("input files decide the number of jobs: leave out the array's size".into()));
        }
        Command::decode(&self.spec.body).map_err(|error| Error::Invalid(error.to_string()))
    }

    /// Finds and checks the files, sends the task to the queues that reach them, and creates the folder for outputs.
    async fn prepare(
        &mut self,
        client: &Client,
        command: &Command,
        submitted: &mut Submitted,
    ) -> Result<(Arc<Jobs>, Option<Target>)> {
        let target = self.output.as_ref().map(|text| Target::parse(text, !self.inputs.is_empty())).transpose()?;
        let mut jobs = Jobs::without_inputs(self.array.unwrap_or(1));
        if !self.inputs.is_empty() {
            jobs.add(find(&self.inputs).await?, self.rule)?;
        }
        (submitted.files, submitted.bytes) =
            (jobs.inputs.len() as u64, jobs.inputs.iter().map(|input| input.bytes).sum());
        let jobs = Arc::new(jobs);
        check(command, &jobs, 0, target.as_ref()).await?;
        let queues = client.find_objects(QUEUE).await?;
        self.spec.needs.get_or_insert_default().tags.extend(locality::tags(&queues, &jobs.inputs, target.as_ref())?);
        for word in self.inputs.iter().filter(|word| !word.starts_with('@')) {
            if let dataset @ Location::Rucio { .. } = word.parse()?
                && let Some(site) = locality::restrict_to_sites(&mut self.spec.queue, &queues, &dataset).await?
            {
                submitted.transfers.push((dataset, site));
            }
        }
        if let Some(target) = &target {
            storage::prepare(&target.folder).await?;
        }
        Ok((jobs, target))
    }
}

/// Refuses the jobs from `first` on if they would destroy data or run a file's name.
pub(crate) async fn check(command: &Command, jobs: &Arc<Jobs>, first: u32, target: Option<&Target>) -> Result<()> {
    if let Some(target) = target {
        target.check_names(jobs)?;
        overwrite::check_outputs(target, jobs, first).await?;
    }
    placeholders::check(&command.argv, jobs, first, target)
}

/// A task of one job beside the user's, which does something in Rucio with the worker's credentials.
fn helper(task: &TaskSpec, name: String, body: &StagedCommand, retry: Option<RetryPolicy>) -> Submission {
    let (body_type, body) = (StagedCommand::BODY_TYPE.into(), body.encode());
    Submission::new(TaskSpec { name, body, body_type, needs: None, retry, ..task.clone() }).array(1)
}

/// The job that waits until a dataset is at a site.
fn bringing(task: &TaskSpec, dataset: &Location, site: &str) -> Submission {
    let mut body = StagedCommand::default();
    body.brings = Some((dataset.to_string(), site.to_owned()));
    let retry = RetryPolicy {
        max_attempts: ARRIVAL_CHECKS_MAX,
        backoff_initial_ms: 5_000,
        backoff_ceiling_ms: 600_000,
        ..RetryPolicy::default()
    };
    helper(task, format!("bring {dataset} to {site}"), &body, Some(retry))
}

/// The job that closes a dataset once the task that writes it has finished.
fn closing(task: &TaskSpec, dataset: &Location, writer: u64) -> Submission {
    let mut body = StagedCommand::default();
    body.closes = Some(dataset.to_string());
    helper(task, format!("close {dataset}"), &body, None).plan(Plan { after: vec![writer], ..Plan::default() })
}
