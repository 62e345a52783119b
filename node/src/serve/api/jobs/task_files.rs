//! Attaches files to plain tasks. Keeps a task's files from other users, and from workers that do not work for the task.

use super::JobsApi;
use crate::local_shards::calls::{Keep, TasksWithFile};
use crate::serve::api::check;
use futures::future::BoxFuture;
use futures::future::try_join_all;
use moso_proto::step::build_file;
use moso_proto::{Code, JobState, ShardId, v1};
use moso_queue::Fault;
use moso_queue::leader::rights::{Principal, Queues, redact_task};
use moso_queue::records::command::Reply;
use moso_uploads::{StoredFile, names};

/// Maximum number of a file's tasks that are compared. Only the file of a schedule has more.
const TASKS_MAX: usize = 1_000;
/// Maximum number of files of a plain task. Each costs a write to the log before the submission is acknowledged.
const FILES_MAX: usize = 256;
/// Files that are attached at a time. More would keep conflicting with each other.
const FILES_AT_ONCE: usize = 8;

fn found<T>(result: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match result {
        Err(fault) if fault.code == Code::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl JobsApi {
    /// Refuses a submission whose files are missing, and keeps them from expiring before they are attached.
    pub(super) async fn check_files(&self, who: &Principal, files: &[String]) -> Result<(), Fault> {
        if files.len() > FILES_MAX {
            let text = format!("too many files: {} (the maximum is {FILES_MAX})", files.len());
            return Err(Fault::new(Code::TooLarge, text));
        }
        let owner = (!who.operator).then(|| who.user.to_string());
        let keep = Keep { owner, for_ms: self.upload_life_ms / 2, ..Keep::default() };
        for name in files {
            check::name("a file's name", name)?;
            if !names::is_own(name) || self.router.keep_blob(name, keep.clone()).await?.is_none() {
                return Err(Fault::new(Code::NotFound, format!("you have no file named {name:?}: upload it again")));
            }
        }
        Ok(())
    }

    /// Submits a plain task, and attaches its files even if the caller goes away. After a failure, a repeat of the
    /// submission attaches them.
    pub(super) async fn submit_with_files(
        &self,
        delivery: BoxFuture<'static, Result<(ShardId, Reply), Fault>>,
        files: Vec<String>,
    ) -> Result<(ShardId, Reply), Fault> {
        let (router, for_ms) = (self.router.clone(), self.upload_life_ms / 2);
        let submit = tokio::spawn(async move {
            let (shard, reply) = delivery.await?;
            if let Reply::Submitted { task, .. } = reply {
                let keep = Keep { for_ms, task: Some(shard.id(task)), ..Keep::default() };
                for names in files.chunks(FILES_AT_ONCE) {
                    let kept: Vec<_> = names.iter().map(|name| router.keep_blob(name, keep.clone())).collect();
                    // Any other code would tell the caller that there is no task.
                    try_join_all(kept).await.map_err(|fault| {
                        Fault::new(Code::Timeout, format!("the task's files are not attached yet: {}", fault.message))
                    })?;
                }
            }
            Ok::<_, Fault>((shard, reply))
        });
        submit.await.map_err(|_| Fault::new(Code::Timeout, "the node stopped during the submission: repeat it"))?
    }

    /// Whether the caller may learn the names of a task's files as a worker.
    pub(in crate::serve) async fn may_see_files(&self, who: &Principal, task: u64) -> Result<bool, Fault> {
        Ok(who.operator || self.runs_one_of(who, vec![task]).await?)
    }

    /// Whether the caller is the worker of a leased job that may need this file.
    pub(in crate::serve) async fn needs_file(&self, who: &Principal, file: &StoredFile) -> Result<bool, Fault> {
        if file.name == build_file(file.task) {
            return self.runs_one_of(who, vec![file.task]).await;
        }
        let mut tasks = Vec::new();
        for &shard in file.shards() {
            let call = TasksWithFile { name: file.name.clone(), limit: TASKS_MAX };
            tasks.extend(self.router.query(shard, &call).await?.into_iter().map(|seq| ShardId(shard).id(seq)));
        }
        // No task lists a file that only bodies name, or that an extension has replaced since a job was leased.
        let is_unlisted = !(1..TASKS_MAX).contains(&tasks.len());
        tasks.truncate(TASKS_MAX - 1);
        tasks.extend((file.task > 0).then_some(file.task));
        if self.runs_one_of(who, tasks.clone()).await? {
            return Ok(true);
        }
        let of_owner = v1::Selector { owner: file.user.clone(), ..v1::Selector::default() };
        if is_unlisted && (self.runs(who, of_owner).await? || self.is_named_by_job(who, &file.name).await?) {
            return Ok(true);
        }
        // A job reads the manifest of its task's parent if that task's workers did not report their outputs.
        for id in self.downstream_of(tasks.clone()).await? {
            if found(self.task(id).await)?.is_some_and(|task| tasks.contains(&task.parent))
                && self.runs_one_of(who, vec![id]).await?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// An operator who submits for another owner uploads the files under their own name.
    async fn is_named_by_job(&self, who: &Principal, name: &str) -> Result<bool, Fault> {
        let names = |job: v1::JobView| job.body.windows(name.len()).any(|part| part == name.as_bytes());
        // The owner of a personal worker could write any name into a body.
        Ok(self.leased_job(who, true).await?.filter(|job| who.may_work(&job.queue)).is_some_and(names))
    }

    /// The job whose lease the caller has named, if they hold it.
    async fn leased_job(&self, who: &Principal, with_body: bool) -> Result<Option<v1::JobView>, Fault> {
        let Some((id, _)) = who.lease else { return Ok(None) };
        Ok(found(self.job(id, with_body).await)?.filter(|job| who.is_worker_of(job)))
    }

    async fn runs_one_of(&self, who: &Principal, tasks: Vec<u64>) -> Result<bool, Fault> {
        Ok(!tasks.is_empty() && self.runs(who, v1::Selector { tasks, ..v1::Selector::default() }).await?)
    }

    /// Whether the caller is a worker of a leased job with one of the selector's tasks, or with its owner.
    async fn runs(&self, who: &Principal, mut selector: v1::Selector) -> Result<bool, Fault> {
        if who.lease.is_some() {
            let job = self.leased_job(who, false).await?;
            return Ok(job.is_some_and(|job| selector.tasks.contains(&job.task_id) || selector.owner == job.owner));
        }
        // The task's own queue does not decide, because it may be a pool, and jobs may have been moved.
        let queues: Vec<&str> = match &who.worker {
            Queues::Named(queues) => queues.iter().map(|queue| &**queue).collect(),
            // A selector without a queue matches all.
            Queues::All => vec![""],
            Queues::None => return Ok(false),
        };
        selector.states =
            JobState::ALL.into_iter().filter(|state| state.is_leased()).map(|state| state.to_string()).collect();
        for queue in queues {
            let selector = Some(v1::Selector { queue: queue.into(), ..selector.clone() });
            let page =
                Box::pin(self.list::<v1::JobView>(v1::ListRequest { selector, limit: 1, ..Default::default() })).await;
            if found(page)?.is_some_and(|(jobs, _)| jobs.iter().any(|job| who.is_worker_of(job))) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The task, without the files and the key that the caller may not see.
    pub(super) async fn task_for(&self, who: &Principal, id: u64) -> Result<v1::TaskView, Fault> {
        let mut task = self.task(id).await?;
        if !task.files.is_empty() && !who.may_read(&task.owner, &task.group) && !self.may_see_files(who, id).await? {
            task.files.clear();
        }
        redact_task(&mut task, who);
        Ok(task)
    }
}

/// Removes other users' keys and the names of their files from a list. A worker does not need them there.
pub(in crate::serve) fn list_for(who: &Principal, mut list: v1::TaskList) -> v1::TaskList {
    let others = list.tasks.iter_mut().filter(|task| !who.may_read(&task.owner, &task.group));
    others.for_each(|task| task.files.clear());
    list.tasks.iter_mut().for_each(|task| redact_task(task, who));
    list
}
