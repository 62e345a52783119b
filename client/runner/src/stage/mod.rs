//! Gives a job its files, and publishes its outputs.
//!
//! A job writes beside its output's destination, in a hidden folder of its own attempt. Only a job that has succeeded,
//! and still holds its lease, moves what it wrote there, each file in one step: none is half written, and no late
//! attempt replaces one.

mod access;
mod disk;
mod inputs;
mod kept;
mod outputs;
mod script;
mod shell;
mod streams;

use crate::cache::TaskCache;
use crate::process::account::Umask;
use crate::process::open_files::Reservation;
use crate::rescue;
use crate::sandbox::{Access, View};
use crate::shortage::is_due_to_shortage;
use inputs::Inputs;
pub use kept::store_kept;
use moso_client::{Command, Job, JobOutcome, StagedCommand, StagedKind};
use moso_data::bundle::kept::Listing;
use moso_data::outputs::Outputs;
use moso_data::overwrite::{Writer, remove_folder};
use moso_data::parameters::{self, Row};
use moso_data::placeholders::{self, Values};
use moso_data::storage::Patience;
use moso_data::streams::{DISCARDED, Names};
use moso_data::{Error, Events, Result, Target, bundle};
use moso_proto::pilot::error::{NO_OUTPUT, NOT_RUN, STAGE_IN, STAGE_OUT};
use outputs::Output;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};
pub use streams::Streams;

/// Where jobs write, in the folder of their outputs.
const HIDDEN: &str = ".moso";
/// Maximum number of attempts to create a folder while other jobs delete the empty folder above it.
const CREATIONS_MAX: usize = 100;
/// Pause before a build or a result is sent to the cluster again.
const STORE_AGAIN: Duration = Duration::from_secs(1);
/// Maximum number of names in a note.
const NAMES_MAX: usize = 10;

/// A job's files on this machine. They are deleted when this is dropped, except for the outputs that were published.
pub struct Stage<'a> {
    pub command: Command,
    /// The container in which the command runs.
    pub image: Option<String>,
    /// The command's variables include its submitter's environment.
    pub inherits: bool,
    pub umask: Umask,
    /// The program and options that start the command with its submitter's limits.
    pub launcher: Vec<String>,
    /// What the job's owner should know, however it ends.
    notes: Mutex<Vec<String>>,
    /// What the job can access, if it is isolated.
    pub view: Option<View>,
    cache: &'a TaskCache,
    /// The storage of the job's queue in Rucio.
    site: Option<&'a str>,
    /// The first is the job's own.
    folders: Vec<PathBuf>,
    inputs: Inputs,
    parameters: Row,
    script: script::Source,
    streams: Option<streams::Wanted>,
    outputs: Vec<Output>,
    /// The folder of a build, which is its result.
    built: Option<PathBuf>,
    /// The folder in which the job runs, if that is deleted with it, and what it had at first if the job has no outputs.
    sent: Option<(PathBuf, Listing)>,
}

impl<'a> Stage<'a> {
    /// Prepares a job. `Err`: its outcome, as it cannot run.
    pub async fn new(
        job: &Job,
        mut staged: StagedCommand,
        cache: &'a TaskCache,
        site: Option<&'a str>,
        view: Option<View>,
    ) -> std::result::Result<Self, JobOutcome> {
        moso_data::environment::unpack(&mut staged)
            .map_err(|error| JobOutcome::failed("worker", NOT_RUN, error.to_string()))?;
        let (mut command, image) = (std::mem::take(&mut staged.command), staged.image.take());
        let (inherits, umask) = (staged.inherited.is_some(), Umask::of(staged.account.take()));
        for (name, value) in staged.inherited.take().into_iter().flatten() {
            // A sandbox that lacks the submitter's home directory provides another.
            if name != "HOME" || view.as_ref().is_none_or(|view| view.reaches(Path::new(&value))) {
                command.env.entry(name).or_insert(value);
            }
        }
        if inherits {
            // In the submitter's terminal, Python would show each line at once.
            command.env.entry("PYTHONUNBUFFERED".into()).or_insert_with(|| "1".into());
        }
        let (folders, inputs, parameters, streams, outputs, built, sent) = Default::default();
        let mut stage = Stage {
            command,
            image,
            inherits,
            umask,
            launcher: Vec::new(),
            notes: Mutex::default(),
            view,
            cache,
            site,
            folders,
            inputs,
            parameters,
            script: script::Source::default(),
            streams,
            outputs,
            built,
            sent,
        };
        if staged.bundle.is_none() && !staged.uses_build {
            stage.check_directory(staged.fills_cwd).await?;
        }
        stage.prepare_limits(&staged.limits)?;
        if staged == StagedCommand::default() {
            return Ok(stage);
        }
        let failed = |error: Error| match &error {
            // The job has not run, and an outage of the cluster is not its fault.
            Error::Cluster(cause) if cause.is_retryable() => {
                JobOutcome::released().error("worker", STAGE_IN, reason(&error))
            }
            // An input is being remade, perhaps by a job that needs this slot. Each return makes the wait longer.
            Error::Cluster(cause) if staged.reads_outputs && cause.code() == Some(moso_client::Code::WrongState) => {
                JobOutcome::retry_after(Duration::from_secs(job.attempt.into()).min(inputs::REMADE_WAIT_MAX))
            }
            // The message of a failed unpacking leaves out its cause.
            Error::Io { error: cause, .. }
                if matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
            {
                JobOutcome::not_started(format!("no space left: {error}"))
            }
            _ if is_due_to_shortage(&error) => JobOutcome::not_started(error.to_string()),
            _ => JobOutcome::failed("worker", STAGE_IN, reason(&error)),
        };
        let refused = |error: Error| match error {
            Error::Refused(text) => JobOutcome::failed("worker", NOT_RUN, text).no_retry(),
            error => failed(error),
        };
        let has_files = staged.manifest.is_some() || staged.reads_outputs;
        if has_files || staged.bundle.is_some() || staged.kind() == StagedKind::Build || staged.uses_build {
            Box::pin(stage.stage_in(job, &staged)).await.map_err(failed)?;
        }
        // Checked again later. A job whose result could not be kept need not run.
        Box::pin(outputs::check_before(&stage.outputs, &stage.inputs.files)).await.map_err(refused)?;
        let numbers = stage.numbers(job, &staged).await.map_err(failed)?;
        if has_files || staged.fills || !numbers.is_empty() {
            stage.fill(job, &numbers).map_err(refused)?;
        }
        if let Some(cwd) = stage.command.cwd.as_mut().filter(|_| staged.fills_cwd) {
            let mut values = Values::default();
            (values.inputs, values.parameters, values.index) = (&stage.inputs.files, &stage.parameters, job.index);
            *cwd = values.fill_directory(cwd).map_err(refused)?;
        }
        stage.prepare_script(job, &staged).await.map_err(refused)?;
        Ok(stage)
    }

    pub fn notes(&self) -> MutexGuard<'_, Vec<String>> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The job's number as its owner knows it.
    pub fn index(&self, job: &Job) -> String {
        parameters::value(&self.parameters, "index").map_or_else(|| job.index.to_string(), str::to_owned)
    }

    /// Creates the files for what the job prints. `None`: it has none. `Err`: its outcome, as it cannot run.
    pub async fn streams(&self, job: &Job) -> std::result::Result<Option<Streams>, JobOutcome> {
        let Some(wanted) = self.streams.clone() else { return Ok(None) };
        let (own, umask) = (job.clone(), self.umask);
        blocking(move || umask.around(|| Streams::create(wanted, &own))).await.map(Some).map_err(|error| match error {
            _ if job.stop().is_some() => JobOutcome::cancelled(),
            Error::Refused(text) => JobOutcome::failed("worker", NOT_RUN, text).no_retry(),
            error if is_due_to_shortage(&error) => JobOutcome::not_started(error.to_string()),
            error => JobOutcome::failed("worker", NOT_RUN, error.to_string()),
        })
    }

    pub fn reserve_descriptors(&self) -> std::result::Result<Reservation, String> {
        let streams = self.streams.iter().flat_map(|wanted| &wanted.paths).flatten().count();
        Reservation::new(streams, !self.outputs.is_empty())
    }

    /// The folders in which the job writes its outputs.
    pub fn output_folders(&self) -> impl Iterator<Item = &Path> {
        self.outputs.iter().filter_map(|output| output.written.parent())
    }

    /// The folders in which the job reads and writes. An input that is a link needs the folder of its file too.
    pub fn folders_used(&self) -> BTreeSet<PathBuf> {
        let inputs = self.inputs.files.iter().map(|input| Path::new(&input.path)).filter(|path| path.is_absolute());
        let inputs = inputs.flat_map(|path| [Some(path.to_owned()), path.canonicalize().ok()]).flatten();
        inputs.filter_map(|file| Some(file.parent()?.to_owned())).chain(self.folders.iter().cloned()).collect()
    }

    /// Awaits the job's process. Also returns the most that it has kept in its own folder and in `scratch`, KiB.
    pub async fn measure<T>(&self, scratch: Option<&Path>, process: impl Future<Output = T>) -> (T, u64) {
        disk::peak_during(self.folders.first().map(PathBuf::as_path), scratch, process).await
    }

    /// Puts the job's seed and events into its environment, and returns them by their placeholders.
    async fn numbers(&mut self, job: &Job, staged: &StagedCommand) -> Result<Vec<(&'static str, u64)>> {
        let index = self.index(job).parse().unwrap_or(u64::from(job.index));
        let mut numbers = Vec::from_iter(staged.seed.map(|seed| ("seed", "MOSO_SEED", seed.wrapping_add(index))));
        if let Some((total, per_job)) = staged.events {
            let events = match staged.manifest.as_ref().filter(|_| total == 0) {
                Some(name) => self.cache.manifest(name).await?.events(job.index).await?,
                None => Events::of_job(total, per_job, job.index),
            };
            let events = events.ok_or_else(|| {
                Error::Damaged(format!("cannot find the event range of job {} in the task", job.index))
            })?;
            numbers.push(("events", "MOSO_EVENTS", events.count));
            numbers.push(("skip", "MOSO_SKIP_EVENTS", events.skip));
            numbers.push(("first", "MOSO_FIRST_EVENT", events.first));
        }
        self.command.env.extend(numbers.iter().map(|(_, variable, number)| ((*variable).into(), number.to_string())));
        Ok(numbers.into_iter().map(|(word, _, number)| (word, number)).collect())
    }

    /// Puts the numbers and the names of the files into the command and its environment.
    fn fill(&mut self, job: &Job, numbers: &[(&str, u64)]) -> Result<()> {
        let (mut output, mut extra) = (None, Vec::new());
        for Output { label, written, .. } in &self.outputs {
            let variable = label.as_deref().map_or_else(|| "MOSO_OUTPUT".into(), placeholders::extra_variable);
            self.command.env.insert(variable, text(written)?);
            match label {
                Some(label) => extra.push((label.as_str(), text(written)?)),
                None => output = Some(text(written)?),
            }
        }
        let mut values = Values::default();
        (values.inputs, values.output, values.extra) = (&self.inputs.files, output.as_deref(), &extra);
        (values.numbers, values.parameters, values.index) = (numbers, &self.parameters, job.index);
        let variables = (0..)
            .zip(&self.parameters)
            .map(|(at, (_, value))| (parameters::variable(&self.parameters, at), value.clone()));
        self.command.env.extend(variables);
        self.command.argv = values.fill(&self.command.argv)?;
        self.folders.first().map_or(Ok(()), |own| placeholders::move_long_scripts(&mut self.command.argv, own))
    }

    async fn stage_in(&mut self, job: &Job, staged: &StagedCommand) -> Result<()> {
        let parent = self.cache.folder().await?;
        let own = parent.join(attempt_name(job, parent));
        self.create_temporary(&own)?;
        self.view.iter_mut().try_for_each(|view| view.add(&own, Access::Write)).map_err(Error::Refused)?;
        self.unpack(job, staged, &own).await?;
        let mut targets: Vec<_> = Target::of_merge(staged)?.into_iter().map(|target| (None, target)).collect();
        let (mut inputs, mut streams, mut origin) = (Vec::new(), None, None);
        if let Some(name) = &staged.manifest {
            let manifest = self.cache.manifest(name).await?;
            targets.extend(manifest.output().map(|target| (None, target.clone())));
            targets.extend(manifest.extra_outputs().map(|(label, target)| (Some(label.to_owned()), target.clone())));
            (inputs, self.parameters) = (manifest.job(job.index).await?, manifest.parameters(job.index).await?);
            origin = manifest.origin(job.index).await?;
            streams = Some(manifest.streams().clone()).filter(|streams| !streams.is_empty());
        }
        self.inputs = Inputs::listed(inputs, staged.digest.is_some());
        (self.inputs.source.origin, self.inputs.source.offset) = origin.unzip();
        // Otherwise the job itself may have damaged the file, or other jobs may have read parts of its previous version.
        if job.attempt == 1 && staged.events.is_none() && staged.digest.is_some() {
            self.inputs.accept_changes();
        }
        if staged.reads_outputs {
            self.inputs = Inputs::written(Outputs::read_by(&self.cache.client, job.id).await?);
        }
        if let Some(streams) = streams {
            self.name_streams(job, staged, &streams)?;
        }
        for (label, target) in targets {
            let name = target.name_with(job.index, &self.inputs.files, &self.parameters);
            // The inputs of a follower are not all known at its submission, when the names of outputs are checked.
            let may_collide = staged.reads_outputs && staged.kind() == StagedKind::Work && !target.tells_inputs_apart();
            let input = self.inputs.files.first().filter(|_| may_collide).map_or("", |input| &input.path);
            let writer = Writer::of(staged).job(&[&name, input]).making(job.task, &target.name, &self.inputs.files);
            if let Some(folder) = target.local_folder() {
                [&*name, HIDDEN].iter().try_for_each(|entry| self.check_writable(&folder.join(entry)))?;
            }
            let written = self.prepare_output(&target, &own)?.join(&name);
            self.check_writable(&written)?;
            self.outputs.push(Output {
                label,
                written,
                folder: target.folder,
                writer: writer.named(&name),
                name,
                is_beside: false,
                beside: Vec::new(),
            });
        }
        if self.outputs.is_empty()
            && let Some((directory, before)) = &mut self.sent
        {
            let directory = directory.clone();
            *before = blocking(move || Listing::of(&directory)).await?;
        }
        if !self.inputs.files.is_empty() {
            self.check_inputs_are_readable().await?;
            let list = self.inputs.fetch(&own, self.site, &patience(job, inputs::OUTAGE_MAX)).await?;
            // A file from Rucio may now be a link to a mounted replica.
            self.check_inputs_are_readable().await?;
            self.command.env.insert("MOSO_INPUTS".into(), text(&list)?);
        }
        // Only now is it known that no earlier attempt has moved an input there.
        for hidden in self.folders.iter().skip(1).filter_map(|folder| folder.parent()).filter(|_| job.attempt > 1) {
            remove_older(hidden, job);
        }
        Ok(())
    }

    fn name_streams(&mut self, job: &Job, staged: &StagedCommand, streams: &moso_data::streams::Streams) -> Result<()> {
        let mut names = Names::default();
        (names.index, names.ids) = (job.index, (job.task, job.id, job.attempt));
        (names.inputs, names.parameters) = (&self.inputs.files, &self.parameters);
        let (paths, inputs, writer) = (streams.paths(names)?, self.inputs.files.clone(), Writer::of(staged));
        paths
            .iter()
            .flatten()
            .filter(|path| *path != Path::new(DISCARDED))
            .try_for_each(|path| self.check_writable(path))?;
        // The names of a follower could not be checked at its submission.
        let input = inputs.first().filter(|_| staged.reads_outputs).map(|input| input.path.clone()).unwrap_or_default();
        self.streams = Some(streams::Wanted { paths, inputs, writer, input });
        Ok(())
    }

    /// Call this if the job's process has run, but has not succeeded. Says which folders are kept, and why.
    pub fn rescue(&self) -> Option<String> {
        let (gone, kept) = rescue::keep(&self.folders).pop()?;
        note(&format!("the input {} is gone, so the files that the job wrote were kept", gone.display()), kept)
    }

    /// Lets the job run in a copy of the files that were sent along, or of what the build has made of them.
    async fn unpack(&mut self, job: &Job, staged: &StagedCommand, own: &Path) -> Result<()> {
        let is_build = staged.kind() == StagedKind::Build;
        let archive = match &staged.bundle {
            _ if staged.uses_build => Some(self.cache.build(job.task).await?),
            // Files that are sent again are named only in the body of the work, since a merge may have no job yet.
            Some(own) if matches!(staged.kind(), StagedKind::Merge { .. }) => {
                let work = self.cache.client.inputs(job.id).await?;
                let name = StagedCommand::decode(&work.body_type, &work.body).ok().and_then(|work| work.bundle);
                Some(self.cache.bundle(name.as_ref().unwrap_or(own)).await?)
            }
            Some(name) => Some(self.cache.bundle(name).await?),
            None if is_build => None,
            None => return Ok(()),
        };
        let files = create(own.join("files"))?;
        self.command.cwd = Some(text(&files)?);
        self.built = is_build.then(|| files.clone());
        self.sent = (!is_build).then(|| (files.clone(), Listing::default()));
        blocking(move || archive.map_or(Ok(()), |archive| bundle::unpack(&archive, &files))).await?;
        Ok(())
    }

    /// Returns the folder in which the job writes.
    fn prepare_output(&mut self, target: &Target, own: &Path) -> Result<PathBuf> {
        match target.local_folder() {
            // Outputs for different servers may have the same name.
            None => create(own.join(format!("out/{}", self.outputs.len()))),
            Some(folder) if !folder.is_dir() => {
                let text = format!("the output directory {} does not exist", target.folder);
                Err(Error::Refused(text + ": its file system may not be mounted on this machine"))
            }
            Some(folder) => {
                let folder = folder.join(HIDDEN).join(own.file_name().unwrap_or_default());
                self.create_temporary(&folder).map(|()| folder)
            }
        }
    }

    /// Creates a folder that is deleted with the stage, or by the guard if the worker is killed.
    fn create_temporary(&mut self, folder: &Path) -> Result<()> {
        let is_missing =
            |made: &io::Result<()>| made.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        let create = || self.umask.around(|| fs::create_dir_all(folder));
        let made = (1..CREATIONS_MAX).map(|_| create()).find(|made| !is_missing(made));
        made.unwrap_or_else(create).map_err(|error| cannot("create", folder, error))?;
        self.cache.guard.add_folder(folder);
        self.folders.push(folder.to_owned());
        Ok(())
    }

    /// Moves the outputs of a job that has succeeded to their destinations, or stores the folder of a build. Returns
    /// what was published. `Err`: the job's outcome, as that is impossible. `private`: the working directory that a
    /// sandbox has given it.
    pub async fn publish(
        &self,
        job: &Job,
        scratch: Option<&Path>,
        private: Option<&Path>,
    ) -> std::result::Result<Outputs, JobOutcome> {
        let keeps_files = self.has_files_to_keep(private);
        if self.folders.is_empty() && !keeps_files {
            return Ok(Outputs::default());
        }
        outputs::check_written(&self.outputs).map_err(|text| JobOutcome::failed("worker", NO_OUTPUT, text))?;
        if !self.outputs.is_empty() {
            self.inputs
                .check_unchanged()
                .await
                .map_err(|error| JobOutcome::failed("worker", STAGE_IN, reason(&error)))?;
        }
        let published = async {
            if let Some(folder) = &self.built {
                self.store_build(folder.clone(), job).await?;
            }
            if keeps_files {
                return self.keep_files(job, private).await;
            }
            let temporary = Vec::from_iter(self.folders.iter().cloned().chain(scratch.map(Path::to_owned)));
            let (files, dropped) =
                outputs::publish(&self.outputs, &self.inputs.files, &temporary, job, self.site, self.umask).await?;
            let mut published = Outputs::new(files, self.inputs.source);
            published.notes.extend(note("hidden and special files beside the output were not kept", dropped));
            Ok(published)
        };
        Box::pin(published).await.map_err(|error: Error| {
            let failure = JobOutcome::failed("worker", STAGE_OUT, reason(&error));
            // Another attempt would be refused for the same reason.
            if matches!(error, Error::Refused(_)) { failure.no_retry() } else { failure }
        })
    }

    async fn store_build(&self, folder: PathBuf, job: &Job) -> Result<()> {
        let attempt = job.attempt;
        let archive = blocking(move || bundle::pack_build(&folder, attempt)).await?;
        loop {
            job.confirmed().await;
            match self.cache.client.put_job_file(job.id, attempt, archive.clone()).await {
                // The work is done, so an outage of the cluster is waited out.
                Err(error) if error.is_retryable() => {
                    job.set_waits(Some(&format!("cannot store the build: {error}")));
                    tokio::time::sleep(STORE_AGAIN).await;
                }
                stored => return Ok(stored.map(drop)?),
            }
        }
    }
}

impl Drop for Stage<'_> {
    fn drop(&mut self) {
        for folder in &self.folders {
            if let Err(error) = remove_folder(folder)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!("cannot delete {}: {error}", folder.display());
            }
            self.cache.guard.remove_folder(folder);
            if let Some(hidden) = folder.parent().filter(|parent| parent.ends_with(HIDDEN)) {
                // This fails as long as other jobs write there.
                let _ = fs::remove_dir(hidden);
            }
        }
    }
}

/// Waits out outages, and shows them to the job's owner.
pub fn patience(job: &Job, limit: Duration) -> Patience {
    let job = job.clone();
    Patience::new(limit).on_wait(move |why| job.set_waits(why))
}

/// Says whether a server has refused, so that waiting would not have helped.
fn reason(error: &Error) -> String {
    match error {
        Error::Storage { .. } if !error.is_temporary() => format!("refused: {error}"),
        error => error.to_string(),
    }
}

fn note(what: &str, paths: impl IntoIterator<Item = PathBuf>) -> Option<String> {
    let mut paths = paths.into_iter();
    let names: Vec<String> = paths.by_ref().take(NAMES_MAX).map(|path| format!("{path:?}")).collect();
    let more = Some(paths.count()).filter(|more| *more > 0).map(|more| format!(" and {more} more")).unwrap_or_default();
    (!names.is_empty()).then(|| format!("{what}: {}{more}", names.join(", ")))
}

/// The name of an attempt's directories, which ends with the random part of the worker's own. A restored cluster repeats
/// attempt numbers, and a worker of the old cluster may still be writing.
fn attempt_name(job: &Job, worker_directory: &Path) -> String {
    let worker = worker_directory.to_string_lossy();
    format!("{}.{}-{}", job.id, job.attempt, worker.rsplit('-').next().unwrap_or_default())
}

/// Deletes what earlier attempts have left, whose workers are lost.
fn remove_older(hidden: &Path, job: &Job) {
    let prefix = format!("{}.", job.id);
    for entry in fs::read_dir(hidden).into_iter().flatten().flatten() {
        let attempt = entry
            .file_name()
            .to_str()
            .and_then(|name| name.strip_prefix(&prefix)?.split('-').next()?.parse::<u32>().ok());
        if attempt.is_some_and(|attempt| attempt < job.attempt) {
            let _ = remove_folder(&entry.path());
        }
    }
}

fn create(folder: PathBuf) -> Result<PathBuf> {
    fs::create_dir_all(&folder).map_err(|error| cannot("create", &folder, error)).map(|()| folder)
}

fn text(path: &Path) -> Result<String> {
    path.to_str().map(str::to_owned).ok_or_else(|| Error::Refused(format!("the path {path:?} is not UTF-8")))
}

fn cannot(verb: &str, path: &Path, error: io::Error) -> Error {
    Error::io(format!("cannot {verb} {}", path.display()), error)
}

pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| Error::io("a file operation was interrupted", error.into()))?
}
