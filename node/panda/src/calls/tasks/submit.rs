//! `task/submit`.

use super::prepare::{prepare, problems};
use crate::calls::tasks::repeat::known;
use crate::http::reply::{Done, Refusal, Reply};
use crate::job::check;
use crate::job::needs::Defaults;
use crate::job::params::{self, Params, Reasons, TaskParams, queue_in};
use crate::job::plan;
use crate::job::progress::{BelowGoal, Progress};
use crate::job::spec::{self, Role};
use crate::job::steps::{self, Prepared, accepted};
use crate::node::TaskExtras;
use crate::service::{Call, PandaService, claim};
use crate::task::{ClientTask, Note};
use moso_proto::v1::act_request::Action;
use moso_proto::{TaskId, step, v1};
use moso_queue::base::codec::cut;
use moso_queue::base::limits::NAME_BYTES_MAX;
use moso_queue::leader::rights::start::{Start, Way};

/// `task/submit`.
pub async fn submit(service: &PandaService, call: &Call) -> Reply {
    let params = call.args.json_object("task_parameters")?;
    let mut reasons = validate(service, &params);
    if reasons.has_refusals() {
        Box::pin(problems(service, call, params.clone(), &mut reasons)).await;
    }
    let warnings = reasons.finish_with_warnings()?;
    let mut done = submit_valid(service, call, params).await?;
    done.message.push_str(&warnings);
    Ok(done)
}

async fn submit_valid(service: &PandaService, call: &Call, params: Params) -> Reply {
    let asked = TaskParams::of(&params);
    let (name, is_unique) = (asked.task_name.to_string(), asked.unique_task_name);
    let user = call.owner(Some(&asked.owner().into()))?;
    let (owner, group, label) = (&user, &*asked.working_group, &spec::label(&params));
    let share = Some(&*asked.gshare).filter(|share| !share.is_empty());
    // The node checks this too, but only after Rucio has been asked to make the task's containers.
    service.may_start(call, Start { way: Way::Submit, owner, group, label, priority: None, share, queue: None })?;
    // The shard checks the name in any case. This spares Rucio the listing of a task that is known.
    let asks_first =
        is_unique && (service.catalogue.is_some() || service.foreign.is_some_and(|foreign| foreign.has_tasks(service)));
    if asks_first && let Some(task) = ClientTask::named(service, &user, &name).await? {
        return task.alone(service, again(service, call, &task, &params)).await;
    }
    let prepared = prepare(service, call, params.clone(), &user).await?;
    let notes = prepared.notes.clone();
    let reply = submit_new(service, call, prepared, is_unique).await?;
    match reply.repeated && is_unique {
        true => again(service, call, &service.node.task(TaskId(reply.task_id)).await?.into(), &params).await,
        false => Ok(with_notes(accepted(reply.task_id), &notes)),
    }
}

/// The refusals and warnings that do not depend on the input files.
fn validate(service: &PandaService, params: &Params) -> Reasons {
    let (view, mut reasons) = (service.view(), Reasons::default());
    let asked = check::parse(params, &mut reasons);
    if asked.task_name.is_empty() {
        reasons.push("the task parameter taskName is missing");
    }
    if !asked.gshare.is_empty() && view.share(&asked.gshare).is_none() {
        let share = params::quote(&asked.gshare);
        reasons.add("gshare", format!("there is no share {share}: name an existing one, or remove the parameter"));
    }
    let site = queue_in(&view, &asked).map_err(|why| reasons.push(why)).unwrap_or_default();
    service.environment(params, site, &mut reasons);
    reasons
}

/// Continues an existing task, under the rules with which that was accepted.
async fn repeat(service: &PandaService, call: &Call, task: &ClientTask, params: &Params) -> Reply {
    let params = match task.foreign_rules(service).await? {
        Some(rules) => rules.resubmitted(params)?,
        None => params::normalized(params.clone()),
    };
    known(service, call, task, &params).await
}

/// A submission under the name of `task`. If that has ended with nothing to keep and has other steps, a new task gets the name.
async fn again(service: &PandaService, call: &Call, task: &ClientTask, params: &Params) -> Reply {
    let is_in_vain = |progress: Progress| progress.ended_ms > 0 && progress.finished == 0;
    if task.has_steps_for(params) || !is_in_vain(task.progress(service).await?) {
        return repeat(service, call, task, params).await;
    }
    let replace = async {
        match ClientTask::named(service, &task.user, &TaskParams::of(params).task_name).await? {
            Some(newer) if newer.id != task.id => repeat(service, call, &newer, params).await,
            _ => {
                let prepared = prepare(service, call, params.clone(), &task.user).await?;
                let notes = prepared.notes.clone();
                Ok(with_notes(accepted(submit_new(service, call, prepared, false).await?.task_id), &notes))
            }
        }
    };
    // The shard cannot keep this name unique, because the old task has it too.
    Box::pin(claim::alone(service, &task.user, &task.name, replace)).await
}

fn with_notes(mut done: Done, notes: &[String]) -> Done {
    done.message.extend(notes.iter().map(|note| format!("\n{note}")));
    done
}

async fn submit_new(
    service: &PandaService,
    call: &Call,
    mut task: Prepared,
    is_unique: bool,
) -> Result<v1::SubmitReply, Refusal> {
    let (Prepared { body, jobs, .. }, params) = (&task, &task.body.params);
    let asked = TaskParams::of(params);
    let (short, view) = (service.shorten(body, &body.user).await?, service.view());
    let defaults = Defaults::of(&view);
    let step = |role: Role| {
        steps::roles(params).find(|&has| has == role)?;
        let plan = plan::of(params, role, 0, &defaults);
        let v1::TaskSpec { body, needs, retry, label, .. } = steps::spec(&view, &body.clone().of_step(role), None);
        Some(v1::StepSpec { body, needs, retry, label, rules: plan.rules, ..v1::StepSpec::default() })
    };
    // The shard drops the scouts of a growing task if it gets too few jobs for them.
    let expected = if task.grows_to > 0 && body.is_fed() { u32::MAX } else { *jobs };
    let plan = v1::Plan { after: task.after.clone(), after_any: true, ..plan::of_work(body, expected, &defaults) };
    let (submission_id, spec) = (service.submission_id().to_vec().into(), steps::spec(&view, body, Some(&short)));

    let name = asked.task_name.to_string();
    let work =
        v1::SubmitRequest { submission_id, task: Some(spec), array: *jobs, plan: Some(plan), ..Default::default() };
    let submission = work.with_steps(v1::Steps {
        build: step(Role::Build),
        merge: step(Role::Merge).map(|step| v1::Merge {
            step: Some(step),
            // This reserves IDs for the merge jobs, and a group may have only one output.
            jobs_per_job: 1,
            partial: true,
        }),
        grows_to: task.grows_to,
        parent: task.parent.map(|task_id| v1::Parent { task_id, jobs_per_job: 1, any_end: true }),
        key: steps::key(&name),
        files: service.files_of_task(params, &short).await?,
        ..v1::Steps::default()
    });
    let long_name =
        if name.len() > NAME_BYTES_MAX { cut(&name, Note::NAME_BYTES_MAX).to_owned() } else { String::new() };
    let note = Note {
        name: long_name,
        vo: cut(&asked.vo, NAME_BYTES_MAX).to_owned(),
        label: asked.label().to_owned(),
        below_goal: BelowGoal::of(&asked),
        incomplete_parent: task.incomplete_parent,
        lost_writer: task.lost_writer,
    };
    let extras = TaskExtras {
        note: serde_json::to_string(&note).expect("texts are JSON"),
        registers: service.catalogue.is_some(),
        shares_key: !is_unique,
        any_files: true,
        sliced: Vec::from_iter(asked.merge_output.then_some(step::Role::Merge)),
        feed: task.feed.clone(),
        names: task.names.clone(),
        waste: plan::waste_limits(body),
        waits_if_offline: true,
    };
    let reply = service.node.submit_task(&call.caller, submission, extras).await?;
    if let Some((feed, turn)) = task.feed.as_mut().zip(task.turn.take()) {
        // The token fits no other task with this name. After a failure, the shard's leader takes the turn.
        let _ = service.record_turn(TaskId(reply.task_id), &mut feed.token, turn, 0).await;
    }
    if !reply.repeated {
        check_rivals(service, call, reply.task_id, &task).await?;
    }
    Ok(reply)
}

/// Kills a new task if another one has reserved the same names while it was being submitted.
async fn check_rivals(service: &PandaService, call: &Call, id: u64, task: &Prepared) -> Result<(), Refusal> {
    match service.check_writers(Some(id), &task.body, &task.names, 0..task.jobs).await {
        Err(refusal) if !refusal.is_retryable => {
            super::act(service, call, vec![id], &[], Action::Kill(v1::Kill { code: super::KILL })).await?;
            Err(Refusal::new(format!("the new task {id} was killed, because {}", refusal.message)))
        }
        _ => Ok(()),
    }
}
