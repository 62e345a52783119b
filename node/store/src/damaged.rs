//! Remembers the replicas whose states could not be opened, so that a start never takes what is left of one for a
//! whole state.

use super::identity::{FOLDER_FORMAT, read_sealed, write_sealed};
use crate::folders::replicas_on_disk;
use moso_base::error::{Error, FolderFault, Result};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// Prefix of the folders of damaged replicas.
pub const PREFIX: &str = "damaged-";

const DAMAGED: &str = "DAMAGED";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DamagedReplica {
    pub shard: u16,
    pub peer: u64,
    pub reason: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DamagedFile {
    format: u32,
    replicas: Vec<DamagedReplica>,
}

/// The damaged replicas of a data folder. Stored in a file.
///
/// Invariant: a replica is recorded before its folder is moved, so that a crash cannot bring it back.
#[derive(Debug)]
pub struct DamagedReplicas {
    folder: PathBuf,
    replicas: Vec<DamagedReplica>,
}

impl DamagedReplicas {
    /// Loads the list from a data folder.
    pub fn load(folder: &Path) -> Result<Self> {
        let stored = read_sealed::<DamagedFile>(folder, DAMAGED)?;
        Ok(DamagedReplicas { folder: folder.to_owned(), replicas: stored.map_or_else(Vec::new, |file| file.replicas) })
    }

    /// Whether this replica is damaged and must not be opened.
    pub fn contains(&self, shard: u16, peer: u64) -> bool {
        self.replicas.iter().any(|replica| (replica.shard, replica.peer) == (shard, peer))
    }

    pub fn replicas(&self) -> &[DamagedReplica] {
        &self.replicas
    }

    /// Records a replica as damaged and moves its folder aside, where the operator can examine it.
    ///
    /// # Errors
    /// `Io` if either fails. Then the replica must not be opened, and the node must not start.
    pub fn set_aside(&mut self, shard: u16, peer: u64, reason: impl ToString) -> Result<()> {
        self.write_down(shard, peer, reason)?;
        self.move_aside(shard, peer)
    }

    /// Records a replica as damaged.
    pub fn write_down(&mut self, shard: u16, peer: u64, reason: impl ToString) -> Result<()> {
        if self.contains(shard, peer) {
            return Ok(());
        }
        let mut replicas = self.replicas.clone();
        replicas.push(DamagedReplica { shard, peer, reason: reason.to_string() });
        let file = DamagedFile { format: FOLDER_FORMAT, replicas };
        write_sealed(&self.folder, DAMAGED, &file)?;
        self.replicas = file.replicas;
        Ok(())
    }

    /// Moves a recorded replica's folder aside, unless that was done before.
    pub fn move_aside(&self, shard: u16, peer: u64) -> Result<()> {
        for from in replicas_on_disk(&self.folder)?.remove(&(shard, peer)).unwrap_or_default() {
            self.move_one(&from, shard, peer)?;
        }
        Ok(())
    }

    /// Moves one directory of a replica aside.
    pub fn move_one(&self, from: &Path, shard: u16, peer: u64) -> Result<()> {
        let parent = from.parent().unwrap_or(&self.folder).to_owned();
        let name = format!("{PREFIX}{shard}-{peer}");
        // Those of the shard's earlier replicas go, or a failing disk would fill up with them.
        for entry in fs::read_dir(&parent).into_iter().flatten().flatten() {
            let other = entry.file_name().to_string_lossy().into_owned();
            if other.starts_with(&format!("{PREFIX}{shard}-")) && !other.starts_with(&name) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        let mut names = std::iter::once(name.clone()).chain((1..).map(|n| format!("{name}.{n}")));
        let to = names
            .find_map(|name| Some(parent.join(name)).filter(|to| !to.exists()))
            .expect("the sequence of names is infinite");
        fs::rename(from, &to)
            .and_then(|()| File::open(&parent)?.sync_all())
            .map_err(|error| Error::io(format!("moving {} to {}", from.display(), to.display()), error))
    }
}

/// Damage after which none of the node's replicas can be trusted.
pub fn whole_node(data: &Path, error: &Error) -> Error {
    let reason = format!(
        "{error}. This node's Raft votes and acknowledgements are lost, so it must not start again: keep the \
         directory (`moso-node verify` lists the damage), and add the node again with an empty directory and a new \
         node number"
    );
    Error::Folder { path: data.to_owned(), fault: FolderFault::Damaged, reason }
}

/// Deletes the directories that were moved aside for a shard.
pub fn delete_files(data: &Path, shard: u16) {
    for entry in fs::read_dir(crate::folders::shards_dir(data)).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(&format!("{PREFIX}{shard}-"))
            && fs::remove_dir_all(entry.path()).is_ok()
        {
            tracing::warn!(shard, "deleted the files of a damaged replica to make room for its replacement");
        }
    }
}
