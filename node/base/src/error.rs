//! Why the node refused something, and who must act.

use moso_proto::Code;
use moso_queue::Fault;
use moso_queue::meta::MetaError;
use std::io;
use std::path::PathBuf;

pub type Result<T> = std::result::Result<T, Error>;

/// The subject of the error for [a damaged body](Error::is_damaged_body).
pub const JOB_BODY: &str = "job body";

/// Each variant says who must act.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A write or a sync failed, so it is unknown what is on disk. The process must end at once without answering
    /// anybody, and the operator must check the disk.
    #[error("{what} failed, so the node must stop: {reason}")]
    Fatal { what: &'static str, reason: String },
    /// The disk is full, or much too slow, and nothing was written. The data is still in the log, and will be written
    /// later.
    #[error("{what}: the disk is full or too slow: {reason}")]
    NoSpace { what: &'static str, reason: String },
    /// The disk could not be read. Nothing is known to be lost. The operator must check the disk.
    #[error("{what} cannot be read: {reason}")]
    Read { what: &'static str, reason: String },
    /// Stored bytes are not what was written. The replica must not run again under its id: the operator must replace it
    /// with a new one.
    #[error("shard {shard}: {what} {at} is damaged: {reason}")]
    Damaged { shard: u16, what: &'static str, at: u64, reason: String },
    /// A newer version wrote this. The operator must run that version.
    #[error("{what} has format {found}, but this version reads up to format {known}")]
    NewerFormat { what: String, found: u32, known: u32 },
    /// The call contradicts what was written before, which is a bug in the caller. Nothing was written.
    #[error("shard {shard}: {reason}")]
    Contract { shard: u16, reason: String },
    /// The data folder belongs to another node, or cannot be used. The operator must do what the text says.
    #[error("data directory {path}: {reason}")]
    Folder { path: PathBuf, fault: FolderFault, reason: String },
    /// A backup was damaged, or does not fit this configuration. The operator must do what the text says. Nothing was
    /// restored that a node could start with.
    #[error("backup {path}: {reason}")]
    Backup { path: PathBuf, reason: String },
    /// The configuration is wrong. The operator must correct every line listed.
    #[error("{}", .0.join("\n"))]
    Config(Vec<String>),
    /// The operating system refused something else. The operator must find the cause.
    #[error("{what}: {source}")]
    Io { what: String, source: io::Error },
}

/// What is wrong with a data folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FolderFault {
    /// It cannot be used as it is.
    Unusable,
    /// Files that the whole node depends on are damaged.
    Damaged,
    /// It knows another node with a different folder than that node has now.
    PeerLostData,
}

impl Error {
    /// The data folder cannot be used.
    pub fn folder(path: impl Into<PathBuf>, reason: String) -> Self {
        Error::Folder { path: path.into(), fault: FolderFault::Unusable, reason }
    }

    pub fn is_fatal(&self) -> bool {
        matches!(self, Error::Fatal { .. })
    }

    pub fn is_damage(&self) -> bool {
        matches!(self, Error::Damaged { .. })
    }

    pub fn is_no_space(&self) -> bool {
        let is_full =
            |error: &io::Error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        matches!(self, Error::NoSpace { .. }) || matches!(self, Error::Io { source, .. } if is_full(source))
    }

    /// Whether only a job's body is damaged, which can be replaced without rebuilding the replica.
    pub fn is_damaged_body(&self) -> bool {
        matches!(self, Error::Damaged { what: JOB_BODY, .. })
    }

    pub fn fatal(what: &'static str, reason: impl ToString) -> Self {
        Error::Fatal { what, reason: reason.to_string() }
    }

    pub fn contract(shard: u16, reason: impl Into<String>) -> Self {
        Error::Contract { shard, reason: reason.into() }
    }

    pub fn damaged(shard: u16, what: &'static str, at: u64, reason: impl Into<String>) -> Self {
        Error::Damaged { shard, what, at, reason: reason.into() }
    }

    pub fn io(what: impl Into<String>, source: io::Error) -> Self {
        Error::Io { what: what.into(), source }
    }
}

/// For readers of the log, which expect `io::Error`. Damage keeps its own kind.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match &error {
            Error::Damaged { .. } | Error::NewerFormat { .. } => io::ErrorKind::InvalidData,
            Error::Contract { .. } => io::ErrorKind::InvalidInput,
            Error::Io { source, .. } => source.kind(),
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, error)
    }
}

impl Error {
    /// The fault for the caller. The details go to the node's log.
    pub fn into_fault(self) -> Fault {
        if self.is_damaged_body() {
            return Fault {
                retry_after_ms: 1_000,
                ..Fault::new(Code::Unavailable, format!("{self}; the node is looking for a sound copy"))
            };
        }
        tracing::error!(error = %self, "a request failed because of an error in this node");
        Fault::new(Code::Internal, format!("{self}; see the node's log"))
    }
}

impl From<moso_shard::Error> for Error {
    fn from(error: moso_shard::Error) -> Self {
        match error {
            moso_shard::Error::Damaged { shard, reason, .. } => {
                Error::Damaged { shard, what: "replica", at: 0, reason }
            }
            moso_shard::Error::Config { .. } => Error::Config(vec![error.to_string()]),
            other => Error::Read { what: "a replica's log", reason: other.to_string() },
        }
    }
}

impl From<MetaError> for Error {
    fn from(error: MetaError) -> Self {
        Error::Damaged { shard: 0, what: "object", at: 0, reason: error.to_string() }
    }
}

/// A stored record of this shard that does not decode.
pub fn damaged_record(shard: u16, at: u64, error: &moso_queue::Error) -> Error {
    Error::Damaged { shard, what: "record", at, reason: error.to_string() }
}
