//! Writes the whole output of a job to its queue's store of logs.

use crate::cache::TaskCache;
use moso_client::Job;
use moso_data::overwrite::Writer;
use moso_data::storage::{self, Attempt, Patience, Upload};
use moso_data::{Error, Location, LogStore, Result};
use std::fs::{self, File};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Maximum time that a job waits for the server that takes its log.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// A log that is being written.
pub struct Log {
    path: PathBuf,
    /// The folder in a bucket to which the log goes once it is complete, and its name there.
    upload: Option<(Location, String)>,
}

impl Log {
    /// Also returns the file to write to.
    pub async fn create(store: &LogStore, job: &Job, cache: &TaskCache) -> Result<(Log, File)> {
        let log = match store.file(job.task, job.id, job.attempt) {
            (Location::Path(folder), name) => Log { path: folder.join(name), upload: None },
            (folder, name) => Log { path: cache.folder().await?.join(&name), upload: Some((folder, name)) },
        };
        let file =
            create(&log.path).map_err(|error| Error::io(format!("cannot write {}", log.path.display()), error))?;
        Ok((log, file))
    }

    /// Puts the log in its place. A job does not fail if that is impossible.
    pub async fn finish(self, job: &Job) {
        let Some((folder, name)) = self.upload else { return };
        let log = [Upload::new(self.path.clone(), folder.clone(), name, Writer::ANYBODY)];
        match tokio::time::timeout(UPLOAD_TIMEOUT, storage::put(&log, &Attempt::default(), &Patience::brief())).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::warn!("the log of job {} is lost: {error}", job.id),
            Err(_) => {
                tracing::warn!(
                    "the log of job {} is lost: the upload to {folder} timed out after {UPLOAD_TIMEOUT:?}",
                    job.id
                )
            }
        }
        let _ = fs::remove_file(self.path);
    }
}

/// Creates a file that other users cannot read.
fn create(path: &Path) -> std::io::Result<File> {
    fs::DirBuilder::new().recursive(true).mode(0o750).create(path.parent().unwrap_or(path))?;
    File::options().write(true).create(true).truncate(true).mode(0o640).open(path)
}
