//! A folder for the temporary files of each job.

use super::leftovers::{Held, JOB};
use crate::process::guard::Guard;
use crate::shortage::is_shortage;
use moso_data::overwrite::remove_folder;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

const MODE: u32 = 0o700;
/// With less free space, no job is started.
const FREE_BYTES_MIN: u64 = 1 << 20;
const FREE_INODES_MIN: u64 = 16;
/// Stands for a folder that could not be made. With an empty variable, `rm -r $MOSO_SCRATCH/*` would begin at the root.
pub const MISSING: &str = "/dev/null/no-scratch-folder";

/// The folders below one parent. Most jobs leave theirs empty, and it goes to the next: creating and deleting a folder
/// would cost a short job more than looking into it.
pub struct Scratches {
    parent: PathBuf,
    spare: Mutex<Vec<Held>>,
}

/// An empty folder, whose content is deleted when this is dropped.
pub struct Scratch<'a> {
    pub path: PathBuf,
    /// `None`: it has gone to the next job.
    held: Option<Held>,
    from: &'a Scratches,
    guard: &'a Guard,
}

impl Scratches {
    pub fn new(parent: PathBuf) -> Scratches {
        Scratches { parent, spare: Mutex::default() }
    }

    pub fn take<'a>(&'a self, guard: &'a Guard) -> io::Result<Scratch<'a>> {
        let spare = self.spare.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let held = match spare {
            Some(held) if is_intact(&held.path) => held,
            spoilt => {
                // Cleaners of /tmp delete folders that have been idle for days.
                spoilt.inspect(|held| delete(&held.path, guard));
                self.create().inspect(|held| guard.add_folder(&held.path))?
            }
        };
        Ok(Scratch { path: held.path.clone(), held: Some(held), from: self, guard })
    }

    /// Fails if the disk is full.
    pub fn check_space(&self) -> Result<(), String> {
        // Some file systems report no size at all.
        let space = rustix::fs::statvfs(&self.parent).ok().filter(|space| space.f_blocks > 0);
        let lacks = match space {
            Some(space) if space.f_bavail.saturating_mul(space.f_frsize) < FREE_BYTES_MIN => "less than 1 MiB free",
            Some(space) if space.f_files > 0 && space.f_favail < FREE_INODES_MIN => "fewer than 16 free inodes",
            _ => return Ok(()),
        };
        Err(format!(
            "no space left: the disk that holds the scratch directory {} is full \
         ({lacks})",
            self.parent.display()
        ))
    }

    /// Fails if no folder can be made.
    pub fn check(&self) -> io::Result<()> {
        fs::remove_dir(&self.create()?.path)
    }

    fn create(&self) -> io::Result<Held> {
        let told = |error: io::Error| match is_shortage(&error) {
            true => io::Error::new(io::ErrorKind::StorageFull, format!("{}: {error}", self.parent.display())),
            false => io::Error::new(error.kind(), format!("{}: {}", self.parent.display(), error.kind())),
        };
        Held::create(&self.parent, JOB, MODE).map_err(told)
    }
}

/// Replaces a directory on a tmpfs with one on a disk, if there is one. Files in a tmpfs count towards the worker's memory
/// limit, and killing the job that wrote them frees nothing, so the kernel would go on to kill the worker.
pub fn on_disk(directory: PathBuf) -> PathBuf {
    let is_in_memory = |path: &Path| statfs(path).is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC);
    if !is_in_memory(&directory) {
        return directory;
    }
    let mut others = [PathBuf::from("/var/tmp")].into_iter().chain(std::env::current_dir());
    let other = others.find(|other| !is_in_memory(other) && Scratches::new(other.clone()).check().is_ok());
    let consequence = other.as_ref().map_or_else(
        || "files written by jobs count towards the worker's memory limit".to_owned(),
        |other| format!("jobs use {} instead", other.display()),
    );
    tracing::warn!("{} is a tmpfs, so {consequence}; use --scratch to choose another directory", directory.display());
    other.unwrap_or(directory)
}

fn is_intact(path: &Path) -> bool {
    let is_own = |folder: fs::Metadata| {
        folder.is_dir() && folder.mode() & 0o7777 == MODE && folder.uid() == rustix::process::geteuid().as_raw()
    };
    path.symlink_metadata().is_ok_and(is_own)
}

fn delete(path: &Path, guard: &Guard) {
    match remove_folder(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!("cannot delete {}: {error}", path.display())
        }
        _ => guard.remove_folder(path),
    }
}

impl Scratch<'_> {
    /// Like dropping it, but a large folder holds up no other job.
    pub async fn end(self) {
        if !is_empty(&self.path) {
            let path = self.path.clone();
            // If this fails, dropping says why.
            let _ = tokio::task::spawn_blocking(move || remove_folder(&path)).await;
            return;
        }
        let mut this = self;
        this.from.spare.lock().unwrap_or_else(PoisonError::into_inner).extend(this.held.take());
    }
}

fn is_empty(path: &Path) -> bool {
    fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}

impl Drop for Scratch<'_> {
    fn drop(&mut self) {
        if self.held.is_some() {
            delete(&self.path, self.guard);
        }
    }
}
