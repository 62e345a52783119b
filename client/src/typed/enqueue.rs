//! Enqueues one job.

use super::handle::JobHandle;
use super::kind::JobKind;
use super::options::{JobOptions, option_setters};
use super::queue::Queue;
use super::request::{Request, payload, request_setters};
use crate::error::Result;
use futures::future::BoxFuture;
use std::sync::Arc;

impl Queue {
    /// Enqueues a job when the returned builder is awaited. By then, a majority of replicas has stored the job.
    /// Concurrent calls share network messages and log entries.
    ///
    /// # Errors
    /// [`Code::TooLarge`](crate::Code::TooLarge) if the payload exceeds the cluster's setting `body_bytes_max`.
    ///
    /// The client retries for its [retry budget](crate::ClientOptions::retry_budget) without creating duplicates. If it
    /// then returns a [retryable](crate::Error::is_retryable) error, or if the future is dropped, the job may or may
    /// not exist.
    pub fn enqueue<K: JobKind>(&self, job: K) -> Enqueue<K> {
        Enqueue { job, options: K::options(), request: Request::new(self) }
    }

    /// Like [`enqueue`](Self::enqueue), for a kind whose name is known only at run time. It replaces [`JobKind::NAME`].
    pub fn enqueue_as<K: JobKind>(&self, kind: impl Into<String>, job: K) -> Enqueue<K> {
        let mut enqueue = self.enqueue(job);
        enqueue.request.kind = Some(kind.into());
        enqueue
    }
}

/// The builder that [`Queue::enqueue`] returns.
#[derive(Debug)]
#[must_use = "the job is not enqueued until you `.await` this"]
pub struct Enqueue<K> {
    job: K,
    options: JobOptions,
    request: Request,
}

impl<K: JobKind> Enqueue<K> {
    option_setters!(options);
    request_setters!();

    /// Enqueues nothing if a job with the same key, kind, queue and owner has not ended yet. The call then returns that
    /// job, for which [`JobHandle::is_duplicate`] is true. The key is freed when its job ends, successfully or not.
    ///
    /// A key has 1 to 256 bytes.
    pub fn unique_key(mut self, key: impl ToString) -> Self {
        (self.request.unique_key, self.request.is_unique_until_started) = (Some(key.to_string()), false);
        self
    }

    /// Like [`unique_key`](Self::unique_key), but enqueues nothing only if that job has not started yet. Use this for a job
    /// that reads the latest state of something: a change during one run then gets another run.
    ///
    /// The new job takes over the key, and may run at the same time as the old one.
    pub fn unique_until_started(mut self, key: impl ToString) -> Self {
        (self.request.unique_key, self.request.is_unique_until_started) = (Some(key.to_string()), true);
        self
    }
}

impl<K: JobKind> IntoFuture for Enqueue<K> {
    type Output = Result<JobHandle<K>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Enqueue { job, options, request } = self;
        let payload = payload(&job);
        Box::pin(async move {
            let reply = request.submit::<K>(&options, &[payload?], &Arc::default()).await?;
            Ok(JobHandle::submitted(request.queue.client, &reply, 0))
        })
    }
}
