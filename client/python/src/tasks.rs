//! Submits, follows and steers tasks, as the command does.

use crate::error::{Failure, Result};
use crate::spec::{self, parsed};
use moso_client::v1::act_request::Action;
use moso_client::v1::{ActRequest, AgainRequest, FindRequest, Finish, Kill, ListRequest, Selector, TaskSpec};
use moso_client::{Client, Command};
use moso_data::{Amendment, FileTask, Merge, SplitRule};
use moso_history::{History, Query};
use moso_overview::progress::Progress;
use moso_overview::{names, parse, terminal};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// Number of jobs on a page, and in one action.
const PAGE: usize = 1_000;

/// The keywords of `moso.submit` that are not options of every task.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Work {
    argv: Vec<String>,
    env: BTreeMap<String, String>,
    cwd: Option<String>,
    name: Option<String>,
    key: Option<String>,
    count: Option<u32>,
    input: Vec<String>,
    follows: Option<u64>,
    files_per_job: Option<u32>,
    size_per_job: Option<String>,
    output: Option<String>,
    overwrite: bool,
    send: Vec<PathBuf>,
    image: Option<String>,
    merge: Option<(Vec<String>, String)>,
    after: Vec<u64>,
    stdout: Option<String>,
    stderr: Option<String>,
}

pub async fn submit(client: &Client, options: &str, work: &str) -> Result<u64> {
    let work: Work = serde_json::from_str(work)?;
    names::check_script(&work.argv).map_err(Failure::Invalid)?;
    let name = work.name.unwrap_or_else(|| names::of_program(&work.argv));
    let cwd = work.cwd.as_deref().map(parse::directory).transpose().map_err(Failure::Invalid)?;
    let body = Command { argv: work.argv, env: work.env, cwd }.encode();
    let mut task = FileTask::new(TaskSpec {
        name,
        body,
        body_type: Command::BODY_TYPE.into(),
        ..spec::task(client, options).await?
    });
    let mut rule = match parsed("size_per_job", work.size_per_job.as_deref(), parse::mebibytes)? {
        0 => SplitRule::default(),
        mib => SplitRule::bytes(u64::from(mib) << 20),
    };
    rule.files = work.files_per_job.unwrap_or(rule.files);
    task = task
        .split(rule)
        .overwrite(work.overwrite)
        .plan(moso_client::v1::Plan { after: work.after, ..Default::default() });
    task = work.input.into_iter().fold(task, FileTask::input);
    task = work.follows.into_iter().fold(task, FileTask::follow);
    task = work.count.into_iter().fold(task, FileTask::array);
    task = work.key.into_iter().fold(task, FileTask::key);
    task = work.output.into_iter().fold(task, FileTask::output);
    task = work.send.into_iter().fold(task, FileTask::send);
    task = work.image.into_iter().fold(task, FileTask::image);
    task = work.stdout.into_iter().fold(task, FileTask::stdout);
    task = work.stderr.into_iter().fold(task, FileTask::stderr);
    task = work.merge.into_iter().fold(task, |task, (argv, to)| task.merge(Merge::new(Command::new(argv), to)));
    Ok(task.submit(client).await?.id())
}

/// The caller's task with this key, or else their newest with this name.
pub async fn find(client: &Client, name: &str) -> Result<u64> {
    let request = FindRequest { owner: spec::owner(client), key: name.into(), ..FindRequest::default() };
    let mut tasks = client.find_tasks(request).await.map(|list| list.tasks).unwrap_or_default();
    if tasks.is_empty() {
        tasks = names::named(client, &client.user().unwrap_or_default(), name).await?;
    }
    let missing = || names::not_found(format!("you have no task named {name:?}, or it has expired"));
    Ok(tasks.first().ok_or_else(missing)?.task_id)
}

pub async fn until_ended(client: &Client, id: u64) -> Result<()> {
    loop {
        match client.wait_for_task(id).await {
            Err(error) if error.is_retryable() => tracing::warn!("still waiting for task {id}: {error}"),
            ended => return Ok(ended.map(drop)?),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// The jobs that have ended, all jobs, and a line for people.
pub async fn progress(client: &Client, id: u64) -> Result<(u64, u64, String)> {
    let task = client.task(id).await?;
    let progress = Progress::ask(client, &task).await.unwrap_or_else(|_| Progress::of(&task));
    let end = progress.expected_end_ms.map(|_| format!("ends {}", progress.left())).unwrap_or_default();
    let mut parts = vec![progress.done(), progress.rate(), end, progress.waits];
    parts.retain(|part| !part.is_empty());
    Ok((progress.ended, progress.jobs, terminal::line(&parts.join(" · "))))
}

/// A page of a task's jobs, and the cursor of the next.
pub async fn jobs(client: &Client, id: u64, states: Vec<String>, cursor: String) -> Result<(String, String)> {
    let selector = Some(Selector { tasks: vec![id], states, ..Selector::default() });
    let page = client.list_jobs(ListRequest { selector, limit: PAGE as u32, cursor }).await?;
    let rows = page.jobs.iter().map(|job| {
        json!({
            "id": job.job_id, "index": job.index, "step": job.step, "state": job.state, "reason": job.reason,
            "attempt": job.attempt, "queue": job.queue, "worker": job.worker, "exit_code": job.exit_code,
            "error": job.errors.first().map_or("", |error| &error.text), "output": String::from_utf8_lossy(&job.output),
        })
    });
    Ok((rows.collect::<Value>().to_string(), page.cursor))
}

/// Returns how many jobs run again.
pub async fn retry(client: &Client, id: u64) -> Result<u64> {
    let selector = Some(Selector { tasks: vec![id], ..Selector::default() });
    let reply = match Amendment::has_changed_inputs(client, id).await.unwrap_or(false) {
        true => Amendment::default().retry(client, id, 0).await?,
        false => client.again(AgainRequest { selector, ..AgainRequest::default() }).await?,
    };
    match reply.refused.first().filter(|_| reply.changed == 0) {
        Some(refusal) => Err(Failure::Other(format!("no job of task {id} can be retried: {}", refusal.reason))),
        None => Ok(reply.changed),
    }
}

/// Returns how many jobs it has changed.
pub async fn kill(client: &Client, jobs: Vec<u64>, tasks: Vec<u64>, spares_running: bool) -> Result<u64> {
    let action = Some(if spares_running { Action::Finish(Finish::default()) } else { Action::Kill(Kill::default()) });
    let of_jobs = jobs.chunks(PAGE).map(|jobs| Selector { jobs: jobs.into(), ..Selector::default() });
    let of_tasks = tasks.chunks(PAGE).map(|tasks| Selector { tasks: tasks.into(), ..Selector::default() });
    let mut changed = 0;
    for selector in of_jobs.chain(of_tasks).collect::<Vec<_>>() {
        changed += client
            .act(ActRequest { selector: Some(selector), action: action.clone(), ..ActRequest::default() })
            .await?
            .changed;
    }
    Ok(changed)
}

pub async fn history(
    client: Option<Client>,
    folder: Option<PathBuf>,
    (by, only, since): (Vec<String>, Vec<(String, String)>, &str),
) -> Result<String> {
    let history = match client {
        Some(client) => History::of_cluster(&client).await?,
        None => History::open(folder.unwrap_or_default())?,
    };
    let query = Query::by(by).only_all(only).since(parsed("since", Some(since), parse::duration)?);
    Ok(serde_json::to_string(&query.objects(&history.sum(&query).await?))?)
}
