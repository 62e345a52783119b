//! `plans`: the cost of tasks that depend on each other, how soon jobs leave a queue that closes, and the memory of a
//! large task.

use crate::args::{Common, Plans};
use crate::harness::cluster::namespace::LABEL;
use crate::harness::cluster::{Target, on_cluster};
use crate::harness::load::task;
use crate::harness::report::write_json;
use crate::harness::workers::worker::lease_request;
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use moso_client::v1::act_request::Action;
use moso_client::v1::{ActRequest, JobSpec, Move, Plan, Selector};
use moso_client::{Client, Session, SessionOptions, Submission};
use moso_proto::object::{Queue, QueueState, kind};
use serde::Serialize;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Tasks that are submitted at a time, each after the last of its chain.
const CHAINS: u32 = 256;
const TASK_JOBS: u32 = 10;
/// Jobs in a submission.
const BATCH: usize = 5_000;

#[derive(Debug, Default, Serialize)]
struct Report {
    tasks: u32,
    submit_s: f64,
    /// Cores that all nodes use when nothing changes: without tasks, and with them.
    idle_cores: f64,
    cores: f64,
    /// Memory of a node for each task, and for one with many jobs.
    task_bytes: u64,
    large_jobs: u32,
    large_bytes: u64,
    waiting: u32,
    /// Time from closing a queue until only the other queue hands out the jobs that could run at both.
    left_s: f64,
    /// Time until all jobs of a queue were moved to another one.
    moved_s: f64,
}

pub async fn run(common: &Common, args: &Plans) -> Result<bool> {
    on_cluster(common, async |target| measure(common, args, target).await).await
}

async fn measure(common: &Common, args: &Plans, target: &Target) -> Result<bool> {
    let client = target.client().await?;
    let queues = ["plans-a", "plans-b", "plans-c"].map(|name| target.namespace.name(name));
    let [closing, other, moved_to] = &queues;
    for queue in &queues {
        client.put_object(kind::QUEUE, queue, &Queue::default(), None).await?;
    }
    let mut report = Report { tasks: args.tasks, large_jobs: args.large, waiting: args.waiting, ..Report::default() };
    let empty = job_bytes(common, &client).await?;
    report.idle_cores = cores(&client, args.seconds).await?;
    let started = Instant::now();
    let first = submit(&client, closing, 1, Plan::default()).await?;
    try_join_all((0..CHAINS).map(|chain| {
        submit_chain(&client, closing, first, args.tasks / CHAINS + u32::from(chain < args.tasks % CHAINS))
    }))
    .await?;
    report.submit_s = started.elapsed().as_secs_f64();
    let full = job_bytes(common, &client).await?;
    report.task_bytes = full.saturating_sub(empty) / u64::from(args.tasks.max(1));
    report.cores = cores(&client, args.seconds).await?;
    submit(&client, closing, args.large, Plan { after: vec![first], ..Plan::default() }).await?;
    report.large_bytes = job_bytes(common, &client).await?.saturating_sub(full);
    report.left_s = leave(&client, closing, other, args.waiting).await?;
    report.moved_s = move_all(&client, other, moved_to, args.waiting).await?;
    println!("{}", report.text());
    write_json(common, &report)?;
    Ok(report.cores - report.idle_cores < 0.05 && report.left_s.max(report.moved_s) < 10.0)
}

async fn submit(client: &Client, queue: &str, jobs: u32, plan: Plan) -> Result<u64> {
    Ok(client.submit(Submission::new(task(queue)).array(jobs).plan(plan)).await?.task_id)
}

async fn submit_chain(client: &Client, queue: &str, mut last: u64, tasks: u32) -> Result<()> {
    for _ in 0..tasks {
        last = submit(client, queue, TASK_JOBS, Plan { after: vec![last], ..Plan::default() }).await?;
    }
    Ok(())
}

/// Submits jobs that differ, so each has a record of its own.
async fn fill(client: &Client, queue: &str, jobs: u32) -> Result<()> {
    for start in (0..jobs).step_by(BATCH) {
        let batch = vec![JobSpec::default(); BATCH.min((jobs - start) as usize)];
        client.submit(Submission::new(task(queue)).jobs(batch)).await?;
    }
    Ok(())
}

/// Closes a queue, and waits until its workers get none of the jobs that could run there, and those of the other queue
/// do.
async fn leave(client: &Client, closing: &str, other: &str, jobs: u32) -> Result<f64> {
    fill(client, &format!("{closing},{other}"), jobs).await?;
    let mut session = client.session(SessionOptions::default()).await?;
    ensure!(gets_job(&mut session, closing, 30_000).await?, "no job was leased within 30 s");
    let started = Instant::now();
    let offline = Queue { state: QueueState::Offline, ..Queue::default() };
    client.put_object(kind::QUEUE, closing, &offline, None).await?;
    while gets_job(&mut session, closing, 0).await? {}
    ensure!(gets_job(&mut session, other, 30_000).await?, "no job was leased within 30 s");
    Ok(started.elapsed().as_secs_f64())
}

async fn gets_job(session: &mut Session, queue: &str, wait_ms: u32) -> Result<bool> {
    Ok(!session.lease_with(lease_request(&[queue.to_owned()], 1, wait_ms)).await?.is_empty())
}

/// Moves all jobs of a queue.
async fn move_all(client: &Client, from: &str, to: &str, jobs: u32) -> Result<f64> {
    fill(client, from, jobs).await?;
    let selector = Some(Selector { queue: from.to_owned(), label: LABEL.to_owned(), ..Selector::default() });
    let action = Some(Action::Move(Move { queue: to.to_owned() }));
    let started = Instant::now();
    let moved = client.act(ActRequest { selector, action, ..ActRequest::default() }).await?.changed;
    ensure!(moved >= u64::from(jobs), "only {moved} of {jobs} jobs were moved to the other queue");
    Ok(started.elapsed().as_secs_f64())
}

/// Cores that all nodes use.
async fn cores(client: &Client, seconds: u32) -> Result<f64> {
    let used =
        async || Ok::<_, anyhow::Error>(client.cluster().await?.nodes.iter().map(|node| node.cpu_us).sum::<u64>());
    let (before, started) = (used().await?, Instant::now());
    sleep(Duration::from_secs(seconds.into())).await;
    Ok((used().await? - before) as f64 / 1e6 / started.elapsed().as_secs_f64())
}

/// Memory of tasks and jobs on the fullest node, once all have reported it.
async fn job_bytes(common: &Common, client: &Client) -> Result<u64> {
    sleep(common.settle).await;
    Ok(client.cluster().await?.nodes.iter().map(|node| node.job_bytes).max().unwrap_or_default())
}

impl Report {
    fn text(&self) -> String {
        let Report {
            tasks,
            submit_s,
            idle_cores,
            cores,
            task_bytes,
            large_jobs,
            large_bytes,
            waiting,
            left_s,
            moved_s,
        } = self;
        format!(
            "{tasks} tasks of {TASK_JOBS} jobs, each after another one, submitted in {submit_s:.0} s: {cores:.3} cores of all \
             nodes when nothing changes, {idle_cores:.3} without them; {task_bytes} B for each\n\
             a task of {large_jobs} jobs: {large_bytes} B\n\
             {waiting} waiting jobs: left to the other queue {left_s:.2} s after theirs closed; moved by hand in {moved_s:.2} s"
        )
    }
}
