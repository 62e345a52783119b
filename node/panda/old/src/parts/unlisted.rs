//! Kills the jobs of parts that no task lists.
//!
//! Parts are submitted first, and then the task that lists them is stored. A node may stop between the two steps.

use super::{PartedTask, end_tasks};
use moso_panda::PandaService;
use moso_panda::job::body::Body;
use moso_panda::job::spec::BODY_TYPE;
use moso_proto::object::kind;
use moso_proto::{JobId, v1};
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::base::limits::NAME_BYTES_MAX;
use std::collections::BTreeSet;

/// Kills the jobs of the user's tasks of this name that no client's task lists.
pub async fn end_unlisted(service: &PandaService, user: &str, name: &str) -> Result<(), Fault> {
    let mut found = service.node.live_tasks(user).await?;
    // A task with steps was accepted whole.
    found.retain(|task| task.name == cut(name, NAME_BYTES_MAX) && task.body_type == BODY_TYPE && task.steps.is_empty());
    if found.is_empty() {
        return Ok(());
    }
    let tasks = PartedTask::all(service).await?;
    let listed: BTreeSet<u64> = tasks.iter().flat_map(|task| &task.parts).map(|part| part.task).collect();
    let mut unlisted = Vec::new();
    for task in found.into_iter().map(|task| task.task_id).filter(|task| !listed.contains(task)) {
        if is_part(service, task).await? {
            tracing::warn!(task, user, name, "killing jobs of a task that was not accepted");
            service.forget(kind::PANDA_PARAMS, &task.to_string()).await?;
            unlisted.push(task);
        }
    }
    end_tasks(service, unlisted, "the submission of their task was not completed").await
}

/// Whether the jobs of a live moso task are those of a client's task. Tasks of other programs may have the same
/// name.
async fn is_part(service: &PandaService, task: u64) -> Result<bool, Fault> {
    // Only live jobs are sure to have a body.
    let live = moso_proto::JobState::ALL.into_iter().filter(|state| !state.is_final());
    let states = live.map(|state| state.to_string()).collect();
    let selector = v1::Selector { tasks: vec![task], states, ..v1::Selector::default() };
    let request = v1::ListRequest { selector: Some(selector), limit: 1, ..Default::default() };
    let Some(job) = service.node.list_jobs(request).await?.jobs.pop() else { return Ok(false) };
    let job = service.node.job(JobId(job.job_id), true).await?;
    Ok(matches!(service.decode(&job.body), Some(Body::Task(body)) if body.foreign.is_some()))
}

#[cfg(test)]
mod tests;
