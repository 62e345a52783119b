//! The rules for changing the command, requirements, group or files of a task.

use super::TaskSummary;
use super::retry;
use super::tally::LISTED_MAX;
use crate::base::limits::ATTEMPTS_MAX;
use crate::leader::admission::check::{self, invalid};
use crate::leader::admission::extension::split_list;
use crate::leader::admission::{Facts, Rejection, unknown};
use crate::leader::retry::RetryCall;
use crate::leader::rights::start::{Start, Way, max_priority};
use crate::meta::MetaView;
use crate::records::command::{Amend, Revision, StepChange};
use crate::records::ranges::Ranges;
use crate::records::site_needs::SiteNeed;
use crate::records::workflow::fingerprint;
use crate::{ClassKey, Fault};
use moso_proto::object::kind;
use moso_proto::step::Role;
use moso_proto::{JobId, TaskId, pilot, setting, v1};
use std::collections::BTreeSet;

/// What a change expects the body of a task's work to be. The shard knows that only for a task with steps.
pub fn replaced(task: &TaskSummary, body: &[u8]) -> Option<u64> {
    (!body.is_empty() && task.is_workflow).then(|| fingerprint(body))
}

/// Checks and converts a request, except for its steps and files.
pub(super) fn plan_amend(
    task: &TaskSummary,
    request: &v1::UpdateTaskRequest,
    facts: Facts<'_>,
) -> Result<(RetryCall, Amend), Fault> {
    let v1::UpdateTaskRequest { attempts, ends_watch, .. } = *request;
    if attempts > ATTEMPTS_MAX || attempts > 0 && !request.retry {
        return Err(invalid(format!(
            "attempts can be set only for a retry, and must be at most {ATTEMPTS_MAX}, not {attempts}"
        )));
    }
    if ends_watch && task.step(Role::Watch).is_none() {
        return Err(invalid(format!("task {} does not watch for files", task.id)));
    }
    let amend = Amend {
        outdated: outdated(task, request)?,
        body_types: body_types(task, &request.steps)?,
        replaces: replaced(task, &request.replaces),
        site_needs: site_needs(&request.steps),
        ends_watch,
        ..Amend::default()
    };
    let actor = check::name("actor", facts.who.name_or(&request.actor))?.to_owned();
    let mut call = RetryCall { task: TaskId(task.id).seq(), attempts, actor, ..RetryCall::default() };
    if request.retry {
        call.states = retry::states(request.finished).collect();
        call.stale = true;
        call.finished = request.finished_jobs.iter().map(|&id| JobId(id).seq()).collect();
        call.ended_ms = 0..retry::cutoff_ms(facts.now_ms, request.asked_ago_ms);
    }
    Ok((call, amend))
}

/// The positions of the work jobs that run again even if they have finished.
fn outdated(task: &TaskSummary, request: &v1::UpdateTaskRequest) -> Result<Ranges, Fault> {
    let ids = &request.finished_jobs;
    if !request.finished && ids.is_empty() {
        return Ok(Ranges::default());
    }
    if !request.retry {
        return Err(invalid("`finished` and `finished_jobs` can be set only for a retry"));
    }
    if ids.len() > LISTED_MAX {
        return Err(invalid(format!(
            "{} finished jobs are listed, but the maximum is {LISTED_MAX}: run all of them again, or fewer at a time",
            ids.len()
        )));
    }
    let work = task.id + 1..=task.id + u64::from(task.work_jobs);
    if let Some(id) = ids.iter().find(|id| !work.contains(id)) {
        return Err(invalid(format!("job {id} is not a work job of task {}", task.id)));
    }
    let positions = ids.iter().map(|id| (id - work.start()) as u32);
    Ok(positions.map(|at| at..at + 1).chain(request.finished.then_some(0..task.work_jobs)).collect())
}

/// The positions of the work jobs whose inputs or rows a request says have changed.
pub fn changed_jobs(task: &TaskSummary, ranges: &[v1::Positions]) -> Result<Ranges, Fault> {
    if !ranges.is_empty() && !task.is_workflow {
        return Err(invalid(format!("task {} has no steps, so its jobs cannot be stale: submit a new task", task.id)));
    }
    let check = |&v1::Positions { start, end }: &v1::Positions| match start < end && end <= task.work_jobs {
        true => Ok(start..end),
        false => Err(invalid(format!(
            "cannot mark the positions {start}..{end} as changed: task {} has {} work jobs",
            task.id, task.work_jobs
        ))),
    };
    ranges.iter().map(check).collect()
}

/// What a request means for the task's results. `None`: nothing.
pub(super) fn revision(request: &v1::UpdateTaskRequest, request_id: u64) -> Option<Revision> {
    let change = |role| request.steps.iter().find(|change| Role::named(&change.step) == Some(role));
    let code = |body: &[u8]| split_list(body).map(|(_, code)| code);
    // A new list of files or rows is no new code.
    let is_new =
        |body: &[u8]| *body != *request.replaces && code(body).is_none_or(|new| Some(new) != code(&request.replaces));
    let has_new_code = change(Role::Build).is_some_and(|build| build.again)
        || change(Role::Work).is_some_and(|work| !work.body.is_empty() && is_new(&work.body));
    let merges_again = change(Role::Merge).is_some_and(|merge| !merge.body.is_empty());
    let has_body = request.steps.iter().any(|change| !change.body.is_empty());
    (has_new_code || has_body || !request.changed_jobs.is_empty()).then_some(Revision {
        request: request_id,
        has_new_code,
        merges_again,
        settled: None,
    })
}

/// The new requirements for sites in changes that [`Control::step_changes`](super::Control::step_changes) accepts.
pub fn site_needs(changes: &[v1::StepChange]) -> Vec<(Role, Vec<String>)> {
    let tags =
        changes.iter().filter_map(|change| Some((Role::named(&change.step)?, change.needs.as_ref()?.tags.clone())));
    tags.filter(|(_, tags)| !tags.is_empty()).collect()
}

fn body_types(task: &TaskSummary, changes: &[v1::StepChange]) -> Result<Vec<(Role, Box<str>)>, Fault> {
    let mut body_types = Vec::new();
    for change in changes.iter().filter(|change| !change.body_type.is_empty()) {
        // PanDA's tasks have their own rules of admission, and a unique key is unique only within a body type.
        let reason = if change.body.is_empty() {
            "the request has no new body"
        } else if task.body_type == pilot::BODY_TYPE || change.body_type == pilot::BODY_TYPE {
            "the old or the new type is PanDA's"
        } else if task.has_unique_key {
            "it has a unique key"
        } else {
            body_types.push((role(task, change)?, check::name("body_type", &change.body_type)?.into()));
            continue;
        };
        return Err(invalid(format!("cannot change the body type of task {}, because {reason}", task.id)));
    }
    Ok(body_types)
}

fn role(task: &TaskSummary, change: &v1::StepChange) -> Result<Role, Fault> {
    let role = Role::named(&change.step).filter(|role| task.step(*role).is_some());
    role.ok_or_else(|| invalid(format!("task {} has no step {:?}", task.id, change.step)))
}

/// Gives `task` the group, label, share and priority that its work has after the changes, which are then checked
/// against those.
pub(super) fn update_ownership(
    task: &mut TaskSummary,
    changes: &mut Vec<v1::StepChange>,
    way: Way,
    facts: Facts<'_>,
) -> Result<(), Rejection> {
    let ownership = &mut task.ownership;
    for change in changes.iter().filter(|change| Role::named(&change.step) == Some(Role::Work)) {
        for (current, new) in [(&mut ownership.share, &change.share), (&mut ownership.label, &change.label)] {
            if !new.is_empty() {
                current.clone_from(new);
            }
        }
        ownership.priority = change.priority.unwrap_or(ownership.priority);
    }
    regroup(task, changes, facts)?;
    // A change of nothing but the files must pass too.
    let start = Start { priority: None, share: None, ..task.ownership.start(way) };
    Ok(start.check(facts.who, facts.meta, facts.now_ms)?)
}

/// Gives a new group to the task and all its steps. None of them keeps a share or priority that only the old group had a
/// right to.
fn regroup(task: &mut TaskSummary, changes: &mut Vec<v1::StepChange>, facts: Facts<'_>) -> Result<(), Rejection> {
    let (Facts { who, meta, .. }, ownership) = (facts, &mut task.ownership);
    let groups: BTreeSet<String> = changes.iter_mut().filter_map(|change| change.group.take()).collect();
    if groups.len() > 1 {
        return Err(invalid("all steps of a task must have the same group").into());
    }
    let Some(group) = groups.into_iter().find(|group| *group != ownership.group) else { return Ok(()) };
    if !who.may_submit(&who.user, check::name("group", &group)?) {
        return Err(Rejection::forbidden(format!("user {} is not in the group {group}", who.user)));
    }
    // Single jobs may have any priority that the old group allowed.
    let [old, new] = [&ownership.group, &group].map(|group| max_priority(meta, &ownership.owner, group));
    if old > new && !who.operator {
        return Err(Rejection::forbidden(format!(
            "cannot change the group of task {}, because its current group {} allows higher priorities than the new \
             one: submit a new task",
            task.id, ownership.group
        )));
    }
    for step in &task.steps {
        if changes.iter().all(|change| Role::named(&change.step) != Some(step.role)) {
            changes.push(v1::StepChange { step: step.role.name().into(), ..v1::StepChange::default() });
        }
    }
    for change in changes {
        change.group = Some(group.clone());
        if let Some(share) = meta.share(&ownership.share).filter(|_| change.share.is_empty()) {
            change.share.clone_from(&share.name);
        }
    }
    ownership.group = group;
    Ok(())
}

/// Checks and converts the change of a step, except for its queue and share.
pub(super) fn step_change(task: &TaskSummary, change: &v1::StepChange, meta: &MetaView) -> Result<StepChange, Fault> {
    let (role, needs) = (role(task, change)?, change.needs.clone().unwrap_or_default());
    let may_change = |tag: &String| task.body_type == pilot::BODY_TYPE && SiteNeed::of_tag(tag).is_some();
    if !needs.tags.iter().all(may_change) || change.again && role != Role::Build {
        return Err(invalid("the tags of a task cannot be changed, and `again` is valid only for the build step"));
    }
    if change.jobs_per_job > 0 && role != Role::Merge {
        return Err(invalid("jobs_per_job can be changed only for the merge step"));
    }
    let checked = check::needs(&ClassKey::default(), &needs)?;
    let (bytes, max) = (change.body.len(), meta.setting(&setting::BODY_BYTES_MAX) as usize);
    if bytes > max {
        return Err(invalid(format!("the job body is {bytes} bytes, but the maximum is {max}")));
    }
    Ok(StepChange {
        role: Some(role),
        body: change.body.clone(),
        priority: change.priority.map(check::priority).transpose()?,
        cores: needs.cores,
        memory_mib: checked.memory_mib,
        disk_mib: checked.disk_mib,
        wall_time_s: checked.wall_time_s,
        expected_s: checked.expected_s,
        resource_type: (*checked.resource_type).into(),
        again: change.again,
        group: change.group.as_deref().map(Into::into),
        label: check::name("label", &change.label)?.into(),
        batch: change.jobs_per_job,
        ..StepChange::default()
    })
}

/// Whether the change turns a step into other work, which must not get what an operator has granted to the present one.
pub(super) fn replaces_work(change: &v1::StepChange) -> bool {
    let has_needs = change.needs.as_ref().is_some_and(|needs| *needs != v1::Needs::default());
    !change.body.is_empty() || change.again || change.group.is_some() || !change.queue.is_empty() || has_needs
}

/// Checks the caller's rights to the change of a step. Returns its new queue, or 0, and its new share.
pub(super) fn authorize(
    task: &TaskSummary,
    change: &v1::StepChange,
    way: Way,
    facts: Facts<'_>,
) -> Result<(u32, Option<u32>), Rejection> {
    let [queue, share] = [&change.queue, &change.share].map(|name| (!name.is_empty()).then_some(name.as_str()));
    let queue = queue.map(|name| facts.meta.queue(name).ok_or_else(|| unknown(kind::QUEUE, name))).transpose()?;
    let inherited = replaces_work(change).then_some(&task.ownership);
    let start = Start {
        priority: change.priority.or(inherited.map(|task| task.priority)),
        share: share.or(inherited.map(|task| &*task.share)),
        queue,
        ..task.ownership.start(way)
    };
    start.check(facts.who, facts.meta, facts.now_ms)?;
    let share = share.map(|name| facts.meta.share(name).ok_or_else(|| unknown(kind::SHARE, name))).transpose()?;
    Ok((queue.map_or(0, |queue| queue.id), share.map(|share| share.id)))
}
