use super::handler::{Handler, Options, from_async, from_blocking};
use super::{Context, JobError, TestJob};
use crate::typed::kind::JobKind;
use crate::worker::outcome::JobOutcome;
use anyhow::Context as _;
use futures::future::BoxFuture;
use moso_proto::v1::Outcome;
use std::error::Error;
use std::sync::Barrier;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

const GRACE: Duration = Duration::from_millis(5);

#[derive(serde::Serialize, serde::Deserialize)]
struct Case(u32);

impl JobKind for Case {
    const NAME: &str = "case";
    type Output = Option<u32>;
}

#[derive(Debug, thiserror::Error)]
#[error("cannot load")]
struct Outer(#[source] std::io::Error);

fn load() -> Result<u32, Outer> {
    Err(Outer(std::io::Error::other("disk full")))
}

fn start<S>(handler: &Handler, test: &TestJob<S>, body: &'static str) -> BoxFuture<'static, JobOutcome> {
    start_with(handler, test, body, Options { cancel_grace: GRACE, ..Options::default() })
}

fn start_with<S>(
    handler: &Handler,
    test: &TestJob<S>,
    body: &'static str,
    options: Options,
) -> BoxFuture<'static, JobOutcome> {
    let mut job = test.job.clone();
    (job.body_type, job.body) = (Case::NAME.into(), body.into());
    handler(job, options.into())
}

#[tokio::test]
async fn results_become_outcomes() {
    let test = TestJob::new();
    let handler = from_async(
        |job: Case, _| async move {
            match job.0 {
                0 => Ok(Some(load()?)),
                1 => Ok(Some(load().map_err(Box::<dyn Error + Send + Sync>::from)?)),
                2 => Ok(Some(load().context("no image")?)),
                3 => Ok(Some(load().map_err(JobError::permanent)?)),
                4 => Err(JobError::retry_after(Duration::from_secs(3))),
                5 => Ok(None),
                number => Ok(Some(number)),
            }
        },
        test.context().shared,
    );
    let run = async |body| start(&handler, &test, body).await.result().clone();
    for (body, text, is_permanent) in [
        ("0", "cannot load: disk full", false),
        ("1", "cannot load: disk full", false),
        ("2", "no image: cannot load: disk full", false),
        ("3", "cannot load: disk full", true),
        ("true", "cannot decode the payload of `case`: invalid type: boolean", false),
    ] {
        let result = run(body).await;
        assert_eq!((result.outcome(), result.no_retry), (Outcome::Failed, is_permanent));
        assert!(result.errors[0].text.starts_with(text), "{result:?}");
    }
    let (later, null) = (run("4").await, run("5").await);
    assert_eq!((later.outcome(), later.retry_after_ms), (Outcome::Released, Some(3_000)));
    assert_eq!((null.outcome(), null.value), (Outcome::Finished, None));
    assert_eq!(run("42").await.value.expect("a value").bytes, "42");
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_handler_is_dropped_after_its_grace_period() {
    let test = TestJob::new();
    let handler = from_async(
        |_: Case, ctx| async move {
            ctx.cancelled().await;
            ctx.set_progress(1, 2, "cleaning up");
            std::future::pending().await
        },
        test.context().shared,
    );
    let mut running = start(&handler, &test, "0");
    assert!(timeout(Duration::from_secs(60), &mut running).await.is_err());
    test.cancel();
    let cancelled_at = Instant::now();
    assert_eq!(running.await, JobOutcome::cancelled());
    assert!(cancelled_at.elapsed() >= GRACE);
    assert_eq!(test.progress(), Some((1, 2, "cleaning up".into())));
}

#[tokio::test]
async fn a_cancelled_blocking_handler_is_awaited() {
    let test = TestJob::with_state((Notify::new(), Barrier::new(2)));
    let block = |_: Case, ctx: Context<(Notify, Barrier)>| {
        let (started, resume) = ctx.state();
        started.notify_one();
        resume.wait();
        ctx.check_cancelled().map(|()| None)
    };
    let mut running = tokio::spawn(start(&from_blocking(block, test.context().shared), &test, "0"));
    let (started, resume) = test.state();
    started.notified().await;
    test.cancel();
    let early = timeout(GRACE * 10, &mut running).await;
    resume.wait();
    assert!(early.is_err());
    assert_eq!(running.await.expect("no panic"), JobOutcome::cancelled());
}

#[tokio::test]
async fn a_test_context_outlives_its_job() {
    let ctx = TestJob::new().attempt(3).last_attempt().context();
    assert_eq!((ctx.attempt(), ctx.is_last_attempt(), ctx.is_cancelled()), (3, true, false));
    assert_eq!(ctx.confirmed().await, Ok(()));
}

#[test]
fn a_job_must_stop_when_its_worker_is_dropped() {
    let job = TestJob::new().job;
    assert!(job.must_stop());
}

#[tokio::test]
async fn middleware_nests_in_order_keeps_the_output_and_sees_undecodable_payloads() {
    let test = TestJob::new();
    for (body, last) in [("7", "ok"), ("true", "failed")] {
        let log = std::sync::Arc::new(std::sync::Mutex::new(Vec::new()));
        let mut worker = test.queue().queue().worker().state(log.clone());
        for name in ["outer", "inner"] {
            worker = worker.middleware(move |ctx, next| async move {
                ctx.state().lock().unwrap().push(name);
                let result = next.run().await;
                ctx.state().lock().unwrap().push(if result.is_ok() { "ok" } else { "failed" });
                result
            });
        }
        let setup = worker.handle_blocking(|job: Case, _| Ok(Some(job.0))).setup;
        let result = start_with(&setup.handlers[Case::NAME], &test, body, setup.options).await.result().clone();
        assert_eq!(*log.lock().unwrap(), ["outer", "inner", last, last]);
        assert_eq!((result.value.is_some(), result.no_retry), (last == "ok", false));
    }
}

#[tokio::test]
async fn a_test_job_records_what_its_handler_enqueues_and_refuses_other_calls() {
    let test = TestJob::new();
    let queue = test.context().queue();
    let job = queue.enqueue(Case(1)).delay(GRACE).await.unwrap();
    queue.enqueue_all([Case(2), Case(3)]).await.unwrap();
    let recorded: Vec<_> =
        test.queue().enqueued::<Case>().iter().map(|job| (job.payload.0, job.run_at.is_some())).collect();
    assert_eq!(recorded, [(1, true), (2, false), (3, false)]);
    assert!(job.output().await.is_err() && job.status().await.is_err() && queue.counts().await.is_err());
    assert!(queue.jobs().retry().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn middleware_sees_panics_and_cancellations() {
    for (body, expected) in [("0", "panicked: zero"), ("1", "cancelled")] {
        let (test, (send, seen)) = (std::sync::Arc::new(TestJob::new()), std::sync::mpsc::channel());
        let worker = test.queue().queue().worker().state((test.clone(), send));
        let worker = worker.middleware(|ctx, next| async move {
            next.run().await.inspect_err(|error| ctx.state().1.send(error.to_string()).unwrap())
        });
        let handler = |job: Case, ctx: Context<(std::sync::Arc<TestJob>, _)>| async move {
            assert!(job.0 > 0, "zero");
            ctx.state().0.cancel();
            std::future::pending().await
        };
        let setup = worker.handle(handler).setup;
        let options = Options { cancel_grace: GRACE, ..setup.options };
        let _ = start_with(&setup.handlers[Case::NAME], &test, body, options).await;
        assert!(seen.try_recv().unwrap().contains(expected));
    }
}
