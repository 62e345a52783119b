//! Hands a prepared task to the cluster.

mod compat;

use crate::error::Result;
use moso_client::v1::{FindRequest, SubmitReply, TaskSubmission};
use moso_client::{Client, Code, Submission};

/// The task that an owner has submitted with this key. An empty owner is the caller.
pub(crate) async fn with_key(client: &Client, owner: &str, key: &str) -> Result<Option<SubmitReply>> {
    let request = FindRequest { owner: owner.into(), key: key.into(), limit: 1, ..FindRequest::default() };
    let first = client.find_tasks(request).await?.tasks.pop();
    Ok(first.map(|task| SubmitReply {
        task_id: task.task_id,
        first_job_id: task.first_job_id,
        jobs: task.jobs,
        repeated: true,
        duplicate: false,
    }))
}

/// Submits a task in one call, unless the cluster has older nodes and can take it in several. These know no
/// preferences, so the task then runs only at `near_queues`.
pub(crate) async fn send(
    client: &Client,
    mut task: TaskSubmission,
    near_queues: Option<String>,
) -> Result<SubmitReply> {
    let needs_steps = task.build.is_some()
        || task.merge.is_some()
        || task.watch.is_some()
        || task.parent.is_some()
        || !task.key.is_empty();
    if needs_steps || !task.files.is_empty() || !task.notify.is_empty() {
        match client.submit_task(task.clone()).await {
            Err(error) if !needs_steps && error.code() == Some(Code::WrongState) => {}
            reply => return Ok(reply?),
        }
    }
    if let Some((spec, queues)) = task.work.as_mut().and_then(|work| work.task.as_mut()).zip(near_queues) {
        spec.queue = queues;
    }
    if task.close.is_some() || !task.files.is_empty() || !task.notify.is_empty() {
        return compat::send_in_parts(client, task).await;
    }
    let work = task.work.unwrap_or_default();
    let submission = Submission::new(work.task.unwrap_or_default()).array(work.array);
    Ok(client.submit(submission.plan(task.plan.unwrap_or_default())).await?)
}
