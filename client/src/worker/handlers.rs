//! Calls the user's functions on the user's runtime, on behalf of the worker's main loop.

use super::cancel::unless_stopped;
use super::job::Job;
use super::lifetime::Leaving;
use super::outcome::JobOutcome;
use futures::FutureExt as _;
use std::any::Any;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;

/// The worker's error code for a handler that panicked.
const PANICKED: i32 = 1;

/// How long after a worker has ended its handlers may still block the threads of their runtime.
const BLOCKED_MAX: Duration = Duration::from_secs(10);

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
    /// Shared by the function that starts the jobs and by their tasks.
    alive: Weak<()>,
}

impl Handlers {
    pub fn call(&self, call: Call) {
        // This fails only if the worker was dropped, which also ends the main loop.
        let _ = self.calls.send(call);
    }

    /// Drops the handlers' tasks. If that fails, one of them blocks a thread of its runtime, which can then not shut down.
    /// The program could neither exit nor be restarted, while the job runs again elsewhere. So this ends the process.
    pub fn abandon(self, why: String) {
        let alive = self.alive;
        tokio::spawn(async move {
            tokio::time::sleep(BLOCKED_MAX).await;
            if alive.strong_count() > 0 {
                // The program may have no logger, and will never see the error.
                let _ = writeln!(std::io::stderr(), "moso: exiting, because an async handler blocks its thread: {why}");
                std::process::exit(1);
            }
        });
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
    let token = Arc::new(());
    let alive = Arc::downgrade(&token);
    let serving = async move {
        let mut tasks = JoinSet::new();
        loop {
            tokio::select! {
                call = called.recv() => match call {
                    Some(Call::Start(jobs)) => {
                        jobs.into_iter().for_each(|job| start(&handler, job, cancel_grace, token.clone(), &mut tasks));
                    }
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
    (Handlers { calls, done, alive }, serving)
}

fn start<Fut>(
    handler: &impl Fn(Job) -> Fut,
    job: Job,
    cancel_grace: Option<Duration>,
    token: Arc<()>,
    tasks: &mut JoinSet<Done>,
) where
    Fut: Future<Output = JobOutcome> + Send + 'static,
{
    let (id, attempt, cancel) = (job.id, job.attempt, cancel_grace.map(|grace| (job.stop.clone(), grace)));
    let run = catch_unwind(AssertUnwindSafe(|| handler(job)));
    tasks.spawn(async move {
        let _token = token;
        let outcome = match run {
            Ok(run) => {
                let run = pin!(AssertUnwindSafe(run).catch_unwind());
                match &cancel {
                    Some((signal, grace)) => {
                        unless_stopped(signal, *grace, run).await.unwrap_or_else(|| Ok(JobOutcome::cancelled()))
                    }
                    None => run.await,
                }
            }
            Err(panic) => Err(panic),
        };
        (id, attempt, outcome.unwrap_or_else(|panic| JobOutcome::failed("worker", PANICKED, panic_message(&*panic))))
    });
}

pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    let message = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    let message = message.map(|message| format!(": {message}")).unwrap_or_default();
    format!("the job's closure panicked{message}")
}
