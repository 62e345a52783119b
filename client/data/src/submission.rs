//! Hands a prepared task to the cluster.

use crate::error::Result;
use moso_client::v1::{FindRequest, SubmitReply, TaskSubmission};
use moso_client::{Client, Submission};

/// The task that an owner has submitted with this key. An empty owner is the caller. The cluster refuses a task
/// that was submitted with another digest.
pub(crate) async fn with_key(client: &Client, owner: &str, key: &str, digest: u64) -> Result<Option<SubmitReply>> {
    let (owner, key) = (owner.into(), key.into());
    let request = FindRequest { owner, key, command_digest: digest, limit: 1, ..FindRequest::default() };
    let first = client.find_tasks(request).await?.tasks.pop();
    Ok(first.map(|task| SubmitReply {
        task_id: task.task_id,
        first_job_id: task.first_job_id,
        jobs: task.jobs,
        repeated: true,
        duplicate: false,
    }))
}

/// Submits a task whole or not at all. One that has only jobs and a plan becomes a plain task, which costs less.
pub(crate) async fn send(client: &Client, task: TaskSubmission) -> Result<SubmitReply> {
    let plain = TaskSubmission { work: task.work.clone(), plan: task.plan.clone(), ..TaskSubmission::default() };
    if task != plain {
        return Ok(client.submit_task(task).await?);
    }
    let work = task.work.unwrap_or_default();
    let submission = Submission::new(work.task.unwrap_or_default()).array(work.array);
    Ok(client.submit(submission.plan(task.plan.unwrap_or_default())).await?)
}
