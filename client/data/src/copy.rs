//! Copies outputs to a folder of this machine.

use crate::error::{IoContext as _, Result, blocking, refuse};
use crate::location::Location;
use crate::outputs::Output;
use crate::{overwrite, storage};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use std::collections::HashMap;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::{fs, io};

/// Maximum number of outputs that are copied at the same time.
const COPIES_MAX: usize = 8;

/// Outputs that were copied.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Fetched {
    /// Number of files.
    pub files: u64,
    /// Their size together.
    pub bytes: u64,
}

impl Fetched {
    pub(crate) fn and(self, more: Fetched) -> Fetched {
        Fetched { files: self.files + more.files, bytes: self.bytes + more.bytes }
    }
}

/// What jobs have reported about their outputs, by location.
pub(crate) type Reported = HashMap<String, Output>;

pub(crate) async fn copy_all(
    from: &Location,
    names: Vec<String>,
    folder: &Path,
    reported: &Reported,
) -> Result<Fetched> {
    fs::create_dir_all(folder).context(|| format!("cannot create {}", folder.display()))?;
    let copies = stream::iter(names).map(|name| copy(from, name, folder, reported));
    let sizes: Vec<u64> = copies.buffer_unordered(COPIES_MAX).try_collect().await?;
    Ok(Fetched { files: sizes.len() as u64, bytes: sizes.iter().sum() })
}

/// Copies an output to a folder, where it appears once it is complete. Returns its size.
async fn copy(from: &Location, name: String, folder: &Path, reported: &Reported) -> Result<u64> {
    let (file, partial) = (from.join(&name), folder.join(format!(".{name}.part")));
    let here = storage::with_retry(|| storage::fetch(&file, &partial)).await?;
    if reported.get(&file.to_string()).is_some_and(|written| written.differs(&file, &here)) {
        let _ = fs::remove_file(&partial);
        refuse!(
            "{file} was replaced or changed after this task wrote it: run the task again, or copy the file yourself"
        );
    }
    let destination = folder.join(&name);
    let what = format!("cannot copy {file} to {}", folder.display());
    blocking(move || finish_copy(&here, &partial, &destination).context(|| what)).await
}

fn finish_copy(from: &Path, partial: &Path, destination: &Path) -> io::Result<u64> {
    let bytes = if from == partial { partial.metadata()?.len() } else { copy_tree(&from.canonicalize()?, partial)? };
    if partial.is_dir() {
        // Without the mark, the next copy is refused; this one is still right.
        let _ = overwrite::mark_published(partial);
    }
    // The caller has checked that such a folder is moso's own.
    if destination.is_dir() {
        fs::remove_dir_all(destination)?;
    }
    fs::rename(partial, destination).map(|()| bytes)
}

/// Copies a file, a link or a folder, over what an interrupted copy has left. Returns the size of the files.
fn copy_tree(from: &Path, to: &Path) -> io::Result<u64> {
    let _ = fs::remove_file(to).or_else(|_| fs::remove_dir_all(to));
    if from.is_symlink() {
        return symlink(from.read_link()?, to).map(|()| 0);
    }
    if !from.is_dir() {
        return fs::copy(from, to);
    }
    fs::create_dir(to)?;
    fs::read_dir(from)?.map(|entry| entry.and_then(|entry| copy_tree(&entry.path(), &to.join(entry.file_name())))).sum()
}
