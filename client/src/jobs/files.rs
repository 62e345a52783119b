//! Files that travel with tasks: users' code, and lists of the files that the jobs read.

use crate::client::Client;
use crate::error::Result;
use crate::net::stubs::files;
use bytes::{Bytes, BytesMut};
use moso_proto::v1::{FileBytes, FilePart, FileView, KeepRequest, TaskRequest};
use std::time::Duration;
use tonic::{Request, Response};

/// Bytes of a file in a message.
const MESSAGE_BYTES: usize = 256 << 10;
/// Time for a file to be sent or fetched, plus a second for each [`BYTES_PER_S_MIN`].
const TRANSFER_TIME: Duration = Duration::from_secs(600);
/// The lowest speed at which a node accepts an upload.
const BYTES_PER_S_MIN: u64 = 32 << 10;
/// No file is larger.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// A transfer that timed out would start from the beginning, so the limit is too long for any that still advances. A
/// node that stops answering is noticed much sooner, by the probes of its connection.
fn transfer_time(bytes: u64) -> Duration {
    TRANSFER_TIME + Duration::from_secs(bytes.min(FILE_BYTES_MAX) / BYTES_PER_S_MIN)
}

impl Client {
    /// Stores a file, which the jobs of a task can then read by the name that is returned. Unless it is
    /// [kept](Self::keep_file) for a task, the cluster deletes it after a few days.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn put_file(&self, content: Bytes) -> Result<FileView> {
        self.put(FileBytes { data: content, ..FileBytes::default() }).await
    }

    /// Stores a file for the owner of a task, as the worker that holds this attempt of its build or its watch. What a
    /// build has made gets the name [`build_file`](moso_proto::step::build_file).
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn put_job_file(&self, job_id: u64, attempt: u32, content: Bytes) -> Result<FileView> {
        self.put(FileBytes { data: content, job_id, attempt, value: false }).await
    }

    /// Stores a result of any job, as the worker that holds this attempt. Only the job's owner can read the file, which
    /// has at most 100 MiB and is deleted with the job.
    ///
    /// # Errors
    /// [`Code::FileQuota`](crate::Code::FileQuota) if the owner's quota is full.
    pub async fn put_result_file(&self, job_id: u64, attempt: u32, content: Bytes) -> Result<FileView> {
        self.put(FileBytes { data: content, job_id, attempt, value: true }).await
    }

    pub(crate) async fn put(&self, whole: FileBytes) -> Result<FileView> {
        let put = |node, call: Request<FileBytes>| async move {
            let mut first = call.into_inner();
            let mut rest = first.data.split_off(first.data.len().min(MESSAGE_BYTES));
            let parts = std::iter::from_fn(move || {
                let data = rest.split_to(rest.len().min(MESSAGE_BYTES));
                (!data.is_empty()).then(|| FileBytes { data, ..FileBytes::default() })
            });
            files(&node).put_file(tokio_stream::iter(std::iter::once(first).chain(parts))).await
        };
        self.call_within(transfer_time(whole.data.len() as u64), None, whole, put).await
    }

    /// Keeps a file until the task has ended.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn keep_file(&self, name: &str, task_id: u64) -> Result<FileView> {
        let request = KeepRequest { name: name.to_owned(), task_id };
        self.call(None, request, |node, call| async move { files(&node).keep_file(call).await }).await
    }

    /// Deletes a file of the caller's before its time.
    ///
    /// # Errors
    /// [`Code::WrongState`](crate::Code::WrongState) if it was [submitted with a task](crate::Submission::steps).
    pub async fn delete_file(&self, name: &str) -> Result<FileView> {
        let request = FileView { name: name.to_owned(), ..FileView::default() };
        self.call(None, request, |node, call| async move { files(&node).delete_file(call).await }).await
    }

    /// Reads at most `bytes` bytes of a file, from the offset `at`.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn get_file(&self, name: &str, at: u64, bytes: u64) -> Result<Bytes> {
        let request = FilePart { name: name.to_owned(), at, bytes };
        let get = |node, call| async move {
            let mut parts = files(&node).get_file(call).await?.into_inner();
            let mut content = BytesMut::new();
            while let Some(part) = parts.message().await? {
                content.extend_from_slice(&part.data);
            }
            Ok(Response::new(content.freeze()))
        };
        self.call_within(transfer_time(bytes), None, request, get).await
    }

    /// The files that are kept for a task.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn files_of(&self, task_id: u64) -> Result<Vec<FileView>> {
        let list = |node, call| async move { files(&node).list_files(call).await };
        Ok(self.call(None, TaskRequest { task_id }, list).await?.files)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_file_has_time_to_cross_a_slow_link() {
        let bytes = 768 << 20;
        assert!(transfer_time(bytes).as_secs() * BYTES_PER_S_MIN > bytes);
        assert_eq!([0, u64::MAX].map(transfer_time), [TRANSFER_TIME, transfer_time(FILE_BYTES_MAX)]);
    }
}
