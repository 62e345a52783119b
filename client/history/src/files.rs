//! Reads the history's files in a folder, while nodes add to them and merge them.

use crate::error::{Error, Result};
use crate::time::{DAY, unix_ms};
use moso_parquet::{Entry, Kind, Listing};
use moso_proto::history::{ATTEMPTS, RETRIED};
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use tempfile::TempDir;

/// Days before today whose files of shards a copy of the history still replaces as a matter of course.
const REPLACED_DAYS: u32 = 1;

/// The folders of the day of this Unix time and of all later days.
pub fn days(folder: &Path, from_ms: u64) -> Result<Vec<PathBuf>> {
    moso_parquet::days(folder, from_ms).map_err(unreadable(folder))
}

/// The same, each followed by the folders in it. These are the names below `folder`.
pub fn folders(folder: &Path, from_ms: u64) -> Result<Vec<String>> {
    let all = moso_parquet::folders(folder, from_ms).map_err(unreadable(folder))?;
    Ok(all.iter().filter_map(|path| Some(path.strip_prefix(folder).ok()?.to_str()?.to_owned())).collect())
}

fn unreadable(folder: &Path) -> impl Fn(io::Error) -> Error {
    move |error| {
        let advice = match error.kind() {
            io::ErrorKind::PermissionDenied => "only the nodes' account and the directory's group may read it",
            _ => "if it is on another machine, run this command there",
        };
        Error::Io { what: format!("the history directory {} ({advice})", folder.display()), error }
    }
}

/// The folders of the days after tomorrow, which a wrong clock has made. Their jobs would count as recent until then.
pub fn future(folder: &Path) -> Result<Vec<PathBuf>> {
    days(folder, unix_ms(SystemTime::now() + 2 * DAY))
}

/// Calls `read` with a day's files, and again if they were merged or deleted under it.
pub fn read_day<T>(day: &Path, read: impl FnMut(&[Entry]) -> Result<T>) -> Result<T> {
    moso_parquet::read_day(day, read).map_err(Error::of_files)?
}

/// Like [`read_day`], without stray files: beside those of nodes, another one is a copy or an export, whose jobs would count
/// twice. A day without any file of a node was rewritten by its owner, and is read as it is.
pub fn read_counted<T>(day: &Path, mut read: impl FnMut(&[Entry]) -> Result<T>) -> Result<T> {
    read_day(day, |files| {
        let (own, stray): (Vec<Entry>, Vec<Entry>) = files.iter().cloned().partition(|file| file.kind != Kind::Foreign);
        if own.is_empty() {
            return read(files);
        }
        for file in stray {
            tracing::warn!("skipping {}: it was not written by a node", day.join(file.name).display());
        }
        read(&own)
    })
}

/// A folder that other accounts cannot read.
pub fn temporary() -> Result<TempDir> {
    let folder = tempfile::Builder::new().prefix("moso-history-").permissions(Permissions::from_mode(0o700)).tempdir();
    folder.map_err(Error::io("cannot create a temporary directory"))
}

/// Runs work on files outside the runtime's threads.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other)
        .map_err(Error::io("the operation was interrupted"))?
}

/// A temporary folder that has each file of a history once, whatever nodes do meanwhile. It has copies of the files that
/// usually change or go, and links to the others.
#[derive(Debug)]
pub struct Snapshot(TempDir);

impl Snapshot {
    pub(crate) fn of(folder: &Path) -> Result<Snapshot> {
        let folder = std::path::absolute(folder).map_err(Error::io(folder.display()))?;
        let recent = std::time::SystemTime::now() - REPLACED_DAYS * crate::time::DAY;
        let (snapshot, recent) = (temporary()?, folders(&folder, crate::time::unix_ms(recent))?);
        let mut files = 0;
        for name in folders(&folder, 0)? {
            let (day, to) = (folder.join(&name), snapshot.path().join(&name));
            files += read_counted(&day, |files| {
                // An earlier attempt may have left some.
                let _ = std::fs::remove_dir_all(&to);
                std::fs::create_dir(&to).map_err(Error::io(to.display()))?;
                for file in files {
                    let (from, to) = (day.join(&file.name), to.join(&file.name));
                    let is_copied = match file.kind {
                        Kind::Part(_) => true,
                        Kind::Shard(_) => recent.contains(&name),
                        _ => false,
                    };
                    let made = if is_copied { std::fs::copy(&from, &to).map(drop) } else { symlink(&from, &to) };
                    made.map_err(Error::io(format!("cannot copy {} to {}", from.display(), to.display())))?;
                }
                Ok(files.len())
            })?;
        }
        if files == 0 {
            return Err(Error::Invalid(
                "no history files found: no job has ended yet, or the history is stored elsewhere".into(),
            ));
        }
        Ok(Snapshot(snapshot))
    }

    /// Statements for DuckDB that create the views `jobs` and `attempts`. As in sums, the row of a job stands for its last
    /// attempt if that has none of its own.
    pub fn views(&self) -> String {
        let has = |below: &str| {
            let days = days(self.folder(), 0).unwrap_or_default();
            days.iter().any(|day| Listing::of(&day.join(below)).is_ok_and(|listing| !listing.files.is_empty()))
        };
        let read = |below: &str| {
            let names = if below.is_empty() { "*.parquet" } else { "*" };
            let files = self.folder().join("*").join(below).join(names).to_string_lossy().replace('\'', "''");
            format!("SELECT * FROM read_parquet('{files}', union_by_name = true)")
        };
        let jobs = match has("") {
            true if has(RETRIED) => {
                format!("FROM ({}) ANTI JOIN ({}) USING (job, ended, attempt)", read(""), read(RETRIED))
            }
            true => read(""),
            false => read(ATTEMPTS).replacen('*', "* EXCLUDE (machine, log_url, counted, late)", 1) + " LIMIT 0",
        };
        let last = "SELECT *, NULL::VARCHAR AS machine, '' AS log_url, 1 AS counted, 0 AS late FROM jobs j \
                    WHERE (state = 'finished' OR leased >= coalesce(ready, leased))";
        let attempts = match (has(ATTEMPTS), read(ATTEMPTS)) {
            (true, own) => format!(
                "WITH own AS ({own}) FROM own UNION ALL BY NAME {last} \
                 AND NOT EXISTS (FROM own WHERE own.job = j.job AND own.attempt = j.attempt AND own.day = j.day)"
            ),
            (false, _) => last.to_owned(),
        };
        format!("CREATE VIEW jobs AS {jobs}; CREATE VIEW attempts AS {attempts}")
    }

    /// Whether a linked file has gone since, as one does when the rows of retried jobs are removed from it.
    pub fn is_outdated(&self) -> bool {
        let is_gone = |day: &PathBuf| {
            Listing::of(day).is_ok_and(|all| all.files.iter().any(|file| !day.join(&file.name).exists()))
        };
        days(self.folder(), 0).unwrap_or_default().iter().any(is_gone)
    }

    /// The folder, which is removed with this value.
    pub fn folder(&self) -> &Path {
        self.0.path()
    }
}
