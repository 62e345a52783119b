//! Enqueueing typed jobs and following them.

use crate::common::{Cluster, DEADLINE, eventually, until};
use crate::security::{secure, user};
use futures::future::try_join_all;
use moso_client::{
    Code, Context, JobError, JobHandle, JobKind, JobState, OutputError, Queue, TraceContext, TypedWorker,
};
use serde::{Deserialize, Serialize};
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

#[derive(Serialize, Deserialize)]
pub struct Echo(pub String);

impl JobKind for Echo {
    const NAME: &str = "echo";
    type Output = String;
}

#[derive(Serialize, Deserialize)]
struct Ping;

impl JobKind for Ping {
    const NAME: &str = "ping";
    type Output = ();
}

/// Runs the worker until the returned value is dropped.
fn start<S: Send + Sync + 'static>(worker: TypedWorker<S>) -> JoinSet<()> {
    JoinSet::from_iter([async move {
        worker.slots(32).run().await.unwrap();
    }])
}

pub fn echo(queue: &Queue) -> JoinSet<()> {
    start(queue.worker().handle(|job: Echo, _| async move { Ok(job.0) }))
}

pub async fn output<K: JobKind>(job: &JobHandle<K>) -> Result<K::Output, OutputError> {
    tokio::time::timeout(DEADLINE, job.output()).await.expect("the job ends")
}

pub async fn single_node() -> (Cluster, Queue) {
    let cluster = Cluster::single().await;
    let queue = cluster.client.queue("jobs");
    (cluster, queue)
}

#[tokio::test]
async fn by_default_jobs_have_the_priority_of_the_cli_and_outlast_a_database_outage() {
    let (cluster, queue) = single_node().await;
    let jobs = queue.enqueue_all((0..50).map(|_| Ping)).await.unwrap();
    assert_eq!(cluster.task(jobs[0].task_id()).await.priority, 1_000);

    let query = |_: Ping, ctx: Context<OnceLock<Instant>>| async move {
        let is_down = ctx.state().get_or_init(Instant::now).elapsed() < Duration::from_secs(5);
        if is_down { Err(JobError::new("connection refused")) } else { Ok(()) }
    };
    let _worker = start(queue.worker().state(OnceLock::new()).handle(query));
    try_join_all(jobs.iter().map(output)).await.unwrap();
    let statuses = try_join_all(jobs.iter().map(JobHandle::status)).await.unwrap();
    assert!(statuses.iter().any(|job| job.attempt > 1 && job.last_error.as_deref() == Some("connection refused")));
}

#[tokio::test]
async fn racing_calls_with_one_key_create_one_job_whose_end_frees_the_key() {
    let (_cluster, queue) = single_node().await;
    let enqueue = || queue.enqueue(Ping).unique_key("key").into_future();
    let jobs = try_join_all((0..20).map(|_| enqueue())).await.unwrap();
    assert!(jobs.iter().all(|job| job.id() == jobs[0].id()));
    assert_eq!(jobs.iter().filter(|job| !job.is_duplicate()).count(), 1);

    let _worker = start(queue.worker().handle(|_: Ping, _| async { Err(JobError::permanent("down")) }));
    let error = output(&jobs[0]).await.unwrap_err();
    assert!(matches!(&error, OutputError::Failed { message, .. } if message == "down"), "{error}");
    let next = enqueue().await.unwrap();
    assert!(!next.is_duplicate() && next.id() != jobs[0].id());
}

#[tokio::test]
async fn a_failed_bulk_call_returns_the_jobs_that_it_has_enqueued() {
    let (_cluster, queue) = single_node().await;
    let texts: Vec<String> = (0..2_010).map(|number| number.to_string()).chain(["x".repeat(70_000)]).collect();
    let failed = queue.enqueue_all(texts.iter().cloned().map(Echo)).await.unwrap_err();
    assert_eq!((failed.enqueued.len(), failed.uncertain, failed.error.code()), (2_000, 0, Some(Code::TooLarge)));
    assert!(failed.to_string().contains("enqueue a reference"), "{failed}");

    // These are more waits than a node accepts as separate requests.
    let _worker = echo(&queue);
    assert_eq!(try_join_all(failed.enqueued.iter().map(output)).await.unwrap(), texts[..2_000]);
}

#[tokio::test]
async fn a_user_controls_a_job_by_its_id_once_an_operator_has_created_the_queue() {
    let cluster = secure().await;
    let queue = user(&cluster, "ann", &[], &["submitter", "worker:jobs"]).await.queue("jobs");
    let error = queue.enqueue(Ping).await.unwrap_err();
    assert!(error.to_string().contains("ask an operator"), "{error}");
    cluster.queue("jobs").await;

    let delayed = queue.enqueue(Ping).delay(Duration::from_hours(1)).await.unwrap();
    assert_eq!(delayed.status().await.unwrap().state, JobState::Scheduled);

    let large = "x".repeat(20_000);
    let id = queue.enqueue(Echo(large.clone())).await.unwrap().id();
    assert_eq!(queue.job::<Ping>(id).await.unwrap_err().code(), Some(Code::Invalid));
    let foreign = user(&cluster, "bob", &[], &["submitter"]).await.queue("jobs").job::<Echo>(id).await.unwrap();
    foreign.cancel().await.unwrap_err();

    let job = queue.job::<Echo>(id).await.unwrap();
    job.cancel().await.unwrap();
    assert!(matches!(output(&job).await, Err(OutputError::Cancelled { .. })));
    assert!(job.retry().await.unwrap());
    let _worker = echo(&queue);
    assert_eq!(output(&job).await.unwrap(), large);
    assert!(matches!(output(&foreign).await, Err(OutputError::Client(error)) if error.code() == Some(Code::Forbidden)));
    job.cancel().await.unwrap();
    assert_eq!(job.status().await.unwrap().state, JobState::Finished);
}

#[tokio::test]
async fn a_follow_up_job_inherits_the_trace_context() {
    let (_cluster, queue) = single_node().await;
    let _worker = start(queue.worker().handle(|job: Echo, ctx| async move {
        if job.0 == "parent" {
            let child = ctx.queue().enqueue(Echo("child".into())).max_attempts(1).await?;
            return Ok(child.output().await?);
        }
        Ok(ctx.trace_context().ok_or("no context")?.traceparent().to_owned())
    }));
    let context = TraceContext::new(TRACEPARENT, "").unwrap();
    let job = queue.enqueue(Echo("parent".into())).trace_context(context).max_attempts(1).await.unwrap();
    assert_eq!(output(&job).await.unwrap(), TRACEPARENT);
}

#[tokio::test]
async fn a_schedule_runs_its_job_and_can_be_declared_again() {
    let (cluster, queue) = single_node().await;
    let declare = || queue.schedule("tick", "* * * * * *", Echo("tock".into())).time_zone("Europe/Zurich");
    let schedule = declare().await.unwrap();
    let _worker = echo(&queue);
    let task = eventually("the schedule fires", async || schedule.info().await.unwrap().last_task_id).await;
    let job = queue.job::<Echo>(cluster.task(task).await.first_job_id).await.unwrap();
    assert_eq!(output(&job).await.unwrap(), "tock");

    schedule.pause().await.unwrap();
    declare().await.unwrap();
    assert!(matches!(&queue.schedules().await.unwrap()[..], [only] if only.paused));
    schedule.remove().await.unwrap();
    until("the schedule is gone", async || queue.schedules().await.unwrap().is_empty()).await;
}
