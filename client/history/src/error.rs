//! Errors, grouped by who must act.

use std::fmt::Display;
use std::io;

/// Result of this crate's functions.
pub type Result<T> = std::result::Result<T, Error>;

/// Why a question has no answer. The text includes the causes.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The query cannot be answered as it is asked, or the cluster keeps no history.
    #[error("{0}")]
    Invalid(String),
    /// A file or folder of this machine cannot be used.
    #[error("{what}: {error}")]
    #[non_exhaustive]
    Io {
        /// What failed.
        what: String,
        /// The system's reason.
        error: io::Error,
    },
    /// A file is not as nodes write it.
    #[error("{0}")]
    Damaged(String),
    /// A bucket cannot be used.
    #[error(transparent)]
    Storage(#[from] moso_data::Error),
    /// A call of the cluster failed.
    #[error(transparent)]
    Cluster(#[from] moso_client::Error),
}

impl Error {
    pub(crate) fn io(what: impl Display) -> impl FnOnce(io::Error) -> Error {
        move |error| Error::Io { what: what.to_string(), error }
    }

    /// For errors of `moso-parquet`, which name their file.
    pub(crate) fn of_files(error: io::Error) -> Error {
        match error.kind() {
            io::ErrorKind::InvalidData => Error::damaged(error),
            _ => Error::Io { what: "the history".into(), error },
        }
    }

    pub(crate) fn damaged(error: impl Display) -> Error {
        Error::Damaged(error.to_string())
    }
}
