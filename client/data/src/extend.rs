//! Adds jobs to a task: further runs of its command, or jobs for files that are new.

use crate::error::{Error, Result, refuse};
use crate::find::find;
use crate::location::Input;
use crate::manifest::{self, Manifest};
use crate::{locality, storage, task};
use moso_client::v1::{ExtendRequest, SubmitReply, TaskView};
use moso_client::{Client, StagedCommand};
use moso_proto::object::kind::QUEUE;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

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
    /// The new files of the last look, with their sizes then.
    seen: BTreeSet<Input>,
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
}

impl Extension {
    /// An extension of the task with this id.
    pub fn new(client: &Client, task: u64) -> Self {
        Extension { client: client.clone(), task, words: Vec::new(), seen: BTreeSet::new() }
    }

    /// Looks for files here, named as for [`find`]. Default: where the task has found its files.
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
        let (_, _, None) = self.open().await? else {
            let id = self.task;
            return Err(Error::Invalid(format!("the jobs of task {id} read files: add files, not a count of jobs")));
        };
        let reply = self.client.extend(ExtendRequest { task_id: self.task, jobs, ..ExtendRequest::default() }).await?;
        Ok(Extended { reply, files: 0, bytes: 0 })
    }

    /// Adds jobs for the files that the task does not have yet. `None`: there are none.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the task reads no files; otherwise as for [`FileTask::submit`](crate::FileTask::submit).
    pub async fn add_new_files(&mut self) -> Result<Option<Extended>> {
        self.add_files(false).await
    }

    /// Like [`add_new_files`](Self::add_new_files), but takes a file only if the previous call saw it with the same
    /// size, because it may still be growing.
    ///
    /// # Errors
    /// The same as [`add_new_files`](Self::add_new_files).
    pub async fn add_settled_files(&mut self) -> Result<Option<Extended>> {
        self.add_files(true).await
    }

    async fn add_files(&mut self, only_settled: bool) -> Result<Option<Extended>> {
        let (task, mut staged, Some(manifest)) = self.open().await? else {
            return Err(Error::Invalid(format!("task {} reads no files: give a count of jobs to add", self.task)));
        };
        let Some(source) = manifest.source() else {
            refuse!("task {} does not say where it found its files: submit a new task for the new files", self.task);
        };
        let mut jobs = manifest.jobs().await?;
        let known: HashSet<&str> = jobs.inputs.iter().map(|input| input.path.as_str()).collect();
        let mut new = find(if self.words.is_empty() { &source.words } else { &self.words }).await?;
        new.retain(|input| !known.contains(input.path.as_str()));
        if only_settled {
            let before = std::mem::replace(&mut self.seen, new.iter().cloned().collect());
            new.retain(|input| before.contains(input));
        }
        if new.is_empty() {
            return Ok(None);
        }
        self.check_reach(&task, &manifest, &new).await?;
        let (first, files, bytes) = (jobs.count, new.len() as u64, new.iter().map(|input| input.bytes).sum());
        jobs.add(new, source.rule)?;
        let jobs = Arc::new(jobs);
        task::check(&staged.command, &jobs, first, manifest.output()).await?;
        let longer = manifest::write(&jobs, manifest.output().cloned(), Some(source.clone()));
        let name = self.client.put_file(longer).await?.name;
        staged.manifest = Some(name.clone());
        let request = ExtendRequest {
            task_id: self.task,
            jobs: jobs.count - first,
            from: task.jobs,
            body: staged.encode(),
            ..ExtendRequest::default()
        };
        let reply = self.client.extend(request).await?;
        self.client.keep_file(&name, self.task).await?;
        Ok(Some(Extended { reply, files, bytes }))
    }

    /// The task, its command if it has files, and its manifest if it reads any.
    async fn open(&self) -> Result<(TaskView, StagedCommand, Option<Manifest>)> {
        let task = self.client.task(self.task).await?;
        if task.body_type != StagedCommand::BODY_TYPE {
            return Ok((task, StagedCommand::default(), None));
        }
        let body = self.client.job_with_body(task.first_job_id).await?.body;
        let Ok(staged) = StagedCommand::decode(&task.body_type, &body) else {
            refuse!("the task's command is no longer kept: submit a new task");
        };
        // This fails if the files are gone, and otherwise keeps them for a further while.
        for name in staged.bundle.iter().chain(&staged.manifest) {
            self.client.keep_file(name, self.task).await?;
        }
        let manifest = match &staged.manifest {
            Some(name) => Some(Manifest::open(&self.client, name).await?).filter(Manifest::has_inputs),
            None => None,
        };
        Ok((task, staged, manifest))
    }

    /// Refuses new files that the task's workers may not see, or whose outputs have no place any more.
    async fn check_reach(&self, task: &TaskView, manifest: &Manifest, new: &[Input]) -> Result<()> {
        let target = manifest.output();
        if let Some(target) = target.filter(|target| task.ended_ms > 0 && storage::must_be_closed(&target.folder)) {
            refuse!("{} was closed when the task had ended: submit a new task with another output", target.folder);
        }
        let needs = self.client.job(task.first_job_id).await?.needs.unwrap_or_default().tags;
        let tags = locality::tags(&self.client.find_objects(QUEUE).await?, new, target)?;
        match tags.iter().find(|tag| !needs.contains(tag)) {
            Some(tag) => refuse!("workers of this task may not see {tag}: submit a new task for these files"),
            None => Ok(()),
        }
    }
}
