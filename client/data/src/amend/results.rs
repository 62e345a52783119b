//! Keeps a change from losing results, or from leaving old ones unnoticed.

use crate::error::{Result, refuse};
use crate::manifest::Manifest;
use futures::TryStreamExt as _;
use moso_client::Client;
use moso_client::v1::{AmendRequest, Selector, StateCount, TaskView};
use moso_proto::JobState;
use moso_proto::step::Role;

/// Refuses to run all jobs again with a new body while some are still running with the old one.
pub(super) fn check_none_running(task: &TaskView) -> Result<()> {
    if running(&task.counts) > 0 {
        let id = task.task_id;
        refuse!(
            "task {id} was not changed, because its running jobs would keep their old settings: run `moso wait {id}` \
             or `moso kill {id}` first"
        );
    }
    Ok(())
}

fn running(counts: &[StateCount]) -> u32 {
    counts.iter().filter(|count| count.state.parse().is_ok_and(JobState::is_leased)).map(|count| count.jobs).sum()
}

/// The number of running jobs in the steps whose body the request replaces.
pub(super) fn running_with_old_body(task: &TaskView, request: &AmendRequest) -> u32 {
    let is_changed = |step: &str| request.steps.iter().any(|change| change.step == step && !change.body.is_empty());
    if task.steps.is_empty() && is_changed(Role::Work.name()) {
        return running(&task.counts);
    }
    task.steps.iter().filter(|step| is_changed(&step.step)).map(|step| running(&step.counts)).sum()
}

/// Says how to apply a change to the jobs that were running when it was made.
pub(super) fn warn_of_running(view: &TaskView, jobs: u32) {
    let task = view.task_id;
    // A build cannot be redone by its job's ID.
    if view.steps.iter().any(|step| step.step == Role::Build.name() && running(&step.counts) > 0) {
        return tracing::warn!(
            "the change is stored, but the running build keeps the old settings, and the other jobs will use its \
             result. To build again, run `moso kill --task {task}`, wait until the task has ended, and repeat this \
             change with `moso retry --finished`"
        );
    }
    let subject = if jobs == 1 { "1 running job keeps".to_owned() } else { format!("{jobs} running jobs keep") };
    tracing::warn!(
        "the change is stored, but {subject} the old settings. To redo such a job, find its ID with \
         `moso jobs --task {task}`, wait for it or kill it, and run `moso retry --finished --job JOB`"
    );
}

/// Says how to apply a new merge command to the merge jobs that have finished. `task` is the view before the change.
pub(super) async fn warn_of_old_merges(client: &Client, task: &TaskView) -> Result<()> {
    let finished = JobState::Finished.name();
    let merge = task.steps.iter().find(|step| step.step == Role::Merge.name());
    let Some(merge) = merge.filter(|step| step.counts.iter().any(|count| count.state == finished)) else {
        return Ok(());
    };
    let Some(manifest) = Manifest::of(client, task).await? else { return Ok(()) };
    // If all merge jobs write the same file, only the last one has read all outputs.
    let is_single = manifest.targets().merged.as_ref().is_some_and(|merged| merged.jobs_per_job == 0);
    let total: u32 = merge.counts.iter().map(|count| count.jobs).sum();
    let selector = Selector { tasks: vec![task.task_id], states: vec![finished.into()], ..Selector::default() };
    let (mut jobs, mut old) = (client.stream_jobs(selector), Vec::new());
    while let Some(job) = jobs.try_next().await? {
        if job.step == merge.step && (!is_single || job.index + 1 == total) {
            old.push(job.job_id.to_string());
        }
    }
    if !old.is_empty() {
        tracing::warn!(
            "the new merge command is stored, but finished merges keep their results: to redo only these, run \
             `moso retry --finished --job {}`",
            old.join(",")
        );
    }
    Ok(())
}
