//! Submits, follows and steers tasks, as the command does.

use crate::error::Result;
use crate::spec::{self, parsed};
use moso_actions::Kill;
use moso_client::Client;
use moso_client::v1::{ListOrder, ListRequest, Selector};
use moso_history::{History, Query};
use moso_overview::progress::Progress;
use moso_overview::{names, parse, terminal};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

/// Number of jobs on a page, and in one action.
const PAGE: usize = 1_000;

pub async fn submit(client: &Client, options: &str) -> Result<u64> {
    let task = spec::options(client, options).await?.into_task()?;
    Ok(task.submit(client).await?.id())
}

/// The caller's task with this key, or else their newest with this name.
pub async fn find(client: &Client, name: &str) -> Result<u64> {
    let mut tasks = Vec::from_iter(client.task_with_key(&spec::owner(client), name).await.unwrap_or_default());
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
    let page = client
        .list_jobs(ListRequest { cursor, ..ListRequest::first_page(selector, ListOrder::Complete, PAGE as u32) })
        .await?;
    let rows = page.jobs.iter().map(|job| {
        json!({
            "id": job.job_id, "index": job.index, "step": job.step, "state": job.state, "reason": job.reason,
            "attempt": job.attempt, "queue": job.queue, "worker": job.worker, "exit_code": job.exit_code,
            "error": job.errors.first().map_or("", |error| &error.text), "output": String::from_utf8_lossy(&job.output),
        })
    });
    Ok((rows.collect::<Value>().to_string(), page.cursor))
}

/// Returns how many jobs it has changed, and whether an interruption may have made that count too low.
pub async fn kill(client: &Client, jobs: Vec<u64>, tasks: Vec<u64>, kill: Kill) -> Result<(u64, bool)> {
    let of_jobs = jobs.chunks(PAGE).map(|jobs| Selector { jobs: jobs.into(), ..Selector::default() });
    let of_tasks = tasks.chunks(PAGE).map(|tasks| Selector { tasks: tasks.into(), ..Selector::default() });
    let (mut changed, mut interrupted) = (0, false);
    for selector in of_jobs.chain(of_tasks).collect::<Vec<_>>() {
        let reply = kill.run(client, selector).await?;
        changed += reply.changed;
        interrupted |= reply.interrupted;
    }
    Ok((changed, interrupted))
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
    let query = Query::by(by).only_all(only).since(parsed("since", Some(since), parse::offset)?);
    Ok(serde_json::to_string(&query.objects(&history.sum(&query).await?))?)
}
