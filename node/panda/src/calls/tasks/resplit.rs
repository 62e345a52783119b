//! A retry that splits the unfinished jobs into smaller ones, such as `pbook retry --nFilesPerJob`.
//!
//! It takes two commands. The first adds the new jobs and takes their files from the old ones, and the second reruns
//! those. Each file is in exactly one job at all times, so any later retry completes a call that was interrupted.

use crate::calls::tasks::amend::{amend_and_count, changes, check_template, fixed, with_own_rights};
use crate::calls::tasks::{WRONG_STATE, refused};
use crate::http::reply::Refusal;
use crate::job::body::TaskBody;
use crate::job::input::{rule, turn};
use crate::job::needs;
use crate::job::params::changed_queue;
use crate::job::params::{Params, TaskParams};
use crate::job::spec::Role;
use crate::job::steps::Divided;
use crate::job::{generate, select};
use crate::node::Extension;
use crate::service::queues::near_of;
use crate::service::{Call, PandaService};
use crate::task::ClientTask;
use moso_proto::v1;
use moso_queue::records::plan::feed::{JobSlice, List, SourceState};
use moso_rucio::near;

/// The parameters that limit the size of retried jobs. They are not stored with the task's parameters, so that its
/// original command still matches them.
pub const LIMITS: [&str; 3] = ["nFilesPerJob", "nMaxFilesPerJob", "nGBPerJob"];

/// Maximum number of jobs that a retry creates or makes smaller. Their slices are in one command.
const SLICES_MAX: usize = 100_000;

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
    let old = task.body(service).await?.ok_or_else(|| fixed(name))?;
    let has_whole_files = old.facts().is_divisible || old.is_fed() && rule::of(&old, 0).limits.range_events.is_none();
    if !has_whole_files {
        return Err(fixed(name));
    }
    if task.progress(service).await?.ended_ms == 0 {
        let text =
            format!("command rejected: {name} cannot be changed before the task has ended: finish or kill it first");
        return Err(refused(WRONG_STATE, text));
    }
    let finished = task.files(service).await?.ok_or_else(|| fixed(name))?.finished_jobs().await?;
    let (limits, mut body) = (TaskParams::of(limits), TaskBody { params: params.clone(), ..old.clone() });
    let pool =
        changed_queue(&service.view(), &TaskParams::of(&old.params), &TaskParams::of(params)).map_err(Refusal::new)?;
    let pool = pool.as_ref().unwrap_or(&task.site);
    let divided = match service.foreign_of(&body) {
        Some(foreign) => foreign.divide(service, &mut body, &limits, &finished, pool).await?,
        None => divide(service, task, &body, (&limits, &finished), pool).await?,
    };
    let Some(Divided { added, disk_mib, near, fed }) = divided else { return Ok(None) };
    check_template(&body, task.jobs + added)?;
    Box::pin(service.check_names_again(task)).await?;
    let mut change = changes(service, task, &old, body, true).await?;
    let work = change.steps.iter_mut().find(|step| step.step == Role::Work.name());
    let work = work.expect("every task has a work step");
    // Otherwise the smaller jobs would still wait for pilots with enough disk for the large ones.
    if let Some(disk_mib) = disk_mib {
        work.needs.get_or_insert_default().disk_mib = disk_mib;
    }
    let request = v1::ExtendRequest {
        submission_id: service.submission_id().to_vec().into(),
        task_id: task.id,
        jobs: added,
        from: task.jobs,
        files: change.files.clone(),
        near,
        ..Default::default()
    };
    change.replaces = work.body.clone();
    let if_ended_with = Some(task.counted("finished") as u32);
    let extend = |steps| {
        service.node.extend(&call.caller, request.clone(), Extension { steps, if_ended_with, fed: fed.clone() })
    };
    with_own_rights(service, call, task, params, change.steps.clone(), extend).await?;
    // The extension has started the build, if another one was needed.
    change.steps.iter_mut().for_each(|step| step.again = false);
    Ok(Some(u64::from(added) + amend_and_count(service, call, task, params, change).await?))
}

/// The most files that the limits allow for a job.
pub fn files_max(limits: &TaskParams<'_>) -> u64 {
    limits.n_files_per_job.into_iter().chain(limits.n_max_files_per_job).min().unwrap_or(u64::MAX)
}

async fn divide(
    service: &PandaService,
    task: &ClientTask,
    body: &TaskBody,
    (limits, finished): (&TaskParams<'_>, &[bool]),
    pool: &str,
) -> Result<Option<Divided>, Refusal> {
    let state = service.feed_state(task.id).await?;
    let unfinished = (0..state.jobs).filter(|&position| finished.get(position as usize) != Some(&true)).collect();
    let jobs = service.job_slices(task.id, unfinished).await?;
    let files = service.input_files(task.id, List::Primary, 0..state.feed.lists.files).await?;
    let most = (files_max(limits), select::bytes(limits.n_gb_per_job.0));
    most.1.map_or(Ok(()), |_| turn::check_sizes(&files))?;
    let range = |slice: &JobSlice| slice.files.start as usize..slice.files.end as usize;
    let source = if state.feed.source == SourceState::Incomplete { SourceState::Open } else { state.feed.source };
    let (rule, mut fed) = (rule::of(body, 0), state.unchanged(source, "", rand::random()));
    let (commit, mut added, mut largest) = (fed.commit.get_or_insert_default(), Vec::new(), 0);
    for (position, job) in jobs {
        let parts = rule.divide(&mut commit.lists, &job, &files[range(&job)], most);
        let parts =
            parts.map_err(|obstacle| Refusal::new(turn::obstacle_text(body, &obstacle, state.jobs + commit.jobs)))?;
        largest = parts
            .iter()
            .map(|part| turn::copied_bytes(body, &commit.lists, part, &files[range(part)]))
            .fold(largest, u64::max);
        if parts.len() > 1 {
            added.extend(parts[1..].iter().map(range));
            fed.slices.extend([position].into_iter().chain(state.jobs + commit.jobs..).zip(parts));
            commit.jobs = added.len() as u32;
        }
    }
    let (count, storages) = (commit.jobs, Vec::from_iter(files.iter().map(|file| &file.storages[..])));
    if count == 0 {
        return Ok(None);
    }
    if fed.slices.len() > SLICES_MAX {
        return Err(Refusal::new(format!(
            "the retry would make {} jobs, but the limit is {SLICES_MAX}: use larger jobs",
            fed.slices.len()
        )));
    }
    service.check_output_names(Some(task.id), body, &state.names, state.jobs..state.jobs + count).await?;
    let input_mib =
        u32::try_from(largest.saturating_add(needs::output_bytes(body)).div_ceil(1 << 20)).unwrap_or(u32::MAX);
    let disk_mib = (largest > 0).then(|| input_mib.saturating_add(generate::disk_mib(body)));
    let near = near_of(&near::prefer(&service.usable_sites(pool, body).await, &added, &storages, false));
    Ok(Some(Divided { added: count, disk_mib, near, fed: Some(fed) }))
}
