//! `task/submit`, and how a task gets its queue.

use super::generate::{self, Params};
use super::legacy::{self, LegacyTask, claim};
use super::node::TaskExtras;
use super::parameters::{self, check_placeholders};
use super::repeat::known;
use super::reply::{Done, Refusal, Reply};
use super::spec::{self, Role, TaskBody};
use super::split::SplitRule;
use super::tasks::{ClientTask, Note};
use super::{Call, PandaService, follow, merge, plan, steps};
use moso_proto::object::kind;
use moso_proto::{TaskId, pool, v1};
use moso_queue::codec::cut;
use moso_queue::limits::NAME_BYTES_MAX;
use serde_json::{Map, Value};

/// The queue for a task, or the pool of those that it may use: its jobs run where there is room first.
pub fn queue_of(params: &Params) -> String {
    let named = |key: &str, mark: &str| -> Vec<String> {
        let list = match params.get(key) {
            Some(Value::String(text)) => text.split(',').collect(),
            Some(Value::Array(list)) => list.iter().filter_map(Value::as_str).collect(),
            _ => Vec::new(),
        };
        list.into_iter().map(str::trim).filter(|name| !name.is_empty()).map(|name| format!("{mark}{name}")).collect()
    };
    let wanted = [named("site", ""), named("includedSite", "")].concat();
    let unwanted = named("excludedSite", "!");
    match (&wanted[..], &unwanted[..]) {
        ([], []) => "*".to_owned(),
        ([one], _) if !pool::is_pool(one) => one.clone(),
        _ => pool::name_of(&[wanted, unwanted].concat().join(",")).into_owned(),
    }
}

/// An argument that is an object, or the JSON of one.
fn object(call: &Call, name: &str) -> Result<Map<String, Value>, Refusal> {
    match call.args.get(name) {
        Some(Value::String(text)) => serde_json::from_str(text)
            .map_err(|error| Refusal::new(format!("Type error: '{name}' must be of type dict: {error}"))),
        _ => call.args.object(name).cloned(),
    }
}

/// Like [`object`], empty if it is absent.
pub fn opt_object(call: &Call, name: &str) -> Result<Map<String, Value>, Refusal> {
    if call.args.get(name).is_some() { object(call, name) } else { Ok(Map::new()) }
}

/// `task/submit`.
pub async fn submit(service: &PandaService, call: &Call) -> Reply {
    let params = object(call, "task_parameters")?;
    let name = spec::text(&params, "taskName");
    if name.is_empty() {
        return Err(Refusal::new("the task parameters lack taskName"));
    }
    parameters::check(&params)?;
    let user = call.owner(params.get("userName").or_else(|| params.get("prodUserName")))?;
    let group = spec::text(&params, "workingGroup");
    if !call.caller.may_submit(&user, &group) {
        return Err(Refusal::new(format!("{user} may not submit for the group {group:?}")));
    }
    let is_unique = params.get("uniqueTaskName").is_some_and(|value| *value == true);
    if !service.node.has_steps().await {
        let accept = async {
            match LegacyTask::named(service, &user, &name).await?.filter(|_| is_unique) {
                Some(task) => known(service, call, &task.into(), &params).await,
                None => {
                    legacy::submit::submit(service, call, prepare(service, call, params.clone(), &user).await?).await
                }
            }
        };
        return claim::alone(service, &user, &name, accept).await;
    }
    // The shard checks the name in any case. This spares Rucio the listing of a task that is known.
    let asks_first = is_unique && (service.catalogue.is_some() || service.view().may_have(kind::PANDA_TASK));
    if asks_first && let Some(task) = ClientTask::named(service, &user, &name).await? {
        return task.alone(service, known(service, call, &task, &params)).await;
    }
    let prepared = prepare(service, call, params.clone(), &user).await?;
    let reply = submit_new(service, call, prepared, is_unique).await?;
    match reply.repeated && is_unique {
        true => known(service, call, &service.node.task(TaskId(reply.task_id)).await?.into(), &params).await,
        false => Ok(accepted(reply.task_id)),
    }
}

pub fn accepted(id: u64) -> Done {
    Done { message: format!("succeeded. new jediTaskID={id}"), data: id.into() }
}

/// A new task whose inputs are listed and split.
pub struct Prepared {
    /// Of its work.
    pub body: TaskBody,
    /// 0 if it follows its parent.
    pub jobs: u32,
    /// Its parent, if that has not ended.
    pub parent: Option<ClientTask>,
}

impl Prepared {
    /// The tasks that must end first.
    pub fn after(&self) -> Vec<u64> {
        let waits = self.body.params.get("noWaitParent").is_none_or(|value| *value != true);
        self.parent.iter().filter(|_| waits).flat_map(ClientTask::selected).collect()
    }
}

async fn live_parent(service: &PandaService, call: &Call) -> Result<Option<ClientTask>, Refusal> {
    let Some(id) = call.args.get("parent_tid").and_then(super::args::whole) else { return Ok(None) };
    let parent = ClientTask::load(service, id.unsigned_abs()).await?;
    let parent = parent.ok_or_else(|| Refusal::new(format!("there is no parent task jediTaskID={id}")))?;
    Ok((parent.progress(service).await?.ended_ms == 0).then_some(parent))
}

async fn prepare(service: &PandaService, call: &Call, mut params: Params, user: &str) -> Result<Prepared, Refusal> {
    let parent = live_parent(service, call).await?;
    let follows = match &parent {
        Some(parent) => follow::reads_outputs(&params, &parent.params(service).await?)?,
        None => false,
    };
    if follows && parent.as_ref().is_some_and(|parent| parent.legacy().is_some()) {
        return Err(Refusal::new("the parent task is from before the upgrade: submit this task once that has ended"));
    }
    let mut site = queue_of(&params);
    if let Some(catalogue) = &service.catalogue {
        site = service.near(site, &catalogue.list_inputs(&mut params, follows).await?);
        catalogue.make_containers(&params).await?;
    }
    let (split_rule, jobs) = if follows { (SplitRule::by_files(&params), 0) } else { generate::split_task(&params)? };
    let host = |url: &str| url.split("://").nth(1).unwrap_or_default().trim_end_matches('/').to_owned();
    let here = host(&spec::text(&params, "sourceURL")) == host(&call.base);
    let (user, split_rule) = (user.to_owned(), Some(split_rule));
    let body = TaskBody { params, user, site, here, split_rule, follows, ..TaskBody::default() };
    Ok(Prepared { body, jobs, parent })
}

async fn submit_new(
    service: &PandaService,
    call: &Call,
    task: Prepared,
    is_unique: bool,
) -> Result<v1::SubmitReply, Refusal> {
    let (Prepared { body, jobs, .. }, params) = (&task, &task.body.params);
    steps::roles(params).try_for_each(|role| check_placeholders(&steps::example(body, role)))?;
    let (short, view) = (service.shorten(params, &body.user).await?, service.view());
    let step = |role: Role| {
        let plan = plan::of(params, role, 0);
        let v1::TaskSpec { body, needs, retry, label, .. } =
            steps::spec(&view, &body.clone().of_step(role), None, &plan);
        let step = v1::StepSpec { body, needs, retry, label, rules: plan.rules, ..v1::StepSpec::default() };
        steps::roles(params).any(|has| has == role).then_some(step)
    };
    let plan = v1::Plan { after: task.after(), after_any: true, ..plan::of_work(params, *jobs) };
    let (submission_id, spec) =
        (service.submission_id().to_vec().into(), steps::spec(&view, body, Some(&short), &plan));
    let jobs_per_job = body.split_rule.as_ref().map_or(1, SplitRule::files_per_job);
    let parent = task.parent.as_ref().filter(|_| body.follows);
    let name = spec::text(params, "taskName");
    let submission = v1::TaskSubmission {
        work: Some(v1::SubmitRequest { submission_id, task: Some(spec), jobs: Vec::new(), array: *jobs }),
        plan: Some(plan),
        build: step(Role::Build),
        merge: step(Role::Merge).map(|step| v1::Merge {
            step: Some(step),
            jobs_per_job: merge::share(params),
            partial: true,
        }),
        parent: parent.map(|parent| v1::Parent { task_id: parent.id, jobs_per_job, any_end: true }),
        key: steps::key(&name),
        files: service.files_of_task(params, &short).await?,
        notify: Vec::new(),
    };
    let long_name =
        if name.len() > NAME_BYTES_MAX { cut(&name, Note::NAME_BYTES_MAX).to_owned() } else { String::new() };
    let note = Note {
        name: long_name,
        vo: cut(&spec::text(params, "vo"), NAME_BYTES_MAX).to_owned(),
        label: generate::label(params),
    };
    let extras = TaskExtras {
        note: serde_json::to_string(&note).expect("texts are JSON"),
        registers: service.catalogue.is_some(),
        shares_key: !is_unique,
        any_files: true,
    };
    Ok(service.node.submit_task(&call.caller, submission, extras).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_task_runs_at_its_sites() {
        for (params, queue) in [
            (json!({}), "*"),
            (json!({"site": "A"}), "A"),
            (json!({"site": "A", "excludedSite": "B*"}), "A"),
            (json!({"includedSite": ["A", "B*"], "excludedSite": [" BNL "]}), "A,B*,!BNL"),
            (json!({"excludedSite": "A,B"}), "!A,!B"),
        ] {
            assert_eq!(queue_of(params.as_object().unwrap()), queue, "{params}");
        }
    }
}
