//! Paths in a data folder.

use moso_base::error::Error;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// The folder of the Raft log in a data folder.
pub fn log_dir(data: &Path) -> PathBuf {
    data.join("log")
}

/// The log of the data directory that contains this state.
pub fn log_dir_of_state(state: &Path) -> PathBuf {
    log_dir(state.ancestors().nth(2).unwrap_or(state))
}

/// The folder of all replicas' states in a data folder.
pub fn shards_dir(data: &Path) -> PathBuf {
    data.join("shards")
}

/// The folder of a replica's state in a data folder.
pub fn replica_dir(data: &Path, shard: u16, peer: u64) -> PathBuf {
    shards_dir(data).join(format!("{shard}-{peer}"))
}

/// The folder of a snapshot of a replica's state, up to the entry at `index`.
pub fn snapshot_dir(data: &Path, shard: u16, peer: u64, index: u64) -> PathBuf {
    shards_dir(data).join(format!("{shard}-{peer}.{index}"))
}

/// The folder of the files of PanDA's clients.
pub fn sandboxes_dir(data: &Path) -> PathBuf {
    data.join("sandboxes")
}

/// The folder of the snapshots that are being sent.
pub fn outgoing_dir(data: &Path) -> PathBuf {
    data.join("outgoing")
}

/// Removes a folder that another thread may be removing too.
pub fn remove_folder(dir: &Path) -> io::Result<()> {
    std::fs::remove_dir_all(dir)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Deletes a state in the directory `shards`. It is renamed first, because a start would take a half-deleted state for
/// a damaged one. A start deletes what is left under the new name.
pub fn discard_state(dir: &Path) -> io::Result<()> {
    let trash = dir.with_file_name(format!("trash-{:016x}.part", rand::random::<u64>()));
    match std::fs::rename(dir, &trash) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        renamed => renamed.and_then(|()| dir.parent().map_or(Ok(()), sync_folder)).and_then(|()| remove_folder(&trash)),
    }
}

/// Makes the entries of a directory durable.
pub fn sync_folder(dir: &Path) -> io::Result<()> {
    std::fs::File::open(dir)?.sync_all()
}

/// Removes the incomplete snapshots of one shard, or of all. While the node runs, those of other shards may be arriving.
pub fn remove_parts(data: &Path, shard: Option<u16>) -> io::Result<()> {
    let prefix = shard.map_or(String::new(), |shard| format!("{shard}-"));
    for entry in std::fs::read_dir(shards_dir(data))? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(|name| name.starts_with(&prefix) && name.ends_with(".part")) {
            remove_folder(&entry.path())?;
        }
    }
    Ok(())
}

/// The folders of states on disk, by shard and replica, without snapshots that are incomplete.
pub fn replicas_on_disk(data: &Path) -> Result<BTreeMap<(u16, u64), Vec<PathBuf>>, Error> {
    let dir = shards_dir(data);
    let io = |error| Error::io(format!("reading {}", dir.display()), error);
    let mut found: BTreeMap<(u16, u64), Vec<PathBuf>> = BTreeMap::new();
    let entries = match std::fs::read_dir(&dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(found),
        Err(error) => return Err(io(error)),
    };
    for entry in entries {
        let entry = entry.map_err(io)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let (replica, copy) = name.split_once('.').map_or((name.as_str(), None), |(a, b)| (a, Some(b)));
        let parsed = replica.split_once('-').and_then(|(shard, peer)| Some((shard.parse().ok()?, peer.parse().ok()?)));
        if let Some(key) = parsed
            && copy.is_none_or(|index| index.parse::<u64>().is_ok())
        {
            found.entry(key).or_default().push(entry.path());
        }
    }
    Ok(found)
}
