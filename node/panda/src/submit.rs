//! `task/submit`, and how a task gets its queue.

use super::claim::{NAME_BYTES, alone};
use super::generate::{self, Params};
use super::inputs::with_files_of;
use super::outputs::Registered;
use super::parameters::{self, check_placeholders};
use super::reply::{Done, Refusal, Reply};
use super::sandbox::hex;
use super::spec::{self, BODY_TYPE, Body, Role, TaskBody};
use super::task_calls::{SPLIT, rerun};
use super::tasks::{ClientTask, TaskPart};
use super::{Call, PandaService, build, merge, params, plan};
use moso_proto::{level, pool, v1};
use moso_queue::codec::cut;
use moso_queue::meta::MetaView;
use moso_queue::rights::Principal;
use serde_json::{Map, Value};

/// PanDA's codes for a submission whose name is taken: by another task that still runs, and by a task that this
/// submission repeats or retries. Clients count the latter as success.
const TAKEN: i64 = 2;
const KNOWN: i64 = 3;

fn refused(code: i64, message: String) -> Refusal {
    Refusal { data: code.into(), ..Refusal::new(message) }
}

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

/// The share of a working group's jobs with this label: the one named after the group, or else the label. Empty: none.
pub fn share(view: &MetaView, group: &str, label: &str) -> String {
    let share = [group, label].into_iter().find(|name| !name.is_empty() && view.share(name).is_some());
    share.unwrap_or_default().to_owned()
}

/// Submits parts of a client's task, and before them the build if its library is not there. They wait until the moso
/// tasks in `parents` have ended. Adds these parts to the task, and returns the short form of the parameters.
pub async fn start(
    service: &PandaService,
    who: &Principal,
    task: &mut ClientTask,
    params: &Params,
    mut parts: Vec<TaskPart>,
    parents: Vec<u64>,
) -> Result<Params, Refusal> {
    if params.get("buildSpec").is_some_and(parameters::is_set) && !service.has_library(task.id, params).await? {
        parts.insert(0, TaskPart::of(Role::Build));
    }
    for part in &parts {
        check_placeholders(&task.body_of(params.clone(), part))?;
    }
    let short = service.shorten(params).await?;
    let mut previous: Option<TaskPart> = None;
    for part in parts {
        // The outputs of finished jobs are merged even if other jobs have failed.
        let after_any = previous.as_ref().is_none_or(|previous| previous.role.is_work());
        let after = previous.map_or_else(|| parents.clone(), |previous| vec![previous.task]);
        let jobs = task.size(params, &part);
        let plan = match service.view().level() >= level::PLANS || !after.is_empty() {
            true => {
                v1::Plan { after, after_any, ..plan::of(params, part.role, if jobs == task.jobs { jobs } else { 0 }) }
            }
            false => v1::Plan::default(),
        };
        submit_part(service, who, task, part, (params, &short), jobs, plan).await?;
        previous = task.parts.last().cloned();
    }
    task.sandbox = build::sources(params).or_else(|| generate::sandbox(params));
    task.library = build::library(task.id, params);
    task.file = params::file_of(&short).map(|hash| hex(&hash));
    Ok(short)
}

/// Submits a part of a client's task as an array.
async fn submit_part(
    service: &PandaService,
    who: &Principal,
    task: &mut ClientTask,
    part: TaskPart,
    (params, short): (&Params, &Params),
    jobs: u32,
    plan: v1::Plan,
) -> Result<(), Refusal> {
    let body = task.body_of(params.clone(), &part);
    let params = &body.params;
    let stored = if part.role.is_work() { short } else { params };
    let (cores, memory_mib) = (generate::cores(params), generate::memory_mib(params));
    let label = spec::label(params);
    let view = service.view();
    let spec = v1::TaskSpec {
        name: cut(&task.name, NAME_BYTES).to_owned(),
        queue: body.site.clone(),
        owner: body.user.clone(),
        group: task.group.clone(),
        share: share(&view, &task.group, &label),
        priority: generate::priority(params),
        needs: Some(v1::Needs {
            cores,
            // Jobs whose owner does not say how much they need ask for what the scouts needed.
            memory_mib: if generate::says_memory(params) || plan.scouts == 0 { memory_mib } else { 0 },
            disk_mib: generate::disk_mib(&body),
            wall_time_s: generate::wall_time_s(params),
            resource_type: spec::resource_type(cores, memory_mib).into(),
            ..v1::Needs::default()
        }),
        retry: Some(v1::RetryPolicy { max_attempts: generate::attempts(params), ..v1::RetryPolicy::default() }),
        body_type: BODY_TYPE.into(),
        body: Body::Task(TaskBody { params: stored.clone(), ..body.clone() }).write().into(),
        label,
        ..v1::TaskSpec::default()
    };
    let submission_id = service.submission_id().to_vec().into();
    let request = v1::SubmitRequest { submission_id, task: Some(spec), jobs: Vec::new(), array: jobs };
    let id = service.node.submit(who, request, plan).await?.task_id;
    task.id = if task.id == 0 { id } else { task.id };
    task.parts.push(TaskPart { task: id, ..part });
    Ok(())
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
    let accept = async {
        let before = if is_unique { known(service, call, &params, &user).await? } else { None };
        match before {
            Some(done) => Ok(done),
            None => submit_new(service, call, params.clone(), &user).await,
        }
    };
    alone(service, &user, &name, accept).await
}

/// Handles a submission whose name the user has given to a task before. `None`: there is no such task.
async fn known(service: &PandaService, call: &Call, params: &Params, user: &str) -> Result<Option<Done>, Refusal> {
    let name = spec::text(params, "taskName");
    let named = ClientTask::all(service).await?.into_iter().filter(|task| task.name == name && task.user == user);
    let Some(task) = named.max_by_key(|task| task.created_ms) else { return Ok(None) };
    let old = task.params(service).await?;
    let params = &with_files_of(&old, params);
    let (id, status) = (task.id, task.progress(service).await?);
    if status.ended_ms == 0 {
        return Err(match old == *params {
            true => refused(KNOWN, format!("the task has been submitted before: jediTaskID={id}")),
            false => refused(
                TAKEN,
                format!(
                    "{name} is taken by jediTaskID={id}, which is {}: wait for its end or use another name",
                    status.status
                ),
            ),
        });
    }
    // The jobs that are missing run again, but only if they are still the same jobs.
    let with_new_code = params.contains_key("fixedSandbox");
    let same = |key: &&str| old.get(*key) == params.get(*key) || with_new_code && **key == *"jobParameters";
    if let Some(key) = SPLIT.iter().find(|key| !same(key)) {
        return Err(refused(
            TAKEN,
            format!(
                "jediTaskID={id} with the name {name} has ended, and its {key} was different: use another name, or \
                 --allowTaskDuplication (--useNewCode if only your code has changed)"
            ),
        ));
    }
    let jobs = rerun(service, call, &task, &old, params.clone()).await?;
    let message = format!("reactivation accepted. jediTaskID={id}: {jobs} job(s) will run again");
    Ok(Some(Done { message, data: id.into() }))
}

/// The parts of the parent task for whose end a new task waits.
async fn parents(service: &PandaService, call: &Call, params: &Params) -> Result<Vec<u64>, Refusal> {
    let given = call.args.get("parent_tid").filter(|_| params.get("noWaitParent").is_none_or(|value| *value != true));
    let Some(id) = given.and_then(super::args::whole) else { return Ok(Vec::new()) };
    let parent = ClientTask::load(service, id.unsigned_abs()).await?;
    let parent = parent.ok_or_else(|| Refusal::new(format!("there is no parent task jediTaskID={id}")))?;
    let ended = parent.progress(service).await?.ended_ms > 0;
    Ok(parent.present().iter().filter(|_| !ended).map(|part| part.task).collect())
}

async fn submit_new(service: &PandaService, call: &Call, mut params: Params, user: &str) -> Reply {
    let mut site = queue_of(&params);
    if let Some(catalogue) = &service.catalogue {
        site = service.near(site, &catalogue.list_inputs(&mut params).await?);
        catalogue.make_containers(&params).await?;
    }
    let params = &params;
    let (split_rule, jobs) = generate::split_task(params)?;
    let parents = parents(service, call, params).await?;
    let host = |url: &str| url.split("://").nth(1).unwrap_or_default().trim_end_matches('/').to_owned();
    let here = host(&spec::text(params, "sourceURL")) == host(&call.base);
    let now_ms = service.now_ms();
    let mut task = ClientTask {
        name: spec::text(params, "taskName"),
        group: spec::text(params, "workingGroup"),
        label: generate::label(params),
        vo: spec::text(params, "vo"),
        priority: generate::priority(params),
        jobs,
        created_ms: now_ms,
        changed_ms: now_ms,
        user: user.to_owned(),
        site,
        here,
        split_rule: Some(split_rule),
        registered: service.catalogue.as_ref().map(|_| Registered::default()),
        ..ClientTask::default()
    };
    let merge = merge::is_asked(params).then(|| TaskPart::of(Role::Merge));
    let parts = std::iter::once(TaskPart::default()).chain(merge).collect();
    let short = start(service, &call.caller, &mut task, params, parts, parents).await?;
    task.save(service, &short).await?;
    Ok(Done { message: format!("succeeded. new jediTaskID={}", task.id), data: task.id.into() })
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
