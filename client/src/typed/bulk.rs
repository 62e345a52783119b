//! Enqueues any number of jobs, as one task for each batch.

use super::handle::JobHandle;
use super::kind::JobKind;
use super::options::{JobOptions, option_setters};
use super::queue::Queue;
use super::request::{Request, append_payload, request_setters};
use crate::error::{Error, Result};
use crate::net::submission_id::SubmissionId;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

/// Maximum number of jobs in a batch. A task lives in one shard, so only separate batches can use all homes of a queue.
const BATCH_JOBS_MAX: usize = 1_000;
/// Maximum size of a batch's payloads in bytes. A batch is one log entry, which delays the shard's other work.
const BATCH_BYTES_MAX: usize = 1 << 20;

impl Queue {
    /// Enqueues any number of jobs when the returned builder is awaited, and returns their handles in the same order.
    ///
    /// All payloads are encoded first. They are then sent in order, in batches of up to 1,000 jobs or 1 MiB. Each batch
    /// is one task, which is stored completely or not at all.
    ///
    /// # Errors
    /// The call stops at the first batch that fails. [`EnqueueAllError`] says which jobs were enqueued.
    pub fn enqueue_all<K: JobKind>(&self, jobs: impl IntoIterator<Item = K>) -> EnqueueAll<K> {
        let payloads = encode_all(jobs.into_iter());
        EnqueueAll { payloads, options: K::options(), request: Request::new(self), kind: PhantomData }
    }

    /// Like [`enqueue_all`](Self::enqueue_all), for a kind whose name is known only at run time.
    pub fn enqueue_all_as<K: JobKind>(
        &self,
        kind: impl Into<String>,
        jobs: impl IntoIterator<Item = K>,
    ) -> EnqueueAll<K> {
        let mut enqueue = self.enqueue_all(jobs);
        enqueue.request.kind = Some(kind.into());
        enqueue
    }
}

/// The builder that [`Queue::enqueue_all`] returns. Its options apply to every job.
#[derive(Debug)]
#[must_use = "the jobs are not enqueued until you `.await` this"]
pub struct EnqueueAll<K> {
    payloads: Result<Vec<Bytes>>,
    options: JobOptions,
    request: Request,
    kind: PhantomData<fn() -> K>,
}

impl<K: JobKind> EnqueueAll<K> {
    option_setters!(options);
    request_setters!();
}

impl<K: JobKind> IntoFuture for EnqueueAll<K> {
    type Output = std::result::Result<Vec<JobHandle<K>>, EnqueueAllError<K>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let EnqueueAll { payloads, options, request, .. } = self;
        Box::pin(async move {
            let payloads = payloads.map_err(|error| EnqueueAllError { enqueued: Vec::new(), uncertain: 0, error })?;
            let mut enqueued = Vec::with_capacity(payloads.len());
            while enqueued.len() < payloads.len() {
                let batch = first_batch(&payloads[enqueued.len()..]);
                let id = Arc::new(SubmissionId::default());
                match request.submit::<K>(&options, batch, &id).await {
                    Ok(reply) => {
                        let handle = |index| JobHandle::submitted(request.queue.client.clone(), &reply, index);
                        enqueued.extend((0..batch.len() as u64).map(handle));
                    }
                    Err(error) => {
                        let uncertain = if id.may_be_stored() { batch.len() } else { 0 };
                        return Err(EnqueueAllError { enqueued, uncertain, error });
                    }
                }
            }
            Ok(enqueued)
        })
    }
}

/// The payloads are slices of one buffer, since growing a buffer for each costs as much as encoding them.
fn encode_all<K: JobKind>(jobs: impl Iterator<Item = K>) -> Result<Vec<Bytes>> {
    let (expected, mut buffer, mut ranges) = (jobs.size_hint().0, Vec::new(), Vec::new());
    for job in jobs {
        let start = buffer.len();
        append_payload(&mut buffer, &job, format_args!("the job at index {}", ranges.len()))?;
        ranges.push(start..buffer.len());
        if start == 0 {
            buffer.reserve(buffer.len().saturating_mul(expected).min(BATCH_BYTES_MAX));
        }
    }
    let buffer = Bytes::from(buffer);
    Ok(ranges.into_iter().map(|range| buffer.slice(range)).collect())
}

fn first_batch(payloads: &[Bytes]) -> &[Bytes] {
    let mut bytes = 0;
    let fitting = payloads.iter().take(BATCH_JOBS_MAX).take_while(|payload| {
        bytes += payload.len();
        bytes <= BATCH_BYTES_MAX
    });
    &payloads[..fitting.count().max(1)]
}

/// The error of [`Queue::enqueue_all`], which may have enqueued some of the jobs.
#[non_exhaustive]
pub struct EnqueueAllError<K> {
    /// The jobs that were enqueued, which are the first ones of the input. They run unless you cancel them.
    pub enqueued: Vec<JobHandle<K>>,
    /// How many of the following jobs were sent without a definite answer. Either all of them exist, or none. The jobs
    /// after these were not enqueued.
    pub uncertain: usize,
    /// Why the call stopped.
    pub error: Error,
}

impl<K> fmt::Display for EnqueueAllError<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "enqueued {} of the jobs", self.enqueued.len())?;
        if self.uncertain > 0 {
            write!(f, ", and possibly {} more,", self.uncertain)?;
        }
        write!(f, " before a batch failed: {}", self.error)
    }
}

/// Shows only the number of handles, because there may be millions.
impl<K> fmt::Debug for EnqueueAllError<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EnqueueAllError")
            .field("enqueued", &self.enqueued.len())
            .field("uncertain", &self.uncertain)
            .field("error", &self.error)
            .finish()
    }
}

impl<K> std::error::Error for EnqueueAllError<K> {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_limited_by_jobs_and_bytes_but_never_empty() {
        let jobs = |bytes| first_batch(&vec![Bytes::from(vec![0; bytes]); 5_000]).len();
        assert_eq!([1, BATCH_BYTES_MAX / 4, BATCH_BYTES_MAX + 1].map(jobs), [BATCH_JOBS_MAX, 4, 1]);
    }
}
