//! Where a history is: in a folder of this machine, or in a bucket.

use crate::copy;
use crate::error::{Error, Result};
use crate::files::{Snapshot, blocking};
use crate::mirror::{Mirror, Remote};
use crate::query::{Group, Query};
use moso_client::Client;
use std::path::{Path, PathBuf};
use tokio::sync::Mutex;

/// The files of a history. Those of a bucket are copied to a temporary folder once, when a query needs them.
pub struct History {
    folder: PathBuf,
    mirror: Option<Mutex<Mirror>>,
}

impl History {
    /// The history in a folder, or at `s3://BUCKET/KEY`.
    ///
    /// # Errors
    /// If the bucket's settings are malformed. The folder is not read yet.
    pub fn open(location: impl AsRef<Path>) -> Result<History> {
        let location = location.as_ref();
        if !location.starts_with("s3:") {
            return Ok(History { folder: location.to_owned(), mirror: None });
        }
        let mirror = Mirror::new(Remote::open(&location.to_string_lossy())?)?;
        Ok(History { folder: mirror.folder().to_owned(), mirror: Some(Mutex::new(mirror)) })
    }

    /// The history that a cluster writes. This machine must see its folder under the same path as the nodes.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the cluster keeps no history.
    pub async fn of_cluster(client: &Client) -> Result<History> {
        match client.cluster().await?.history {
            folder if folder.is_empty() => Err(Error::Invalid(
                "job history is not enabled on this node: set `history` in its configuration file, or specify a \
                 history directory"
                    .into(),
            )),
            folder => History::open(folder),
        }
    }

    /// The folder with the files: for a bucket, with those that were fetched so far.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Sums up the jobs of a query. Returns the groups, those with the most jobs first.
    ///
    /// # Errors
    /// Those of [`fetch`](Self::fetch) and [`Query::run`].
    pub async fn sum(&self, query: &Query) -> Result<Vec<Group>> {
        self.fetch(query).await?;
        let (query, folder) = (query.clone(), self.folder.clone());
        blocking(move || query.run(&folder)).await
    }

    /// The names of the folders of days after tomorrow, which a wrong clock has made. Sums leave them out.
    ///
    /// # Errors
    /// If the folder cannot be read.
    pub fn future_days(&self) -> Result<Vec<String>> {
        let days = crate::files::future(&self.folder)?;
        Ok(days.iter().filter_map(|day| Some(day.file_name()?.to_string_lossy().into_owned())).collect())
    }

    /// Brings the new and changed files that a query needs from the bucket to the [`folder`](Self::folder).
    ///
    /// # Errors
    /// If the bucket cannot be read.
    pub async fn fetch(&self, query: &Query) -> Result<()> {
        match &self.mirror {
            Some(mirror) => mirror.lock().await.refresh(query.begins_ms()).await,
            None => Ok(()),
        }
    }

    /// All files as they are now, for a program that needs them to stay so while it reads. It is valid for as long as
    /// this history is neither fetched again nor dropped.
    ///
    /// # Errors
    /// If the files cannot be read, or the temporary folder cannot be written.
    pub async fn snapshot(&self) -> Result<Snapshot> {
        self.fetch(&Query::default().since(std::time::Duration::MAX)).await?;
        let folder = self.folder.clone();
        blocking(move || Snapshot::of(&folder)).await
    }

    /// Adds the jobs that `s3://BUCKET/KEY` lacks, and removes only the earlier ends of retried jobs, so several folders
    /// may be copied to one place. Returns the number of files written there.
    ///
    /// # Errors
    /// If a file cannot be read, or the bucket cannot be written.
    pub async fn copy_to(&self, bucket: &str) -> Result<usize> {
        let remote = Remote::open(bucket)?;
        self.fetch(&Query::default().since(std::time::Duration::MAX)).await?;
        copy::run(&self.folder, &remote).await
    }
}
