//! Adds jobs to a task: further runs of its command, or jobs for files that are new. Those whose files have changed run again.

use crate::error::{Error, Result, refuse};
use crate::find::search;
use crate::location::Input;
use crate::manifest::{self, Manifest};
use crate::split::Jobs;
use crate::watch::PathCheck;
use crate::{check, locality, stale, steps, storage, watch};
use moso_client::v1::{ExtendRequest, InputSizes, SubmitReply, TaskView, UpdateTaskRequest};
use moso_client::{Client, Code, StagedCommand};
use moso_proto::object::Queue;
use moso_proto::object::kind::QUEUE;
use moso_proto::step::Role;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A watch whose new files are refused as too many tries a quarter of this number, a quarter of that, and so on to one.
const BACKLOG_FILES: usize = 1 << 16;

/// Adds jobs to a task, also after its end. It can be used again and again, to follow a folder that grows.
///
/// ```no_run
/// # async fn example(client: moso_client::Client) -> moso_data::Result<()> {
/// let mut extension = moso_data::Extension::new(&client, 17);
/// loop {
///     if let Some(added) = extension.add_settled_files().await? {
///         println!("{} new files", added.files);
///     }
///     tokio::time::sleep(std::time::Duration::from_secs(60)).await;
/// }
/// # }
/// ```
pub struct Extension {
    client: Client,
    task: u64,
    words: Vec<String>,
    /// The new files of the last look, with their sizes then. `None`: there was no look yet.
    seen: Option<BTreeSet<Input>>,
    /// The job of the task's watch that this runs, and its attempt.
    watch: Option<(u64, u32)>,
    /// For how long a file must not have changed before the watch takes it.
    rest: Duration,
    check_path: Option<Box<PathCheck>>,
}

/// Jobs that were added.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Extended {
    /// The ids of the new jobs.
    pub reply: SubmitReply,
    /// Number of new input files.
    pub files: u64,
    /// Size of the new input files.
    pub bytes: u64,
    /// Number of earlier jobs whose input files have changed. Those that had started run again.
    pub changed_jobs: u32,
}

impl Extension {
    /// An extension of the task with this id.
    pub fn new(client: &Client, task: u64) -> Self {
        Extension {
            client: client.clone(),
            task,
            words: Vec::new(),
            seen: None,
            watch: None,
            rest: Duration::ZERO,
            check_path: None,
        }
    }

    /// Refuses the task's local directories, lists and files unless this function accepts their paths. Use it when
    /// this program may read more than the task's owner.
    #[must_use]
    pub fn check_paths(mut self, check: impl Fn(&Path) -> Result<()> + Send + Sync + 'static) -> Self {
        self.check_path = Some(Box::new(check));
        self
    }

    /// Looks for files here, named as for [`find`](crate::find). Default: where the task has found its files.
    #[must_use]
    pub fn inputs(mut self, words: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.words.extend(words.into_iter().map(Into::into));
        self
    }

    /// Runs the command of a task without input files this many more times.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the task reads files.
    pub async fn add_jobs(&self, jobs: u32) -> Result<Extended> {
        let (task, staged, manifest) = self.open().await?;
        if manifest.as_ref().is_some_and(Manifest::has_inputs) {
            let id = self.task;
            return Err(Error::Invalid(format!(
                "the jobs of task {id} read input files: specify the files to add instead of a number of jobs"
            )));
        }
        if manifest.as_ref().is_some_and(|manifest| !manifest.columns().is_empty()) {
            let id = self.task;
            return Err(Error::Invalid(format!(
                "cannot extend task {id}, because the new jobs would have no parameters: submit a new task"
            )));
        }
        if staged.events.is_some() {
            return Err(Error::Invalid(format!(
                "cannot extend task {}, which splits a fixed number of events among its jobs: submit a new task",
                self.task
            )));
        }
        manifest.iter().try_for_each(|manifest| check_writable(&task, manifest))?;
        let reply = self.client.extend(ExtendRequest { task_id: self.task, jobs, ..ExtendRequest::default() }).await?;
        Ok(Extended { reply, files: 0, bytes: 0, changed_jobs: 0 })
    }

    /// Adds jobs for the files that the task does not have yet, and reruns those whose files have changed. `None`: there
    /// are neither.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the task reads no files; otherwise as for [`FileTask::submit`](crate::FileTask::submit).
    pub async fn add_new_files(&mut self) -> Result<Option<Extended>> {
        self.add_files(false, usize::MAX).await
    }

    /// Like [`add_new_files`](Self::add_new_files), but takes a file only if the previous call saw it with the same
    /// size, because it may still be growing.
    ///
    /// # Errors
    /// The same as [`add_new_files`](Self::add_new_files).
    pub async fn add_settled_files(&mut self) -> Result<Option<Extended>> {
        self.add_files(true, usize::MAX).await
    }

    /// Ends the task's [watch](crate::FileTask::watch). The task takes the files that are there now, and then ends.
    ///
    /// # Errors
    /// If the task has no watch, or has ended.
    pub async fn unwatch(&self) -> Result<()> {
        if self.client.task(self.task).await?.ended_ms > 0 {
            refuse!(
                "task {} has ended and is no longer watching for files: see `moso task {0}` for the reason",
                self.task
            );
        }
        self.client
            .update_task(UpdateTaskRequest { task_id: self.task, ends_watch: true, ..UpdateTaskRequest::default() })
            .await?;
        Ok(())
    }

    /// Does the work of a job of the task's [watch](crate::FileTask::watch), for the worker that holds this attempt. It
    /// takes the files that have not changed for the time `rest`.
    ///
    /// # Errors
    /// The same as [`add_new_files`](Self::add_new_files).
    pub async fn look(&mut self, job: u64, attempt: u32, rest: Duration) -> Result<Option<Extended>> {
        (self.watch, self.rest) = (Some((job, attempt)), rest);
        let (mut files_max, mut all) = (usize::MAX, None::<Extended>);
        loop {
            match self.add_files(false, files_max).await {
                // The owner may not have so many live jobs at a time.
                Err(Error::Cluster(error)) if error.code() == Some(Code::TooLarge) && files_max > 1 => {
                    files_max = files_max.min(BACKLOG_FILES) / 4;
                }
                Ok(Some(added)) => {
                    let is_last = added.files < files_max as u64;
                    let (files, bytes) = all.map_or((0, 0), |all| (all.files, all.bytes));
                    all = Some(Extended { files: files + added.files, bytes: bytes + added.bytes, ..added });
                    if is_last {
                        return Ok(all);
                    }
                }
                other => return other.map(|_| all),
            }
        }
    }

    async fn add_files(&mut self, only_settled: bool, files_max: usize) -> Result<Option<Extended>> {
        let (task, mut staged, manifest) = self.open().await?;
        let Some(manifest) = manifest.filter(Manifest::has_inputs) else {
            return Err(Error::Invalid(format!(
                "task {} has no input files: specify the number of jobs to add",
                self.task
            )));
        };
        let Some(source) = manifest.source() else {
            refuse!(
                "cannot determine where task {} reads its inputs from: submit a new task for the new \
             files",
                self.task
            );
        };
        if let Some(check) = &self.check_path {
            watch::check_paths(&source.words, &**check).await?;
        }
        if self.watch.is_some() {
            watch::check_lists(&source.words).await?;
        }
        let mut jobs = manifest.jobs().await?;
        // A place that is watched may be empty for a while. One that is named for a single look is likely mistyped.
        let found = match (self.words.is_empty(), only_settled || self.seen.is_some()) {
            (true, _) => search(&source.words, source.rule, true).await?,
            (false, is_watched) => search(&self.words, source.rule, is_watched).await?,
        };
        let mut new = self.new_among(found, &jobs.inputs, task.watch_every_s == 0).await?;
        if only_settled {
            let before = self.seen.replace(new.iter().cloned().collect()).unwrap_or_default();
            new.retain(|input| before.contains(input));
        }
        if let Some(check) = &self.check_path {
            new.iter().filter(|input| input.is_path()).try_for_each(|input| check(Path::new(&input.path)))?;
        }
        let changed = take_known(&mut new, &jobs);
        watch::check_not_renamed(&new, &jobs.inputs)?;
        let is_unattended = only_settled || self.watch.is_some();
        let changed_jobs = stale::accept(&self.client, (&task, &manifest), &mut jobs, changed, is_unattended).await?;
        let (count, mut outdated) = (changed_jobs.iter().map(|range| range.end - range.start).sum(), None);
        // A request of its own, because the change counts even if the new files are refused.
        if count > 0 {
            let name = self.store(manifest::write(&jobs, manifest.targets().clone(), Some(source.clone()))).await?;
            let request = ExtendRequest { changed_jobs, ..ExtendRequest::default() };
            let reply = self.extend(&task, staged.clone(), request, name.clone()).await?;
            (staged.manifest, outdated) =
                (Some(name), Some(Extended { reply, files: 0, bytes: 0, changed_jobs: count }));
        }
        new.truncate(files_max);
        if new.is_empty() {
            return Ok(outdated);
        }
        let queues = self.client.find_objects(QUEUE).await?;
        self.check_reach(&task, &manifest, &new, &queues).await?;
        let (first, files, bytes) = (jobs.count, new.len() as u64, new.iter().map(|input| input.bytes).sum());
        jobs.add(new, source.rule)?;
        let jobs = Arc::new(jobs);
        check::work(&staged, &jobs, first, manifest.targets()).await?;
        // Versions up to 0.2 stored tasks with files as plain ones, which have no preferences.
        let sites = if task.steps.is_empty() { Vec::new() } else { crate::sites::of(&queues, &task.queue) };
        let near = locality::near_of(&locality::prefer(&sites, (&jobs, first), None, false).await?);
        let longer = manifest::write(&jobs, manifest.targets().clone(), Some(source.clone()));
        let stored = self.store(longer).await?;
        let inputs = Some(InputSizes::of_added(first, || jobs.copied(first))).filter(|sizes| sizes.largest_mib() > 0);
        let added = ExtendRequest { jobs: jobs.count - first, inputs, near, ..ExtendRequest::default() };
        Ok(Some(Extended {
            reply: self.extend(&task, staged, added, stored).await?,
            files,
            bytes,
            changed_jobs: count,
        }))
    }

    /// Stores a manifest, and returns its name.
    async fn store(&self, manifest: bytes::Bytes) -> Result<String> {
        Ok(match self.watch {
            Some((job, attempt)) => self.client.put_job_file(job, attempt, manifest).await?.name,
            None => self.client.put_file(manifest).await?.name,
        })
    }

    /// The files that are new or have changed, and that a watch can take now. `is_last`: it was told to stop.
    async fn new_among(&self, found: Vec<Input>, known: &[Input], is_last: bool) -> Result<Vec<Input>> {
        let new = watch::new_among(found, known);
        match self.watch {
            None => Ok(new),
            Some(_) if is_last => watch::await_rest(new, self.rest.min(watch::LAST_REST_MAX)).await,
            Some(_) => watch::settled(new, self.rest).await,
        }
    }

    /// Adds jobs, and gives all jobs the longer manifest. `before`: the body whose manifest it continues.
    async fn extend(
        &self,
        task: &TaskView,
        before: StagedCommand,
        added: ExtendRequest,
        manifest: String,
    ) -> Result<SubmitReply> {
        // Read again, because the command may have been changed while the files were listed.
        let (mut body, stored) = steps::work_body(&self.client, task, self.watch.map(|(job, _)| job)).await?;
        // If the manifest has changed too, the cluster refuses this as a conflict.
        let replaces = if body.manifest == before.manifest { stored } else { before.encode() };
        body.manifest = Some(manifest.clone());
        let (watch_job_id, watch_attempt) = self.watch.unwrap_or_default();
        let is_plain = task.steps.is_empty();
        let request = ExtendRequest {
            task_id: self.task,
            from: task.jobs,
            replaces,
            watch_job_id,
            watch_attempt,
            body: body.encode(),
            files: body.manifest.into_iter().chain(body.bundle).filter(|_| !is_plain).collect(),
            ..added
        };
        if is_plain {
            self.client.keep_file(&manifest, self.task).await?;
        }
        Ok(self.client.extend(request).await?)
    }

    /// The task, and its command and manifest if it has files.
    async fn open(&self) -> Result<(TaskView, StagedCommand, Option<Manifest>)> {
        let task = self.client.task(self.task).await?;
        if task.parent > 0 {
            let (id, parent) = (self.task, task.parent);
            return Err(Error::Invalid(format!(
                "task {id} reads the outputs of task {parent}: extend that task instead"
            )));
        }
        if !StagedCommand::is_body_type(&task.body_type) {
            return Ok((task, StagedCommand::default(), None));
        }
        let (staged, _) = steps::work_body(&self.client, &task, self.watch.map(|(job, _)| job)).await?;
        // The files of a plain task expire. This fails if they are gone, and otherwise keeps them for a further while.
        for name in staged.bundle.iter().chain(&staged.manifest).filter(|_| task.steps.is_empty()) {
            self.client.keep_file(name, self.task).await?;
        }
        let manifest = match &staged.manifest {
            Some(name) => Some(Manifest::open(&self.client, name).await?),
            None => None,
        };
        Ok((task, staged, manifest))
    }

    /// Refuses new files that the task's workers may not see, or whose outputs have no place any more.
    async fn check_reach(
        &self,
        task: &TaskView,
        manifest: &Manifest,
        new: &[Input],
        queues: &[(String, Queue)],
    ) -> Result<()> {
        check_writable(task, manifest)?;
        let job = self.watch.map(|(job, _)| job).or(steps::watch_job(task)).unwrap_or(task.first_job_id);
        let needs = self.client.job(job).await?.needs.unwrap_or_default().tags;
        let tags = locality::tags(queues, new, manifest.targets().of_work())?;
        match tags.iter().find(|tag| !needs.contains(tag)) {
            Some(tag) => {
                refuse!("this task's workers might not have access to {tag}: submit a new task for these files")
            }
            None => Ok(()),
        }
    }
}

/// Removes the files that `jobs` has already, and returns them by their positions among its inputs.
fn take_known(files: &mut Vec<Input>, jobs: &Jobs) -> BTreeMap<usize, Input> {
    let known: HashSet<&str> = jobs.inputs.iter().map(|file| &*file.path).collect();
    let taken: Vec<Input> = files.extract_if(.., |file| known.contains(&*file.path)).collect();
    let by_path: HashMap<&str, &Input> = taken.iter().map(|file| (&*file.path, file)).collect();
    // A file is listed again for each job that has replaced another.
    let now = |(at, then): (usize, &Input)| {
        let now = by_path.get(&*then.path).filter(|now| then.differs_from(now))?;
        Some((at, Input { bytes: now.bytes, stamp: now.stamp, ..then.clone() }))
    };
    jobs.inputs.iter().enumerate().filter_map(now).collect()
}

/// Refuses further jobs of a task whose results are final, as those in Rucio are.
fn check_writable(task: &TaskView, manifest: &Manifest) -> Result<()> {
    let targets = manifest.targets();
    if let Some(dataset) = targets.folders().find(|folder| task.ended_ms > 0 && storage::must_be_closed(folder)) {
        refuse!(
            "the output dataset {dataset} was closed when the task ended: submit a new task with a different output"
        );
    }
    let merged = targets.merged.as_ref().filter(|merged| storage::must_be_closed(&merged.target.folder));
    let has_merged = task.steps.iter().any(|step| step.step == Role::Merge.name() && step.jobs > 0);
    if let Some(merged) = merged.filter(|merged| merged.jobs_per_job == 0 && has_merged) {
        refuse!("the merged file {} cannot be replaced in Rucio: submit a new task", merged.target.file(0, &[]));
    }
    Ok(())
}
