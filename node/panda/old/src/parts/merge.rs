//! Finds the outputs that a merge job reads, in the parts of its task.

use super::{PartedTask, TaskPart, ranges};
use crate::rules::Old;
use moso_panda::PandaService;
use moso_panda::job::body::{Body, TaskBody};
use moso_panda::job::merge::{self, share};
use moso_panda::job::params::Params;
use moso_panda::job::report;
use moso_panda::job::spec::{Role, Spec};
use moso_proto::v1::{JobView, Lease};
use moso_proto::{Code, JobId};
use moso_queue::Fault;
use std::collections::BTreeSet;

/// The positions whose outputs a retry must merge: those that run again, and those of merge jobs that have not
/// finished.
pub fn missing(task: &PartedTask, params: &Params, again: &[(u32, u32)], unfinished: &[(u32, u32)]) -> Vec<(u32, u32)> {
    let mut all: BTreeSet<u32> = again.iter().flat_map(|&(start, end)| start..end).collect();
    if let Some(last) = task.parts.iter().rfind(|part| part.role == Role::Merge) {
        let job = |index: usize| index as u32 / share(params);
        let is_unfinished = |job: u32| unfinished.iter().any(|(start, end)| (*start..*end).contains(&job));
        let merged = last.positions(task.jobs).enumerate();
        all.extend(merged.filter(|(index, _)| is_unfinished(job(*index))).map(|(_, position)| position));
    }
    ranges(all.into_iter())
}

/// Tells a merge job what to read: the outputs of its share of the jobs.
pub async fn add_inputs(service: &PandaService, lease: &Lease, body: &TaskBody, job: &mut Spec) -> Result<(), Fault> {
    let task = PartedTask::load(service, Old::of(body).task.unwrap_or(0)).await?;
    let listed = task.filter(|task| task.parts.iter().any(|part| part.task == lease.task_id));
    let task = listed.ok_or_else(|| {
        Fault::new(Code::Unavailable, "the task that this merge job belongs to has not been saved yet")
    })?;
    let params = task.params(service).await?;
    let merged = TaskPart { positions: Old::of(body).positions.clone(), ..TaskPart::of(Role::Merge) };
    let share = share(&params) as usize;
    let (mut finished, mut outputs) = (Vec::new(), Vec::new());
    for position in merged.positions(task.jobs).skip(lease.index as usize * share).take(share) {
        let Some((written, view)) = finished_job(service, &task, &params, position).await? else { continue };
        let details = report::of_job(&view);
        outputs.extend(service.written(&written, task.id, &view.queue, &details));
        finished.push((written, details));
    }
    // The merge job's pilot looks its inputs up in Rucio, so they must be registered first.
    if let Some(catalogue) = service.catalogue.as_ref().filter(|_| !outputs.is_empty()) {
        let late = |error: moso_rucio::Error| Fault::new(Code::Unavailable, error.to_string());
        catalogue.register(&outputs).await.map_err(late)?;
    }
    merge::Unmerged::of(&body.params, &finished).add_to(job);
    Ok(())
}

/// The client's job at this position and its specification, if it has finished.
async fn finished_job(
    service: &PandaService,
    task: &PartedTask,
    params: &Params,
    position: u32,
) -> Result<Option<(Spec, JobView)>, Fault> {
    // A later part repeats only the jobs that had not finished.
    let in_part = |part: &TaskPart| part.positions(task.jobs).position(|its| its == position);
    let mut parts = task.parts.iter().rev().filter(|part| part.role.is_work());
    let Some((part, index)) = parts.find_map(|part| Some((part, in_part(part)?))) else { return Ok(None) };
    match service.node.job(JobId(part.task + 1 + index as u64), false).await {
        Ok(view) if view.state == "finished" => {
            let body = Body::Task(task.body_of(params.clone(), part));
            Ok(Some((body.spec(task.id, index as u32, view.attempt, ""), view)))
        }
        Ok(_) => Ok(None),
        // Merging without it would lose its events in silence.
        Err(fault) if fault.code == Code::NotFound => Err(Fault::new(
            Code::NotFound,
            format!("the outputs of job {position} of the task are no longer recorded in the archive"),
        )),
        Err(fault) => Err(fault),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_retry_merges_what_is_not_merged() {
        let params = json!({"nFilesPerMergeJob": 2});
        let part = |positions| TaskPart { positions, ..TaskPart::of(Role::Merge) };
        let task = |positions| PartedTask { jobs: 7, parts: vec![part(positions)], ..PartedTask::default() };
        for (last, again, unfinished, expected) in [
            (vec![], vec![], vec![(1, 2), (3, 4)], vec![(2, 4), (6, 7)]),
            (vec![], vec![(0, 1)], vec![(1, 2)], vec![(0, 1), (2, 4)]),
            (vec![(0, 1), (3, 6)], vec![], vec![(1, 2)], vec![(4, 6)]),
            (vec![], vec![], vec![], vec![]),
        ] {
            let found = missing(&task(last.clone()), params.as_object().unwrap(), &again, &unfinished);
            assert_eq!(found, expected, "{last:?} {again:?} {unfinished:?}");
        }
    }
}
