//! Reads the history's files in a folder, while nodes add to them and merge them.

use crate::error::{Error, Result};
use crate::time::{DAY, unix_ms};
use moso_parquet::{Entry, Kind};
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use tempfile::TempDir;

/// Days before today on which nodes below feature level 8 still replace files as a matter of course.
const REPLACED_DAYS: u32 = 1;

/// The folders of the day of this Unix time and of all later days.
pub fn days(folder: &Path, from_ms: u64) -> Result<Vec<PathBuf>> {
    moso_parquet::days(folder, from_ms).map_err(|error| {
        let advice = match error.kind() {
            io::ErrorKind::PermissionDenied => "only the nodes' account and the folder's group may read it",
            _ => "if it is on another machine, run this there",
        };
        Error::Io { what: format!("the history folder {} ({advice})", folder.display()), error }
    })
}

/// The folders of the days after tomorrow, which a wrong clock has made. Their jobs would count as recent until then.
pub fn future(folder: &Path) -> Result<Vec<PathBuf>> {
    days(folder, unix_ms(SystemTime::now() + 2 * DAY))
}

/// Calls `read` with a day's files, and again if they were merged or deleted under it.
pub fn read_day<T>(day: &Path, read: impl FnMut(&[Entry]) -> Result<T>) -> Result<T> {
    moso_parquet::read_day(day, read).map_err(Error::of_files)?
}

/// A folder that other accounts cannot read.
pub fn temporary() -> Result<TempDir> {
    let folder = tempfile::Builder::new().prefix("moso-history-").permissions(Permissions::from_mode(0o700)).tempdir();
    folder.map_err(Error::io("cannot create a temporary folder"))
}

/// Runs work on files outside the runtime's threads.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other).map_err(Error::io("the work was cut off"))?
}

/// A temporary folder in which `*/*.parquet` has each row of a history once, whatever nodes do meanwhile. It has copies
/// of the files that may change or go, and links to the others.
#[derive(Debug)]
pub struct Snapshot(TempDir);

impl Snapshot {
    pub(crate) fn of(folder: &Path) -> Result<Snapshot> {
        let folder = std::path::absolute(folder).map_err(Error::io(folder.display()))?;
        let recent = std::time::SystemTime::now() - REPLACED_DAYS * crate::time::DAY;
        let (snapshot, recent) = (temporary()?, days(&folder, crate::time::unix_ms(recent))?);
        let mut files = 0;
        for day in days(&folder, 0)? {
            let to = snapshot.path().join(day.file_name().unwrap_or_default());
            files += read_day(&day, |files| {
                // An earlier attempt may have left some.
                let _ = std::fs::remove_dir_all(&to);
                std::fs::create_dir(&to).map_err(Error::io(to.display()))?;
                for file in files {
                    let (from, to) = (day.join(&file.name), to.join(&file.name));
                    let is_copied = match file.kind {
                        Kind::Part(_) => true,
                        Kind::Shard(_) => recent.contains(&day),
                        _ => false,
                    };
                    let made = if is_copied { std::fs::copy(&from, &to).map(drop) } else { symlink(&from, &to) };
                    made.map_err(Error::io(format!("cannot copy {} to {}", from.display(), to.display())))?;
                }
                Ok(files.len())
            })?;
        }
        if files == 0 {
            return Err(Error::Invalid("the history has no files: no job has ended yet, or it is elsewhere".into()));
        }
        Ok(Snapshot(snapshot))
    }

    /// The folder, which is removed with this value.
    pub fn folder(&self) -> &Path {
        self.0.path()
    }
}
