//! Lists and copies files wherever they are.

mod download;
pub mod rucio;
pub mod s3;
mod webdav;

use crate::error::{IoContext as _, Result, refuse};
use crate::location::{Input, Location};
use s3::Bucket;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Maximum time for which a server's outage is waited out.
const OUTAGE_MAX: Duration = Duration::from_secs(6 * 3_600);
/// The first and the maximum wait between two attempts.
const WAIT_FIRST: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Copies a file to `to`, unless this machine sees it. Returns the path at which it can be read.
///
/// # Errors
/// If the file is missing, or its server fails. [`with_retry`] waits out an outage.
pub async fn fetch(file: &Location, to: &Path) -> Result<PathBuf> {
    let fetched = match file {
        Location::Path(path) => return Ok(path.clone()),
        Location::S3 { bucket, key } => async { Bucket::open(bucket)?.fetch(key, to).await }.await.map(|()| to.into()),
        Location::Rucio { scope, name } => rucio::fetch(scope, name, to).await,
    };
    fetched.map_err(|error| error.during(format!("cannot copy {file} to {}", to.display())))
}

/// Copies a file of this machine to a folder in a bucket or to a dataset, where it appears once it is complete. `job`
/// is the id of the job that has written it, by which Rucio's record of an earlier attempt is recognised.
///
/// # Errors
/// If the server fails, or if Rucio knows another file by this name. [`with_retry`] waits out an outage.
pub async fn put(from: &Path, folder: &Location, name: &str, job: u64) -> Result<()> {
    let file = folder.join(name);
    let put = match (&file, folder) {
        (Location::S3 { bucket, key }, _) => async { Bucket::open(bucket)?.put(from, key).await }.await,
        (_, Location::Rucio { scope, name: dataset }) => rucio::put(from, scope, dataset, name, job).await,
        _ => refuse!("{folder} is neither a bucket nor a dataset"),
    };
    put.map_err(|error| error.during(format!("cannot copy {} to {file}", from.display())))
}

/// Repeats work that fails because a server is down, for up to six hours, so that an outage delays jobs and does not
/// fail them.
///
/// # Errors
/// The first error that is not [temporary](crate::Error::is_temporary), or the last one.
pub async fn with_retry<T, F: Future<Output = Result<T>>>(work: impl Fn() -> F) -> Result<T> {
    let (started, mut wait) = (Instant::now(), WAIT_FIRST);
    loop {
        match work().await {
            Err(error) if error.is_temporary() && started.elapsed() < OUTAGE_MAX => {
                tracing::warn!("trying again in {} s: {error}", wait.as_secs());
                tokio::time::sleep(wait).await;
                wait = (wait * 2).min(WAIT_MAX);
            }
            done => return done,
        }
    }
}

/// The files at a server that a location stands for.
pub(crate) async fn list(location: &Location) -> Result<Vec<Input>> {
    let listed = match location {
        Location::Path(_) => refuse!("{location} is neither a bucket nor a dataset"),
        Location::S3 { bucket, key } => async { Bucket::open(bucket)?.matching(key).await }.await,
        Location::Rucio { scope, name } => rucio::files(scope, name).await,
    };
    listed.map_err(|error| error.during(format!("cannot list {location}")))
}

/// Creates the folder or dataset for outputs. The submitter does so, because a worker that misses the folder may lack
/// the whole file system.
pub(crate) async fn prepare(folder: &Location) -> Result<()> {
    match folder {
        Location::Path(path) => tokio::fs::create_dir_all(path).await.context(|| format!("cannot create {folder}")),
        Location::S3 { .. } => Ok(()),
        Location::Rucio { scope, name } => rucio::create(scope, name).await,
    }
}

/// Whether a location for outputs must be closed once all of them are there.
pub(crate) fn must_be_closed(folder: &Location) -> bool {
    matches!(folder, Location::Rucio { .. })
}
