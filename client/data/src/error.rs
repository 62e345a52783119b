//! Errors, grouped by who must act.

use std::fmt::Display;
use std::io;

/// Result of this crate's functions.
pub type Result<T> = std::result::Result<T, Error>;

/// Why files could not be found, copied or given to a task. The text includes the causes.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The arguments do not fit each other or the task.
    #[error("{0}")]
    Invalid(String),
    /// The files or their locations are not as the task needs them, or the task would destroy data.
    #[error("{0}")]
    Refused(String),
    /// A file or folder of this machine cannot be used.
    #[error("{what}: {error}")]
    #[non_exhaustive]
    Io {
        /// What failed.
        what: String,
        /// The system's reason.
        error: io::Error,
    },
    /// An S3 server, Rucio or a WebDAV server failed or refused.
    #[error("{text}")]
    #[non_exhaustive]
    Storage {
        /// What failed, and why.
        text: String,
        /// Whether the same call may succeed later.
        is_temporary: bool,
    },
    /// A copy has another size or checksum than its file.
    #[error("{0}")]
    Corrupt(String),
    /// A file that the cluster keeps for the task cannot be decoded.
    #[error("{0}")]
    Damaged(String),
    /// A call of the cluster failed.
    #[error(transparent)]
    Cluster(#[from] moso_client::Error),
}

impl Error {
    /// Whether a storage server is down or busy, so that the same call may succeed later.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Error::Storage { is_temporary: true, .. })
    }

    /// A failure of this machine's file system while doing `what`.
    pub fn io(what: impl Display, error: io::Error) -> Error {
        Error::Io { what: what.to_string(), error }
    }

    /// Puts what was attempted before the text.
    pub(crate) fn during(mut self, what: impl Display) -> Error {
        match &mut self {
            Error::Invalid(text)
            | Error::Refused(text)
            | Error::Corrupt(text)
            | Error::Damaged(text)
            | Error::Storage { text, .. }
            | Error::Io { what: text, .. } => *text = format!("{what}: {text}"),
            Error::Cluster(_) => {}
        }
        self
    }

    /// A server's error with its causes, which say more than the outermost text.
    pub(crate) fn storage(error: &dyn std::error::Error, is_temporary: bool) -> Error {
        let mut text = error.to_string();
        for cause in std::iter::successors(error.source(), |cause| cause.source()).map(ToString::to_string) {
            if !text.contains(&cause) {
                text = format!("{text}: {cause}");
            }
        }
        Error::Storage { text, is_temporary }
    }

    /// A request to a server that has failed. Its address is left out, because a redirect may have put a token there.
    pub(crate) fn http(server: &str, error: reqwest::Error) -> Error {
        let is_temporary = moso_rucio::is_outage(&error);
        Error::storage(&error.without_url(), is_temporary).during(server)
    }
}

/// Names the file or step to which an I/O error belongs.
pub(crate) trait IoContext<T> {
    fn context<D: Display>(self, what: impl FnOnce() -> D) -> Result<T>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context<D: Display>(self, what: impl FnOnce() -> D) -> Result<T> {
        self.map_err(|error| Error::io(what(), error))
    }
}

/// Returns [`Error::Refused`] with a formatted text.
macro_rules! refuse {
    ($($text:tt)+) => {
        return Err($crate::error::Error::Refused(format!($($text)+)))
    };
}
pub(crate) use refuse;

/// Runs work that blocks, such as a walk over a shared file system, without holding up other futures.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other).context(|| "a file operation was interrupted")?
}
