//! `task/retry` and `task/reactivate`: reruns the jobs that did not finish, with new parameters if there are any.

use crate::calls::tasks::amend::{amend_and_count, changes, fixed, reject};
use crate::calls::tasks::prepare::site_notes;
use crate::calls::tasks::resplit::{self, LIMITS};
use crate::calls::tasks::{NO_PERMISSION, WRONG_STATE, act, refused, steered};
use crate::http::reply::{Done, Refusal, Reply};
use crate::job::body::TaskBody;
use crate::job::check;
use crate::job::params::Reasons;
use crate::job::params::{Params, queue_of};
use crate::service::{Call, PandaService};
use crate::task::ClientTask;
use moso_proto::pool;
use moso_proto::step::Role;
use moso_proto::v1::{self, act_request::Action};

/// PanDA's code for a retry with new parameters.
const WITH_PARAMETERS: i64 = 3;
/// Parameters by which a task was split into jobs. A retry can change only those among the [`LIMITS`].
pub const SPLIT: [&str; 12] = [
    "nFilesPerJob",
    "nFiles",
    "nMaxFilesPerJob",
    "nEvents",
    "nEventsPerJob",
    "nEventsPerFile",
    "nEventsPerInputFile",
    "nGBPerJob",
    "nJobs",
    "pfnList",
    "jobParameters",
    "noInput",
];

pub async fn retry(service: &PandaService, call: &Call) -> Reply {
    let new = call.args.opt_json_object("new_parameters")?;
    let task = steered(service, call).await?;
    if let Some(name) = SPLIT.iter().find(|name| new.contains_key(**name) && !LIMITS.contains(name)) {
        return Err(fixed(name));
    }
    let mut warning = match task.foreign_rules(service).await? {
        Some(rules) => rules.check_params(&new)?,
        None => check::check(&new)?,
    };
    if ["site", "includedSite", "excludedSite"].iter().any(|name| new.contains_key(*name)) {
        check_excluded(task.params(service).await?.into_iter().chain(new.clone()).collect())?;
    }
    if task.is_amendable() && check::PLANNED.iter().any(|name| new.contains_key(*name)) {
        let old = task.params(service).await?;
        let mut params: Params = old.clone().into_iter().chain(new.clone()).collect();
        warning.insert_str(0, &check::keep_planned(&old, &mut params));
    }
    let is_changed = !new.is_empty();
    let mut done: Done = task.alone(service, retry_with(service, call, new)).await?;
    if is_changed
        && let Ok(Some(body)) = task.body_of(service, Role::Work).await
        && body.foreign.is_none()
    {
        let notes = service.environment(&body.params, body.site.clone(), &mut Reasons::default()).notes;
        warning.extend(notes.into_iter().chain(site_notes(service, &body).await).map(|note| format!("\n{note}")));
    }
    done.message.push_str(&warning);
    Ok(done)
}

/// Refuses parameters that exclude the only site that they name.
fn check_excluded(mut params: Params) -> Result<(), Refusal> {
    let site = queue_of(&params);
    params.retain(|name, _| name == "excludedSite");
    if pool::is_pool(&site) || pool::Patterns::new(&queue_of(&params)).have(&site) {
        return Ok(());
    }
    let text = format!(
        "command rejected: the task runs only at {site}, which is listed in excludedSite: specify other sites \
         with --site, or '*' for any"
    );
    Err(refused(WRONG_STATE, text))
}

async fn check_author(service: &PandaService, call: &Call, task: &ClientTask, new: &Params) -> Result<(), Refusal> {
    if new.is_empty() || call.caller.may_supply_code(&task.user) {
        return Ok(());
    }
    match check::authorship::reserved_changes(&task.params(service).await?, new).join(", ") {
        names if names.is_empty() => Ok(()),
        names => Err(refused(
            NO_PERMISSION,
            format!("command rejected: only the task's owner {} or an operator may change {names}", task.user),
        )),
    }
}

async fn retry_with(service: &PandaService, call: &Call, mut new: Params) -> Reply {
    // Another retry may have ended just now.
    let task = steered(service, call).await?;
    check_author(service, call, &task, &new).await?;
    let code = if new.is_empty() { 0 } else { WITH_PARAMETERS };
    if task.is_amendable() {
        new.retain(|name, _| !check::PLANNED.contains(&name.as_str()));
    }
    let limits: Params = LIMITS.iter().filter_map(|name| new.remove_entry(*name)).collect();
    let said = |jobs: u64| Done {
        message: format!("command=retry was registered. {jobs} job(s) will be retried"),
        data: code.into(),
    };
    if !limits.is_empty() {
        let old = task.params(service).await?;
        let params = old.clone().into_iter().chain(new).collect();
        if let Some(jobs) = Box::pin(resplit::retry(service, call, &task, &params, &limits)).await? {
            return Ok(said(jobs));
        }
        let mut done = said(retry_jobs(service, call, &task, &old, params).await?);
        done.message += ". They keep their files, because none exceeds the new limit and a retry does not join jobs";
        return Ok(done);
    }
    let progress = task.progress(service).await?;
    if progress.ended_ms == 0
        && progress.status == "paused"
        && (progress.failed > 0 || task.has_paused_itself())
        && task.is_amendable()
    {
        // It has paused itself, and `pbook` has no other command that goes on, or changes the parameters.
        let old = task.params(service).await?;
        let params = old.clone().into_iter().chain(new).collect();
        let jobs = retry_jobs(service, call, &task, &old, params).await?;
        let held = act(service, call, task.selected(), &["throttled"], Action::Release(v1::Release::default())).await?;
        return Ok(said(if jobs > 0 { jobs } else { held }));
    }
    if progress.ended_ms == 0 {
        if code == WITH_PARAMETERS {
            let text = "command rejected: the task has not ended. Parameters can be changed only when retrying a task \
                 that has ended";
            return Err(refused(WRONG_STATE, text));
        }
        let more = Action::Retry(v1::Retry { attempts: 3, finished: false });
        return Ok(said(act(service, call, task.selected(), &[], more).await?));
    }
    let old = task.params(service).await?;
    let mut params = old.clone();
    params.extend(new);
    retry_jobs(service, call, &task, &old, params).await.map(said)
}

async fn amend_and_retry(
    service: &PandaService,
    call: &Call,
    task: &ClientTask,
    old: &Params,
    params: Params,
) -> Result<u64, Refusal> {
    let changed = match task.body(service).await? {
        // A follower may get more jobs, although it is done.
        Some(body) if *old != params || task.follows() => {
            let will_run = task.follows() || task.progress(service).await?.status != "done";
            changes(service, task, &body, TaskBody { params: params.clone(), ..body.clone() }, will_run).await?
        }
        None if *old != params => return Err(reject("the task has no PanDA parameters")),
        _ => v1::UpdateTaskRequest::default(),
    };
    amend_and_count(service, call, task, &params, changed).await
}

/// Reruns the unfinished jobs of an ended task, and merges what is not merged. This and later retries use these
/// parameters. Returns the number of the jobs.
pub async fn retry_jobs(
    service: &PandaService,
    call: &Call,
    task: &ClientTask,
    old: &Params,
    params: Params,
) -> Result<u64, Refusal> {
    Box::pin(service.check_names_again(task)).await?;
    // A retry also asks a source again that has failed or was stopped.
    let is_fed = task.body_of(service, Role::Work).await?.is_some_and(|body| body.is_fed());
    let continues =
        task.follows() || task.has_paused_itself() || is_fed && task.progress(service).await?.status != "done";
    let jobs =
        task.retry_jobs(service, call, old, params, |params| amend_and_retry(service, call, task, old, params)).await?;
    match jobs {
        0 if !continues => Err(refused(
            WRONG_STATE,
            format!("command rejected: all jobs of jediTaskID={} have finished, so there is nothing to retry", task.id),
        )),
        jobs => Ok(jobs),
    }
}
