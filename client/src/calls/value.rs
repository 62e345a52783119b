//! Return values, which travel with their result if they are small, and otherwise as files.

use super::PAUSE;
use super::patiently;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::jobs::query::shard_of_task;
use crate::net::stubs::tasks;
use crate::worker::job::Job;
use bytes::Bytes;
use moso_proto::Code;
use moso_proto::call::{VALUE_BYTES_MAX, VALUE_INLINE_BYTES_MAX, too_large};
use moso_proto::v1::{AwaitRequest, Data, FileBytes, JobEnd};
use std::ops::Range;
use std::time::Duration;

/// The longest pause before an upload is repeated that a quota has refused.
const QUOTA_PAUSE_MAX: Duration = Duration::from_secs(15);

impl Client {
    /// Prepares what a job returns for [`JobOutcome::value`](crate::JobOutcome::value). Up to 64 KiB travel with the
    /// result, and more is stored as a file that only the job's owner can read.
    ///
    /// # Errors
    /// [`Code::TooLarge`] above 100 MiB. An outage is waited out, and so is a full quota of the job's owner, unless the
    /// job must stop.
    pub async fn store_value(&self, job: &Job, value: Bytes) -> Result<Data> {
        if value.len() <= VALUE_INLINE_BYTES_MAX {
            return Ok(Data { bytes: value, ..Data::default() });
        } else if value.len() > VALUE_BYTES_MAX {
            return Err(Error::Refused { code: Code::TooLarge, message: too_large(value.len() as u64) });
        }
        let whole = FileBytes { data: value, job_id: job.id, attempt: job.attempt, value: true };
        let mut pause = PAUSE;
        loop {
            match Box::pin(patiently(|| self.put(whole.clone()))).await {
                // Failing the attempt would repeat work that has succeeded.
                Err(Error::Refused { code: Code::FileQuota, message }) if !job.must_stop() => {
                    tracing::warn!(job = job.id, "cannot store the job's output yet: {message}");
                    job.set_waits(Some(&format!("its output cannot be stored yet: {message}")));
                }
                stored => {
                    job.set_waits(None);
                    return Ok(Data { file: stored?.name, ..Data::default() });
                }
            }
            let _ = tokio::time::timeout(pause, job.stopped()).await;
            pause = QUOTA_PAUSE_MAX.min(pause * 2);
        }
    }

    /// The bytes of a value, a function or its arguments, wherever they are.
    ///
    /// # Errors
    /// [`Code::NotFound`] if its file was deleted, or is another user's. An outage is waited out.
    pub async fn read_data(&self, data: Data) -> Result<Bytes> {
        match data.file.is_empty() {
            true => Ok(data.bytes),
            false => Box::pin(patiently(|| self.get_file(&data.file, 0, 0))).await,
        }
    }

    /// Waits until some of these jobs have ended, for at most `wait` or 3 s. They are up to 4,096 of the caller's, in one
    /// shard. [`Ends`](super::Ends) and [`InOrder`](super::InOrder) have no such limits.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn await_jobs(&self, jobs: &[Range<u64>], wait: Duration) -> Result<Vec<JobEnd>> {
        let (first, jobs): (Vec<u64>, _) = jobs
            .iter()
            .map(|run| (run.start, u32::try_from(run.end.saturating_sub(run.start)).unwrap_or(u32::MAX)))
            .unzip();
        let shard = first.first().copied().and_then(shard_of_task);
        let wait_ms = wait.min(self.options().call_deadline / 2).as_millis() as u32;
        let ask = |node, call| async move { tasks(&node).await_jobs(call).await };
        Ok(self.call(shard, AwaitRequest { first, jobs, wait_ms }, ask).await?.jobs)
    }
}
