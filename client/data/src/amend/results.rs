//! Refuses changes that would lose results, or could have no effect on them.

use crate::error::{Result, refuse};
use crate::manifest::Manifest;
use crate::storage;
use moso_client::Client;
use moso_client::v1::TaskView;
use moso_proto::JobState;
use moso_proto::step::Role;

/// Refuses to run all jobs again with a new body while some are running that cannot be made stale.
pub(super) fn check_none_running(task: &TaskView) -> Result<()> {
    if task.steps.is_empty() && task.counts.iter().any(|count| count.state.parse().is_ok_and(JobState::is_leased)) {
        let id = task.task_id;
        refuse!(
            "task {id} was not changed, because its running jobs would keep their old settings: run `moso wait {id}` \
             or `moso kill {id}` first"
        );
    }
    Ok(())
}

/// Refuses a new merge command if a merged file has been written that cannot be replaced.
pub(super) async fn check_merging_again(client: &Client, task: &TaskView) -> Result<()> {
    let mut counts = task.steps.iter().filter(|step| step.step == Role::Merge.name()).flat_map(|step| &step.counts);
    let has_written = |state: JobState| state == JobState::Finished || state.is_leased();
    if counts.any(|count| count.state.parse().is_ok_and(has_written))
        && Manifest::of(client, task).await?.is_some_and(|list| list.targets().folders().any(storage::must_be_closed))
    {
        refuse!("task {} cannot merge again, because it writes to Rucio: submit a new task", task.task_id);
    }
    Ok(())
}
