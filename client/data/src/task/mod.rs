//! Submits a task with the files that it sends along, reads and writes.

mod identity;
mod key;
mod periodic;
mod prepare;

use crate::error::{Error, Result};
use crate::location::Location;
use crate::parameters::Parameters;
use crate::split::SplitRule;
use crate::steps::{self, Merge};
use crate::{chain, storage, submission};
use moso_client::v1::{self, Needs, Plan, RetryPolicy, StepSpec, Steps, SubmitReply, TaskSpec};
use moso_client::{Client, Command, StagedCommand, StagedKind, Submission};
use moso_proto::Requirement;
use prepare::Files;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// The priority that `moso submit` gives by default.
const PRIORITY: i32 = 1_000;

/// A task whose jobs run a command over files. See the [crate's example](crate).
///
/// In the command, `{inputs}` stands for the files of a job, `{input}` for the first, `{name}` and `{stem}` for its
/// name with and without the extension, `{output}` for the file to write, and `{index}` for the job's number.
/// `{{index}}` stands for the text `{index}`.
#[derive(Clone, Debug)]
#[must_use = "nothing happens until the task is submitted"]
pub struct FileTask {
    spec: TaskSpec,
    plan: Plan,
    array: Option<u32>,
    parameters: Option<Parameters>,
    inputs: Vec<String>,
    rule: SplitRule,
    /// Of a task without input files.
    events: Option<u64>,
    seed: Option<u64>,
    watch: Option<Duration>,
    output: Option<String>,
    /// Labels and locations.
    extra_outputs: Vec<(String, String)>,
    stdout: Option<String>,
    stderr: Option<String>,
    sent: Vec<PathBuf>,
    image: Option<String>,
    is_here: bool,
    copies_script: bool,
    is_periodic: bool,
    passes_limits: bool,
    build: Option<Command>,
    merge: Option<Merge>,
    key: Option<String>,
    notify: Vec<String>,
    overwrites: bool,
}

/// A task that the cluster has accepted.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Submitted {
    /// The ids of the task and its work jobs. If the task's key was known, `repeated` is set, and no files are counted.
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
        FileTask {
            spec,
            plan: Plan::default(),
            array: None,
            parameters: None,
            inputs: Vec::new(),
            rule: SplitRule::default(),
            events: None,
            seed: None,
            watch: None,
            output: None,
            extra_outputs: Vec::new(),
            stdout: None,
            stderr: None,
            sent: Vec::new(),
            image: None,
            is_here: false,
            copies_script: false,
            is_periodic: false,
            passes_limits: false,
            build: None,
            merge: None,
            key: None,
            notify: Vec::new(),
            overwrites: false,
        }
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

    /// Adds input files, named as for [`find`](crate::find). `task:17` is the same as [`follow`](Self::follow).
    pub fn input(self, word: impl Into<String>) -> Self {
        self.inputs([word])
    }

    /// Like [`input`](Self::input), for several words.
    pub fn inputs(mut self, words: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.inputs.extend(words.into_iter().map(Into::into));
        self
    }

    /// Reads the outputs of another task's last step, and nothing else. The cluster adds jobs as they come, and the
    /// task ends after the other. It waits for one that has failed, unless its plan names that with `after_any`.
    pub fn follow(self, task: u64) -> Self {
        self.input(format!("{}{task}", chain::TASK))
    }

    /// Has a job look for new input files this often, until [`Extension::unwatch`](crate::Extension::unwatch). A file in
    /// a folder is taken once it has not changed for that long. A merge waits until the watch has ended.
    pub fn watch(mut self, every: Duration) -> Self {
        self.watch = Some(every);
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

    /// Makes a job for each row, in a task without input files.
    pub fn parameters(mut self, parameters: Parameters) -> Self {
        self.parameters = Some(parameters);
        self
    }

    /// Splits this many events over the jobs of a task without input files. In the command, `{events}`, `{skip}` and
    /// `{first}` then stand for a job's [`Events`](crate::Events), as they do with [`SplitRule::events`].
    pub fn events(mut self, total: u64, per_job: u64) -> Self {
        (self.events, self.rule.events) = (Some(total), per_job);
        self
    }

    /// Gives each job a number of its own, from this one on, for which `{seed}` stands. Every attempt has the same.
    pub fn seed(mut self, first: u64) -> Self {
        self.seed = Some(first);
        self
    }

    /// Sets where the jobs write, as [`Target::parse`](crate::Target::parse) reads it. An output appears there once its
    /// job has succeeded.
    pub fn output(mut self, location: impl Into<String>) -> Self {
        self.output = Some(location.into());
        self
    }

    /// Adds a further output of each job, for which `{output.LABEL}` stands in the command. The label has small
    /// letters, digits and `_`. A job succeeds only with all its outputs; a merge or a follower reads only the first.
    pub fn extra_output(mut self, label: impl Into<String>, location: impl Into<String>) -> Self {
        self.extra_outputs.push((label.into(), location.into()));
        self
    }

    /// Has each job write its standard output to a file, as [`streams`](crate::streams) describes. The path may have
    /// `{index}`, `{name}`, `{stem}`, `{task}`, `{job}`, `{attempt}` and parameters, or be a folder that ends with `/`.
    pub fn stdout(mut self, path: impl Into<String>) -> Self {
        self.stdout = Some(path.into());
        self
    }

    /// Like [`stdout`](Self::stdout), for the standard error. Both may have the same path.
    pub fn stderr(mut self, path: impl Into<String>) -> Self {
        self.stderr = Some(path.into());
        self
    }

    /// Lets outputs replace any file but an input. Once the task has succeeded, the outputs of earlier tasks that would
    /// count its inputs twice are deleted. Otherwise outputs replace only what the very same submission has written.
    pub fn overwrite(mut self, overwrites: bool) -> Self {
        self.overwrites = overwrites;
        self
    }

    /// Gives each job a copy of a file or folder. The job then runs in a folder of its own.
    pub fn send(mut self, path: impl Into<PathBuf>) -> Self {
        self.sent.push(path.into());
        self
    }

    /// Runs the jobs, and the build and merge, in a container, on workers that have Apptainer. `image`: a file or folder
    /// that the workers see or that is [sent](Self::send), or an address such as `docker://debian:13`.
    pub fn image(mut self, image: impl Into<String>) -> Self {
        self.image = Some(image.into());
        self
    }

    /// Runs the jobs, and the build and merge, with this process's [environment](crate::environment). They also run in
    /// its working directory, unless the command has one or files are [sent](Self::send).
    pub fn here(mut self, is_here: bool) -> Self {
        self.is_here = is_here;
        self
    }

    /// Fixes the command's script as it is now even in a [schedule](Self::schedule), and if the jobs run in another
    /// directory. Other tasks always run their script as it was at the submission.
    pub fn copy_script(mut self, copies: bool) -> Self {
        self.copies_script = copies;
        self
    }

    /// Gives the jobs this process's soft limits on the stack, open files, core files and locked memory.
    pub fn pass_limits(mut self, passes: bool) -> Self {
        self.passes_limits = passes;
        self
    }

    /// Sets when the jobs may run, and what follows when some fail.
    pub fn plan(mut self, plan: Plan) -> Self {
        self.plan = plan;
        self
    }

    /// Runs a command once before all other jobs, in the folder with the files that are [sent](Self::send). The other
    /// jobs get a copy of that folder as the command has left it.
    pub fn build(mut self, command: Command) -> Self {
        self.build = Some(command);
        self
    }

    /// Merges the [outputs](Self::output) of the jobs.
    pub fn merge(mut self, merge: Merge) -> Self {
        self.merge = Some(merge);
        self
    }

    /// Makes a repeat harmless: while the cluster remembers a task of the same owner with this key, it is returned.
    /// The submission is refused if that task has another command, script, inputs or outputs.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Has a web hook or a mail address told when the task ends or is paused.
    pub fn notify(mut self, target: impl Into<String>) -> Self {
        self.notify.push(target.into());
        self
    }

    /// Finds the files, stores their manifest in the cluster, and submits the task.
    ///
    /// # Errors
    /// [`Error::Refused`] if there are no input files, if no queue sees them, if an awaited task is still writing them,
    /// if two jobs would write the same file, if an output would replace what it may not, or if a file's name
    /// could run as a part of the command.
    pub async fn submit(mut self, client: &Client) -> Result<Submitted> {
        let parent = self.normalize(client)?;
        let command_digest = if self.key.is_some() { self.command_digest()? } else { 0 };
        // Asked first, because the checks of the files may fail on what the first task has done to them.
        if let Some(key) = &self.key
            && let Some(reply) = submission::with_key(client, &self.spec.owner, key, command_digest).await?
        {
            return Ok(Submitted { reply, ..Submitted::default() });
        }
        let (work, steps, files) = self.assemble(client, parent).await?;
        let reply = client.submit(work.steps(Steps { command_digest, ..steps })).await?;
        let (inputs, transfers) = (&files.jobs.inputs, files.transfers);
        Ok(Submitted {
            reply,
            files: inputs.len() as u64,
            bytes: inputs.iter().map(|input| input.bytes).sum(),
            transfers,
        })
    }

    /// Checks the settings and fills in those that follow from others. Returns the task whose outputs this one reads.
    fn normalize(&mut self, client: &Client) -> Result<Option<u64>> {
        self.check_settings()?;
        if let Some(total) = self.events {
            let jobs = total.div_ceil(self.rule.events);
            let too_many =
                |_| Error::Invalid(format!("too many jobs for one task ({jobs}): increase the events per job"));
            self.array = Some(u32::try_from(jobs).map_err(too_many)?);
        }
        let parent = chain::parent(&self.inputs, self.rule)?;
        // With TLS, the cluster knows the caller.
        if self.spec.owner.is_empty() && client.options().tls.is_none() {
            self.spec.owner.clone_from(&client.options().author);
        }
        Ok(parent)
    }

    /// Stores the task's files, starts the transfers that it must wait for, and builds its submission.
    async fn assemble(mut self, client: &Client, parent: Option<u64>) -> Result<(Submission, Steps, Files)> {
        let (mut task, mut files) = (Steps::default(), Files::default());
        let mut array = self.array.unwrap_or(1);
        if let Some(mut body) = self.staged(parent)? {
            files = self.store(client, &mut body, parent).await?;
            task = self.with_steps(&body, &files);
            array = if self.has_manifest() { files.jobs.count } else { array };
            (self.spec.body_type, self.spec.body) = (StagedCommand::BODY_TYPE.into(), body.encode());
            self.spec.needs = self.needs(&files.tags);
            let copies = self.watch.is_some() || files.jobs.inputs.iter().any(|input| !input.is_path());
            // What the owner has asked for includes the input.
            if copies && self.spec.needs.iter().all(|needs| needs.disk_mib == 0) {
                self.plan.inputs = Some(v1::InputSizes::of(|| files.jobs.copied(0)));
            }
        }
        for (dataset, site) in &files.transfers {
            self.plan.after.push(client.submit(bringing(&self.spec, dataset, site)).await?.task_id);
        }
        task.parent = parent.map(|task_id| {
            let any_end = self.plan.after_any && self.plan.after.contains(&task_id);
            v1::Parent { task_id, jobs_per_job: self.rule.files, any_end }
        });
        let work = Submission::new(self.spec.clone()).array(array).plan(self.plan);
        (task.key, task.notify) = (self.key.unwrap_or_default(), self.notify);
        Ok((work, task, files))
    }

    fn has_manifest(&self) -> bool {
        !self.inputs.is_empty()
            || self.parameters.is_some()
            || [&self.output, &self.stdout, &self.stderr].into_iter().any(Option::is_some)
    }

    fn check_settings(&self) -> Result<()> {
        self.rule.check()?;
        let row = self.example_row();
        for (word, is_given) in [("output", self.output.is_some()), ("seed", self.seed.is_some())] {
            if is_given && crate::parameters::value(&row, word).is_some() {
                return Err(Error::Invalid(format!("both a column and --{word} define {{{word}}}: rename the column")));
            }
        }
        self.parameters.iter().filter(|_| self.seed.is_some()).try_for_each(Parameters::check_numbers)?;
        for command in self.build.iter().chain(self.merge.iter().map(|merge| &merge.command)) {
            steps::checked(command.clone())?;
        }
        let why = if self.array.is_some() && !self.inputs.is_empty() {
            "input files determine the number of jobs: omit the array size"
        } else if self.parameters.is_some()
            && (self.array.is_some() || self.events.is_some() || !self.inputs.is_empty())
        {
            "parameters determine the number of jobs: omit input files, events and the array size"
        } else if self.parameters.as_ref().is_some_and(Parameters::is_empty) {
            "the parameter table has no rows, so the task would have no jobs"
        } else if self.events.is_some() && (self.array.is_some() || !self.inputs.is_empty()) {
            "a total number of events cannot be combined with input files or an array size"
        } else if self.events == Some(0) || self.events.is_some() && self.rule.events == 0 {
            "the total number of events and the events per job must both be at least 1"
        } else if self.rule.events > 0 && self.events.is_none() && self.inputs.is_empty() {
            "splitting by events requires input files or a total number of events"
        } else if self.watch.is_some() && self.inputs.iter().all(|word| word.starts_with(chain::TASK)) {
            "only files can be watched; the outputs of another task are read automatically as they are written"
        } else if self.merge.is_some() && self.output.is_none() {
            "cannot merge, because the jobs have no outputs: specify an output location"
        } else if !self.extra_outputs.is_empty() && self.output.is_none() {
            "extra outputs require a main output: specify its location"
        } else if self.copies_script && !self.sent.is_empty() {
            "files that are sent are copies already: send the script too, instead of copying it"
        } else if self.key.as_ref().is_some_and(String::is_empty) {
            "the task's key is empty: specify a value or omit the key"
        } else {
            return Ok(());
        };
        Err(Error::Invalid(why.into()))
    }

    /// The files and the other steps of this work.
    fn with_steps(&self, work: &StagedCommand, files: &Files) -> Steps {
        let step = |body: StagedCommand, tags| StepSpec {
            body_type: StagedCommand::BODY_TYPE.into(),
            body: body.encode(),
            needs: self.needs(tags),
            retry: self.spec.retry,
            label: self.spec.label.clone(),
            rules: self.plan.rules.clone(),
        };
        let (no_tags, merge) = (BTreeSet::new(), self.merge.as_ref().zip(files.targets.merged.as_ref()));
        let datasets = files.targets.folders().filter(|folder| storage::must_be_closed(folder));
        let mut tags = self.needs(&files.tags).unwrap_or_default().tags;
        tags.retain(|tag| matches!(Requirement::of_tag(tag), Requirement::Tag(_) | Requirement::Python(_)));
        let every_s = |every: Duration| u32::try_from(every.as_secs()).unwrap_or(u32::MAX);
        let datasets: BTreeSet<String> = datasets.map(Location::to_string).collect();
        Steps {
            close_leaves_open: datasets.is_empty() && !files.replaced.is_empty(),
            watch: self
                .watch
                .map(|every| v1::Watch { step: Some(steps::watching(tags, every_s(every))), every_s: every_s(every) }),
            close: steps::closing(&Vec::from_iter(datasets), &files.replaced, &files.replaced_tags),
            near: files.near.clone(),
            files: work.manifest.iter().chain(&work.bundle).cloned().collect(),
            build: self.build.as_ref().map(|command| step(steps::build_body(work, command), &no_tags)),
            merge: merge.map(|(merge, merged)| v1::Merge {
                step: Some(step(steps::merge_body(work, &merge.command, merged), &files.merge_tags)),
                jobs_per_job: merged.jobs_per_job,
                partial: false,
            }),
            ..Steps::default()
        }
    }

    /// What the user has asked for, with these tags too.
    fn needs(&self, tags: &BTreeSet<String>) -> Option<Needs> {
        let mut needs = self.spec.needs.clone().unwrap_or_default();
        needs.tags.extend(tags.iter().cloned().chain(self.image.as_ref().map(|_| Requirement::Containers.tag())));
        Some(needs)
    }
}

/// A task of one job, which waits until a dataset is at a site. It uses the worker's credentials for Rucio.
fn bringing(task: &TaskSpec, dataset: &Location, site: &str) -> Submission {
    let body = StagedCommand::default().with_kind(StagedKind::Transfer { dataset: &dataset.to_string(), site });
    let retry = RetryPolicy {
        max_attempts: storage::rucio::ARRIVAL_CHECKS_MAX,
        backoff_initial_ms: Some(5_000),
        backoff_ceiling_ms: 600_000,
        ..RetryPolicy::default()
    };
    let (name, body_type, body) =
        (format!("bring {dataset} to {site}"), StagedCommand::BODY_TYPE.into(), body.encode());
    Submission::new(TaskSpec { name, body, body_type, needs: None, retry: Some(retry), ..task.clone() }).array(1)
}
