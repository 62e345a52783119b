//! The data folder of a stopped node.

use moso_base::error::{Error, Result};
use moso_store::folders::log_dir;
use moso_store::{DamagedReplica, DamagedReplicas, DataFolder, Identity, SegmentLog, SharedRocks, StateStore};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaFolder {
    /// Shard; 0: the meta group.
    pub shard: u16,
    pub peer: u64,
    /// Folder of its state.
    pub path: PathBuf,
}

/// The data folder of a stopped node. The node cannot start while this exists.
pub struct StoppedFolder {
    pub path: PathBuf,
    pub identity: Identity,
    /// Sorted by shard.
    pub replicas: Vec<ReplicaFolder>,
    /// Replicas recorded as damaged, which must not run again.
    pub damaged: Vec<DamagedReplica>,
    /// Folders of damaged replicas.
    pub aside: Vec<PathBuf>,
    _lock: Option<File>,
}

impl StoppedFolder {
    /// # Errors
    /// `Folder` if a node is running on it, or it is damaged or not a data folder; `NewerFormat`; `Io`.
    pub fn open(path: &Path) -> Result<StoppedFolder> {
        let (identity, lock) = DataFolder::look(path)?;
        let damaged = DamagedReplicas::load(path)?.replicas().to_vec();
        let (mut replicas, mut aside) = (Vec::new(), Vec::new());
        let shards = path.join("shards");
        let io = |error| Error::io(format!("reading {}", shards.display()), error);
        if shards.exists() {
            for entry in fs::read_dir(&shards).map_err(io)? {
                let path = entry.map_err(io)?.path();
                let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
                match replica_of(&name) {
                    Some((shard, peer)) => replicas.push(ReplicaFolder { shard, peer, path }),
                    _ if name.starts_with(moso_store::damaged::PREFIX) => aside.push(path),
                    _ => {}
                }
            }
        }
        replicas.sort();
        aside.sort();
        Ok(StoppedFolder { path: path.to_owned(), identity, replicas, damaged, aside, _lock: lock })
    }

    /// Keeps one folder for each replica: the one that a start would open. There are two if the node crashed while it
    /// replaced a state with a snapshot from another node.
    pub fn choose_states(&mut self, shared: &SharedRocks) {
        let mut seen = BTreeSet::new();
        if self.replicas.iter().all(|replica| seen.insert((replica.shard, replica.peer))) {
            return;
        }
        let log = SegmentLog::open_read_only(&log_dir(&self.path)).ok();
        // As in `open_store`: the lowest applied index that still reaches the log's truncation point.
        let rank = |replica: &ReplicaFolder| {
            let cut = log.as_ref().map_or(0, |log| log.load(replica.shard).truncated.0);
            let store = StateStore::open_read_only(&replica.path, replica.shard, shared).ok();
            let applied = store.and_then(|store| store.applied()).map_or(0, |(applied, _)| applied.index);
            (replica.shard, replica.peer, applied < cut, applied)
        };
        self.replicas.sort_by_cached_key(rank);
        self.replicas.dedup_by_key(|replica| (replica.shard, replica.peer));
    }
}

/// Shard and replica of a state's folder: `S-P`, or `S-P.I` if it is a snapshot from another node, up to entry I.
fn replica_of(name: &str) -> Option<(u16, u64)> {
    let (replica, snapshot) =
        name.split_once('.').map_or((name, None), |(replica, snapshot)| (replica, Some(snapshot)));
    let (shard, peer) = replica.split_once('-')?;
    let complete = snapshot.is_none_or(|index| index.parse::<u64>().is_ok());
    complete.then_some((shard.parse().ok()?, peer.parse().ok()?))
}
