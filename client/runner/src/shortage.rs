//! Tells a shortage on the worker's machine from a mistake in the job.

use moso_client::JobOutcome;
use moso_proto::pilot::error::NOT_RUN;
use rustix::io::Errno;
use std::io::{self, ErrorKind};

/// Whether the machine has run out of file descriptors, processes, memory or disk space.
pub fn is_shortage(error: &io::Error) -> bool {
    use ErrorKind::{OutOfMemory, QuotaExceeded, StorageFull, WouldBlock};
    matches!(error.kind(), OutOfMemory | QuotaExceeded | StorageFull | WouldBlock)
        || matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

pub fn is_due_to_shortage(error: &moso_data::Error) -> bool {
    matches!(error, moso_data::Error::Io { error, .. } if is_shortage(error))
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
    }
}
