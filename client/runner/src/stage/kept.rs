//! Keeps the files of a job that declares no output, if its working directory is deleted with it.

use super::{STORE_AGAIN, Stage, blocking};
use bytes::Bytes;
use moso_client::{Client, Job};
use moso_data::bundle::kept::{Kept, Listing};
use moso_data::outputs::Outputs;
use moso_data::{Error, Result};
use std::path::Path;

impl Stage<'_> {
    /// Whether the job's working directory would be lost unless its new files are kept. `private`: the directory that
    /// its sandbox has given it.
    pub(super) fn has_files_to_keep(&self, private: Option<&Path>) -> bool {
        let is_used = |directory: &Path| directory.read_dir().map_or(true, |mut entries| entries.next().is_some());
        self.outputs.is_empty() && (self.sent.is_some() || private.is_some_and(is_used))
    }

    pub(super) async fn keep_files(&self, job: &Job, private: Option<&Path>) -> Result<Outputs> {
        let empty = private.map(|directory| (directory.to_owned(), Listing::default()));
        let Some((directory, before)) = self.sent.clone().or(empty) else { return Ok(Outputs::default()) };
        match blocking(move || before.pack_new(&directory)).await? {
            Some(archive) => store_kept(&self.cache.client, job, archive).await,
            None => Ok(Outputs::default()),
        }
    }
}

/// Stores the archive of a job's new files, and returns what its result must say.
pub async fn store_kept(client: &Client, job: &Job, archive: Bytes) -> Result<Outputs> {
    let mut outputs = Outputs::default();
    outputs.kept = Some(loop {
        job.confirmed().await;
        match Kept::store(client, job.id, job.attempt, archive.clone()).await {
            // The work is done, so an outage of the cluster is waited out.
            Err(Error::Cluster(error)) if error.is_retryable() => {
                job.set_waits(Some(&format!("cannot store its files: {error}")));
                tokio::time::sleep(STORE_AGAIN).await;
            }
            stored => break stored?,
        }
    });
    outputs.notes.push(format!("its new files are kept in the cluster: run `moso data get {}`", job.task));
    Ok(outputs)
}
