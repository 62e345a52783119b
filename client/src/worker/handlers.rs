//! Calls the user's functions on the user's runtime, on behalf of the worker's main loop.

use super::cancel::unless_stopped;
use super::job::Job;
use super::lifetime::Leaving;
use super::outcome::JobOutcome;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;

/// The worker's error code for a handler that panicked.
const PANICKED: i32 = 1;

/// A job, its attempt, and what its handler returned.
pub(super) type Done = (u64, u32, JobOutcome);

pub(super) enum Call {
    Start(Vec<Job>),
    Leave(Leaving),
}

/// The main loop's ends of the channels. The worker's slots limit what they hold.
pub(super) struct Handlers {
    calls: UnboundedSender<Call>,
    pub done: UnboundedReceiver<Vec<Done>>,
}

impl Handlers {
    pub fn call(&self, call: Call) {
        // This fails only if the worker was dropped, which also ends the main loop.
        let _ = self.calls.send(call);
    }
}

/// The future serves calls until the [`Handlers`] are dropped. Dropping it aborts the running jobs.
pub(super) fn serve<Fut>(
    handler: impl Fn(Job) -> Fut,
    cancel_grace: Option<Duration>,
    on_leave: impl Fn(Leaving),
) -> (Handlers, impl Future<Output = ()>)
where
    Fut: Future<Output = JobOutcome> + Send + 'static,
{
    let ((calls, mut called), (report, done)) = (unbounded_channel(), unbounded_channel());
    let serving = async move {
        let mut tasks = JoinSet::new();
        loop {
            tokio::select! {
                call = called.recv() => match call {
                    Some(Call::Start(jobs)) => jobs.into_iter().for_each(|job| match cancel_grace {
                        Some(grace) => start(&|job| cancellable(&handler, job, grace), job, &mut tasks),
                        None => start(&handler, job, &mut tasks),
                    }),
                    Some(Call::Leave(why)) => on_leave(why),
                    None => return,
                },
                Some(first) = tasks.join_next() => {
                    // The tasks catch panics, so they fail only when their runtime shuts down.
                    let ended = std::iter::once(first).chain(std::iter::from_fn(|| tasks.try_join_next()));
                    let _ = report.send(ended.flatten().collect());
                }
            }
        }
    };
    (Handlers { calls, done }, serving)
}

fn start<Fut>(handler: &impl Fn(Job) -> Fut, job: Job, tasks: &mut JoinSet<Done>)
where
    Fut: Future<Output = JobOutcome> + Send + 'static,
{
    let (id, attempt) = (job.id, job.attempt);
    let run = catch_unwind(AssertUnwindSafe(|| handler(job)));
    tasks.spawn(async move {
        let outcome = match run {
            Ok(run) => AssertUnwindSafe(run).catch_unwind().await,
            Err(panic) => Err(panic),
        };
        (id, attempt, outcome.unwrap_or_else(|panic| JobOutcome::failed("worker", PANICKED, panic_message(&*panic))))
    });
}

fn cancellable<F, Fut>(handler: &F, job: Job, grace: Duration) -> BoxFuture<'static, JobOutcome>
where
    F: Fn(Job) -> Fut,
    Fut: Future<Output = JobOutcome> + Send + 'static,
{
    let run = handler(job.clone());
    Box::pin(async move { unless_stopped(&job, grace, pin!(run)).await.unwrap_or_else(JobOutcome::cancelled) })
}

pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    let message = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    let message = message.map(|message| format!(": {message}")).unwrap_or_default();
    format!("the job's closure panicked{message}")
}
