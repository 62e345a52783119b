//! `task/get_datasets_and_files`: a task's input files with what has become of each, and its outputs.

use crate::http::reply::{Done, Refusal, Reply};
use crate::job::body::TaskBody;
use crate::job::generate;
use crate::job::params::{self, primary};
use crate::job::progress::of_state;
use crate::job::report;
use crate::job::secondary::Stream;
use crate::job::spec::{self, Role};
use crate::job::split;
use crate::limits::BULK_MAX;
use crate::service::{Call, PandaService};
use crate::task::{ClientTask, JOBS_MAX, known};
use moso_proto::{TaskId, step};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// PanDA's state of a file that jobs in these states read. `None`: the jobs are not known.
fn status(jobs: &[&str]) -> Option<&'static str> {
    let any = |states: &[&str]| jobs.iter().any(|state| states.contains(state));
    let ended = jobs.iter().all(|state| ["finished", "failed", "cancelled", "closed"].contains(state));
    Some(match any(&["finished"]) {
        _ if jobs.is_empty() => return None,
        _ if any(&["sent", "starting", "running"]) => "running",
        _ if !ended => "ready",
        true if any(&["failed", "cancelled", "closed"]) => "partial",
        true => "finished",
        false if any(&["failed"]) => "failed",
        false => "cancelled",
    })
}

/// The files of the first input, each with its state if that is known.
async fn with_states(service: &PandaService, task: &ClientTask, body: &TaskBody) -> Result<Vec<Value>, Refusal> {
    let mut jobs = task.jobs(service, None, JOBS_MAX).await?;
    jobs.retain(|job| job.step == Role::Work.name());
    let marked = |mut file: Value, jobs: &[&str]| {
        file["status"] = status(jobs).into();
        file
    };
    if body.follows {
        if jobs.len() > BULK_MAX {
            let text = format!(
                "cannot list the input files that come from the parent task: this task has {} \
                 jobs, and the limit is {BULK_MAX}",
                jobs.len()
            );
            return Err(Refusal::new(text));
        }
        let mut all = Vec::new();
        for job in &jobs {
            all.extend(
                service.parents_files(job.job_id, body).await?.into_iter().map(|file| marked(file, &[&job.state])),
            );
        }
        return Ok(all);
    }
    let files = split::chosen(&body.params)?;
    let read = body.split_rule.as_ref().map(|rule| rule.files_of_jobs(&files, JOBS_MAX)).unwrap_or_default();
    let mut states = vec![Vec::new(); files.len()];
    for job in &jobs {
        let own = read.get(job.index as usize).cloned().unwrap_or_default();
        states[own].iter_mut().for_each(|states| states.push(job.state.as_str()));
    }
    let named = match primary(&body.params) {
        None => files.iter().map(|file| json!({"lfn": params::name_of(file), "dataset": "pfnList"})).collect(),
        item => generate::fetched(item, &files),
    };
    Ok(named.into_iter().zip(states).map(|(file, states)| marked(file, &states)).collect())
}

pub async fn get_datasets_and_files(service: &PandaService, call: &Call) -> Reply {
    let task = known(service, call).await?;
    let types = if call.args.get("dataset_types").is_some() { call.args.list("dataset_types")? } else { Vec::new() };
    let mut sets =
        if types.is_empty() || types.contains(&"input".into()) { inputs(service, &task).await? } else { Vec::new() };
    for kind in ["output", "log"].into_iter().filter(|kind| types.iter().any(|asked| asked == kind)) {
        sets.extend(written(service, &task, kind).await?);
    }
    let only = call.args.flag("dataset_only")?;
    let row = |file: &Value| json!({"lfn": file["lfn"], "dataset": file["dataset"], "status": file["status"]});
    let list = sets.into_iter().zip(1..).filter_map(|(files, id)| {
        let rows: Vec<Value> = files.iter().filter(|_| !only).map(row).collect();
        Some(json!({"dataset": {"name": files.first()?["dataset"], "id": id}, "files": rows}))
    });
    Ok(Done::with(list.collect::<Vec<_>>()))
}

/// The files of a kind that the finished jobs have written, by dataset. Of a task that merges, the merged outputs.
async fn written(service: &PandaService, task: &ClientTask, kind: &str) -> Result<Vec<Vec<Value>>, Refusal> {
    if task.body(service).await?.is_none() {
        return Err(Refusal::new(
            "cannot list the outputs of a task submitted before the cluster was upgraded: look them up in Rucio",
        ));
    }
    let steps = service.node.task(TaskId(task.id)).await?.steps;
    let finished = |role: step::Role| {
        Some((role, of_state(&steps.iter().find(|step| step.step == role.name())?.counts, "finished")))
    };
    let Some((role, all)) = finished(step::Role::Merge).filter(|_| kind == "output").or(finished(step::Role::Work))
    else {
        return Ok(Vec::new());
    };
    if all as usize > JOBS_MAX {
        return Err(Refusal::new(format!(
            "{all} jobs have finished, but outputs can be listed for at most {JOBS_MAX} jobs: look them up in Rucio"
        )));
    }
    let (mut sets, mut done) = (BTreeMap::<String, Vec<Value>>::new(), 0);
    while done < all {
        let jobs = service.node.finished(TaskId(task.id), role, done..all).await?;
        done += jobs.jobs.len().max(1) as u32;
        for (job, details) in service.specs_of(&jobs).await? {
            for (lfn, _) in report::outputs(&details) {
                let file = spec::file_named(&job, lfn).filter(|file| spec::text(file, "type") == kind);
                if let Some(set) = file.map(|file| spec::text(file, "dataset")) {
                    sets.entry(set.clone())
                        .or_default()
                        .push(json!({"lfn": lfn, "dataset": set, "status": "finished"}));
                }
            }
        }
    }
    Ok(sets.into_values().collect())
}

/// The files of each input.
async fn inputs(service: &PandaService, task: &ClientTask) -> Result<Vec<Vec<Value>>, Refusal> {
    let (first, params) = match task.body(service).await? {
        Some(body) => (with_states(service, task, &body).await?, body.params),
        None => {
            let params = task.params(service).await?;
            (generate::fetched(primary(&params), &split::chosen(&params)?), params)
        }
    };
    let streams = Stream::all(&params)?;
    let others = streams.iter().map(|stream| generate::fetched(Some(stream.item), &stream.all));
    Ok(std::iter::once(first).chain(others).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_finished_only_if_all_its_jobs_are() {
        for (jobs, expected) in [
            (&["finished", "finished"][..], "finished"),
            (&["finished", "closed"], "partial"),
            (&["finished", "activated"], "ready"),
            (&["failed", "running"], "running"),
            (&["cancelled", "failed"], "failed"),
            (&["closed"], "cancelled"),
        ] {
            assert_eq!(status(jobs), Some(expected), "{jobs:?}");
        }
    }
}
