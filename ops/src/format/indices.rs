//! The array indices of the jobs in a list.

use super::payload::Payload;
use futures::{StreamExt as _, stream};
use moso_client::Client;
use moso_client::v1::JobView;
use moso_data::Indices;
use std::collections::BTreeMap;

/// Number of tasks that are read at a time.
const CONCURRENT: usize = 16;

/// The indices by job ID. Those that cannot be read are left out, because a position could be mistaken for one.
pub async fn of(client: &Client, jobs: &[JobView]) -> BTreeMap<u64, String> {
    let mut by_task = BTreeMap::<u64, Vec<&JobView>>::new();
    for job in jobs.iter().filter(|job| !Payload::is_kind(&job.body_type)) {
        by_task.entry(job.task_id).or_default().push(job);
    }
    let tasks: Vec<_> = by_task.into_iter().map(|(task, jobs)| of_task(client, task, jobs)).collect();
    stream::iter(tasks).buffer_unordered(CONCURRENT).collect::<Vec<_>>().await.into_iter().flatten().flatten().collect()
}

async fn of_task(client: &Client, task: u64, mut jobs: Vec<&JobView>) -> moso_data::Result<Vec<(u64, String)>> {
    let (indices, mut found) = (Indices::of(client, &client.task(task).await?).await?, Vec::new());
    // The manifest is read in parts.
    jobs.sort_by_key(|job| job.job_id);
    for job in jobs {
        found.extend(indices.of_job(job).await?.map(|index| (job.job_id, index)));
    }
    Ok(found)
}
