//! How far a task is with its files, and its outputs.

mod indices;
mod kept;
mod missing;

pub use indices::Indices;
pub use kept::fetch_kept;
pub use missing::{Missing, MissingInput};

use crate::copy::{Copies, Fetched, Reported, copy_all};
use crate::error::{Error, Result, refuse};
use crate::location::{Input, Location};
use crate::manifest::Manifest;
use crate::outputs::Outputs;
use crate::parameters::Row;
use crate::split::{Events, Jobs};
use crate::steps;
use crate::streams::Names;
use crate::target::{Target, Targets};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use moso_client::v1::{JobView, Positions, Selector, TaskView};
use moso_client::{Client, StagedCommand};
use moso_proto::step::Role;
use moso_proto::{JobState, pilot};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of jobs of a follower whose inputs are asked for at the same time.
const CALLS_MAX: usize = 32;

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
    /// The task goes on without it, and is [incomplete](crate::Missing).
    Excluded,
}

impl FileState {
    const ALL: [FileState; 6] = [Self::Waiting, Self::Running, Self::Done, Self::Failed, Self::Missing, Self::Excluded];

    /// How far it is from being done.
    fn distance(self) -> usize {
        [Self::Done, Self::Waiting, Self::Running, Self::Failed].iter().take_while(|state| **state != self).count()
    }

    /// The state's name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Missing => "missing",
            Self::Excluded => "excluded",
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
        let word = text.trim().to_lowercase();
        let name = match word.as_str() {
            "ready" | "activated" | "defined" | "held" | "throttled" => "waiting",
            "scheduled" | "retrying" | "deferred" => "waiting",
            "leased" | "sent" | "starting" => "running",
            "finished" => "done",
            "cancelled" | "canceled" | "killed" | "closed" => "failed",
            name => name,
        };
        match Self::ALL.into_iter().find(|state| state.name() == name) {
            Some(state) => Ok(state),
            None => refuse!("{text:?} is not a file state; the states are {}", Self::ALL.map(Self::name).join(", ")),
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

/// A row of a task's parameters.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RowStatus {
    /// Its names and values.
    pub parameters: Row,
    /// How far its job is.
    pub state: FileState,
    /// The id of that job.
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

/// The files of one job.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct JobFiles {
    /// What it reads.
    pub inputs: Vec<Input>,
    /// What it writes.
    pub output: Option<Location>,
    /// What else it writes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub extra_outputs: Vec<Location>,
    /// Which events of its inputs it works on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub events: Option<Events>,
    /// The names and values of its parameters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parameters: Row,
    /// Where the standard output of its latest attempt goes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stdout: Option<PathBuf>,
    /// The same for the standard error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stderr: Option<PathBuf>,
}

impl JobFiles {
    /// The files of the job with this id. `None`: the cluster keeps no manifest for its task.
    ///
    /// # Errors
    /// If the manifest cannot be read.
    pub async fn of(client: &Client, task: &TaskView, job: u64) -> Result<Option<JobFiles>> {
        if !StagedCommand::is_body_type(&task.body_type) {
            return Ok(None);
        }
        Ok(JobFiles::of_jobs(client, task, &[client.job(job).await?]).await?.pop())
    }

    /// The files of each of these jobs of the task's work or merge. Empty: the cluster keeps no manifest for it.
    ///
    /// # Errors
    /// The same as [`of`](Self::of).
    pub async fn of_jobs(client: &Client, task: &TaskView, jobs: &[JobView]) -> Result<Vec<JobFiles>> {
        let mut all = Vec::new();
        if StagedCommand::is_body_type(&task.body_type)
            && let Some(manifest) = Manifest::of(client, task).await?
        {
            for job in jobs {
                all.extend(JobFiles::read(client, task, &manifest, job).await?);
            }
        }
        Ok(all)
    }

    async fn read(client: &Client, task: &TaskView, manifest: &Manifest, job: &JobView) -> Result<Option<JobFiles>> {
        let (place, attempt, job) = (place(task, job), job.attempt.max(1), job.job_id);
        let (index, inputs) = match place {
            Some((Role::Work, index)) if task.parent == 0 => (index, manifest.job(index).await?),
            Some((Role::Work | Role::Merge, index)) => (index, read_by(client, job).await?),
            _ => return Ok(None),
        };
        let is_work = matches!(place, Some((Role::Work, _)));
        let parameters = if is_work { manifest.parameters(index).await? } else { Row::new() };
        let Targets { output, extra, merged, streams } = manifest.targets();
        let file = |to: &Target| to.file_with(index, &inputs, &parameters);
        let (output, extra_outputs) = match place {
            Some((Role::Merge, _)) => (merged.as_ref().map(|merged| file(&merged.target)), Vec::new()),
            _ => (output.as_ref().map(file), extra.values().map(file).collect()),
        };
        let events = if is_work { manifest.events(index).await? } else { None };
        let names = Names { index, inputs: &inputs, parameters: &parameters, ids: (task.task_id, job, attempt) };
        let [stdout, stderr] = if is_work { streams.paths(names)? } else { [None, None] };
        Ok(Some(JobFiles { inputs, output, extra_outputs, events, parameters, stdout, stderr }))
    }
}

/// A job's step and its position there.
pub(crate) fn place(task: &TaskView, job: &JobView) -> Option<(Role, u32)> {
    // The jobs of a plain task are numbered in the order of their IDs.
    let index = if task.steps.is_empty() { job.job_id.checked_sub(task.first_job_id)? as u32 } else { job.index };
    Some((Role::named(&job.step)?, index))
}

/// Whether these ascending ranges have the position.
fn has(ranges: &[Positions], index: u32) -> bool {
    ranges.get(ranges.partition_point(|range| range.end <= index)).is_some_and(|range| range.start <= index)
}

async fn read_by(client: &Client, job: u64) -> Result<Vec<Input>> {
    let outputs = Outputs::read_by(client, job).await?.files.into_iter();
    Ok(outputs.map(|output| Input::new(output.path, output.bytes.unwrap_or(0))).collect())
}

/// The files of a task, with the states that its jobs had when this was opened.
pub struct TaskFiles {
    client: Client,
    task: TaskView,
    manifest: Manifest,
    /// The jobs of the work by their positions. Those of an array have no record before a worker takes them.
    records: HashMap<u32, JobView>,
    /// The ids of the merge jobs that have finished, by their positions.
    merges: BTreeMap<u32, u64>,
    overwrites: bool,
}

impl TaskFiles {
    /// Reads a task and its jobs.
    ///
    /// # Errors
    /// [`Error::Refused`] if the task has no files, or if the cluster has forgotten their manifest or some of the jobs.
    pub async fn open(client: &Client, id: u64) -> Result<TaskFiles> {
        TaskFiles::open_for(client, id, &[]).await
    }

    /// Like [`open`](Self::open), for a list of the files or rows in these states, or in all if none is given. The jobs
    /// that wait, which may be millions, are read only if the list can have them.
    ///
    /// # Errors
    /// The same.
    pub async fn open_for(client: &Client, id: u64, wanted: &[FileState]) -> Result<TaskFiles> {
        // Read before its jobs, so that each job that it counts as finished must be among them.
        let task = client.task(id).await?;
        let Some(manifest) = Manifest::of(client, &task).await? else {
            refuse!("task {id} has no files, or the cluster has deleted its file list");
        };
        let (mut records, mut merges) = (HashMap::new(), BTreeMap::new());
        let may_wait = |state: &FileState| matches!(state, FileState::Waiting | FileState::Missing);
        let needs_all = wanted.is_empty() || wanted.iter().any(may_wait);
        let states = JobState::ALL.into_iter().filter(|state| !needs_all && (state.is_final() || state.is_leased()));
        let states = states.map(|state| state.name().to_owned()).collect();
        let mut jobs = client.stream_jobs(Selector { tasks: vec![id], states, ..Selector::default() });
        let finished = JobState::Finished.name();
        while let Some(job) = jobs.try_next().await? {
            match place(&task, &job) {
                Some((Role::Work, index)) => drop(records.insert(index, job)),
                Some((Role::Merge, index)) if job.state == finished => _ = merges.insert(index, job.job_id),
                _ => {}
            }
        }
        let merge = task.steps.iter().filter(|step| step.step == Role::Merge.name());
        let counts = task.counts.iter().chain(merge.flat_map(|step| &step.counts));
        let counted: usize = counts.filter(|count| count.state == finished).map(|count| count.jobs as usize).sum();
        let known = records.values().filter(|job| job.state == finished).count() + merges.len();
        if known < counted {
            refuse!(
                "the cluster has records of only {known} of the {counted} finished jobs of task {id}: look for \
                 the files in the task's output location"
            );
        }
        Ok(TaskFiles { client: client.clone(), task, manifest, records, merges, overwrites: false })
    }

    /// Lets [`fetch_outputs`](Self::fetch_outputs) replace files that are not its own earlier copies.
    #[must_use]
    pub fn overwrite(mut self, overwrites: bool) -> TaskFiles {
        self.overwrites = overwrites;
        self
    }

    /// Each input file with its state. A follower has those files that the cluster has given to its jobs so far.
    ///
    /// # Errors
    /// If the manifest cannot be read, or the cluster has forgotten the task that this one follows.
    pub async fn files(&self) -> Result<Vec<FileStatus>> {
        let Jobs { inputs, ranges, .. } = self.jobs().await?;
        let mut jobs = vec![None; inputs.len()];
        for (index, files) in (0..).zip(ranges).filter(|(index, _)| !has(&self.task.replaced, *index)) {
            // Of several jobs that share a file, the one that has come least far stands for all.
            let own = Some((self.state(index).distance(), index));
            jobs[files].iter_mut().for_each(|job| *job = own.max(*job));
        }
        let status = |((_, index), input)| FileStatus { input, state: self.state(index), job: self.id(index) };
        Ok(jobs.into_iter().zip(inputs).filter_map(|(job, input)| Some((job?, input))).map(status).collect())
    }

    /// Whether the task's jobs have parameters.
    pub fn has_rows(&self) -> bool {
        !self.manifest.columns().is_empty()
    }

    /// The rows of parameters whose jobs are in one of these states, or all rows if no state is given. Reads only those
    /// parts of the manifest that have such a row.
    ///
    /// # Errors
    /// If the manifest cannot be read.
    pub async fn rows(&self, states: &[FileState]) -> Result<Vec<RowStatus>> {
        let mut rows = Vec::new();
        for index in (0..self.task.jobs).take_while(|_| self.has_rows()) {
            let state = self.state(index);
            if states.is_empty() || states.contains(&state) {
                rows.push(RowStatus { parameters: self.manifest.parameters(index).await?, state, job: self.id(index) });
            }
        }
        Ok(rows)
    }

    /// Why files have no result, unless their jobs are at work.
    ///
    /// # Errors
    /// If the manifest cannot be read, or a call of the cluster fails.
    pub async fn stuck(&self) -> Result<Vec<Stuck>> {
        let mut reasons: BTreeMap<String, (u64, u64, usize)> = BTreeMap::new();
        let (mut waiting, mut asked) = (None::<String>, 0);
        let Jobs { ranges, parameters, .. } = self.jobs().await?;
        // A row of parameters counts like a file.
        for (index, files) in (0..).zip(ranges.into_iter().chain((0..parameters.len()).map(|row| row..row + 1))) {
            let id = self.id(index);
            let reason = match (self.state(index), self.records.get(&index), &waiting) {
                _ if has(&self.task.replaced, index) => continue,
                (FileState::Excluded, ..) => "excluded".to_owned(),
                (FileState::Running, Some(job), _) if !job.waits.is_empty() => job.waits.clone(),
                (FileState::Done | FileState::Running, ..) => continue,
                (FileState::Waiting | FileState::Missing, Some(job), _) if job.ended_ms == 0 && job.attempt > 0 => {
                    self.last_failure(job, &mut asked).await?
                }
                (FileState::Waiting, _, Some(reason)) => reason.clone(),
                (FileState::Waiting, _, None) => waiting.insert(self.why_waiting(id).await?).clone(),
                (_, Some(job), _) => job.errors.first().map_or(&job.reason, |error| &error.text).clone(),
                (_, None, _) => "closed before it ran".to_owned(),
            };
            // Jobs may share a file.
            let (count, _, end) = reasons.entry(reason).or_insert((0, id, 0));
            *count += (files.end - files.start.max(*end)) as u64;
            *end = files.end;
        }
        Ok(reasons.into_iter().map(|(reason, (files, job, _))| Stuck { files, job, reason }).collect())
    }

    /// How many bytes a job can read in this time, if it is as fast as the finished jobs of this task.
    ///
    /// # Errors
    /// [`Error::Refused`] if no job has finished with input files.
    pub async fn bytes_per(&self, time: Duration) -> Result<u64> {
        let jobs = self.jobs().await?;
        let (mut bytes, mut ms) = (0, 0);
        for index in 0..jobs.count {
            if let Some(job) = self.records.get(&index).filter(|_| self.state(index) == FileState::Done) {
                bytes += jobs.files(index).iter().map(|file| file.bytes).sum::<u64>();
                ms += job.ended_ms.saturating_sub(job.started_ms).max(1);
            }
        }
        if bytes == 0 {
            let id = self.task.task_id;
            refuse!("cannot estimate the run time from task {id}: none of its jobs with input files has finished");
        }
        Ok(u64::try_from(u128::from(bytes) * time.as_millis() / u128::from(ms)).unwrap_or(u64::MAX).max(1))
    }

    /// Copies the results of the task to a folder, where each appears once it is complete: the merged files, or the
    /// outputs of the finished jobs if it has no merge. Extra outputs go to subfolders that are named by their labels.
    ///
    /// # Errors
    /// [`Error::Refused`] if the jobs write no files, if nothing is merged yet, if an output was changed since, or if a
    /// copy would replace one of the task's inputs, or another file with other content.
    pub async fn fetch_outputs(&self, folder: &Path) -> Result<Fetched> {
        if !steps::has(&self.task, Role::Merge) {
            return self.fetch_unmerged(folder).await;
        }
        let Some(merged) = self.manifest.targets().merged.as_ref().filter(|_| !self.merges.is_empty()) else {
            refuse!(
                "task {} has no merged output yet: wait for the merge, or use the unmerged \
             outputs",
                self.task.task_id
            )
        };
        let names: BTreeSet<String> = self.merges.keys().map(|&index| merged.target.name(index, &[])).collect();
        let jobs = Arc::new(Jobs { count: self.task.jobs, ..self.jobs().await? });
        let extra = self.fetch_work(None, &jobs, folder).await?;
        let reported = self.reported(self.merges.values().copied().collect()).await?;
        let copies =
            Copies { from: &merged.target.folder, names: names.into_iter().collect(), label: "", to: folder.into() };
        Ok(copy_all(vec![copies], &jobs, &reported, self.overwrites).await?.and(extra))
    }

    /// Like [`fetch_outputs`](Self::fetch_outputs), but copies the outputs of the finished work jobs in any case.
    ///
    /// # Errors
    /// The same as [`fetch_outputs`](Self::fetch_outputs).
    pub async fn fetch_unmerged(&self, folder: &Path) -> Result<Fetched> {
        let Some(target) = self.manifest.output() else {
            return Box::pin(fetch_kept(&self.client, &self.task, folder, self.overwrites)).await;
        };
        let jobs = Arc::new(Jobs { count: self.task.jobs, ..self.jobs().await? });
        self.fetch_work(Some(target), &jobs, folder).await
    }

    /// Copies the extra outputs of the finished jobs, and these too.
    async fn fetch_work(&self, output: Option<&Target>, jobs: &Arc<Jobs>, folder: &Path) -> Result<Fetched> {
        let done = || (0..jobs.count).filter(|&index| self.state(index) == FileState::Done);
        let all = output.map(|target| ("", target)).into_iter().chain(self.manifest.extra_outputs());
        let all = all.map(|(label, target)| {
            let names =
                done().map(|index| target.name_with(index, jobs.files(index), &jobs.parameters.row(index))).collect();
            Copies { from: &target.folder, names, label, to: folder.join(label).components().collect() }
        });
        let all: Vec<Copies<'_>> = all.collect();
        let reported = self.reported(done().filter(|_| !all.is_empty()).map(|index| self.id(index)).collect()).await?;
        copy_all(all, jobs, &reported, self.overwrites).await
    }

    /// What these jobs have written. Of several that wrote one file, the last counts.
    async fn reported(&self, jobs: Vec<u64>) -> Result<Reported> {
        let (mut jobs, mut all) =
            (stream::iter(jobs).map(|id| self.client.job(id)).buffered(CALLS_MAX), Reported::new());
        while let Some(job) = jobs.try_next().await? {
            let files = Outputs::decode(&job.details).files;
            let beside: Arc<[String]> =
                files.iter().filter(|file| file.is_beside).map(|file| file.to_input().name().into()).collect();
            all.extend(files.into_iter().map(|file| (file.path.clone(), (file, beside.clone()))));
        }
        Ok(all)
    }

    /// The jobs that read files.
    async fn jobs(&self) -> Result<Jobs> {
        let (id, count) = (self.task.task_id, self.task.jobs);
        let mut jobs = self.manifest.jobs().await?;
        if self.manifest.has_inputs() && jobs.count < count {
            refuse!("task {id} has {count} jobs, but its file list covers only {} of them", jobs.count);
        }
        if self.task.parent > 0 {
            let mut read =
                stream::iter(0..count).map(|index| read_by(&self.client, self.id(index))).buffered(CALLS_MAX);
            while let Some(files) = read.try_next().await? {
                jobs.push(&files, None);
            }
        }
        Ok(jobs)
    }

    /// The id of the work job at this position.
    fn id(&self, index: u32) -> u64 {
        self.records.get(&index).map_or(self.task.first_job_id + u64::from(index), |job| job.job_id)
    }

    fn state(&self, index: u32) -> FileState {
        if has(&self.task.excluded, index) {
            return FileState::Excluded;
        }
        let Some(job) = self.records.get(&index) else {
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

    /// Why a job that will run again has failed. Each answer takes a call, so only the first ones are exact.
    async fn last_failure(&self, job: &JobView, asked: &mut usize) -> Result<String> {
        *asked += 1;
        let log = if *asked <= CALLS_MAX { self.client.job(job.job_id).await?.log } else { Vec::new() };
        let last = log.iter().rfind(|entry| entry.state == JobState::Failed.name());
        Ok(last.map_or_else(|| "will be tried again".into(), |entry| format!("will be tried again: {}", entry.reason)))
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
