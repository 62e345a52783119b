//! Gives a job its files, and puts its output in its place.
//!
//! A job writes beside the place of its output, in a hidden folder of its own attempt. Only a job that has succeeded, and still
//! holds its lease, moves its output there, in one step: no file is half written, and no late attempt replaces one.

use super::depot::Depot;
use super::fill::fill;
use super::place::{self, is_remote};
use super::{Input, Order, bundle};
use anyhow::{Context, Result, bail};
use moso_client::{Command, Job, JobOutcome, Stop};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// PanDA pilot's codes for files that could not be read or written. They do not use up an attempt.
pub const ERROR_INPUT: i32 = 1099;
pub const ERROR_OUTPUT: i32 = 1137;
/// PanDA pilot's code for a job that did not write what it should.
const ERROR_NO_OUTPUT: i32 = 1165;
/// How long a job waits for a server of data, and the waits between its attempts.
const PATIENCE: Duration = Duration::from_secs(6 * 3_600);
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Where jobs write, in the folder of their outputs.
const HIDDEN: &str = ".moso";

/// A job's files on this machine. They are deleted when this is dropped, but for the output that was put in its place.
pub struct Stage {
    pub command: Command,
    depot: Arc<Depot>,
    folders: Vec<PathBuf>,
    output: Option<Output>,
}

struct Output {
    /// Where the job writes.
    made: PathBuf,
    place: String,
}

impl Stage {
    /// Prepares a job. `Err`: its outcome, as it cannot run here.
    pub async fn new(job: &Job, order: Order, depot: &Arc<Depot>) -> Result<Stage, JobOutcome> {
        let mut stage =
            Stage { command: order.command.clone(), depot: depot.clone(), folders: Vec::new(), output: None };
        match stage.fill(job, order).await {
            Ok(()) => Ok(stage),
            Err(error) => Err(JobOutcome::failed("worker", ERROR_INPUT, format!("{error:#}"))),
        }
    }

    async fn fill(&mut self, job: &Job, order: Order) -> Result<()> {
        if order.bundle.is_none() && order.list.is_none() {
            return Ok(());
        }
        let own = self.depot.folder().await?.join(format!("{}.{}", job.id, job.attempt));
        self.make(&own)?;
        if let Some(name) = &order.bundle {
            let (archive, files) = (self.depot.bundle(name).await?, own.join("files"));
            fs::create_dir(&files)?;
            self.command.cwd = Some(files.to_str().context("the worker's folder is not UTF-8")?.to_owned());
            on_disk(move || bundle::unpack(&archive, &files)).await?;
        }
        let Some(name) = &order.list else { return Ok(()) };
        let list = self.depot.list(name).await?;
        let mut inputs = list.job(job.index).await?;
        if !inputs.is_empty() {
            for (number, input) in inputs.iter_mut().enumerate().filter(|(_, input)| is_remote(&input.path)) {
                let folder = own.join(format!("in/{number}"));
                fs::create_dir_all(&folder)?;
                let to = folder.join(place::base(&input.path));
                let here = patiently(|| place::fetch(&input.path, &to)).await?;
                input.path = here.to_str().context("the path of an input is not UTF-8")?.to_owned();
            }
            inputs = on_disk(move || inputs.iter().try_for_each(check).map(|()| inputs)).await?;
            let file = own.join("inputs.txt");
            fs::write(&file, inputs.iter().map(|input| format!("{}\n", input.path)).collect::<String>())?;
            self.command.env.insert("MOSO_INPUTS".into(), file.display().to_string());
        }
        if let Some(target) = list.output().filter(|target| is_remote(&target.folder)) {
            let name = target.name(job.index, &inputs);
            let folder = own.join("out");
            fs::create_dir(&folder)?;
            self.set_output(folder.join(&name), target.place(&name));
        } else if let Some(target) = list.output() {
            let name = target.name(job.index, &inputs);
            let place = Path::new(&target.folder);
            if !place.is_dir() {
                bail!("the folder {} for outputs is not there: this machine may lack a file system", target.folder);
            }
            let hidden = place.join(HIDDEN);
            if job.attempt > 1 {
                remove_older(&hidden, job);
            }
            let folder = hidden.join(format!("{}.{}", job.id, job.attempt));
            self.make(&folder)?;
            self.set_output(folder.join(&name), target.place(&name));
        }
        let output = self.output.as_ref().map(|output| output.made.display().to_string());
        fill(&mut self.command, &inputs, output.as_deref(), job.index);
        Ok(())
    }

    fn set_output(&mut self, made: PathBuf, place: String) {
        self.command.env.insert("MOSO_OUTPUT".into(), made.display().to_string());
        self.output = Some(Output { made, place });
    }

    /// Creates a folder that is deleted with the stage, or by the guard if the worker is killed.
    fn make(&mut self, folder: &Path) -> Result<()> {
        // Another job may delete the empty folder above it.
        let made = (0..100).map(|_| fs::create_dir_all(folder)).find(|made| !is_missing(made));
        made.unwrap_or_else(|| fs::create_dir_all(folder))
            .with_context(|| format!("cannot create {}", folder.display()))?;
        self.depot.guard.clean(folder);
        self.folders.push(folder.to_owned());
        Ok(())
    }

    /// Puts the output of a job that has succeeded in its place. Returns the outcome.
    pub async fn finish(mut self, job: &Job, outcome: JobOutcome) -> JobOutcome {
        let Some(Output { made, place }) = self.output.take() else { return outcome };
        if !made.exists() {
            let text = format!("the command succeeded, but did not write {{output}}, {}", made.display());
            return with(outcome, JobOutcome::failed("worker", ERROR_NO_OUTPUT, text));
        }
        let settled = tokio::select! {
            settled = settle(&made, &place, job) => settled,
            _ = job.stopped_at_once() => return JobOutcome::cancelled(),
        };
        match settled {
            Ok(()) => outcome,
            Err(error) => with(outcome, JobOutcome::failed("worker", ERROR_OUTPUT, format!("{error:#}"))),
        }
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        for folder in &self.folders {
            if let Err(error) = fs::remove_dir_all(folder)
                && error.kind() != io::ErrorKind::NotFound
            {
                eprintln!("moso: cannot delete {}: {error}", folder.display());
            }
            self.depot.guard.cleaned(folder);
            if let Some(hidden) = folder.parent().filter(|parent| parent.ends_with(HIDDEN)) {
                // Fails as long as other jobs write there.
                let _ = fs::remove_dir(hidden);
            }
        }
    }
}

/// A failure with what is known of the job.
fn with(known: JobOutcome, failure: JobOutcome) -> JobOutcome {
    let result = known.result();
    let cpu = Duration::from_millis(result.cpu_ms);
    failure.output(result.output.clone()).usage(cpu, result.memory_peak_kib)
}

fn is_missing(made: &io::Result<()>) -> bool {
    made.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

fn check(input: &Input) -> Result<()> {
    let metadata = fs::metadata(&input.path).with_context(|| format!("cannot read the input {}", input.path))?;
    if metadata.len() != input.bytes {
        let (then, now) = (input.bytes, metadata.len());
        bail!("the input {} had {then} bytes when the task was submitted, and has {now}", input.path);
    }
    Ok(())
}

/// Deletes what attempts have left whose workers are lost.
fn remove_older(hidden: &Path, job: &Job) {
    let prefix = format!("{}.", job.id);
    for entry in fs::read_dir(hidden).into_iter().flatten().flatten() {
        let attempt = entry.file_name().to_str().and_then(|name| name.strip_prefix(&prefix)?.parse::<u32>().ok());
        if attempt.is_some_and(|attempt| attempt < job.attempt) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

/// Syncs a file, or all files of a folder.
fn sync(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            sync(&entry?.path())?;
        }
    }
    File::open(path)?.sync_all()
}

/// Puts an output in its place, where an earlier one may be.
async fn settle(made: &Path, place: &str, job: &Job) -> Result<()> {
    if is_remote(place) {
        if made.is_dir() {
            bail!("the command wrote a folder, but {place} can only be a file");
        }
        return patiently(|| place::put(made, place)).await;
    }
    let synced = made.to_owned();
    on_disk(move || Ok(sync(&synced)?)).await.with_context(|| format!("cannot write {}", made.display()))?;
    // Without the lease, another attempt may have put its output there.
    if !matches!(job.stop(), None | Some(Stop::SoftKilled)) {
        bail!("the job was stopped before its output was in its place");
    }
    replace(made, Path::new(place)).with_context(|| format!("cannot write {place}"))
}

fn replace(made: &Path, place: &Path) -> io::Result<()> {
    if place.is_dir() {
        // A folder cannot be replaced in one step.
        fs::rename(place, made.with_file_name(".replaced"))?;
    }
    fs::rename(made, place)?;
    match place.parent() {
        Some(folder) => File::open(folder)?.sync_all(),
        None => Ok(()),
    }
}

/// Repeats what fails because a server is down, so that its outage delays jobs and does not fail them.
pub async fn patiently<T, F: Future<Output = Result<T>>>(work: impl Fn() -> F) -> Result<T> {
    let (started, mut wait) = (Instant::now(), PAUSE);
    loop {
        match work().await {
            Err(error) if !place::is_final(&error) && started.elapsed() < PATIENCE => {
                eprintln!("moso: trying again in {} s: {error:#}", wait.as_secs());
                tokio::time::sleep(wait).await;
                wait = (wait * 2).min(PAUSE_MAX);
            }
            done => return done,
        }
    }
}

async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}
