//! Runs a typed handler for a leased job: decodes the payload, and turns the handler's result into an outcome.

use super::context::{Context, Shared, cancelled};
use super::error::{INVALID_OUTPUT, JobError};
use super::middleware::{Middleware, around};
use super::threads::Threads;
use crate::typed::json::{self, NULL};
use crate::typed::kind::JobKind;
use crate::typed::trace::JobTrace;
use crate::worker::cancel::unless_stopped;
use crate::worker::job::Job;
use crate::worker::outcome::JobOutcome;
use bytes::Bytes;
use futures::future::BoxFuture;
use moso_proto::Code;
use moso_proto::call::VALUE_INLINE_BYTES_MAX;
use moso_proto::v1::Data;
use std::any::TypeId;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The start time of a shorter job adds nothing to its end time, given that they come from different clocks.
const START_WORTH_RECORDING: Duration = Duration::from_millis(10);

/// An upload can be dropped even if its handler could not, and must not count as a stuck handler.
const UPLOAD_GRACE_MAX: Duration = Duration::from_secs(10);

/// A handler with its types erased.
pub(super) type Handler = Box<dyn Fn(Job, Arc<Options>) -> BoxFuture<'static, JobOutcome> + Send + Sync>;

/// What applies to all handlers of a worker.
#[derive(Default)]
pub(super) struct Options {
    /// The time that a handler gets to return after a cancellation.
    pub cancel_grace: Duration,
    pub middleware: Vec<Middleware>,
    pub threads: Threads,
}

/// A handler's output as JSON. `None` stands for `null`, which is not stored.
type Encoded = Result<Option<Bytes>, JobError>;

pub(super) fn from_async<K, S, F, Fut>(handler: F, shared: Arc<Shared<S>>) -> Handler
where
    K: JobKind,
    S: Send + Sync + 'static,
    F: Fn(K, Context<S>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<K::Output, JobError>> + Send + 'static,
{
    let handler = Arc::new(handler);
    Box::new(move |job, options| {
        let grace = options.cancel_grace;
        let (handler, trace) = (handler.clone(), JobTrace::new(&job.body_type, &job));
        let ctx = Context { job: Arc::new(job), shared: shared.clone() };
        Box::pin(trace.scope(async move {
            let started = Instant::now();
            let own = ctx.clone();
            let run = move || async move { encode::<K>(handler(payload(&own)?, own).await?) };
            let output = match &options.middleware[..] {
                [] => unless_stopped(&ctx.job.stop, grace, pin!(run())).await,
                all => within(all, &ctx.job, grace, Box::pin(run())).await,
            };
            conclude(&ctx, output.unwrap_or_else(|| Err(cancelled())), started, grace).await
        }))
    })
}

pub(super) fn from_blocking<K, S, F>(handler: F, shared: Arc<Shared<S>>) -> Handler
where
    K: JobKind,
    S: Send + Sync + 'static,
    F: Fn(K, Context<S>) -> Result<K::Output, JobError> + Send + Sync + 'static,
{
    let handler = Arc::new(handler);
    Box::new(move |job, options| {
        let grace = options.cancel_grace;
        let (handler, trace) = (handler.clone(), JobTrace::new(&job.body_type, &job));
        let ctx = Context { job: Arc::new(job), shared: shared.clone() };
        let run = {
            let (ctx, trace) = (ctx.clone(), trace.clone());
            move || trace.sync_scope(|| encode::<K>(handler(payload(&ctx)?, ctx)?))
        };
        Box::pin(trace.scope(async move {
            let started = Instant::now();
            let (is_running, ended) = tokio::sync::oneshot::channel::<()>();
            let own = options.clone();
            let run = async move {
                let thread = own.threads.spawn(move || {
                    let _is_running = is_running;
                    run()
                });
                let thread = thread.map_err(|error| format!("cannot start a thread for the handler: {error}"))?;
                match thread.await {
                    Ok(output) => output,
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    // The runtime is shutting down.
                    Err(_) => Err(JobError::retry_after(Duration::ZERO)),
                }
            };
            let output = match &options.middleware[..] {
                [] => Some(run.await),
                all => within(all, &ctx.job, grace, Box::pin(run)).await,
            };
            // A thread cannot be interrupted. Waiting for it keeps the slot and the lease, so that no other attempt overlaps.
            let _ = ended.await;
            conclude(&ctx, output.unwrap_or_else(|| Err(cancelled())), started, grace).await
        }))
    })
}

/// Runs a handler within middleware, which gets another grace period to see that the handler was cancelled.
async fn within(
    all: &[Middleware],
    job: &Arc<Job>,
    grace: Duration,
    run: BoxFuture<'static, Encoded>,
) -> Option<Encoded> {
    let own = job.clone();
    let run = async move { unless_stopped(&own.stop, grace, pin!(run)).await.ok_or_else(cancelled)? };
    unless_stopped(&job.stop, grace.saturating_mul(2), pin!(around(all, job, Box::pin(run)))).await
}

/// Decodes the payload, unless the job was cancelled while it waited for a thread.
fn payload<K: JobKind, S>(ctx: &Context<S>) -> Result<K, JobError> {
    ctx.check_cancelled()?;
    serde_json::from_slice(&ctx.job.body).map_err(|error| JobError::undecodable(ctx.kind(), &error))
}

fn encode<K: JobKind>(output: K::Output) -> Encoded {
    if TypeId::of::<K::Output>() == TypeId::of::<()>() {
        return Ok(None);
    }
    let json = json::encode(&output).map_err(|error| {
        JobError::permanent_with_code(INVALID_OUTPUT, format!("cannot encode the output of `{}`: {error}", K::NAME))
    })?;
    Ok((json != NULL).then(|| json.into()))
}

async fn conclude<S>(ctx: &Context<S>, output: Encoded, started: Instant, grace: Duration) -> JobOutcome {
    let value = match output {
        Ok(None) if started.elapsed() < START_WORTH_RECORDING => return JobOutcome::finished_bare(),
        Ok(None) => return JobOutcome::finished(),
        Ok(Some(bytes)) if bytes.len() <= VALUE_INLINE_BYTES_MAX => Ok(Data { bytes, ..Data::default() }),
        // Boxing keeps this rare case out of the future that every job allocates.
        Ok(Some(bytes)) => Box::pin(upload(ctx, bytes, grace)).await,
        Err(error) => Err(error),
    };
    match value {
        Ok(value) => JobOutcome::finished().value(value),
        // The error is probably a consequence of the cancellation, whose cause decides what happens to the job.
        Err(error) if ctx.is_cancelled() => {
            tracing::info!(%error, "the handler stopped after a cancellation");
            JobOutcome::cancelled()
        }
        Err(error) => {
            if error.retry_delay().is_none() {
                tracing::warn!(%error, permanent = error.is_permanent(), "the attempt failed");
            }
            error.into_outcome()
        }
    }
}

async fn upload<S>(ctx: &Context<S>, bytes: Bytes, grace: Duration) -> Result<Data, JobError> {
    let store = pin!(ctx.client().store_value(&ctx.job, bytes));
    unless_stopped(&ctx.job.stop, grace.min(UPLOAD_GRACE_MAX), store).await.ok_or_else(cancelled)?.map_err(|error| {
        let message = format!("cannot store the output: {error}");
        match error.code() {
            Some(Code::TooLarge | Code::FileQuota) => JobError::permanent_with_code(INVALID_OUTPUT, message),
            _ => JobError::new(message),
        }
    })
}
