//! When the node's certificates end, and what to say about that.

use moso_credentials::certificate::Certificate;
use moso_proto::health::CERTIFICATE_WARNING_MS;
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, UnixTime};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// How often the log repeats that a certificate will end, and that one cannot be used.
const WARN_EVERY: Duration = Duration::from_secs(24 * 3600);
const COMPLAIN_EVERY: Duration = Duration::from_secs(60);
const RENEW: &str = "renew it with `moso cluster renew DIR --deploy`";

/// Unix times, ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// When all certificates of the node's chain are valid.
    pub start_ms: u64,
    pub end_ms: u64,
    /// End of the authority that signed the chain.
    pub authority_end_ms: u64,
}

impl Validity {
    pub(super) fn of(chain: &[CertificateDer<'_>], trusted: &[CertificateDer<'_>]) -> Result<Validity, String> {
        let chain = chain.iter().map(|der| Certificate::read(der)).collect::<Result<Vec<_>, _>>()?;
        let trusted: Vec<_> = trusted.iter().filter_map(|der| Certificate::read(der).ok()).collect();
        // While an authority is being replaced, the file has the old and the new one.
        let signers = trusted.iter().filter(|authority| chain.iter().any(|link| link.issuer == authority.subject));
        let latest = signers.map(|authority| authority.end_ms).max();
        // Some chains end with the authority itself, whose validity TLS does not check.
        let links = chain.iter().take(1).chain(chain.iter().filter(|link| link.issuer != link.subject));
        Ok(Validity {
            start_ms: links.clone().map(|link| link.start_ms).max().unwrap_or(0),
            end_ms: links.map(|link| link.end_ms).min().unwrap_or(0),
            authority_end_ms: latest.or(trusted.iter().map(|authority| authority.end_ms).max()).unwrap_or(0),
        })
    }

    /// Why others refuse the certificate, if they do.
    pub fn refusal(&self, now_ms: u64) -> Option<String> {
        let clock = format!("this machine's clock says {}", time(now_ms));
        if now_ms > self.end_ms {
            Some(format!("the node's certificate expired at {} ({clock}): {RENEW}", time(self.end_ms)))
        } else if now_ms < self.start_ms {
            Some(format!(
                "the node's certificate is not valid before {}, but {clock}: correct the clock",
                time(self.start_ms)
            ))
        } else {
            None
        }
    }

    /// Which certificate ends soon, if any.
    pub fn warning(&self, now_ms: u64) -> Option<String> {
        let ends = [(self.end_ms, "node's"), (self.authority_end_ms, "CA")];
        let (end_ms, whose) = ends.into_iter().min().filter(|(end_ms, _)| *end_ms < now_ms + CERTIFICATE_WARNING_MS)?;
        let verb = if end_ms < now_ms { "expired" } else { "expires" };
        Some(format!("the {whose} certificate {verb} at {}: {RENEW}", time(end_ms)))
    }
}

/// The time by which TLS judges certificates: the machine's, not the cluster's.
pub fn now_ms() -> u64 {
    UnixTime::now().as_secs() * 1_000
}

pub(super) fn time(ms: u64) -> humantime::Rfc3339Timestamp {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms))
}

/// Logs the end of a certificate, but not at every look.
#[derive(Default)]
pub(super) struct Announcer {
    last: Mutex<Option<(Validity, bool, Instant)>>,
}

impl Announcer {
    pub fn announce(&self, validity: Validity) {
        let refusal = validity.refusal(now_ms());
        let refused = refusal.is_some();
        let Some(text) = refusal.or_else(|| validity.warning(now_ms())) else { return };
        let every = if refused { COMPLAIN_EVERY } else { WARN_EVERY };
        let mut last = self.last.lock();
        if last.is_some_and(|(told, was, at)| (told, was) == (validity, refused) && at.elapsed() < every) {
            return;
        }
        *last = Some((validity, refused, Instant::now()));
        match refused {
            true => tracing::error!("the node is not ready: {text}"),
            false => tracing::warn!("{text}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 3_600_000;

    #[test]
    fn the_earlier_end_is_announced_for_thirty_days() {
        let valid = Validity { start_ms: DAY, end_ms: 100 * DAY, authority_end_ms: 200 * DAY };
        assert_eq!((valid.warning(69 * DAY), valid.refusal(100 * DAY)), (None, None));
        assert!(valid.warning(71 * DAY).unwrap().contains("node's certificate expires at 1970-04-11"));
        assert!(valid.refusal(101 * DAY).unwrap().contains("expired at 1970-04-11"));
        assert!(valid.refusal(0).unwrap().contains("correct the clock"));
        let old_authority = Validity { authority_end_ms: 50 * DAY, ..valid };
        assert!(old_authority.warning(60 * DAY).unwrap().contains("CA certificate expired"));
        assert_eq!(old_authority.refusal(60 * DAY), None);
    }
}
