//! Checkpoints: snapshots of a replica's state. They are made with hard links, sent to another node, and verified
//! there.

use super::{Applied, BodyFiles, StateStore};
use crate::rocks::SharedRocks;
use crate::rocks::write_error;
use moso_base::error::{Error, Result};
use raft::eraftpb::ConfState;
use rocksdb::checkpoint::Checkpoint as RocksCheckpoint;
use std::path::{Path, PathBuf};

/// A snapshot of a state in its own folder. Its files never change.
#[derive(Debug)]
pub struct Checkpoint {
    pub dir: PathBuf,
    /// Position up to which the log is applied.
    pub applied: Applied,
    pub members: ConfState,
    /// Names and sizes of its files.
    pub files: Vec<(String, u64)>,
}

impl StateStore {
    /// Flushes the state and copies it to `dir`, which must not exist and be on the same file system. Commits can
    /// continue meanwhile. Bodies in the log are copied, so the result does not depend on it. Keep this off the
    /// threads that own shards.
    ///
    /// # Errors
    /// `Fatal` if the flush failed; `NoSpace` if the bodies do not fit; `Io`, and
    /// those of [`StateStore::open_snapshot`].
    pub fn checkpoint(&self, dir: &Path, shared: &SharedRocks) -> Result<Checkpoint> {
        let linked = self.linked_copy(dir, shared)?;
        let copy = if linked.logged.is_empty() && linked.applied().is_some() {
            Ok(linked)
        } else {
            linked.make_self_contained(shared).and_then(|()| StateStore::open_snapshot(dir, self.shard, shared))
        };
        let (applied, members) = copy.map_err(|error| self.noted(error))?.applied().unwrap_or_default();
        Ok(Checkpoint { dir: dir.to_owned(), applied, members, files: files(dir)? })
    }

    /// Like [`StateStore::checkpoint`], but needs no space for bodies. The checkpoint also lists the body files, which
    /// are not in `dir`, and which its receiver must [import](BodyFiles::import).
    pub fn checkpoint_with_body_files(&self, dir: &Path, shared: &SharedRocks) -> Result<(Checkpoint, BodyFiles)> {
        let copy = self.linked_copy(dir, shared)?;
        let (applied, members) = copy.applied().unwrap_or_default();
        let bodies = BodyFiles::of(copy).map_err(|error| self.noted(error))?;
        let mut files = [files(dir)?, bodies.list()].concat();
        files.sort_unstable();
        Ok((Checkpoint { dir: dir.to_owned(), applied, members, files }, bodies))
    }

    /// Flushes the state, and links its files into `dir`.
    pub(super) fn link_files(&self, dir: &Path) -> Result<()> {
        if let Some(parent) = dir.parent() {
            crate::identity::make_folder(parent)
                .map_err(|error| Error::io(format!("making {}", parent.display()), error))?;
        }
        RocksCheckpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(dir))
            .map_err(|error| self.noted(write_error(self.shard, "copying a shard's state", error)))
    }

    /// Opens a snapshot for reading, without changing its files.
    ///
    /// # Errors
    /// The same as [`StateStore::open`]; `Contract` if nothing was ever committed.
    pub fn open_snapshot(dir: &Path, shard: u16, shared: &SharedRocks) -> Result<StateStore> {
        let store = StateStore::open_read_only(dir, shard, shared)?;
        match store.applied() {
            Some(_) => Ok(store),
            None => Err(Error::contract(shard, "cannot take a snapshot of a state that has no commits")),
        }
    }

    /// Reads every record, so that damaged blocks are found now rather than when they are needed.
    pub fn verify(&self) -> Result<()> {
        self.verify_paced(|_| Ok(()))
    }

    /// Checks the file that names the manifest. A start needs it, but a checkpoint gets a new one.
    pub fn check_current_file(&self) -> Result<()> {
        let is_sound = || match std::fs::read(self.dir.join("CURRENT")) {
            Ok(line) => {
                String::from_utf8_lossy(&line).strip_suffix('\n').is_some_and(|name| self.dir.join(name).is_file())
            }
            Err(error) => error.kind() != std::io::ErrorKind::NotFound,
        };
        // RocksDB may have switched to a new manifest during the first check.
        if is_sound() || is_sound() {
            return Ok(());
        }
        Err(Error::damaged(self.shard, crate::rocks::STATE_STORE, 0, "its file CURRENT names no manifest"))
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

fn files(dir: &Path) -> Result<Vec<(String, u64)>> {
    let io = |error| Error::io(format!("reading {}", dir.display()), error);
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(io)? {
        let entry = entry.map_err(io)?;
        let metadata = entry.metadata().map_err(io)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // These are not part of the state.
        if metadata.is_file() && name != "LOCK" && !name.starts_with("LOG") {
            files.push((name, metadata.len()));
        }
    }
    files.sort_unstable();
    Ok(files)
}
