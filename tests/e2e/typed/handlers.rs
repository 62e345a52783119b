//! Typed workers: results, timeouts, kills and shutdown.

use crate::common::{Cluster, refusal, retry, task, until};
use moso_client::v1::TaskSpec;
use moso_client::{Context, JobError, JobKind, Queue, TypedWorker, Worker};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

const MOMENT: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
enum Step {
    Text(usize),
    Hang,
    Panic,
    Fail,
    PostponeTwice,
    FollowUp,
}

impl JobKind for Step {
    const NAME: &str = "step";
    type Output = String;
}

/// Blocks until it is cancelled, and then claims success.
#[derive(Serialize, Deserialize)]
struct Block;

impl JobKind for Block {
    const NAME: &str = "block";
    type Output = ();
}

type Starts = Arc<AtomicU32>;

async fn step(job: Step, ctx: Context<Starts>) -> Result<String, JobError> {
    ctx.state().fetch_add(1, SeqCst);
    match job {
        Step::Text(length) => Ok("x".repeat(length)),
        Step::Hang => std::future::pending().await,
        Step::Panic => panic!("out of ink"),
        Step::Fail => Err(format!("last attempt: {}", ctx.is_last_attempt()).into()),
        Step::PostponeTwice if ctx.attempt() <= 2 => Err(JobError::retry_after(MOMENT)),
        Step::PostponeTwice => Ok(ctx.queue_name().into()),
        Step::FollowUp => Ok(ctx.queue().enqueue(Step::Text(2)).await?.output().await?),
    }
}

/// A cluster, a queue, and a worker with one slot that is not running yet.
async fn setup() -> (Cluster, Queue, TypedWorker<Starts>, Starts) {
    let (cluster, starts) = (Cluster::single().await, Starts::default());
    cluster.short_lease_queue("Q").await;
    let queue = cluster.client.queue("Q");
    let worker = queue.worker().slots(1).cancel_grace(MOMENT).state(starts.clone()).handle(step);
    (cluster, queue, worker, starts)
}

async fn assert_fails(cluster: &Cluster, id: u64, attempts: u32, text: &str) {
    let job = cluster.job_in(id, "failed").await;
    assert!(job.attempt == attempts && job.errors[0].text.contains(text), "{job:?}");
}

#[tokio::test]
async fn a_worker_reports_the_results_of_its_own_kinds() {
    let (cluster, queue, worker, _) = setup().await;
    assert!(refusal(queue.worker().run().await).1.contains("no handler"));
    let twice = queue.worker().state(Starts::default()).handle(step).handle(step);
    assert!(refusal(twice.run().await).1.contains("two handlers"));

    let unhandled = queue.enqueue(Block).await.unwrap();
    tokio::spawn(worker.slots(2).queue("other").run());
    let invalid = TaskSpec { body_type: "step".into(), body: "\"Fly\"".into(), retry: retry(2, 0), ..task("Q") };
    let invalid = cluster.submit_array(invalid, 1).await.first_job_id;
    assert_fails(&cluster, invalid, 2, "unknown variant `Fly`").await;
    assert_fails(&cluster, queue.enqueue(Step::Panic).max_attempts(1).await.unwrap().id(), 1, "out of ink").await;

    // A long run of failures must not cost the queue its only worker.
    let failing = queue.enqueue_all((0..20).map(|_| Step::Fail)).max_attempts(2).backoff(MOMENT, MOMENT);
    for job in failing.await.unwrap() {
        assert_fails(&cluster, job.id(), 2, "last attempt: true").await;
    }
    assert_eq!(queue.enqueue(Step::Text(100_000)).await.unwrap().output().await.unwrap().len(), 100_000);
    assert_eq!(queue.enqueue(Step::FollowUp).await.unwrap().output().await.unwrap(), "xx");
    let postponed = cluster.client.queue("other").enqueue(Step::PostponeTwice).max_attempts(1).await.unwrap();
    assert_eq!(postponed.output().await.unwrap(), "other");
    assert_eq!(cluster.job(unhandled.id()).await.attempt, 0);
}

#[tokio::test]
async fn a_timeout_ends_async_blocking_and_raw_handlers() {
    let (cluster, queue, worker, _) = setup().await;
    let worker = worker.slots(2).handle_blocking(|_: Block, ctx| {
        while !ctx.is_cancelled() {
            std::thread::sleep(MOMENT);
        }
        Ok(())
    });
    tokio::spawn(worker.run());
    let jobs = [
        queue.enqueue(Step::Hang).timeout(TIMEOUT).max_attempts(1).await.unwrap().id(),
        queue.enqueue(Block).timeout(TIMEOUT).max_attempts(1).await.unwrap().id(),
        cluster.client.queue("raw").enqueue(Block).timeout(TIMEOUT).max_attempts(1).await.unwrap().id(),
    ];
    let raw = Worker::new(&cluster.client).queue("raw").cancel_grace(MOMENT);
    tokio::spawn(raw.run(|_| std::future::pending()));
    for job in jobs {
        assert_fails(&cluster, job, 1, "timed out").await;
    }
}

#[tokio::test]
async fn killing_a_hung_job_frees_its_slot() {
    let (cluster, queue, worker, starts) = setup().await;
    let (handle, running) = (worker.shutdown_handle(), tokio::spawn(worker.run()));
    let hung = queue.enqueue(Step::Hang).await.unwrap();
    until("the job has started", async || starts.load(SeqCst) == 1).await;
    hung.cancel().await.unwrap();
    assert_eq!(queue.enqueue(Step::Text(1)).await.unwrap().output().await.unwrap(), "x");
    cluster.job_in(hung.id(), "cancelled").await;
    handle.abort();
    assert_eq!(running.await.unwrap().unwrap().finished, 1);
}

#[tokio::test]
async fn a_job_that_outlasts_the_shutdown_timeout_keeps_its_attempt() {
    let (_cluster, queue, worker, starts) = setup().await;
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let running = tokio::spawn(worker.shutdown_timeout(MOMENT).shutdown_on(stopped).run());
    let job = queue.enqueue(Step::Hang).max_attempts(1).await.unwrap();
    until("the job has started", async || starts.load(SeqCst) == 1).await;
    stop.send(()).unwrap();
    assert_eq!(running.await.unwrap().unwrap().released, 1);

    tokio::spawn(queue.worker().handle(|_: Step, _ctx| async move { Ok(String::from_utf8(b"done".into())?) }).run());
    assert_eq!(job.output().await.unwrap(), "done");
}
