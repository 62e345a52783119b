//! Private files that several processes read and write at once.

use super::Result;
use crate::discovery::discover::ConnectError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Display;
use std::fs::{DirBuilder, File, TryLockError};
use std::io::ErrorKind;
#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

/// How often a lock that another process holds is tried.
const LOCK_POLL: Duration = Duration::from_millis(25);

pub fn failed(path: &Path, error: impl Display) -> ConnectError {
    ConnectError::Login(format!("{}: {error}", path.display()))
}

/// Refuses another user's folder, as after `sudo -E`: files written there would lock its owner out.
pub fn check_owner(folder: &Path) -> Result<()> {
    #[cfg(unix)]
    if folder.metadata().is_ok_and(|found| found.uid() != rustix::process::geteuid().as_raw()) {
        return Err(failed(
            folder,
            "it belongs to another user: set HOME or XDG_CONFIG_HOME to a directory that you own",
        ));
    }
    Ok(())
}

pub fn create_folder(folder: &Path) -> Result<()> {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    builder.mode(0o700);
    builder.recursive(true).create(folder).map_err(|error| failed(folder, error))
}

/// `None`: there is no such file.
pub fn read(path: &Path) -> Result<Option<String>> {
    match moso_fs::text::read(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        read => read.map(Some).map_err(|error| failed(path, error)),
    }
}

pub fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let corrupt = |error| failed(path, format!("it is corrupt ({error}): log out, and log in again"));
    read(path)?.map(|text| serde_json::from_str(&text).map_err(corrupt)).transpose()
}

/// Replaces a file. Readers see all of the old one or all of the new one, also after a crash.
pub fn write(path: &Path, text: &str) -> Result<()> {
    moso_fs::file::replace(path, text, 0o600).map_err(|error| failed(path, error))
}

pub fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    write(path, &(serde_json::to_string_pretty(value).map_err(|error| failed(path, error))? + "\n"))
}

/// Removes a file or a folder, if it exists.
pub fn remove(path: &Path) -> Result<()> {
    let removed = if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
    removed.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(failed(path, error)) })
}

/// Held until it is dropped or the process ends. Its file is never removed, as another process may have opened it.
pub struct Lock(#[expect(dead_code, reason = "closing the file releases the lock")] File);

impl Lock {
    /// `None`: another holds it.
    pub fn try_take(path: &Path) -> Result<Option<Lock>> {
        let mut options = File::options();
        #[cfg(unix)]
        options.mode(0o600);
        let file = options.write(true).create(true).truncate(false).open(path).map_err(|error| failed(path, error))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Lock(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            // Some shared file systems have no locks. One command at a time still works there.
            Err(TryLockError::Error(error)) => {
                tracing::debug!(%error, path = %path.display(), "continuing without a lock");
                Ok(Some(Lock(file)))
            }
        }
    }

    pub async fn take(path: &Path, wait: Duration) -> Result<Lock> {
        let started = Instant::now();
        loop {
            match Lock::try_take(path)? {
                Some(lock) => return Ok(lock),
                None if started.elapsed() < wait => tokio::time::sleep(LOCK_POLL).await,
                None => {
                    return Err(failed(
                        path,
                        format!("another process has held this lock for {wait:?}; check for a suspended moso process"),
                    ));
                }
            }
        }
    }
}
