//! Tells a shortage on the worker's machine from a mistake in the job.

use moso_client::JobOutcome;
use moso_proto::pilot::error::NOT_RUN;
use rustix::io::Errno;
use std::io::{self, ErrorKind};

/// Whether the machine has run out of file descriptors, processes, memory or disk space.
pub fn is_shortage(error: &io::Error) -> bool {
    use ErrorKind::{OutOfMemory, QuotaExceeded, StorageFull, WouldBlock};
    matches!(error.kind(), OutOfMemory | QuotaExceeded | StorageFull | WouldBlock)
        // These have no kind, and `tempfile` hides their number when it adds a path.
        || [Errno::MFILE, Errno::NFILE].iter().any(|errno| error.to_string().starts_with(&errno.to_string()))
}

/// The same for the worker's own writes. The kernel makes a file system read-only when its disk fails.
pub fn is_due_to_shortage(error: &moso_data::Error) -> bool {
    matches!(error, moso_data::Error::Io { error, .. } if is_shortage(error) || error.kind() == ErrorKind::ReadOnlyFilesystem)
}

/// Whether a message, which may be another program's, says that a disk is full.
pub fn says_disk_is_full(message: &str) -> bool {
    ["no space left", "quota exceeded", "short write"].iter().any(|part| message.to_lowercase().contains(part))
}

/// Keeps one of tokio's threads for blocking work alive. If there is none and the limit on processes allows no new one,
/// tokio panics instead of queueing the work.
pub async fn keep_a_thread() -> std::convert::Infallible {
    loop {
        // The extra task contains such a panic.
        let _ = tokio::spawn(async { tokio::task::spawn_blocking(|| {}).await }).await;
        tokio::time::sleep(std::time::Duration::from_secs(4)).await;
    }
}

/// The outcome of a job whose program could not be started.
pub fn cannot_start(program: &str, error: &io::Error) -> JobOutcome {
    let text = format!("cannot start {program}: {error}");
    if is_shortage(error) { JobOutcome::not_started(text) } else { JobOutcome::failed("worker", NOT_RUN, text) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_client::v1::Outcome;

    #[test]
    fn only_a_shortage_returns_the_job() {
        let outcome = |errno: Errno| cannot_start("sim", &errno.into()).outcome();
        let shortages = [Errno::MFILE, Errno::NFILE, Errno::AGAIN, Errno::NOMEM, Errno::NOSPC, Errno::DQUOT];
        assert_eq!(shortages.map(outcome), [Outcome::Released; 6]);
        assert_eq!([Errno::NOENT, Errno::ACCESS, Errno::TOOBIG].map(outcome), [Outcome::Failed; 3]);
        let with_path = io::Error::other(format!("{} at path \"out\"", io::Error::from(Errno::MFILE)));
        assert!(is_shortage(&with_path));
    }
}
