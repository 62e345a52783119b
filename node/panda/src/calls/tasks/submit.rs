//! `task/submit`, and how a task gets its queue.

use crate::calls::tasks::ancestry::Ancestry;
use crate::calls::tasks::repeat::known;
use crate::compat::{self, LegacyTask, claim};
use crate::http::reply::{Done, Refusal, Reply};
use crate::job::body::{Rules, TaskBody};
use crate::job::chain::{self, Follower};
use crate::job::check;
use crate::job::merge;
use crate::job::needs::{self, Defaults};
use crate::job::params::{self, Params, Reasons, TaskParams, queue_in};
use crate::job::plan;
use crate::job::progress::{BelowGoal, Progress};
use crate::job::spec::{self, Role};
use crate::job::split::{self, SplitRule};
use crate::job::steps::{self, Prepared, accepted};
use crate::job::template;
use crate::node::TaskExtras;
use crate::rucio::inputs::Listed;
use crate::service::environment::Environment;
use crate::service::queues::near_of;
use crate::service::{Call, PandaService};
use crate::task::{ClientTask, Note, partial_input_warning};
use moso_proto::object::kind;
use moso_proto::{TaskId, v1};
use moso_queue::base::codec::cut;
use moso_queue::base::limits::NAME_BYTES_MAX;
use moso_queue::leader::rights::start::{Start, Way};

/// `task/submit`.
pub async fn submit(service: &PandaService, call: &Call) -> Reply {
    let params = call.args.json_object("task_parameters")?;
    let has_steps = service.node.has_steps().await;
    let rules = if has_steps { Rules::at_level(service.view().level()) } else { Rules::V0_3 };
    let warnings = validate(service, &params, rules)?;
    let mut done = submit_valid(service, call, params, rules, has_steps).await?;
    done.message.push_str(&warnings);
    Ok(done)
}

async fn submit_valid(service: &PandaService, call: &Call, params: Params, rules: Rules, has_steps: bool) -> Reply {
    let asked = TaskParams::of(&params);
    let (name, is_unique) = (asked.task_name.to_string(), asked.unique_task_name);
    let user = call.owner(Some(&asked.owner().into()))?;
    let (owner, group, label) = (&user, &*asked.working_group, &spec::label(&params));
    let share = Some(&*asked.gshare).filter(|share| !share.is_empty());
    // The node checks this too, but only after Rucio has been asked to make the task's containers.
    service.may_start(call, Start { way: Way::Submit, owner, group, label, priority: None, share, queue: None })?;
    if !has_steps {
        let accept = async {
            match LegacyTask::named(service, &user, &name).await?.filter(|_| is_unique) {
                Some(task) => known(service, call, &task.into(), &params).await,
                None => {
                    compat::submit::submit(service, call, prepare(service, call, params.clone(), &user, rules).await?)
                        .await
                }
            }
        };
        return claim::alone(service, &user, &name, accept).await;
    }
    // The shard checks the name in any case. This spares Rucio the listing of a task that is known.
    let asks_first = is_unique && (service.catalogue.is_some() || service.view().may_have(kind::PANDA_TASK));
    if asks_first && let Some(task) = ClientTask::named(service, &user, &name).await? {
        return task.alone(service, again(service, call, &task, &params, rules)).await;
    }
    let prepared = prepare(service, call, params.clone(), &user, rules).await?;
    let notes = prepared.notes.clone();
    let reply = submit_new(service, call, prepared, is_unique).await?;
    match reply.repeated && is_unique {
        true => again(service, call, &service.node.task(TaskId(reply.task_id)).await?.into(), &params, rules).await,
        false => Ok(with_notes(accepted(reply.task_id), &notes)),
    }
}

/// Refuses the parameters with all reasons, or returns the warnings to append to the reply.
fn validate(service: &PandaService, params: &Params, rules: Rules) -> Result<String, Refusal> {
    let (view, mut reasons) = (service.view(), Reasons::default());
    let asked = check::parse(params, rules, &mut reasons);
    if asked.task_name.is_empty() {
        reasons.push("the task parameter taskName is missing");
    }
    if !asked.gshare.is_empty() && view.share(&asked.gshare).is_none() {
        let share = params::quote(&asked.gshare);
        reasons.add("gshare", format!("there is no share {share}: name an existing one, or remove the parameter"));
    }
    let site = queue_in(&view, &asked).map_err(|why| reasons.push(why)).unwrap_or_default();
    service.environment(params, rules, site, &mut reasons);
    reasons.finish_with_warnings()
}

/// Continues an existing task, under the rules with which that was accepted.
async fn repeat(service: &PandaService, call: &Call, task: &ClientTask, params: &Params) -> Reply {
    if task.body(service).await?.is_some_and(|body| !body.rules.is_v0_3()) {
        return known(service, call, task, &params::normalized(params.clone())).await;
    }
    check::check(params, Rules::V0_3)?;
    known(service, call, task, params).await
}

/// A submission under the name of `task`. If that has ended with nothing to keep and has other steps, a new task gets the name.
async fn again(service: &PandaService, call: &Call, task: &ClientTask, params: &Params, rules: Rules) -> Reply {
    let is_in_vain = |progress: Progress| progress.ended_ms > 0 && progress.finished == 0;
    if task.has_steps_for(params) || !is_in_vain(task.progress(service).await?) {
        return repeat(service, call, task, params).await;
    }
    let replace = async {
        match ClientTask::named(service, &task.user, &TaskParams::of(params).task_name).await? {
            Some(newer) if newer.id != task.id => repeat(service, call, &newer, params).await,
            _ => {
                let prepared = prepare(service, call, params.clone(), &task.user, rules).await?;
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

async fn prepare(
    service: &PandaService,
    call: &Call,
    mut params: Params,
    user: &str,
    rules: Rules,
) -> Result<Prepared, Refusal> {
    if !rules.is_v0_3() {
        params = params::normalized(params);
    }
    let Ancestry { parent, live_parent, reads_parent, incomplete_parent, note } =
        Ancestry::of(service, call, &params, rules).await?;
    let follows = reads_parent && live_parent.is_some();
    let site = queue_in(&service.view(), &TaskParams::of(&params)).map_err(Refusal::new)?;
    let (mut listed, has_steps) = (Listed::default(), service.node.has_steps().await);
    if let Some(catalogue) = &service.catalogue {
        listed = catalogue.list_inputs(&mut params, rules, follows).await?;
        catalogue.check_storages(&params, rules).await?;
    }
    let defaults = Defaults::of(&service.view());
    if !rules.is_v0_3() {
        split::shuffle(&mut params, &mut rand::rng())?;
    }
    let (split_rule, jobs) = match follows {
        true if rules.is_v0_3() => (SplitRule::by_files(&params), 0),
        true => (chain::split_rule(&params, rules)?, 0),
        false if reads_parent => split::plan_child(&params, rules, has_steps, defaults.input_bytes)?,
        false => split::plan(&params, rules, has_steps, defaults.input_bytes)?,
    };
    let host = |url: &str| url.split("://").nth(1).unwrap_or_default().trim_end_matches('/').to_owned();
    let TaskParams { source_url, no_wait_parent, .. } = TaskParams::of(&params);
    let here = host(&source_url) == host(&call.base);
    let (user, split_rule) = (user.to_owned(), Some(split_rule));
    let mut reasons = Reasons::default();
    let Environment { site, wrapper, processor, notes } = service.environment(&params, rules, site, &mut reasons);
    listed.notes.extend(notes);
    let mut body = TaskBody {
        params,
        user,
        site,
        rules,
        wrapper,
        processor,
        here,
        split_rule,
        parent,
        follows,
        backup_ms: service.backup_ms(),
        ..TaskBody::default()
    };
    reasons.extend(template::check(&body, jobs));
    reasons.finish()?;
    if let Some(catalogue) = &service.catalogue {
        service.check_output_names(catalogue, &body, jobs).await?;
        catalogue.make_containers(&body.params, rules).await?;
    }
    let (preference, mut notes) = (service.prefer(&body.site, &body, &listed, 0, has_steps), listed.notes);
    if !has_steps && let Some(queues) = preference.as_pool(&service.sites(&body.site)) {
        body.site = queues;
    }
    let brought = |to| format!("input is not at the task's sites: jobs will wait until Rucio has copied it to {to}");
    notes.extend(preference.bring_to.iter().map(brought));
    if service.sites(&body.site).iter().map(|site| site.is_open).max() == Some(false) {
        notes.push("none of the task's sites is open at the moment: its jobs will wait".to_owned());
    }
    notes.extend(check::container_note(&TaskParams::of(&body.params), rules));
    notes.extend(split::notes(&body));
    notes.extend(chain::notes(&body).into_iter().chain(note));
    notes.extend(incomplete_parent.map(partial_input_warning));
    notes.extend(needs::note(&body, &defaults));
    let after = live_parent.iter().filter(|_| !no_wait_parent).flat_map(ClientTask::selected).collect();
    Ok(Prepared {
        body,
        jobs,
        parent: live_parent.map(|parent| parent.id),
        incomplete_parent,
        after,
        notes,
        preference,
    })
}

async fn submit_new(
    service: &PandaService,
    call: &Call,
    task: Prepared,
    is_unique: bool,
) -> Result<v1::SubmitReply, Refusal> {
    let (Prepared { body, jobs, .. }, params) = (&task, &task.body.params);
    let asked = TaskParams::of(params);
    let (short, view) = (service.shorten(params, &body.user).await?, service.view());
    let defaults = Defaults::of(&view);
    let step = |role: Role| {
        let plan = plan::of(params, role, 0, &defaults);
        let v1::TaskSpec { body, needs, retry, label, .. } =
            steps::spec(&view, &body.clone().of_step(role), None, &plan);
        let step = v1::StepSpec { body, needs, retry, label, rules: plan.rules, ..v1::StepSpec::default() };
        steps::roles(params).any(|has| has == role).then_some(step)
    };
    let plan = v1::Plan { after: task.after.clone(), after_any: true, ..plan::of_work(body, *jobs, &defaults) };
    let (submission_id, spec) =
        (service.submission_id().to_vec().into(), steps::spec(&view, body, Some(&short), &plan));
    let jobs_per_job = body.split_rule.as_ref().map_or(1, SplitRule::files_per_job);
    let parent = task.parent.filter(|_| body.follows);
    let name = asked.task_name.to_string();
    let submission = v1::TaskSubmission {
        work: Some(v1::SubmitRequest { submission_id, task: Some(spec), jobs: Vec::new(), array: *jobs }),
        plan: Some(plan),
        build: step(Role::Build),
        merge: step(Role::Merge).map(|step| v1::Merge {
            step: Some(step),
            // This reserves IDs for the merge jobs, and a slice may have only one output.
            jobs_per_job: if merge::is_sliced(params) { 1 } else { merge::share(params) },
            partial: true,
        }),
        grows_to: reserved_jobs(service, &task).await?,
        parent: parent.map(|task_id| v1::Parent { task_id, jobs_per_job, any_end: true }),
        key: steps::key(&name),
        near: near_of(&task.preference),
        files: service.files_of_task(params, &short).await?,
        ..v1::TaskSubmission::default()
    };
    let long_name =
        if name.len() > NAME_BYTES_MAX { cut(&name, Note::NAME_BYTES_MAX).to_owned() } else { String::new() };
    let note = Note {
        name: long_name,
        vo: cut(&asked.vo, NAME_BYTES_MAX).to_owned(),
        label: asked.label().to_owned(),
        below_goal: BelowGoal::of(&asked),
        incomplete_parent: task.incomplete_parent,
    };
    let extras = TaskExtras {
        note: serde_json::to_string(&note).expect("texts are JSON"),
        registers: service.catalogue.is_some(),
        shares_key: !is_unique,
        any_files: true,
        sliced: chain::sliced_steps(body),
        waits_if_offline: true,
        brings_to: task.preference.bring_to.clone().unwrap_or_default(),
        brought: task.preference.brought.clone(),
    };
    Ok(service.node.submit_task(&call.caller, submission, extras).await?)
}

/// For how many jobs a task that slices its parent's outputs reserves IDs. 0 for other tasks.
async fn reserved_jobs(service: &PandaService, Prepared { body, parent, .. }: &Prepared) -> Result<u32, Refusal> {
    let Some(id) = parent.filter(|_| body.follows && !body.rules.is_v0_3()) else { return Ok(0) };
    let parent = service.node.task(TaskId(id)).await?;
    Ok(Follower::of(&body.params, body.rules).reserved_jobs((parent.parent == 0).then_some(parent.jobs)))
}
