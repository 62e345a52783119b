//! The files that a job without declared outputs has written in a directory that is deleted with it. Its worker stores
//! them in the cluster as an archive.

use super::Bounded;
use crate::copy::{Fetched, equal};
use crate::error::{Error, IoContext as _, Result, blocking, refuse};
use crate::manifest::Manifest;
use crate::outputs::Outputs;
use crate::overwrite::{self, Writer};
use crate::{parameters, status};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use moso_client::v1::{JobView, Selector, TaskView};
use moso_client::{Client, Code};
use moso_proto::JobState;
use moso_proto::call::{VALUE_BYTES_MAX, VALUE_INLINE_BYTES_MAX};
use moso_proto::step::Role;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

/// Maximum number of jobs whose results are asked for at the same time.
const CALLS_MAX: usize = 32;
const ADVICE: &str = "write results to {output} with --output, and temporary files to $TMPDIR";

/// Where the archive of a job is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Kept {
    /// It is small, and this is its Base64 form.
    Inline(String),
    /// The name of a stored file.
    File(String),
}

impl Kept {
    /// Stores an archive, as the worker that holds this attempt of a job.
    ///
    /// # Errors
    /// [`Error::Refused`] if it does not fit into the owner's quota.
    pub async fn store(client: &Client, job: u64, attempt: u32, archive: Bytes) -> Result<Kept> {
        if archive.len() <= VALUE_INLINE_BYTES_MAX {
            return Ok(Kept::Inline(BASE64_STANDARD.encode(archive)));
        }
        match client.put_result_file(job, attempt, archive).await {
            Err(error) if error.code() == Some(Code::TooLarge) => {
                refuse!("cannot keep the new files in the job's working directory ({error}): {ADVICE}")
            }
            stored => Ok(Kept::File(stored?.name)),
        }
    }

    async fn load(&self, client: &Client) -> Result<Bytes> {
        match self {
            Kept::Inline(text) => {
                BASE64_STANDARD.decode(text).map(Bytes::from).map_err(|error| Error::Damaged(error.to_string()))
            }
            Kept::File(name) => Ok(client.get_file(name, 0, VALUE_BYTES_MAX as u64).await?),
        }
    }
}

/// The regular files below a directory, with their sizes and times. Links are not followed.
#[derive(Clone, Debug, Default)]
pub struct Listing(BTreeMap<PathBuf, (u64, Option<SystemTime>)>);

impl Listing {
    /// Lists a directory, without Python's caches.
    ///
    /// # Errors
    /// If a directory cannot be read.
    pub fn of(directory: &Path) -> Result<Listing> {
        let (mut next, mut files) = (vec![PathBuf::new()], BTreeMap::new());
        while let Some(inner) = next.pop() {
            let failed = || format!("cannot list {}", directory.join(&inner).display());
            let entries = match fs::read_dir(directory.join(&inner)) {
                // A job may delete its own directory.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entries => entries.context(failed)?,
            };
            for entry in entries {
                let entry = entry.context(failed)?;
                let (path, found) = (inner.join(entry.file_name()), entry.metadata().context(failed)?);
                if found.is_file() {
                    files.insert(path, (found.len(), found.modified().ok()));
                } else if found.is_dir() && entry.file_name() != "__pycache__" {
                    next.push(path);
                }
            }
        }
        Ok(Listing(files))
    }

    /// Packs the files that were created or changed since the directory was listed. `None`: there are none.
    ///
    /// # Errors
    /// [`Error::Refused`] if the archive exceeds 100 MiB.
    pub fn pack_new(&self, directory: &Path) -> Result<Option<Bytes>> {
        self.pack_within(directory, VALUE_BYTES_MAX)
    }

    fn pack_within(&self, directory: &Path, bytes_max: usize) -> Result<Option<Bytes>> {
        let mut new = Listing::of(directory)?.0;
        new.retain(|path, version| self.0.get(path) != Some(&*version));
        let Some((largest, _)) = new.iter().max_by_key(|(_, (bytes, _))| *bytes) else { return Ok(None) };
        let mut archive = tar::Builder::new(GzEncoder::new(Bounded(Vec::new(), bytes_max), Compression::fast()));
        archive.follow_symlinks(false);
        let added = new.keys().try_for_each(|path| archive.append_path_with_name(directory.join(path), path));
        match added.and_then(|()| archive.into_inner()?.finish()) {
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => refuse!(
                "cannot keep the new files in the job's working directory, such as {largest:?}, because they exceed \
                 {} MiB when packed: {ADVICE}",
                bytes_max >> 20
            ),
            packed => Ok(Some(packed.context(|| "cannot pack the new files in the job's directory")?.0.into())),
        }
    }
}

/// Copies the files that were kept for a task's finished jobs to a directory. If the task has several jobs, each gets a
/// subdirectory that is named by its index.
///
/// # Errors
/// [`Error::Refused`] if there are no such files, or if a copy would replace a file that is not an earlier copy.
pub async fn fetch(client: &Client, task: &TaskView, directory: &Path, overwrites: bool) -> Result<Fetched> {
    let (id, finished) = (task.task_id, JobState::Finished.name());
    let selector = Selector { tasks: vec![id], states: vec![finished.into()], ..Selector::default() };
    let (mut listed, mut jobs) = (client.stream_jobs(selector), BTreeMap::new());
    while let Some(job) = listed.try_next().await? {
        if let Some((Role::Work, index)) = status::place(task, &job) {
            jobs.insert(index, job.job_id);
        }
    }
    let counted = task.counts.iter().find(|count| count.state == finished).map_or(0, |count| count.jobs as usize);
    if jobs.len() < counted {
        refuse!("the cluster has deleted {} of the finished jobs of task {id}, with their files", counted - jobs.len());
    }
    let manifest = Manifest::of(client, task).await?;
    let read = |(index, job): (u32, u64)| async move { Ok::<(u32, JobView), Error>((index, client.job(job).await?)) };
    let (mut views, mut fetched) = (stream::iter(jobs).map(read).buffered(CALLS_MAX), Fetched::default());
    while let Some((index, job)) = views.try_next().await? {
        let Some(kept) = Outputs::decode(&job.details).kept else { continue };
        let failed = |error: Error| error.during(format!("cannot copy the files of job {}", job.job_id));
        let archive = match kept.load(client).await {
            Err(Error::Cluster(error)) if error.code() == Some(Code::NotFound) => {
                refuse!("the files of job {} have expired, or belong to another user", job.job_id)
            }
            archive => archive.map_err(failed)?,
        };
        let row = match &manifest {
            Some(manifest) => manifest.parameters(index).await?,
            None => Vec::new(),
        };
        let name = parameters::value(&row, "index").and_then(|text| text.parse::<i64>().ok()).unwrap_or(index.into());
        let to = if task.jobs == 1 { directory.to_owned() } else { directory.join(name.to_string()) };
        fetched = fetched.and(blocking(move || unpack(&archive, &to, overwrites)).await?);
    }
    if fetched.files == 0 {
        refuse!("the jobs of task {id} have no output files");
    }
    Ok(fetched)
}

fn unpack(archive: &[u8], directory: &Path, overwrites: bool) -> Result<Fetched> {
    let failed = || format!("cannot write to {}", directory.display());
    fs::create_dir_all(directory).context(failed)?;
    let partial = tempfile::Builder::new().prefix(".moso-copy-").tempdir_in(directory).context(failed)?;
    tar::Archive::new(GzDecoder::new(archive)).unpack(partial.path()).context(failed)?;
    let (mut fetched, mut writer) = (Fetched::default(), Writer::COPIER);
    writer.overwrites = overwrites;
    for (path, (bytes, _)) in Listing::of(partial.path())?.0 {
        let (from, to) = (partial.path().join(&path), directory.join(&path));
        if equal(&from, &to).context(failed)?.is_none() {
            fs::create_dir_all(to.parent().unwrap_or(directory)).context(failed)?;
            overwrite::publish(&from, &to, writer, &[])?;
        }
        fetched = fetched.and(Fetched { files: 1, bytes });
    }
    Ok(fetched)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_and_changed_files_are_kept_if_they_fit() {
        let [job, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let write = |name: &str, text: &str| fs::write(job.path().join(name), text).unwrap();
        fs::create_dir(job.path().join("lib")).unwrap();
        ["fit.sh", "lib/state"].iter().for_each(|name| write(name, "sent"));
        let before = Listing::of(job.path()).unwrap();
        std::os::unix::fs::symlink("fit.sh", job.path().join("link")).unwrap();
        assert_eq!(before.pack_new(job.path()).unwrap(), None);

        ["result", "lib/state"].iter().for_each(|name| write(name, "written"));
        assert!(before.pack_within(job.path(), 20).unwrap_err().to_string().contains("$TMPDIR"));
        let archive = before.pack_new(job.path()).unwrap().unwrap();
        fs::write(copy.path().join("result"), "mine").unwrap();
        assert!(unpack(&archive, copy.path(), false).unwrap_err().to_string().contains("outside moso"));
        assert_eq!(unpack(&archive, copy.path(), true).unwrap().files, 2);
        for name in ["result", "lib/state"] {
            assert_eq!(fs::read_to_string(copy.path().join(name)).unwrap(), "written");
        }
    }
}
