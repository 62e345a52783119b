//! The files that a job without declared outputs has written in a directory that is deleted with it. Its worker stores
//! them in the cluster as an archive.

use super::Bounded;
use crate::error::{Error, IoContext as _, Result, refuse};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use moso_client::{Client, Code};
use moso_proto::call::VALUE_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

/// A larger archive is a file, because details are read with every view of their job.
const INLINE_BYTES_MAX: usize = 3 << 10;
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
        if archive.len() <= INLINE_BYTES_MAX {
            return Ok(Kept::Inline(BASE64_STANDARD.encode(archive)));
        }
        match client.put_result_file(job, attempt, archive).await {
            Err(error) if matches!(error.code(), Some(Code::TooLarge | Code::FileQuota)) => {
                refuse!("cannot keep the new files in the job's working directory ({error}): {ADVICE}")
            }
            stored => Ok(Kept::File(stored?.name)),
        }
    }

    pub(crate) async fn load(&self, client: &Client) -> Result<Bytes> {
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
pub struct Listing(pub(crate) BTreeMap<PathBuf, (u64, Option<SystemTime>)>);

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

    pub(crate) fn pack_within(&self, directory: &Path, bytes_max: usize) -> Result<Option<Bytes>> {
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
