//! Turns new parameters into changes of an existing task, for retries, extensions and `task/change_attribute`.

use crate::calls::tasks::{WRONG_STATE, refused};
use crate::http::reply::Refusal;
use crate::job::body::{Body, TaskBody};
use crate::job::needs::{self, Defaults};
use crate::job::params::{Item, Params, Reasons, TaskParams};
use crate::job::progress::of_state;
use crate::job::spec::{self, Role};
use crate::job::{check, merge, steps, template};
use crate::service::{Call, PandaService};
use crate::task::ClientTask;
use moso_proto::{Code, TaskId, step, v1};
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::base::limits::NAME_BYTES_MAX;

/// Refuses a template that does not work for so many jobs, such as one that gives all of them the same output name.
pub fn check_template(body: &TaskBody, jobs: u32) -> Result<(), Refusal> {
    let mut reasons = Reasons::default();
    reasons.extend(template::check(body, jobs));
    reasons.finish()
}

/// Makes these changes and reruns the unfinished jobs. Returns their number.
pub(super) async fn amend_and_count(
    service: &PandaService,
    call: &Call,
    task: &ClientTask,
    params: &Params,
    changed: v1::UpdateTaskRequest,
) -> Result<u64, Refusal> {
    let actor = cut(&call.caller.user, NAME_BYTES_MAX).to_owned();
    let request = v1::UpdateTaskRequest { task_id: task.id, retry: true, actor, ..changed };
    let amend = |steps| service.node.amend(&call.caller, v1::UpdateTaskRequest { steps, ..request.clone() });
    let reply = with_own_rights(service, call, task, params, request.steps.clone(), amend).await?;
    // Users count the jobs that they asked for, not a build or the merging.
    let is_work = |job: &&u64| (task.id + 1..=task.id + u64::from(task.jobs)).contains(*job);
    let others = reply.jobs.iter().filter(|job| !is_work(job)).count() as u64;
    Ok(if reply.changed > others { reply.changed - others } else { reply.changed })
}

/// Gives each step the share and the priority that a new task with these parameters would get.
fn as_submitted(service: &PandaService, task: &ClientTask, params: &Params) -> Vec<v1::StepChange> {
    let (share, priority) =
        (steps::share(&service.view(), &task.user, params), Some(TaskParams::of(params).priority()));
    let change =
        |role: Role| v1::StepChange { step: role.name().into(), share: share.clone(), priority, ..Default::default() };
    steps::roles(params).map(change).collect()
}

/// A task keeps the share and the priority that it was given since its submission. If the caller has no right to them, it
/// gets its own again, as in PanDA: `pbook` could not retry it otherwise.
pub(super) async fn with_own_rights<T, F: Future<Output = Result<T, Fault>>>(
    service: &PandaService,
    call: &Call,
    task: &ClientTask,
    params: &Params,
    mut steps: Vec<v1::StepChange>,
    send: impl Fn(Vec<v1::StepChange>) -> F,
) -> Result<T, Fault> {
    match send(steps.clone()).await {
        Err(fault) if fault.code == Code::Forbidden && !call.args.flag("keep_gshare_priority").unwrap_or(false) => {}
        reply => return reply,
    }
    for own in as_submitted(service, task, params) {
        match steps.iter_mut().find(|change| change.step == own.step) {
            Some(change) => (change.share, change.priority) = (own.share, own.priority),
            None => steps.push(own),
        }
    }
    send(steps).await
}

/// Refuses a new value for a parameter by which the task was split.
pub(super) fn fixed(name: &str) -> Refusal {
    reject(&format!("{name} cannot be changed, because it determined how the task was split"))
}

pub fn reject(why: &str) -> Refusal {
    refused(WRONG_STATE, format!("command rejected: {why}: submit a new task"))
}

/// What a new body of the work means for each step. `will_run`: jobs will need the library.
pub async fn changes(
    service: &PandaService,
    task: &ClientTask,
    old: &TaskBody,
    mut new: TaskBody,
    will_run: bool,
) -> Result<v1::UpdateTaskRequest, Refusal> {
    let is_built = service.has_library(task.id, &new.params).await?;
    let is_unbuilt =
        !is_built && new.processor.is_some() && has_ended_unbuilt(&service.node.task(TaskId(task.id)).await?);
    let queue = service.change_environment(old, &mut new, is_unbuilt)?;
    let (params, mut request) = (&new.params, v1::UpdateTaskRequest::default());
    if !task.has_steps_for(params) {
        return Err(reject(
            "a retry cannot add a build step, skip a failed build step, or add or remove the merge step",
        ));
    }
    merge::check_change(old, &new).map_err(reject)?;
    if renames_logs(old, params) {
        return Err(reject(
            "the name, dataset and offset of log cannot be changed, because they identify existing logs",
        ));
    }
    check_template(&new, task.jobs)?;
    // Writing back an outdated split rule would give files to two jobs, or to none.
    request.replaces = service.node.finished(TaskId(task.id), step::Role::Work, 0..0).await?.body;
    let is_same = |now: &TaskBody| now.split_rule == old.split_rule && now.foreign == old.foreign;
    if !matches!(service.decode(&request.replaces), Some(Body::Task(now)) if is_same(&now)) {
        return Err(Refusal::new("the task was changed or extended by another request: try again"));
    }
    let (was, asked) = (TaskParams::of(&old.params), TaskParams::of(params));
    check::check_change(&was, &asked)?;
    let priority =
        Some(TaskParams::of(params).priority()).filter(|priority| *priority != TaskParams::of(&old.params).priority());
    let short = service.shorten(&new, &task.user).await?;
    let defaults = Defaults::of(&service.view());
    request.files = service.files_of_task(params, &short).await?;
    request.attempts = TaskParams::of(params).attempts(defaults.attempts);
    new.site = queue.clone().unwrap_or(new.site);
    let [old_share, share] = [&old.params, &new.params].map(|params| steps::share(&service.view(), &task.user, params));
    if new.is_fed() {
        new.largest = service.feed_state(task.id).await?.feed.lists.largest;
    }
    for role in steps::roles(&new.params) {
        let (before, body) =
            (TaskBody { largest: new.largest, ..old.clone() }.of_step(role), new.clone().of_step(role));
        let label = spec::label(&body.params);
        let group = Some(spec::text(&new.params, "workingGroup")).filter(|group| *group != task.group);
        request.steps.push(v1::StepChange {
            // Otherwise the task stays in the share to which it was moved.
            share: if group.is_some() || share != old_share { share.clone() } else { String::new() },
            group,
            label,
            jobs_per_job: if role == Role::Merge { merge::share(&new.params) } else { 0 },
            step: role.name().into(),
            body: steps::encode(&body, role.is_work().then_some(&short)),
            queue: queue.clone().unwrap_or_default(),
            priority,
            needs: needs::changed(&before, &body, &defaults),
            again: role == Role::Build && !is_built && will_run,
            body_type: String::new(),
        });
    }
    Ok(request)
}

/// Whether a task has no library, and no running build job that could still upload one.
fn has_ended_unbuilt(task: &v1::TaskView) -> bool {
    let mut builds = task.steps.iter().filter(|step| step.step == Role::Build.name());
    task.ended_ms > 0 && builds.all(|build| of_state(&build.counts, "finished") == 0)
}

/// Whether new parameters would hide the logs of finished jobs, which are found by computing their names again.
fn renames_logs(old: &TaskBody, new: &Params) -> bool {
    let naming = |params: &Params| {
        TaskParams::of(params).log.map(Item::of).map(|log| (log.value.to_string(), log.dataset.to_string(), log.offset))
    };
    !old.facts().may_rename_logs && naming(&old.params) != naming(new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_retry_cannot_rename_logs() {
        let task = |log: Value| Params::from_iter([("log".to_owned(), log)]);
        let params = task(json!({"value": "a", "dataset": "d"}));
        let old = TaskBody { params, ..TaskBody::default() };
        assert!(!renames_logs(&old, &task(json!({"value": "a", "dataset": "d", "destination": "BNL"}))));
        for new in [
            task(json!({"value": "b", "dataset": "d"})),
            task(json!({"value": "a", "dataset": "e"})),
            task(json!({"value": "a", "dataset": "d", "offset": 5})),
            Params::new(),
        ] {
            assert!(renames_logs(&old, &new), "{new:?}");
        }
    }
}
