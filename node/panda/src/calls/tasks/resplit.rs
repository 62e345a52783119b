//! A retry that splits the unfinished jobs into smaller ones, such as `pbook retry --nFilesPerJob`.
//!
//! It takes two commands. The first adds the new jobs and stores the new rule, and the second reruns the old jobs. Each
//! file is in exactly one job at all times, so any later retry completes a call that was interrupted in between.

use crate::calls::tasks::amend::{amend_and_count, changes, check_template, fixed, reject, with_own_rights};
use crate::calls::tasks::growth::locate;
use crate::calls::tasks::{WRONG_STATE, refused};
use crate::http::reply::Refusal;
use crate::job::body::TaskBody;
use crate::job::needs;
use crate::job::params::{Params, TaskParams};
use crate::job::spec::Role;
use crate::job::split::{self, RESPLITS_MAX};
use crate::service::queues::near_of;
use crate::service::{Call, PandaService};
use crate::task::ClientTask;
use moso_proto::v1;

/// The parameters that limit the size of retried jobs. They are not stored with the task's parameters, so that its
/// original command still matches them.
pub const LIMITS: [&str; 3] = ["nFilesPerJob", "nMaxFilesPerJob", "nGBPerJob"];

/// Retries a task with these parameters, in jobs that obey the limits. Returns the number of jobs that will run, or
/// `None` if it has done nothing because no unfinished job exceeds the limits.
pub async fn retry(
    service: &PandaService,
    call: &Call,
    task: &ClientTask,
    params: &Params,
    limits: &Params,
) -> Result<Option<u64>, Refusal> {
    let Some(name) = limits.keys().next() else { return Ok(None) };
    let old = task.body(service).await?.filter(|body| !body.rules.is_v0_3() && !body.follows);
    let old = old.ok_or_else(|| fixed(name))?;
    let rule = old.split_rule.as_ref().filter(|rule| rule.files_per_job() > 0).ok_or_else(|| fixed(name))?;
    if task.progress(service).await?.ended_ms == 0 {
        let text =
            format!("command rejected: {name} cannot be changed before the task has ended: finish or kill it first");
        return Err(refused(WRONG_STATE, text));
    }
    let finished = task.files(service).await?.ok_or_else(|| fixed(name))?.finished_jobs().await?;
    let is_unfinished = |position: usize| finished.get(position) != Some(&true);

    let (limits, files) = (TaskParams::of(limits), split::chosen(&old)?);
    let files_max = limits.n_files_per_job.into_iter().chain(limits.n_max_files_per_job).min();
    let files_max = files_max.and_then(|max| usize::try_from(max).ok()).unwrap_or(usize::MAX);
    let bytes_max = split::size_limit(limits.n_gb_per_job.0, &files)?.unwrap_or(u64::MAX);
    let Some(rule) = rule.resplit(&files, is_unfinished, files_max, bytes_max) else { return Ok(None) };
    if rule.resplits() > RESPLITS_MAX {
        return Err(reject(&format!("the jobs of a task can be split at most {RESPLITS_MAX} times")));
    }
    let jobs = rule.check(params, old.rules, &files)?;
    let body = TaskBody { params: params.clone(), split_rule: Some(rule), ..old.clone() };
    check_template(&body, jobs)?;

    let mut change = changes(service, task, &old, body.clone(), true).await?;
    let work = change.steps.iter_mut().find(|step| step.step == Role::Work.name());
    let work = work.expect("every task has a work step");
    // Otherwise the smaller jobs would still wait for pilots with enough disk for the large ones.
    if let Some(disk_mib) = needs::disk_mib_of(&body, is_unfinished) {
        work.needs.get_or_insert_default().disk_mib = disk_mib;
    }
    let pool = if work.queue.is_empty() { &task.site } else { &work.queue };
    let (listed, added) = (locate(service, &body).await, jobs.saturating_sub(task.jobs));
    let request = v1::ExtendRequest {
        submission_id: service.submission_id().to_vec().into(),
        task_id: task.id,
        jobs: added,
        from: task.jobs,
        files: change.files.clone(),
        near: near_of(&service.prefer(pool, &body, &listed, task.jobs, false)),
        ..Default::default()
    };
    change.replaces = work.body.clone();
    let ended_with = Some(task.counted("finished") as u32);
    let extend = |steps| service.node.extend(&call.caller, request.clone(), steps, ended_with);
    with_own_rights(service, call, task, params, change.steps.clone(), extend).await?;
    // The extension has started the build, if another one was needed.
    change.steps.iter_mut().for_each(|step| step.again = false);
    Ok(Some(u64::from(added) + amend_and_count(service, call, task, params, change).await?))
}
