//! The calls that list the jobs of a task. A list is complete, is refused as too long, or says what it lacks.

use super::readable;
use crate::http::reply::{Done, Refusal, Reply};
use crate::job::report;
use crate::job::spec::Role;
use crate::limits::{BULK_MAX, DESCRIBED_JOBS_MAX, LONG_LISTS_MAX};
use crate::service::{Call, PandaService};
use crate::task::feed::Purpose;
use crate::task::{ClientTask, JOBS_MAX, describe, known};
use futures::{StreamExt as _, TryStreamExt as _};
use moso_proto::{Code, JobId};
use moso_queue::Fault;
use moso_queue::leader::rights::redact;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::ops::Range;
use tokio::sync::SemaphorePermit;

const UNSUCCESSFUL: [&str; 3] = ["failed", "cancelled", "closed"];
/// Number of jobs that are read concurrently, so that they share the leader's round trip to its followers.
const CONCURRENT_READS: usize = 16;

/// The IDs of a task's merge jobs, or of its other jobs.
pub fn ids(task: &ClientTask, merges: bool) -> Vec<Range<u64>> {
    task.job_ids().into_iter().filter(|(role, _)| (*role == Role::Merge) == merges).map(|(_, ids)| ids).collect()
}

/// `task/get_job_ids`.
pub async fn get_job_ids(service: &PandaService, call: &Call) -> Reply {
    let task = known(service, call).await?;
    let ids: Vec<u64> = task.job_ids().into_iter().flat_map(|(_, ids)| ids).take(JOBS_MAX + 1).collect();
    if ids.len() > JOBS_MAX {
        let remedy = format!("use `moso jobs --task {}`", task.id);
        return Err(Refusal::new(format!(
            "the task has more than {JOBS_MAX} jobs, which is the limit for this call: {remedy}"
        )));
    }
    Ok(Done::with(ids))
}

/// `task/get_job_descriptions`.
pub async fn get_job_descriptions(service: &PandaService, call: &Call) -> Reply {
    let unsuccessful_only = call.args.flag("unsuccessful_only")?;
    let task = known(service, call).await?;
    let ranges = ids(&task, false);
    let (mut views, expected) = if unsuccessful_only {
        let mut views = Vec::new();
        for state in UNSUCCESSFUL {
            views.extend(task.jobs(service, Some(state), DESCRIBED_JOBS_MAX + 1).await?);
            check_length(views.len(), "unsuccessful jobs")?;
        }
        (views, UNSUCCESSFUL.iter().map(|state| task.counted(state)).sum())
    } else {
        let ids: Vec<u64> = ranges.iter().cloned().flatten().take(DESCRIBED_JOBS_MAX + 1).collect();
        check_length(ids.len(), "jobs")?;
        (service.views_of(&ids).await?, ids.len())
    };
    let _permit = admit(service, views.len())?;
    let message = missing(views.len(), expected);
    views.retain(|view| ranges.iter().any(|ids| ids.contains(&view.job_id)));
    views.sort_by_key(|view| view.job_id);
    if !task.may_read(call) {
        views.iter_mut().for_each(redact);
        return Ok(Done { message, data: views.iter().map(|view| describe::row(view, None, None)).collect() });
    }
    let mut bodies = task.bodies(service).await?;
    for ((_, step), body) in &mut bodies {
        let positions = views.iter().filter(|view| view.step == *step).map(|view| view.index).collect();
        service.load_files(task.id, body, positions, Purpose::Inputs).await?;
    }
    let generators: BTreeMap<_, _> = bodies.iter().map(|(&step, body)| (step, body.generator())).collect();
    let mut rows = Vec::with_capacity(views.len());
    for view in &views {
        let generator = generators.get(&(view.task_id, view.step.as_str()));
        let spec = generator
            .map(|generator| generator.shown(task.id, describe::index(view), view, &call.base, service.backup_ms()));
        rows.push(describe::row(view, spec, None));
        // On a small machine this thread also answers heartbeats.
        tokio::task::coop::consume_budget().await;
    }
    Ok(Done { message, data: rows.into() })
}

/// `job/get_metadata_for_analysis_jobs`: the metadata of the task's finished jobs, by job ID.
pub async fn get_metadata(service: &PandaService, call: &Call) -> Reply {
    let task = readable(service, call).await?;
    let views = task.jobs(service, Some("finished"), DESCRIBED_JOBS_MAX + 1).await?;
    check_length(views.len(), "finished jobs")?;
    let _permit = admit(service, views.len())?;
    let mut notes = vec![missing(views.len(), task.counted("finished"))];
    let reads = futures::stream::iter(views).map(|view| service.node.job(JobId(view.job_id), false));
    let (mut jobs, mut by_id, mut too_large) = (reads.buffered(CONCURRENT_READS), Map::new(), 0);
    while let Some(job) = jobs.try_next().await? {
        let mut report = report::of_job(&job);
        too_large += usize::from(report.contains_key("meta_data_left_out_bytes"));
        by_id.extend(report.remove("meta_data").map(|metadata| (job.job_id.to_string(), metadata)));
    }
    notes.extend((too_large > 0).then(|| format!("the metadata of {too_large} jobs was too large to be stored")));
    notes.retain(|note| !note.is_empty());
    Ok(Done { message: notes.join("; "), data: Value::Object(by_id) })
}

/// A long list needs a permit while it is built.
fn admit(service: &PandaService, length: usize) -> Result<Option<SemaphorePermit<'_>>, Fault> {
    (length > BULK_MAX).then(|| service.long_lists.try_acquire()).transpose().map_err(|_| {
        let message = format!(
            "this node is already serving {LONG_LISTS_MAX} requests for more than {BULK_MAX} jobs: retry later"
        );
        Fault::new(Code::Busy, message)
    })
}

fn check_length(length: usize, what: &str) -> Result<(), Refusal> {
    if length <= DESCRIBED_JOBS_MAX {
        return Ok(());
    }
    Err(Refusal::new(format!(
        "the task has more than {DESCRIBED_JOBS_MAX} {what}, which is the limit for this call: get the IDs with \
         task/get_job_ids, and pass them to job/get_description in batches"
    )))
}

/// Explains a list that is shorter than the task's counts. Empty if it is not.
fn missing(found: usize, expected: usize) -> String {
    match expected.saturating_sub(found) {
        0 => String::new(),
        missing => format!(
            "{missing} of {expected} jobs are not listed: ended jobs are kept only for the period set by archive_days or failed_days"
        ),
    }
}
