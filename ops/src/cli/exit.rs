//! Exit codes, and the text of errors.

pub use crate::error::Usage;
use crate::error::{cluster_error, is_usage};
use moso_client::{Code, ConnectError, Error, Unreached};
use std::io::ErrorKind;

/// The command failed, or the cluster refused.
const FAILED: u8 = 1;
/// The command line is wrong; clap exits with the same code.
const USAGE: u8 = 2;
/// No node answers.
const UNREACHABLE: u8 = 3;
/// The requested job, task or object does not exist.
const NOT_FOUND: u8 = 4;

pub fn code(error: &anyhow::Error) -> u8 {
    if is_usage(error) {
        return USAGE;
    }
    if matches!(error.downcast_ref(), Some(ConnectError::NoCluster(_))) {
        return UNREACHABLE;
    }
    match cluster_error(error) {
        Some(Error::Unreachable { .. }) => UNREACHABLE,
        Some(Error::Refused { code: Code::NotFound, .. }) => NOT_FOUND,
        _ => FAILED,
    }
}

/// The error and its causes on one line, with advice.
pub fn explain(error: &anyhow::Error) -> String {
    let hint = match cluster_error(error) {
        Some(Error::Unreachable { cause: Unreached::UnknownAuthority, .. }) => {
            "; the cluster's CA does not match the one from your login or --ca: run `moso login` with the cluster's \
             ca.pem or fingerprint"
        }
        // In a partial outage, the cluster is known to be running and the reason has its own advice.
        Some(Error::Unreachable { cause: Unreached::Outage { .. }, .. }) => "",
        Some(Error::Unreachable { .. }) => {
            "; is the cluster running, and does it require TLS (--ca)? `moso up` starts a local one; --connect or MOSO_CONNECT selects another"
        }
        Some(Error::Refused { code: Code::Unauthenticated, .. }) => {
            "; run `moso login`, or pass a token with --token-file or MOSO_TOKEN"
        }
        Some(Error::Defect { .. }) => "; see that node's log",
        _ => "",
    };
    format!("{error:#}{hint}")
}

/// Whether the reader of our output has closed the pipe.
pub fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_depend_on_the_cause_not_the_context() {
        let refused = |code| {
            let error = Error::Refused { code, message: "no".into() };
            anyhow::Error::new(error).context("while asking")
        };
        assert_eq!(code(&refused(Code::NotFound)), NOT_FOUND);
        assert_eq!(code(&refused(Code::Invalid)), FAILED);
        let unreached = |cause| Error::Unreachable { addresses: "a:1".into(), cause, reason: "no".into() };
        let unreachable = anyhow::Error::new(unreached(Unreached::Connection));
        assert_eq!(code(&unreachable), UNREACHABLE);
        assert!(explain(&unreachable).contains("moso up"));
        let partial = unreached(Unreached::Outage { timed_out: true });
        assert!(!explain(&partial.into()).contains("moso up"));
        assert_eq!(code(&Usage("bad".into()).into()), USAGE);
        assert_eq!(code(&ConnectError::NoCluster("none".into()).into()), UNREACHABLE);
        let missing = Error::Refused { code: Code::NotFound, message: "no".into() };
        assert_eq!(code(&moso_history::Error::from(moso_data::Error::from(missing)).into()), NOT_FOUND);
        assert_eq!(code(&moso_data::Error::Invalid("bad".into()).into()), USAGE);
        assert_eq!(code(&anyhow::anyhow!("x")), FAILED);
    }
}
