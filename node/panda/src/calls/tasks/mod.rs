//! The calls of module `task`.

pub mod amend;
mod ancestry;
pub mod change;
pub mod file_states;
mod filter;
pub mod growth;
pub mod job_lists;
mod prepare;
pub mod repeat;
pub mod resplit;
pub mod retry;
pub mod share;
pub mod submit;
pub mod task_lists;

use crate::http::reply::{Done, Refusal, Reply};
use crate::job::params::{self, Params};
use crate::job::spec;
use crate::job::wrapper::container;
use crate::limits::BULK_MAX;
use crate::service::foreign::Change;
use crate::service::{Call, PandaService};
use crate::task::{ClientTask, JOBS_MAX, known};
use moso_proto::v1::act_request::Action;
use moso_proto::{Code, TaskId, v1};
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::leader::rights::start::{Start, Way};
use moso_queue::records::near::Transfer;
use serde_json::Value;

/// PanDA's code for a command that does not fit the task's state.
pub const WRONG_STATE: i64 = 4;
const NO_PERMISSION: i64 = 3;
const NOT_YOURS: &str = "Permission denied: not the task owner or no production role";
/// Kill codes of PanDA: by a command for the task, and for a task that finishes early.
const KILL: u32 = 50;
const FINISH: u32 = 55;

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
    let request = v1::ActRequest { selector: Some(selector), action: Some(action), actor, ..Default::default() };
    let reply = service.node.act(&call.caller, request).await?;
    match reply.refused.iter().any(|refusal| refusal.cause() == v1::SkipCause::NotOwner) {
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

/// The task that the call names, if the caller may read its parameters and its jobs' reports.
async fn readable(service: &PandaService, call: &Call) -> Result<ClientTask, Refusal> {
    let task = known(service, call).await?;
    if task.may_read(call) {
        return Ok(task);
    }
    Err(refused(NO_PERMISSION, "Permission denied: not the task owner or a member of its working group"))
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

/// `task/kill`: pilots of running jobs are told with their next update.
pub async fn kill(service: &PandaService, call: &Call) -> Reply {
    let task = live(service, call).await?;
    task.note(service, call, Change::Command("kill")).await?;
    act(service, call, task.selected(), &[], Action::Kill(v1::Kill { code: KILL })).await?;
    Ok(registered("kill"))
}

/// `task/finish`: kills the jobs, but with `soft` lets running jobs end by themselves.
pub async fn finish(service: &PandaService, call: &Call) -> Reply {
    let soft = call.args.flag("soft")?;
    let task = live(service, call).await?;
    task.note(service, call, Change::Command("finish")).await?;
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
    task.note(service, call, Change::Command("pause")).await?;
    Ok(registered("pause"))
}

/// `task/release`: the jobs stop waiting for input transfers. They still wait for scouts and other tasks.
pub async fn release(service: &PandaService, call: &Call) -> Reply {
    let task = live(service, call).await?;
    let (owner, group, label) = (&task.user, &task.group, &task.label);
    service
        .may_start(call, Start { way: Way::Release, owner, group, label, priority: None, share: None, queue: None })?;
    // Scouts come first, and all other jobs wait for the same reason, so the first page is enough.
    let waiting = task.jobs(service, Some("waiting"), BULK_MAX).await?;
    if !waiting.iter().any(|job| job.cause() == v1::JobCause::Transfer) {
        return Err(refused(WRONG_STATE, "command rejected: none of the task's jobs is waiting for an input transfer"));
    }
    let note = "its jobs were released before their input had arrived".into();
    service.node.delivered(TaskId(task.id), Transfer { waits_from: None, note, ..Transfer::default() }).await?;
    Ok(registered("release"))
}

/// `task/avalanche`: all jobs run, whatever the scouts may show.
pub async fn avalanche(service: &PandaService, call: &Call) -> Reply {
    let task = live(service, call).await?;
    let status = task.progress(service).await?.status;
    if status != "scouting" {
        return Err(refused(WRONG_STATE, format!("command rejected: the task is {status}, not scouting")));
    }
    act(service, call, task.selected(), &["waiting"], Action::Release(v1::Release::default())).await?;
    Ok(registered("avalanche"))
}

/// `task/resume`.
pub async fn resume(service: &PandaService, call: &Call) -> Reply {
    let task = live(service, call).await?;
    let states = ["throttled", "defined", "sent", "starting", "running"];
    act(service, call, task.selected(), &states, Action::Release(v1::Release::default())).await?;
    task.note(service, call, Change::Command("")).await?;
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
    let site = service.reassignable(task.body(service).await?, site)?;
    act(service, call, task.selected(), &[], Action::Move(v1::Move { queue: site.clone() })).await?;
    task.note(service, call, Change::Site(&site)).await?;
    Ok(registered("reassign"))
}

/// `task/increase_attempts`.
pub async fn increase_attempts(service: &PandaService, call: &Call) -> Reply {
    let more = call.args.opt_int("increase")?.unwrap_or(3).clamp(1, 1_000) as u32;
    let task = live(service, call).await?;
    act(service, call, task.selected(), &[], Action::Retry(v1::Retry { attempts: more, finished: false })).await?;
    Ok(registered("increase"))
}

/// `task/change_priority`.
pub async fn change_priority(service: &PandaService, call: &Call) -> Reply {
    let priority = call.args.int("priority")?;
    let priority = i32::try_from(priority).map_err(|_| Refusal::new("Type error: 'priority' is out of range"))?;
    let task = steered(service, call).await?;
    act(service, call, task.selected(), &[], Action::Priority(v1::SetPriority { priority })).await?;
    task.note(service, call, Change::Priority(priority)).await?;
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
    Ok(Done::with(full_row(service, call, &task).await?.0))
}

/// The task as the caller may see it, with why its jobs failed. Also returns its parameters, which may be private.
async fn full_row(service: &PandaService, call: &Call, task: &ClientTask) -> Result<(Value, Params), Fault> {
    let progress = task.progress(service).await?;
    let files = task.file_counts(service, &progress).await?;
    let (params, mut complaint) = (task.params(service).await?, task.complaint(service, call, &progress).await?);
    if complaint.is_none() && container::has_image(&params) {
        complaint = task.foreign_rules(service).await?.and_then(|rules| rules.warning(&params));
    }
    let mut row = task.row(&progress, files, task.may_read(call).then(|| params.clone()));
    let lines = complaint.into_iter().chain(task.input_warning());
    row["errorDialog"] = lines.reduce(|first, second| format!("{first}\n{second}")).into();
    Ok((row, params))
}

/// `task/get_details`.
pub async fn get_details(service: &PandaService, call: &Call) -> Reply {
    let with_params = call.args.flag("include_parameters")?;
    let task = known(service, call).await?;
    let (mut row, params) = full_row(service, call, &task).await?;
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
    let task = readable(service, call).await?;
    Ok(Done::with(task.params(service).await?))
}
