//! Runs a moso cluster on this machine, for `moso up`, tests and load tests, and creates a cluster's certificates and
//! tokens.

pub mod ca;
mod cluster;
mod config;
mod hooks;
mod lock;
mod node;
mod ports;
pub mod private;
mod probe;
mod secure;
mod watchdog;

pub use cluster::{LocalCluster, LocalOptions};
pub use hooks::Hooks;
pub use lock::FolderLock;
pub use secure::Credentials;

use std::path::PathBuf;
use std::process::ExitStatus;

/// What went wrong with a local cluster. Each variant says who must act.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    /// The caller must build the program, or name it with `MOSO_NODE`.
    #[error(
        "cannot find moso-node at {}: build it with `cargo build --release --bin moso-node`, or set MOSO_NODE \
         to its path",
        .0.display()
    )]
    NoBinary(PathBuf),
    /// The caller must change the options: they contradict each other or the cluster that the folder holds.
    #[error("{0}")]
    Options(String),
    /// The caller must end the processes with these ids, or choose another folder.
    #[error(
        "the cluster in {} is already running as process {pids}: stop it with `kill {pids}`, or choose another \
         directory",
        .folder.display()
    )]
    InUse { folder: PathBuf, pids: String },
    /// The machine's operator must act: a file, folder or process of the cluster cannot be used.
    #[error("{what}: {error}")]
    Io { what: String, error: std::io::Error },
    /// A node exited. The operator finds the reason in its log.
    #[error("node {node} exited unexpectedly ({status}); last lines of its log {}:\n{tail}", .log.display())]
    Died { node: u32, status: ExitStatus, log: PathBuf, tail: String },
    /// The operator must act: the machine is too slow, or a node hangs.
    #[error("node {node} is not ready after {seconds} s; last lines of its log {}:\n{tail}", .log.display())]
    NotReady { node: u32, seconds: u64, log: PathBuf, tail: String },
    /// The caller named a node that does not exist or is not running.
    #[error("there is no node {0}")]
    NoNode(u32),
}

impl LocalError {
    fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> LocalError {
        let what = what.into();
        move |error| LocalError::Io { what, error }
    }
}
