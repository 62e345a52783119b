//! The end of a run: the queue drains, the replicas catch up, and all remaining tasks and jobs are read.

use super::history::{SubmissionId, What};
use super::load::Load;
use super::site::Site;
use super::typed;
use crate::driver::census::list;
use anyhow::{Context, Result};
use moso_client::Client;
use moso_client::v1::{JobView, TaskView};
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(250);

/// Waits until no job is live on any shard and no replica lags. Returns how long it took, or what was left after
/// `bound`.
pub(super) async fn drain(site: &mut Site, bound: Duration) -> Result<Result<Duration, String>> {
    let started = Instant::now();
    loop {
        let why = match left(site).await {
            Ok(0) => return Ok(Ok(started.elapsed())),
            Ok(live) => format!("{live} jobs have not ended"),
            Err(why) => why,
        };
        if started.elapsed() > bound {
            return Ok(Err(why));
        }
        site.pass(POLL).await?;
    }
}

/// Live jobs as seen by all nodes, or why the number is unknown.
async fn left(site: &Site) -> Result<u64, String> {
    site.is_live().await?;
    let mut live = 0;
    for node in site.members() {
        let view = site.cluster.view(node).await.ok_or_else(|| format!("node {node} is not responding"))?;
        if let Some(shard) = view.shards.iter().find(|shard| shard.lag > 0) {
            return Err(format!("a replica of shard {} is {} entries behind", shard.shard, shard.lag));
        }
        live = live.max(view.shards.iter().map(|shard| shard.live).sum());
    }
    Ok(live)
}

pub(super) async fn read(client: &Client, load: &Load) -> Result<()> {
    read_queue(client, load, &load.queue).await?;
    read_queue(client, load, typed::QUEUE).await
}

async fn read_queue(client: &Client, load: &Load, queue: &str) -> Result<()> {
    let history = &load.history;
    let tasks = async |request| client.list_tasks(request).await.map(|page| (page.tasks, page.cursor));
    let found = |task: TaskView| {
        let submission = SubmissionId::try_from(task.name).ok();
        let finished = task.counts.iter().filter(|count| count.state == "finished").map(|count| count.jobs).sum();
        let (task, first_job, jobs) = (task.task_id, task.first_job_id, task.jobs);
        history.add(What::FoundTask { task, submission, first_job, jobs, finished });
    };
    list(queue, tasks, found).await.context("cannot list tasks")?;
    let jobs = async |request| client.list_jobs(request).await.map(|page| (page.jobs, page.cursor));
    let found = |job: JobView| {
        let JobView { job_id: job, task_id: task, state, attempt, session, worker, .. } = job;
        // A secure cluster records a keyed hash of the session's number, and puts the user before the worker's name.
        let known = worker.split_once(':').and_then(|(_, name)| load.sessions.lock().get(name).copied());
        // A success that arrives after its lease has expired is recorded without the name.
        let is_unknown = worker.is_empty() && client.options().tls.is_some();
        // Typed workers do not reveal their sessions.
        let session = if is_unknown || queue == typed::QUEUE { 0 } else { known.unwrap_or(session) };
        history.add(What::FoundJob { job, task, state, attempt, session });
    };
    list(queue, jobs, found).await.context("cannot list jobs")
}
