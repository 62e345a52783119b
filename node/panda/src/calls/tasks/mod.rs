//! The calls of module `task`.

pub mod change;
pub mod file_states;
pub mod growth;
pub mod job_lists;
pub mod repeat;
pub mod retry;
pub mod share;
pub mod submit;

use crate::compat::LegacyTask;
use crate::http::reply::{Done, Refusal, Reply};
use crate::http::time;
use crate::job::params::{self, Params};
use crate::job::spec;
use crate::service::{Call, PandaService};
use crate::task::files::ListCounter;
use crate::task::{ClientTask, JOBS_MAX, known};
use moso_proto::v1::act_request::Action;
use moso_proto::{Code, level, v1};
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::leader::rights::NOT_OWNER;
use serde_json::{Map, Value};

/// PanDA's code for a command that does not fit the task's state.
pub const WRONG_STATE: i64 = 4;
const NO_PERMISSION: i64 = 3;
const NOT_YOURS: &str = "Permission denied: not the task owner or no production role";
/// Kill codes of PanDA: by a command for the task, and for a task that finishes early.
const KILL: u32 = 50;
const FINISH: u32 = 55;
/// Maximum number of tasks in a list.
const ROWS_MAX: i64 = 2_000;
pub fn refused(code: i64, message: impl Into<String>) -> Refusal {
    Refusal { data: code.into(), ..Refusal::new(message) }
}

/// Acts on the jobs of these tasks in these states, or on all, and returns how many changed.
pub async fn act(
    service: &PandaService,
    call: &Call,
    tasks: Vec<u64>,
    states: &[&str],
    action: Action,
) -> Result<u64, Fault> {
    let selector = v1::Selector {
        tasks,
        states: states.iter().map(|state| (*state).to_owned()).collect(),
        ..v1::Selector::default()
    };
    let actor = cut(&call.caller.user, 256).to_owned();
    let request = v1::ActRequest { selector: Some(selector), action: Some(action), dry_run: false, actor };
    let reply = service.node.act(&call.caller, request).await?;
    match reply.refused.iter().any(|refusal| refusal.reason == NOT_OWNER) {
        true => Err(Fault::new(Code::Forbidden, NOT_YOURS)),
        false => Ok(reply.changed),
    }
}

/// The task that the call names, if the caller may control it.
pub async fn steered(service: &PandaService, call: &Call) -> Result<ClientTask, Refusal> {
    let task = known(service, call).await?;
    if task.may_steer(call) {
        return Ok(task);
    }
    Err(refused(NO_PERMISSION, NOT_YOURS))
}

fn registered(command: &str) -> Done {
    Done { message: format!("command={command} was registered. will be executed within 5 min"), data: 0.into() }
}

/// Like [`steered`]. Refuses commands for a task that has ended.
async fn live(service: &PandaService, call: &Call) -> Result<ClientTask, Refusal> {
    let task = steered(service, call).await?;
    let progress = task.progress(service).await?;
    if progress.ended_ms == 0 {
        return Ok(task);
    }
    Err(refused(WRONG_STATE, format!("command rejected: the task has already ended (status: {})", progress.status)))
}

async fn note(service: &PandaService, call: &Call, task: &ClientTask, command: &str) -> Result<(), Fault> {
    task.note(service, call, |task| task.command = command.to_owned()).await
}

/// `task/kill`: pilots of running jobs are told with their next update.
pub async fn kill(service: &PandaService, call: &Call) -> Reply {
    let task = live(service, call).await?;
    note(service, call, &task, "kill").await?;
    act(service, call, task.selected(), &[], Action::Kill(v1::Kill { code: KILL })).await?;
    Ok(registered("kill"))
}

/// `task/finish`: kills the jobs, but with `soft` lets running jobs end by themselves.
pub async fn finish(service: &PandaService, call: &Call) -> Reply {
    let soft = call.args.flag("soft")?;
    let task = live(service, call).await?;
    note(service, call, &task, "finish").await?;
    let action = match soft {
        true => Action::Finish(v1::Finish { code: FINISH }),
        false => Action::Kill(v1::Kill { code: FINISH }),
    };
    act(service, call, task.selected_to_finish(), &[], action).await?;
    Ok(Done { message: "command=finish was registered".into(), data: 0.into() })
}

/// `task/pause`.
pub async fn pause(service: &PandaService, call: &Call) -> Reply {
    let task = live(service, call).await?;
    let reason = "task paused".to_owned();
    act(service, call, task.selected(), &[], Action::Hold(v1::Hold { reason })).await?;
    note(service, call, &task, "pause").await?;
    Ok(registered("pause"))
}

/// `task/release` (do not wait for the rest of the input): nothing to do, as the parameters name the task's files, and
/// its jobs do not wait for them.
pub async fn release(service: &PandaService, call: &Call) -> Reply {
    live(service, call).await?;
    Ok(registered("release"))
}

/// `task/avalanche`: all jobs run, whatever the scouts may show.
pub async fn avalanche(service: &PandaService, call: &Call) -> Reply {
    let task = live(service, call).await?;
    let status = task.progress(service).await?.status;
    if status != "scouting" {
        return Err(refused(WRONG_STATE, format!("command rejected: the task is {status}, not scouting")));
    }
    act(service, call, task.selected(), &["waiting"], Action::Release(v1::Release {})).await?;
    Ok(registered("avalanche"))
}

/// `task/resume`.
pub async fn resume(service: &PandaService, call: &Call) -> Reply {
    let task = live(service, call).await?;
    let states = ["throttled", "defined", "sent", "starting", "running"];
    act(service, call, task.selected(), &states, Action::Release(v1::Release {})).await?;
    note(service, call, &task, "").await?;
    Ok(registered("resume"))
}

/// `task/reassign`: moves the jobs to another site. Running jobs end where they are.
pub async fn reassign(service: &PandaService, call: &Call) -> Reply {
    for (name, allowed, instead) in [
        ("cloud", "", "specify one or more sites, such as SITE1,SITE2*"),
        ("nucleus", "", "specify one or more sites, such as SITE1,SITE2*"),
        ("mode", "soft", "use mode soft, which moves waiting jobs and lets running jobs finish where they are"),
    ] {
        if let Some(given) = call.args.opt_text(name)?.filter(|given| *given != allowed) {
            return Err(Refusal::new(format!("moso does not support {name} {given:?}: {instead}")));
        }
    }
    let site = call.args.text("site")?.to_owned();
    let task = live(service, call).await?;
    act(service, call, task.selected(), &[], Action::Move(v1::Move { queue: site.clone() })).await?;
    task.note(service, call, |task| task.site.clone_from(&site)).await?;
    Ok(registered("reassign"))
}

/// `task/increase_attempts`.
pub async fn increase_attempts(service: &PandaService, call: &Call) -> Reply {
    let more = call.args.opt_int("increase")?.unwrap_or(3).clamp(1, 1_000) as u32;
    let task = live(service, call).await?;
    act(service, call, task.selected(), &[], Action::Retry(v1::Retry { attempts: more })).await?;
    Ok(registered("increase"))
}

/// `task/change_priority`.
pub async fn change_priority(service: &PandaService, call: &Call) -> Reply {
    let priority = call.args.int("priority")?;
    let priority = i32::try_from(priority).map_err(|_| Refusal::new("Type error: 'priority' is out of range"))?;
    let task = steered(service, call).await?;
    act(service, call, task.selected(), &[], Action::Priority(v1::SetPriority { priority })).await?;
    task.note(service, call, |task| task.priority = priority).await?;
    Ok(registered("priority"))
}

/// `task/kill_unfinished_jobs`.
pub async fn kill_unfinished_jobs(service: &PandaService, call: &Call) -> Reply {
    let code = call.args.opt_int("code")?.map_or(Ok(KILL), u32::try_from);
    let code = code.map_err(|_| Refusal::new("Type error: 'code' is out of range"))?;
    let task = live(service, call).await?;
    act(service, call, task.selected(), &[], Action::Kill(v1::Kill { code })).await?;
    Ok(registered("kill"))
}

/// `task/get_status`.
pub async fn get_status(service: &PandaService, call: &Call) -> Reply {
    let task = known(service, call).await?;
    Ok(Done::with(task.progress(service).await?.status))
}

/// `task/get_detailed_info`.
pub async fn get_detailed_info(service: &PandaService, call: &Call) -> Reply {
    let task = known(service, call).await?;
    Ok(Done::with(full_row(service, &task).await?))
}

/// The task as clients show it, with its parameters and why its jobs failed.
async fn full_row(service: &PandaService, task: &ClientTask) -> Result<Value, Fault> {
    let progress = task.progress(service).await?;
    let files = task.file_counts(service, &progress).await?;
    let mut row = task.row(&progress, files, Some(task.params(service).await?));
    row["errorDialog"] = task.complaint(service, &progress).await?.into();
    Ok(row)
}

/// `task/get_details`.
pub async fn get_details(service: &PandaService, call: &Call) -> Reply {
    let with_params = call.args.flag("include_parameters")?;
    let task = known(service, call).await?;
    let mut row = full_row(service, &task).await?;
    let params = row["taskParams"].as_object().cloned().unwrap_or_default();
    if !with_params {
        row["taskParams"] = Value::Null;
    }
    let mut message = String::new();
    for (key, merges) in [("PandaID", false), ("mergePandaID", true)] {
        let mut ids = job_lists::ids(&task, merges).into_iter().flatten();
        row[key] = ids.by_ref().take(JOBS_MAX).collect();
        if ids.next().is_some() {
            message = format!(
                "only the first {JOBS_MAX} job IDs are listed: run `moso jobs --task {}` to see them all",
                task.id
            );
        }
    }
    row["statistics"] = format!("finished:{},failed:{}", row["nFilesFinished"], row["nFilesFailed"]).into();
    let names =
        |items: Vec<&Params>| items.iter().map(|item| spec::text(item, "dataset")).collect::<Vec<_>>().join(",");
    row["inDS"] = names(params::items(&params).filter(|item| params::is_input(item)).collect()).into();
    row["outDS"] = names(params::outputs(&params).collect()).into();
    Ok(Done { message, data: row })
}

/// `task/get_task_parameters`.
pub async fn get_task_parameters(service: &PandaService, call: &Call) -> Reply {
    let task = known(service, call).await?;
    Ok(Done::with(task.params(service).await?))
}

/// `task/get_tasks_detailed_info_since` and `task/get_tasks_modified_since`.
pub async fn list_since(service: &PandaService, call: &Call) -> Reply {
    let args = &call.args;
    let since = args.get("since").and_then(time::read).unwrap_or(0);
    let asked = args.opt_int("n_tasks")?.unwrap_or(500);
    let max = asked.clamp(0, ROWS_MAX) as usize;
    let filters = call.args.opt_json_object("filters")?;
    if let Some(id) = filters.get("jediTaskID").and_then(crate::http::args::whole) {
        let task = ClientTask::load(service, id.unsigned_abs()).await?.filter(|task| task.is_visible(call));
        let Some(task) = task else { return Ok(Done::with(Vec::<Value>::new())) };
        return Ok(Done::with(vec![full_row(service, &task).await?]));
    }
    let named = filters.get("userName").and_then(Value::as_str).or(args.opt_text("dn")?);
    let user = named.unwrap_or(&call.caller.user).to_owned();
    let first = args.opt_int("min_task_id")?.map_or(0, i64::unsigned_abs);
    let label = args.opt_text("prod_source_label")?;
    let is_wanted = |task: &ClientTask| task.id >= first && label.is_none_or(|label| task.label == label);
    let mut legacy: Vec<ClientTask> = LegacyTask::all(service).await?.into_iter().map(ClientTask::from).collect();
    legacy.retain(|task| (user.is_empty() || task.user == user) && task.changed_ms >= since);
    legacy.sort_by_key(|task| std::cmp::Reverse(task.created_ms));
    let limit = max as u32;
    let mut next = Some(v1::FindRequest { owner: user, since_ms: since, limit, ..v1::FindRequest::default() });
    next = next.filter(|_| service.view().level() >= level::STEPS);
    let (mut rows, mut counter) = (Vec::new(), ListCounter::start());
    while rows.len() < max && (next.is_some() || !legacy.is_empty()) {
        let tasks = match next.take() {
            Some(request) => {
                let v1::TaskList { tasks, cursor } = service.node.find_tasks(request.clone()).await?;
                next = (!cursor.is_empty()).then_some(v1::FindRequest { cursor, ..request });
                tasks.into_iter().map(ClientTask::from).collect()
            }
            None => legacy.drain(..legacy.len().min(max)).collect::<Vec<_>>(),
        };
        for task in tasks.into_iter().filter(is_wanted) {
            let progress = task.progress(service).await?;
            let row = task.row(&progress, counter.count(service, &task, &progress).await, None);
            rows.extend(matches(&row, &filters).then_some((std::cmp::Reverse(task.created_ms), row)));
        }
    }
    rows.truncate(max);
    rows.sort_by_key(|(newest, _)| *newest);
    let is_cut = asked > ROWS_MAX && rows.len() == max;
    let message = is_cut.then(|| format!("only {ROWS_MAX} tasks are listed, which is the limit: narrow the search"));
    let message = message.into_iter().chain(counter.warning()).reduce(|first, second| format!("{first}; {second}"));
    Ok(Done { message: message.unwrap_or_default(), data: rows.into_iter().map(|(_, row)| row).collect() })
}

fn matches(row: &Value, filters: &Map<String, Value>) -> bool {
    filters.iter().all(|(key, wanted)| {
        let any = |value: &Value| text(wanted).split('|').any(|wanted| text(value) == wanted);
        key == "userName" || row.get(key).is_some_and(any)
    })
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
