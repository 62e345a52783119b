//! Keeps two programs from running the cluster of one folder.

use super::LocalError;
use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

const FILE: &str = "cluster.lock";
/// How long to wait for nodes that are ending because their program was killed, and how often to look.
const NODES_WAIT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(50);

/// The right to run the cluster of a folder. It ends when this is dropped, or the process is killed.
#[derive(Debug)]
pub struct FolderLock {
    _file: File,
}

impl FolderLock {
    /// Locks a folder, which is created if it is missing.
    ///
    /// # Errors
    /// [`LocalError::InUse`] if another program has locked it, or if nodes run on it.
    pub async fn take(folder: &Path) -> Result<Self, LocalError> {
        Self::take_within(folder, NODES_WAIT).await
    }

    async fn take_within(folder: &Path, wait: Duration) -> Result<Self, LocalError> {
        let made = crate::private::create(folder).and_then(|()| folder.canonicalize());
        let folder = made.map_err(LocalError::io(folder.display().to_string()))?;
        let path = folder.join(FILE);
        let failed = || LocalError::io(path.display().to_string());
        let mut file = File::options().create(true).append(true).open(&path).map_err(failed())?;
        // On a file system without locks, the search for nodes has to do.
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            let pids = std::fs::read_to_string(&path).map_err(failed())?.trim().to_owned();
            return Err(LocalError::InUse { folder, pids });
        }
        file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id())).map_err(failed())?;
        let started = Instant::now();
        loop {
            match nodes_on(&folder) {
                nodes if nodes.is_empty() => return Ok(FolderLock { _file: file }),
                nodes if started.elapsed() >= wait => return Err(LocalError::InUse { folder, pids: nodes.join(" ") }),
                _ => tokio::time::sleep(POLL).await,
            }
        }
    }
}

/// The ids of the processes that run with the configuration of one of this folder's nodes.
fn nodes_on(folder: &Path) -> Vec<String> {
    let is_node = |pid: &String| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let words: Vec<&Path> = line.split(|&byte| byte == 0).map(|word| OsStr::from_bytes(word).as_ref()).collect();
        let is_config = |file: &Path| {
            file.parent() == Some(folder) && file.file_name().is_some_and(|name| name.as_bytes().starts_with(b"node-"))
        };
        words.windows(2).any(|pair| pair[0] == Path::new("--config") && is_config(pair[1]))
    };
    let names = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = names.filter_map(|entry| entry.file_name().into_string().ok());
    pids.filter(|name| name.parse::<u32>().is_ok()).filter(is_node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    #[tokio::test]
    async fn a_folder_in_use_is_refused_with_the_process_that_uses_it() {
        let folder = tempfile::tempdir().unwrap();
        let lock = FolderLock::take(folder.path()).await.unwrap();
        let error = FolderLock::take(folder.path()).await.unwrap_err().to_string();
        assert!(error.contains(&format!("`kill {}`", std::process::id())), "{error}");
        drop(lock);

        let folder = tempfile::tempdir().unwrap();
        let config = crate::config::config_path(&folder.path().canonicalize().unwrap(), 1);
        let mut node = Command::new("sh");
        node.args(["-c", "echo; read line", "--config"]).arg(config).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut node = node.spawn().unwrap();
        std::io::Read::read_exact(node.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        let error = FolderLock::take_within(folder.path(), Duration::ZERO).await.unwrap_err().to_string();
        assert!(error.contains(&format!("`kill {}`", node.id())), "{error}");
        node.wait().unwrap();
        assert!(nodes_on(folder.path()).is_empty());
    }
}
