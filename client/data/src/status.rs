//! How far a task is with its files, and its outputs.

use crate::error::{Error, IoContext as _, Result, blocking, refuse};
use crate::location::{Input, Location};
use crate::manifest::Manifest;
use crate::split::Jobs;
use crate::target::Target;
use crate::{overwrite, storage};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use moso_client::v1::{JobView, Selector, TaskView};
use moso_client::{Client, StagedCommand};
use moso_proto::{JobState, pilot};
use serde::Serialize;
use std::collections::{BTreeMap, HashMap};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs, io};

/// Maximum number of outputs that are copied at the same time.
const COPIES_MAX: usize = 8;

/// The state of an input file, which follows from that of its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FileState {
    /// Its job has not started, or will run again.
    Waiting,
    /// Its job is with a worker.
    Running,
    /// Its job has finished.
    Done,
    /// Its job has ended without success.
    Failed,
    /// A file of its job could not be read, or has changed.
    Missing,
}

impl FileState {
    const ALL: [FileState; 5] = [Self::Waiting, Self::Running, Self::Done, Self::Failed, Self::Missing];

    /// The state's name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Missing => "missing",
        }
    }
}

impl fmt::Display for FileState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for FileState {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        match Self::ALL.into_iter().find(|state| state.name().eq_ignore_ascii_case(text)) {
            Some(state) => Ok(state),
            None => refuse!("files have no state {text:?}; the states are {}", Self::ALL.map(Self::name).join(", ")),
        }
    }
}

/// An input file of a task.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FileStatus {
    /// The file.
    pub input: Input,
    /// How far its job is.
    pub state: FileState,
    /// The id of the job that reads it.
    pub job: u64,
}

/// Input files that have no result for the same reason.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Stuck {
    /// Number of files.
    pub files: u64,
    /// The id of one of their jobs.
    pub job: u64,
    /// Why the job waits or has failed.
    pub reason: String,
}

/// Outputs that were copied.
#[derive(Clone, Copy, Debug, Serialize)]
#[non_exhaustive]
pub struct Fetched {
    /// Number of files.
    pub files: u64,
    /// Their size together.
    pub bytes: u64,
}

/// The files of one job.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct JobFiles {
    /// What it reads.
    pub inputs: Vec<Input>,
    /// What it writes.
    pub output: Option<Location>,
}

impl JobFiles {
    /// The files of the job with this id. `None`: the cluster keeps no manifest for its task.
    ///
    /// # Errors
    /// If the manifest cannot be read.
    pub async fn of(client: &Client, task: &TaskView, job: u64) -> Result<Option<JobFiles>> {
        if task.body_type != StagedCommand::BODY_TYPE {
            return Ok(None);
        }
        let Some(manifest) = Manifest::of_task(client, task.task_id).await? else { return Ok(None) };
        let index = job.saturating_sub(task.first_job_id) as u32;
        let inputs = manifest.job(index).await?;
        Ok(Some(JobFiles { output: manifest.output().map(|target| target.file(index, &inputs)), inputs }))
    }
}

/// The files of a task, with the states that its jobs had when this was opened.
pub struct TaskFiles {
    client: Client,
    task: TaskView,
    manifest: Manifest,
    /// Jobs of an array have no record before a worker takes them.
    records: HashMap<u64, JobView>,
}

impl TaskFiles {
    /// Reads a task and its jobs.
    ///
    /// # Errors
    /// [`Error::Refused`] if the task has no files, or if the cluster has deleted their manifest.
    pub async fn open(client: &Client, id: u64) -> Result<TaskFiles> {
        let records = client.stream_jobs(Selector { tasks: vec![id], ..Selector::default() });
        let records = records.map_ok(|job| (job.job_id, job)).try_collect();
        let (task, records) = tokio::try_join!(client.task(id), records)?;
        let Some(manifest) = Manifest::of_task(client, id).await? else {
            refuse!("task {id} has no files, or the cluster has deleted their list");
        };
        Ok(TaskFiles { client: client.clone(), task, manifest, records })
    }

    /// Each input file with its state.
    ///
    /// # Errors
    /// If the manifest cannot be read.
    pub async fn files(&self) -> Result<Vec<FileStatus>> {
        let Jobs { inputs, ranges, .. } = self.manifest.jobs().await?;
        let jobs = (self.task.first_job_id..).zip(ranges).flat_map(|(job, files)| files.map(move |_| job));
        Ok(jobs.zip(inputs).map(|(job, input)| FileStatus { input, state: self.state(job), job }).collect())
    }

    /// Why files that are neither done nor running have no result.
    ///
    /// # Errors
    /// If the manifest cannot be read, or a call of the cluster fails.
    pub async fn stuck(&self) -> Result<Vec<Stuck>> {
        let mut reasons: BTreeMap<String, (u64, u64)> = BTreeMap::new();
        let mut waiting: Option<String> = None;
        for (id, files) in (self.task.first_job_id..).zip(self.manifest.jobs().await?.ranges) {
            let reason = match (self.state(id), self.records.get(&id), &waiting) {
                (FileState::Done | FileState::Running, ..) => continue,
                (FileState::Waiting, _, Some(reason)) => reason.clone(),
                (FileState::Waiting, _, None) => waiting.insert(self.why_waiting(id).await?).clone(),
                (_, Some(job), _) => job.errors.first().map_or(&job.reason, |error| &error.text).clone(),
                (_, None, _) => "closed before it ran".to_owned(),
            };
            reasons.entry(reason).or_insert((0, id)).0 += files.len() as u64;
        }
        Ok(reasons.into_iter().map(|(reason, (files, job))| Stuck { files, job, reason }).collect())
    }

    /// How many bytes a job can read in this time, if it is as fast as the finished jobs of this task.
    ///
    /// # Errors
    /// [`Error::Refused`] if no job has finished with input files.
    pub async fn bytes_per(&self, time: Duration) -> Result<u64> {
        let jobs = self.manifest.jobs().await?;
        let (mut bytes, mut ms) = (0, 0);
        for (id, index) in (self.task.first_job_id..).zip(0..jobs.count) {
            if let Some(job) = self.records.get(&id).filter(|_| self.state(id) == FileState::Done) {
                bytes += jobs.files(index).iter().map(|file| file.bytes).sum::<u64>();
                ms += job.ended_ms.saturating_sub(job.started_ms).max(1);
            }
        }
        if bytes == 0 {
            let id = self.task.task_id;
            refuse!("no job of task {id} has finished with input files, so it does not show how long they take");
        }
        Ok(u64::try_from(u128::from(bytes) * time.as_millis() / u128::from(ms)).unwrap_or(u64::MAX).max(1))
    }

    /// Copies the outputs of the finished jobs to a folder, where each appears once it is complete.
    ///
    /// # Errors
    /// [`Error::Refused`] if the jobs write no files, or if a copy would replace one of the task's inputs.
    pub async fn fetch_outputs(&self, folder: &Path) -> Result<Fetched> {
        let Some(target) = self.manifest.output() else {
            refuse!("the jobs of task {} write no files", self.task.task_id)
        };
        let jobs = Arc::new(Jobs { count: self.task.jobs, ..self.manifest.jobs().await? });
        let copies = Target { folder: Location::Path(folder.to_owned()), name: target.name.clone() };
        overwrite::check_outputs(&copies, &jobs, 0).await?;
        fs::create_dir_all(folder).context(|| format!("cannot create {}", folder.display()))?;
        let done = (self.task.first_job_id..).zip(target.names(&jobs, 0));
        let done: Vec<String> =
            done.filter(|(id, _)| self.state(*id) == FileState::Done).map(|(_, name)| name).collect();
        let copies = stream::iter(done).map(|name| copy(&target.folder, name, folder));
        let sizes: Vec<u64> = copies.buffer_unordered(COPIES_MAX).try_collect().await?;
        Ok(Fetched { files: sizes.len() as u64, bytes: sizes.iter().sum() })
    }

    fn state(&self, job: u64) -> FileState {
        let Some(job) = self.records.get(&job) else {
            return if self.task.ended_ms > 0 { FileState::Failed } else { FileState::Waiting };
        };
        match job.state.parse::<JobState>() {
            Ok(JobState::Finished) => FileState::Done,
            Ok(state) if state.is_leased() => FileState::Running,
            _ if job.errors.iter().any(|error| error.code == pilot::error::STAGE_IN) => FileState::Missing,
            Ok(state) if state.is_final() => FileState::Failed,
            _ => FileState::Waiting,
        }
    }

    /// Why a job waits. If it waits for a single job, such as one that brings its files, adds how far that job is.
    async fn why_waiting(&self, job: u64) -> Result<String> {
        let mut why = self.client.explain(job).await?.verdict;
        for &id in &self.task.after {
            let before = self.client.task(id).await?;
            if before.jobs == 1 && before.ended_ms == 0 {
                let job = self.client.job(before.first_job_id).await?;
                let last = job.log.iter().rfind(|entry| entry.state == JobState::Failed.name());
                why += &last.map(|entry| format!("; {}", entry.reason)).unwrap_or_default();
            }
        }
        Ok(why)
    }
}

/// Copies an output to a folder, where it appears once it is complete. Returns its size.
async fn copy(from: &Location, name: String, folder: &Path) -> Result<u64> {
    let (file, partial) = (from.join(&name), folder.join(format!(".{name}.part")));
    let here = storage::with_retry(|| storage::fetch(&file, &partial)).await?;
    let destination = folder.join(&name);
    let what = format!("cannot copy {file} to {}", folder.display());
    blocking(move || finish_copy(&here, &partial, &destination).context(|| what)).await
}

fn finish_copy(from: &Path, partial: &Path, destination: &Path) -> io::Result<u64> {
    let bytes = if from == partial { partial.metadata()?.len() } else { copy_tree(&from.canonicalize()?, partial)? };
    if partial.is_dir() {
        // Without the mark, the next copy is refused; this one is still right.
        let _ = overwrite::mark_published(partial);
    }
    // The caller has checked that such a folder is moso's own.
    if destination.is_dir() {
        fs::remove_dir_all(destination)?;
    }
    fs::rename(partial, destination).map(|()| bytes)
}

/// Copies a file, a link or a folder, over what an interrupted copy has left. Returns the size of the files.
fn copy_tree(from: &Path, to: &Path) -> io::Result<u64> {
    let _ = fs::remove_file(to).or_else(|_| fs::remove_dir_all(to));
    if from.is_symlink() {
        return symlink(from.read_link()?, to).map(|()| 0);
    }
    if !from.is_dir() {
        return fs::copy(from, to);
    }
    fs::create_dir(to)?;
    fs::read_dir(from)?.map(|entry| entry.and_then(|entry| copy_tree(&entry.path(), &to.join(entry.file_name())))).sum()
}
