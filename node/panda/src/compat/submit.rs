//! Submits and retries a task part by part.

use super::outputs::Registered;
use super::{LegacyTask, TaskPart, merge};
use crate::http::reply::{Refusal, Reply};
use crate::job::body::TaskBody;
use crate::job::build;
use crate::job::generate::released;
use crate::job::needs::Defaults;
use crate::job::params::{self, Params, TaskParams, queue_of};
use crate::job::plan;
use crate::job::spec::{self, Role};
use crate::job::steps::{self, Prepared, accepted};
use crate::service::long_params;
use crate::service::{Call, PandaService};
use moso_proto::object::kind;
use moso_proto::{level, v1};
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use moso_queue::leader::rights::start::{Start, Way};
use moso_uploads::hex;

impl LegacyTask {
    /// The user's newest task with this name.
    pub async fn named(service: &PandaService, user: &str, name: &str) -> Result<Option<LegacyTask>, Fault> {
        let named = LegacyTask::all(service).await?.into_iter().filter(|task| task.name == name && task.user == user);
        Ok(named.max_by_key(|task| task.created_ms))
    }
}

pub async fn submit(service: &PandaService, call: &Call, prepared: Prepared) -> Reply {
    let (after, now_ms) = (prepared.after.clone(), service.now_ms());
    let TaskBody { params, user, site, here, split_rule, .. } = prepared.body;
    let mut task = LegacyTask {
        name: spec::text(&params, "taskName"),
        group: spec::text(&params, "workingGroup"),
        label: TaskParams::of(&params).label().to_owned(),
        vo: spec::text(&params, "vo"),
        priority: TaskParams::of(&params).priority(),
        jobs: prepared.jobs,
        created_ms: now_ms,
        changed_ms: now_ms,
        user,
        site,
        here,
        split_rule,
        registered: service.catalogue.as_ref().map(|_| Registered::default()),
        ..LegacyTask::default()
    };
    let parts = steps::roles(&params).filter(|role| *role != Role::Build).map(TaskPart::of).collect();
    let short = start(service, &call.caller, &mut task, &params, parts, after).await?;
    task.save(service, &short).await?;
    Ok(accepted(task.id))
}

/// Submits parts of a client's task, and before them the build if its library is not there. They wait until the moso
/// tasks in `parents` have ended. Adds these parts to the task, and returns the short form of the parameters.
async fn start(
    service: &PandaService,
    who: &Principal,
    task: &mut LegacyTask,
    params: &Params,
    mut parts: Vec<TaskPart>,
    parents: Vec<u64>,
) -> Result<Params, Refusal> {
    if params.get("buildSpec").is_some_and(params::is_set) && !service.has_library(task.id, params).await? {
        parts.insert(0, TaskPart::of(Role::Build));
    }
    if let Some(problem) = parts.iter().find_map(|part| released::problem(task.body_of(params.clone(), part))) {
        return Err(Refusal::new(problem));
    }
    let short = service.shorten_to_file(params).await?;
    let mut previous: Option<TaskPart> = None;
    for part in parts {
        // The outputs of finished jobs are merged even if other jobs have failed.
        let after_any = previous.as_ref().is_none_or(|previous| previous.role.is_work());
        let after = previous.map_or_else(|| parents.clone(), |previous| vec![previous.task]);
        let jobs = task.size(params, &part);
        let plan = match service.view().level() >= level::PLANS || !after.is_empty() {
            true => {
                let untried = if jobs == task.jobs { jobs } else { 0 };
                v1::Plan { after, after_any, ..plan::of(params, part.role, untried, &Defaults::of(&service.view())) }
            }
            false => v1::Plan::default(),
        };
        submit_part(service, who, task, part, (params, &short), jobs, plan).await?;
        previous = task.parts.last().cloned();
    }
    task.sandbox = build::sources(params).or_else(|| params::sandbox(params));
    task.library = build::library(task.id, params);
    task.file = long_params::file_of(&short).map(|hash| hex(&hash));
    Ok(short)
}

/// Submits a part of a client's task as an array.
async fn submit_part(
    service: &PandaService,
    who: &Principal,
    task: &mut LegacyTask,
    part: TaskPart,
    (params, short): (&Params, &Params),
    jobs: u32,
    plan: v1::Plan,
) -> Result<(), Refusal> {
    let spec =
        steps::spec(&service.view(), &task.body_of(params.clone(), &part), part.role.is_work().then_some(short), &plan);
    let submission_id = service.submission_id().to_vec().into();
    let request = v1::SubmitRequest { submission_id, task: Some(spec), jobs: Vec::new(), array: jobs };
    let id = service.node.submit(who, request, plan).await?.task_id;
    task.id = if task.id == 0 { id } else { task.id };
    task.parts.push(TaskPart { task: id, ..part });
    Ok(())
}

/// Reruns the unfinished jobs of an ended task, and merges what is not merged. This and later retries use these
/// parameters. Returns the number of the jobs.
pub async fn rerun(
    service: &PandaService,
    call: &Call,
    task: &LegacyTask,
    old: &Params,
    params: Params,
) -> Result<u64, Refusal> {
    let (work, merges) = (task.missing(service, Role::Work).await?, task.missing(service, Role::Merge).await?);
    let unmerged = match crate::job::merge::is_asked(&params) {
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
    let mut next = LegacyTask { site, ..task.clone() };
    let (group, label) = (spec::text(&params, "workingGroup"), spec::label(&params));
    if group != task.group && !call.caller.may_submit(&call.caller.user, &group) {
        return Err(Refusal::new(format!("user {} is not in the group {group}", call.caller.user)));
    }
    let priority = Some(TaskParams::of(&params).priority());
    let retry =
        Start { way: Way::Retry, owner: &task.user, group: &group, label: &label, priority, share: None, queue: None };
    service.may_start(call, retry)?;
    // A retry is submitted in the name of the task's owner, although the caller may have no right to submit for that
    // user.
    let trusted = Principal::anyone();
    let short = start(service, &trusted, &mut next, &params, parts, Vec::new()).await?;
    let new = &next.parts[task.parts.len()..];
    let add = |task: &mut LegacyTask| {
        let parts = [std::mem::take(&mut task.parts), new.to_vec()].concat();
        *task = LegacyTask { parts, command: String::new(), ..next.clone() };
    };
    if *old != params {
        service.put(kind::PANDA_PARAMS, &task.id.to_string(), &short, None, &call.caller.user).await?;
    }
    task.change(service, &call.caller.user, add).await?;
    Ok(count.into())
}
