//! Hands a prepared task to the cluster.

use crate::error::Result;
use moso_client::v1::{FindRequest, NotifyRequest, Plan, StepSpec, SubmitReply, TaskSpec, TaskSubmission};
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
    send_plain(client, task).await
}

async fn send_plain(client: &Client, task: TaskSubmission) -> Result<SubmitReply> {
    let notify = (!task.notify.is_empty()).then(|| NotifyRequest { targets: task.notify, ..NotifyRequest::default() });
    if let Some(only_checked) = &notify {
        client.notify(only_checked.clone()).await?;
    }
    let work = task.work.unwrap_or_default();
    let spec = work.task.unwrap_or_default();
    let submission = Submission::new(spec.clone()).array(work.array);
    let reply = client.submit(submission.plan(task.plan.unwrap_or_default())).await?;
    let task_id = reply.task_id;
    if let Some(StepSpec { body, body_type, .. }) = task.close {
        let name = format!("close the outputs of {task_id}");
        let close = Submission::new(TaskSpec { name, body, body_type, needs: None, retry: None, ..spec }).array(1);
        client.submit(close.plan(Plan { after: vec![task_id], ..Plan::default() })).await?;
    }
    for name in &task.files {
        if let Err(error) = client.keep_file(name, task_id).await {
            tracing::warn!(
                "cannot retain the uploaded files of task {task_id}, so they will expire in a few \
             days: {error}"
            );
        }
    }
    if let Some(notify) = notify
        && let Err(error) = client.notify(NotifyRequest { task_id, ..notify }).await
    {
        tracing::warn!("task {task_id} was submitted, but no notification will be sent when it ends: {error}");
    }
    Ok(reply)
}
