//! Keeps a task's files from other users, and from workers that do not work for the task.

use super::JobsApi;
use crate::shards::calls::TasksWithFile;
use moso_proto::step::build_file;
use moso_proto::{Code, JobState, ShardId, v1};
use moso_queue::Fault;
use moso_queue::leader::rights::{Principal, Queues, redact_task};
use moso_uploads::StoredFile;

/// Maximum number of a file's tasks that are compared. Only the file of a schedule has more.
const TASKS_MAX: usize = 1_000;

fn found<T>(result: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match result {
        Err(fault) if fault.code == Code::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl JobsApi {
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
        for id in self.downstream_of(tasks.clone()).await?.task_ids {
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
                Box::pin(self.list::<v1::JobView>(v1::ListRequest { selector, limit: 1, cursor: String::new() })).await;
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
