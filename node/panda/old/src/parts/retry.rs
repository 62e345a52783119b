//! Retries a task by adding parts to it.

use super::{PartedTask, TaskPart, files, merge};
use moso_panda::PandaService;
use moso_panda::foreign::{Call, Refusal, check_template};
use moso_panda::job::needs::Defaults;
use moso_panda::job::params::{self, Params, TaskParams, queue_of};
use moso_panda::job::spec::{self, Role};
use moso_panda::job::{build, plan, steps};
use moso_proto::object::kind;
use moso_proto::v1;
use moso_queue::leader::rights::Principal;
use moso_queue::leader::rights::start::{Start, Way};

/// Submits further parts of a task, and before them the build if its library is not there. Adds these parts to the task.
/// `short` is the stored form of the parameters.
async fn start(
    service: &PandaService,
    task: &mut PartedTask,
    params: &Params,
    short: &Params,
    mut parts: Vec<TaskPart>,
) -> Result<(), Refusal> {
    if params.get("buildSpec").is_some_and(params::is_set) && !service.has_library(task.id, params).await? {
        parts.insert(0, TaskPart::of(Role::Build));
    }
    let mut previous: Option<TaskPart> = None;
    for part in parts {
        // The outputs of finished jobs are merged even if other jobs have failed.
        let after_any = previous.as_ref().is_none_or(|previous| previous.role.is_work());
        let after = Vec::from_iter(previous.map(|previous| previous.task));
        let (jobs, view) = (task.size(params, &part), service.view());
        let untried = if jobs == task.jobs { jobs } else { 0 };
        let plan = v1::Plan { after, after_any, ..plan::of(params, part.role, untried, &Defaults::of(&view)) };
        let body = task.body_of(params.clone(), &part);
        let mut spec = steps::spec(&view, &body, part.role.is_work().then_some(short));
        // The scouts of a plain task teach it only if it names no memory.
        if plan.scouts > 0 && TaskParams::of(&body.params).requested_memory_mib().is_none() {
            spec.needs.get_or_insert_default().memory_mib = 0;
        }
        let submission_id = service.submission_id().to_vec().into();
        let request = v1::SubmitRequest { submission_id, task: Some(spec), array: jobs, ..Default::default() };
        // A retry is submitted in the name of the task's owner, although the caller may have no right to submit for that
        // user.
        let id =
            service.node.submit(&Principal::anyone(), v1::SubmitRequest { plan: Some(plan), ..request }).await?.task_id;
        task.parts.push(TaskPart { task: id, ..part });
        previous = task.parts.last().cloned();
    }
    task.sandbox = build::sources(params).or_else(|| params::sandbox(params));
    task.library = build::library(task.id, params);
    task.file = files::file_of(short);
    Ok(())
}

/// Reruns the unfinished jobs of an ended task, and merges what is not merged. This and later retries use these
/// parameters. Returns the number of the jobs.
pub async fn retry_jobs(
    service: &PandaService,
    call: &Call,
    task: &PartedTask,
    old: &Params,
    params: Params,
) -> Result<u64, Refusal> {
    let (work, merges) = (task.missing(service, Role::Work).await?, task.missing(service, Role::Merge).await?);
    let unmerged = match moso_panda::job::merge::is_asked(&params) {
        true => merge::missing(task, old, &work.positions, &merges.positions),
        false => Vec::new(),
    };
    let parts = [(Role::Work, work.positions, work.attempts), (Role::Merge, unmerged, merges.attempts)];
    let parts = parts.into_iter().filter(|(_, positions, _)| !positions.is_empty());
    let parts: Vec<TaskPart> =
        parts.map(|(role, positions, earlier)| TaskPart { positions, earlier, ..TaskPart::of(role) }).collect();
    let Some(count) = parts.first().map(|part| task.size(&params, part)) else { return Ok(0) };
    // The task stays where it was moved, unless the retry names other sites.
    let site = if queue_of(old) == queue_of(&params) { task.site.clone() } else { queue_of(&params) };
    let mut next = PartedTask { site, ..task.clone() };
    let (group, label) = (spec::text(&params, "workingGroup"), spec::label(&params));
    if group != task.group && !call.caller.may_submit(&call.caller.user, &group) {
        return Err(Refusal::new(format!("user {} is not in the group {group}", call.caller.user)));
    }
    let priority = Some(TaskParams::of(&params).priority());
    let retry =
        Start { way: Way::Retry, owner: &task.user, group: &group, label: &label, priority, share: None, queue: None };
    service.may_start(call, retry)?;
    let work = next.body_of(params.clone(), &TaskPart::of(Role::Work));
    check_template(&work, task.jobs)?;
    let short = match *old == params {
        true => task.short_params(service).await?,
        false => service.shorten(&work, &task.user).await?,
    };
    start(service, &mut next, &params, &short, parts).await?;
    let new = &next.parts[task.parts.len()..];
    let add = |task: &mut PartedTask| {
        let parts = [std::mem::take(&mut task.parts), new.to_vec()].concat();
        *task = PartedTask { parts, command: String::new(), ..next.clone() };
    };
    if *old != params {
        service.put(kind::PANDA_PARAMS, &task.id.to_string(), &short, None, &call.caller.user).await?;
    }
    task.change(service, &call.caller.user, add).await?;
    Ok(count.into())
}
