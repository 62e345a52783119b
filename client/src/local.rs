//! The file in which `moso up` leaves the address of its cluster, and other private files of the user beside it.

use crate::discovery::discover::{ConnectError, Discovery};
use rustix::process::{Pid, geteuid, test_kill_process};
use serde::{Deserialize, Serialize};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Name of the private file with the local cluster instead of which the user has chosen a context.
const PASSED_OVER: &str = "passed-over";

/// Name of the private file with the process that starts a local cluster.
const STARTING: &str = "starting";

/// How to reach a cluster that runs on this machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LocalAddress {
    /// Id of the process that runs the cluster.
    pub pid: u32,
    /// API addresses of the nodes.
    pub addresses: Vec<String>,
    /// File with the CA certificate, if the cluster uses TLS.
    #[serde(default)]
    pub ca: Option<PathBuf>,
    /// File with the operator's token.
    #[serde(default)]
    pub token: Option<PathBuf>,
}

impl LocalAddress {
    /// A cluster without TLS that this process runs.
    pub fn new(addresses: Vec<String>) -> Self {
        LocalAddress { pid: std::process::id(), addresses, ca: None, token: None }
    }

    /// The address file of this user's local cluster.
    pub fn path() -> PathBuf {
        private_file("")
    }

    /// Reads an address file.
    ///
    /// # Errors
    /// [`ConnectError::NoCluster`] if the file is missing or unusable, or if its cluster has stopped.
    pub fn read(path: &Path) -> Result<Self, ConnectError> {
        let none = |why: &str| {
            let help = "start one with `moso up`, log in to another with `moso login HOST`, or specify a node with \
                        --connect host:port or MOSO_CONNECT";
            ConnectError::NoCluster(format!("{why}; {help}"))
        };
        let text = read_private(path).map_err(|error| ConnectError::NoCluster(error.to_string()))?;
        let text = text.ok_or_else(|| none("no local cluster is running"))?;
        let local: Self = serde_json::from_slice(&text).map_err(|_| none(&format!("{} is corrupt", path.display())))?;
        match i32::try_from(local.pid).ok().and_then(Pid::from_raw).map(test_kill_process) {
            Some(Ok(())) => Ok(local),
            _ => Err(none("the local cluster has stopped")),
        }
    }

    /// Writes the address file, unless it names another cluster that is running. Returns whether it names this one.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn claim(&self, path: &Path) -> io::Result<bool> {
        match Self::read(path) {
            Ok(found) => Ok(found == *self),
            Err(_) => write_private(path, self).map(|()| true),
        }
    }

    /// The settings that connect to this cluster as its operator.
    pub fn discovery(&self) -> Discovery {
        let LocalAddress { addresses, ca, token, .. } = self.clone();
        Discovery { addresses, ca, token_file: token, ..Discovery::default() }
    }

    /// A cluster's addresses change when it gets or loses nodes.
    fn is_same(&self, other: &Self) -> bool {
        (self.pid, &self.ca) == (other.pid, &other.ca)
    }

    /// Whether the user has chosen a context while this cluster was running.
    pub(crate) fn is_passed_over(&self) -> bool {
        let passed = read_private(&private_file(PASSED_OVER)).ok().flatten();
        passed.is_some_and(|text| serde_json::from_slice::<Self>(&text).is_ok_and(|passed| passed.is_same(self)))
    }
}

/// While this lives, commands that find no local cluster fail. They are meant for the one that this process starts, and
/// must not go to the user's current context instead.
#[derive(Debug)]
pub struct Starting(PathBuf);

impl Starting {
    /// Says that this process starts a local cluster.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn announce() -> io::Result<Self> {
        let path = private_file(STARTING);
        write_private(&path, &LocalAddress::new(Vec::new())).map(|()| Starting(path))
    }

    pub(crate) fn is_announced() -> bool {
        LocalAddress::read(&private_file(STARTING)).is_ok()
    }
}

impl Drop for Starting {
    fn drop(&mut self) {
        if LocalAddress::read(&self.0).is_ok_and(|found| found.pid == std::process::id()) {
            let _ = std::fs::remove_file(&self.0);
        }
    }
}

/// Lets the current context count before the local cluster that is running now, or ends that. A later one counts again.
pub(crate) fn pass_over(is_passed: bool) -> Result<(), ConnectError> {
    match LocalAddress::read(&LocalAddress::path()) {
        Ok(local) => write_private(&private_file(PASSED_OVER), &is_passed.then_some(local))
            .map_err(|error| ConnectError::Login(error.to_string())),
        Err(_) if is_passed => Ok(()),
        Err(none) => Err(none),
    }
}

/// The path of a file of this user that lasts until the machine is restarted.
pub fn private_file(name: &str) -> PathBuf {
    let folder = std::env::var_os("XDG_RUNTIME_DIR").filter(|folder| !folder.is_empty());
    let dash = if name.is_empty() { "" } else { "-" };
    Path::new(&folder.unwrap_or_else(|| "/tmp".into())).join(format!("moso-{}{dash}{name}.json", geteuid().as_raw()))
}

/// Reads such a file. `None`: it does not exist.
///
/// # Errors
/// If the file cannot be read, or belongs to another user.
pub fn read_private(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let Ok(metadata) = std::fs::symlink_metadata(path) else { return Ok(None) };
    // Anyone can create such a file in /tmp, and would then receive this user's submissions.
    if metadata.uid() != geteuid().as_raw() || !metadata.is_file() {
        let text = format!("{} is not a file owned by you: remove it", path.display());
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    std::fs::read(path).map(Some).map_err(|error| named(path, &error))
}

/// Writes a value as JSON to a file that only this user can read.
///
/// # Errors
/// If the file cannot be written.
pub fn write_private(path: &Path, value: &impl Serialize) -> io::Result<()> {
    // Other commands may read or write the file meanwhile.
    moso_fs::file::replace(path, serde_json::to_vec(value)?, 0o600).map_err(|error| named(path, &error))
}

fn named(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn why_none(path: &Path) -> String {
        match LocalAddress::read(path) {
            Err(ConnectError::NoCluster(why)) => why,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_a_running_local_cluster_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("moso.json");
        assert!(why_none(&path).contains("no local cluster"));
        let mut local = LocalAddress::new(vec!["127.0.0.1:1".into()]);
        local.ca = Some("/somewhere/ca.pem".into());
        write_private(&path, &local).unwrap();
        write_private(&path, &local).unwrap();
        assert_eq!(LocalAddress::read(&path).unwrap(), local);
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);

        let second = LocalAddress::new(vec!["127.0.0.1:2".into()]);
        assert!(!second.claim(&path).unwrap() && local.claim(&path).unwrap());

        // No process has this id: it is above the kernel's limit.
        write_private(&path, &LocalAddress { pid: i32::MAX as u32, ..local }).unwrap();
        assert!(why_none(&path).contains("has stopped; start one with `moso up`"));
        assert!(second.claim(&path).unwrap());
        std::fs::write(&path, "{").unwrap();
        assert!(why_none(&path).contains("corrupt"));
    }
}
