//! Adjustable wall clocks for the nodes: libfaketime, loaded into each node, reads an offset from a file. Monotonic
//! time is unaffected.

use anyhow::{Context, Result};
use moso_local::{Hooks, LocalCluster, LocalOptions};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Path of libfaketime, if it is not where distributions install it.
const FAKETIME_ENV: &str = "MOSO_FAKETIME";
/// `*` stands for one folder.
const FAKETIME_FOLDERS: [&str; 4] =
    ["/usr/lib/*/faketime", "/usr/lib/faketime", "/usr/lib64/faketime", "/usr/local/lib/faketime"];
/// The variant for programs with threads.
const FAKETIME_LIBRARY: &str = "libfaketimeMT.so.1";
/// Where libfaketime keeps memory shared by a process's threads. A killed process leaves it behind.
const SHARED_MEMORY: &str = "/dev/shm";

/// The nodes' clocks. Dropping them removes what killed nodes left in shared memory.
#[derive(Debug)]
pub struct Clocks {
    library: PathBuf,
    folder: PathBuf,
    pids: Mutex<BTreeSet<u32>>,
}

impl Clocks {
    pub fn new(library: PathBuf, folder: &Path, nodes: u32) -> Result<Clocks> {
        let clocks = Clocks { library, folder: folder.to_owned(), pids: Mutex::default() };
        (1..=nodes).try_for_each(|node| clocks.set(node, 0))?;
        Ok(clocks)
    }

    /// Sets the offset of a node's clock. The node notices within a second.
    pub fn set(&self, node: u32, offset_s: i64) -> Result<()> {
        let path = self.file(node);
        let new = path.with_extension("new");
        // Renamed, so that a half-written offset is never read.
        let written = std::fs::write(&new, format!("{offset_s:+}\n")).and_then(|()| std::fs::rename(&new, &path));
        written.with_context(|| format!("cannot write {}", path.display()))
    }

    /// Remembers a node's process, whose shared memory may have to be removed.
    pub fn saw(&self, pid: u32) {
        self.pids.lock().insert(pid);
    }

    fn file(&self, node: u32) -> PathBuf {
        self.folder.join(format!("clock-{node}"))
    }
}

impl Hooks for Clocks {
    /// The environment that loads the clock into a node.
    fn env(&self, node: u32) -> Vec<(String, String)> {
        let text = |path: &Path| path.display().to_string();
        [
            ("LD_PRELOAD", text(&self.library)),
            ("FAKETIME_TIMESTAMP_FILE", text(&self.file(node))),
            ("FAKETIME_CACHE_DURATION", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            // With this workaround, timed waits on the monotonic clock return at once, and jemalloc's thread spins.
            ("FAKETIME_FORCE_MONOTONIC_FIX", "0".to_owned()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .to_vec()
    }
}

impl Drop for Clocks {
    fn drop(&mut self) {
        for pid in std::mem::take(&mut *self.pids.lock()) {
            // Usually these files do not exist: a node that ends properly removes its own.
            for name in [format!("faketime_shm_{pid}"), format!("sem.faketime_sem_{pid}")] {
                let _ = std::fs::remove_file(Path::new(SHARED_MEMORY).join(name));
            }
        }
    }
}

/// The path of libfaketime, if a node starts with it within `timeout`. The library deadlocks with some allocators.
pub async fn working_faketime(timeout: Duration) -> Result<PathBuf, String> {
    let library = faketime()?;
    let start = async {
        let folder = tempfile::tempdir().context("cannot create a temporary directory")?;
        let clocks = Arc::new(Clocks::new(library.clone(), folder.path(), 1)?);
        let options = LocalOptions {
            nodes: 1,
            shards: 1,
            hooks: clocks.clone(),
            ready_timeout: timeout,
            ..LocalOptions::default()
        };
        let mut cluster = LocalCluster::prepare(options)?;
        let started = cluster.start_nodes().await;
        cluster.pid(1).into_iter().for_each(|pid| clocks.saw(pid));
        anyhow::Ok(started?)
    };
    start.await.map_err(|error| format!("cannot start a node with {} preloaded: {error:#}", library.display()))?;
    Ok(library)
}

fn faketime() -> Result<PathBuf, String> {
    if let Some(named) = std::env::var_os(FAKETIME_ENV).map(PathBuf::from) {
        let missing = || format!("{FAKETIME_ENV} is set to {}, which is not a file", named.display());
        return if named.is_file() { Ok(named) } else { Err(missing()) };
    }
    let found = FAKETIME_FOLDERS.iter().flat_map(|folder| expand(folder)).map(|folder| folder.join(FAKETIME_LIBRARY));
    found.into_iter().find(|path| path.is_file()).ok_or_else(|| {
        format!("{FAKETIME_LIBRARY} is required: install the libfaketime package, or set {FAKETIME_ENV} to its path")
    })
}

/// Expands a path in which one component may be `*`.
fn expand(folder: &str) -> Vec<PathBuf> {
    let Some((before, after)) = folder.split_once("/*/") else { return vec![folder.into()] };
    let entries = std::fs::read_dir(before).into_iter().flatten().flatten();
    entries.map(|entry| entry.path().join(after)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_written_with_their_sign() {
        let folder = tempfile::tempdir().unwrap();
        let clocks = Clocks::new("/lib/fake.so".into(), folder.path(), 2).unwrap();
        let read = |node| std::fs::read_to_string(folder.path().join(format!("clock-{node}"))).unwrap();
        assert_eq!(read(2), "+0\n");
        clocks.set(1, -3_600).unwrap();
        assert_eq!((read(1), read(2)), ("-3600\n".to_owned(), "+0\n".to_owned()));
        clocks.set(1, 3_600).unwrap();
        assert_eq!(read(1), "+3600\n");
        let file = folder.path().join("clock-1").display().to_string();
        assert!(clocks.env(1).contains(&("FAKETIME_TIMESTAMP_FILE".to_owned(), file)));
    }
}
