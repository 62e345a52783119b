//! Code that runs around every handler of a worker.

use super::JobError;
use crate::Job;
use crate::worker::handlers::panic_message;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use tokio::sync::oneshot;

type Run = BoxFuture<'static, Result<(), JobError>>;

pub(super) type Middleware = Arc<dyn Fn(Arc<Job>, Next) -> Run + Send + Sync>;

/// The rest of an attempt, which [middleware](crate::TypedWorker::middleware) runs: any further middleware, the decoding
/// of the payload, and the handler.
#[must_use = "the handler does not run unless you call `run`"]
pub struct Next(Run);

impl Next {
    /// Runs the handler. The worker keeps its output.
    ///
    /// # Errors
    /// Those of the handler, or of the middleware around it. A panic or a cancellation is an error too.
    pub async fn run(self) -> Result<(), JobError> {
        self.0.await
    }
}

/// Returns the default output if the middleware succeeds although the handler has not.
pub(super) async fn around<T: Default + Send + 'static>(
    all: &[Middleware],
    job: &Arc<Job>,
    handler: BoxFuture<'static, Result<T, JobError>>,
) -> Result<T, JobError> {
    let (keep, mut output) = oneshot::channel();
    let handler = AssertUnwindSafe(handler)
        .catch_unwind()
        .map(|result| result.unwrap_or_else(|panic| Err(JobError::new(panic_message(&*panic)))));
    let mut next = Next(Box::pin(async move { handler.await.map(|output| drop(keep.send(output))) }));
    for middleware in all.iter().rev() {
        let (middleware, job) = (middleware.clone(), job.clone());
        next = Next(Box::pin(async move { middleware(job, next).await }));
    }
    next.run().await.map(|()| output.try_recv().unwrap_or_default())
}
