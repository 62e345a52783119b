//! Distinguishes a cluster that cannot take the load, which fails one rate, from an error that ends the command.

use crate::harness::ledger::Balance;
use anyhow::Result;
use moso_client::Error;
use std::sync::{Arc, OnceLock};

/// The first sign of overload in a trial. Clones share it.
#[derive(Clone, Default)]
pub struct Overload(Arc<OnceLock<String>>);

impl Overload {
    pub fn reason(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }

    pub fn record(&self, reason: String) {
        self.0.get_or_init(|| reason);
    }

    /// Records the error of a submission if a lower rate might avoid it, and returns any other.
    pub fn absorb(&self, error: anyhow::Error) -> Result<()> {
        if !error.downcast_ref::<Error>().is_some_and(Error::is_retryable) {
            return Err(error);
        }
        self.record(format!("{error:#}"));
        Ok(())
    }

    /// A failed submission may still have taken effect, so its jobs are left out of the check.
    pub fn adjust(&self, balance: Balance) -> Balance {
        match self.reason() {
            Some(_) => Balance { finished: balance.finished - balance.unasked, unasked: 0, ..balance },
            None => balance,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_temporary_error_counts_as_overload_and_it_hides_no_lost_job() {
        let overload = Overload::default();
        let absorb = |error: Error| overload.absorb(anyhow::Error::new(error).context("submission failed"));
        let balance = Balance { submitted: 5, finished: 6, lost: 1, unasked: 2, ..Balance::default() };
        assert!(absorb(Error::Refused { code: moso_client::Code::Forbidden, message: "no".into() }).is_err());
        assert_eq!(overload.adjust(balance), balance);
        absorb(Error::Unreachable { addresses: "a".into(), reason: "timeout".into() }).unwrap();
        assert!(overload.reason().unwrap().contains("timeout"));
        assert_eq!(overload.adjust(balance), Balance { finished: 4, unasked: 0, ..balance });
    }
}
