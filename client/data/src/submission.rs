//! Finds the task that an earlier submission has made.

use crate::error::Result;
use moso_client::Client;
use moso_client::v1::{Selector, SubmitReply};

/// The task that an owner has submitted with this key. An empty owner is the caller. The cluster refuses a task
/// that was submitted with another digest.
pub(crate) async fn with_key(client: &Client, owner: &str, key: &str, digest: u64) -> Result<Option<SubmitReply>> {
    let (owner, key) = (owner.into(), key.into());
    let first = client.find_task(Selector { owner, key, command_digest: digest, ..Selector::default() }).await?;
    Ok(first.map(|task| SubmitReply {
        task_id: task.task_id,
        first_job_id: task.first_job_id,
        jobs: task.jobs,
        repeated: true,
        duplicate: false,
    }))
}
