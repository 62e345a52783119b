//! Lists and copies files wherever they are. Each copy is checked, and an outage is waited out as long as the caller's
//! [`Patience`] lasts.

mod body;
mod download;
mod patience;
pub mod rucio;
pub mod s3;
mod sums;
mod webdav;
mod xroot;

pub use patience::Patience;

use crate::error::{Error, IoContext as _, Result, refuse};
use crate::location::{Input, Location};
use crate::outputs::Output;
use crate::writer::Writer;
use s3::Bucket;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

/// A file of this machine that goes to a bucket or a dataset.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Upload {
    /// Where it is.
    pub from: PathBuf,
    /// The folder in a bucket, or the dataset.
    pub folder: Location,
    /// Its name there.
    pub name: String,
    /// Decides what it may replace.
    pub writer: Writer,
    /// The names of the files that its job has written beside it. Those of an object that it replaces are deleted.
    pub beside: Vec<String>,
}

impl Upload {
    /// See the fields.
    pub fn new(from: PathBuf, folder: Location, name: String, writer: Writer) -> Upload {
        Upload { from, folder, name, writer, beside: Vec::new() }
    }

    fn file(&self) -> Location {
        self.folder.join(&self.name)
    }

    fn failed(&self, error: Error) -> Error {
        error.during(format!("cannot write {}", self.file()))
    }
}

type Begun = BTreeMap<(PathBuf, String), Arc<AtomicBool>>;

/// The attempt that copies files. By it, Rucio's record of an earlier attempt is recognised.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Attempt {
    /// The id of its task.
    pub task: u64,
    /// The id of its job.
    pub job: u64,
    /// Its number, from 1.
    pub number: u32,
    /// The storage of its queue in Rucio, which counts unless Rucio's settings name one.
    pub site: Option<String>,
    /// Whether this attempt has begun to write a file at a Rucio storage, by the file's source and destination.
    begun: Arc<Mutex<Begun>>,
}

/// Copies a file to `to`, unless this machine sees it. Returns the path at which it can be read. `site`: as in
/// [`Attempt`].
///
/// # Errors
/// If the file is missing or damaged, if it has changed since it was listed, or if its server refuses or stays away.
pub async fn fetch(file: &Input, to: &Path, site: Option<&str>, patience: &Patience) -> Result<PathBuf> {
    let patience = &patience.during(format!("cannot read {}", file.path));
    let fetched = match file.path.parse()? {
        Location::Path(path) => return Ok(path),
        Location::S3 { bucket, key } => {
            async { Bucket::open(&bucket)?.download(&key, file.stamp.identity, to, patience).await.map(|()| to.into()) }
                .await
        }
        Location::Rucio { scope, name } => rucio::fetch(&scope, &name, to, site, patience).await,
    };
    fetched.map_err(|error| error.during(format!("cannot read {}", file.path)))
}

/// Copies files to buckets and datasets, where each appears once it is complete: first those for Rucio, all in one
/// step, and then the others, the first one last. Returns them in their order.
///
/// A call that was dropped can be repeated with the same `attempt`, and then replaces what it has left behind.
///
/// # Errors
/// If a name is taken, or if a server refuses, damages a file or stays away.
pub async fn put(files: &[Upload], attempt: &Attempt, patience: &Patience) -> Result<Vec<Output>> {
    let of_rucio: Vec<&Upload> = files.iter().filter(|file| must_be_closed(&file.folder)).collect();
    let mut sizes = rucio::put(&of_rucio, attempt, patience).await?;
    let mut written = Vec::new();
    for file in files.iter().rev() {
        written.push(match file.file() {
            Location::S3 { bucket, key } => {
                let patience = &patience.during(format!("cannot write {}", file.file()));
                let put = async {
                    Bucket::open(&bucket)?.upload(&file.from, &key, file.writer, &file.beside, patience).await
                }
                .await;
                let (bytes, version) = put.map_err(|error| file.failed(error))?;
                Output::of_version(&file.file(), bytes, version)
            }
            location @ Location::Rucio { .. } => Output::new(&location, sizes.pop()),
            Location::Path(_) => refuse!("{} is not an S3 location or a Rucio dataset", file.folder),
        });
    }
    written.reverse();
    Ok(written)
}

/// The files at a server that a location stands for, sorted by name.
pub(crate) async fn list(location: &Location) -> Result<Vec<Input>> {
    let patience = Patience::brief();
    let listed = patience.retry(|| async {
        match location {
            Location::Path(_) => refuse!("{location} is not an S3 location or a Rucio dataset"),
            Location::S3 { bucket, key } => Bucket::open(bucket)?.matching(key).await,
            Location::Rucio { scope, name } => rucio::files(scope, name).await,
        }
    });
    let mut files = listed.await.map_err(|error| error.during(format!("cannot list {location}")))?;
    files.sort();
    Ok(files)
}

/// Creates the folder or dataset for outputs. The submitter does so, because a worker that misses the folder may lack
/// the whole file system.
pub(crate) async fn prepare(folder: &Location) -> Result<()> {
    match folder {
        Location::Path(path) => tokio::fs::create_dir_all(path).await.context(|| format!("cannot create {folder}")),
        Location::S3 { .. } => Ok(()),
        Location::Rucio { scope, name } => Patience::brief().retry(|| rucio::create(scope, name)).await,
    }
}

/// Whether a location for outputs must be closed once all of them are there.
pub(crate) fn must_be_closed(folder: &Location) -> bool {
    matches!(folder, Location::Rucio { .. })
}
