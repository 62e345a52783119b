//! Reads what a token says about itself.

use super::printable;
use serde_json::{Map, Value};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The claims of a JSON Web Token. They are not verified, so they are only good for showing and planning.
#[derive(Clone, Debug)]
pub struct Claims(Map<String, Value>);

impl Claims {
    /// `None` if the text is not such a token.
    pub fn of(token: &str) -> Option<Claims> {
        moso_credentials::token::unverified_claims(token).map(Claims)
    }

    /// When the token expires.
    pub fn expires(&self) -> Option<SystemTime> {
        UNIX_EPOCH.checked_add(Duration::from_secs(self.seconds("exp")?))
    }

    /// For how long a new token is valid, s. It is measured by the issuer's clock if possible, as ours may be wrong.
    pub(super) fn lifetime_s(&self, now_s: u64) -> Option<u64> {
        Some(self.seconds("exp")?.saturating_sub(self.seconds("iat").unwrap_or(now_s)))
    }

    pub(crate) fn user(&self) -> Option<String> {
        self.text("preferred_username").or_else(|| self.text("sub"))
    }

    pub(super) fn text(&self, claim: &str) -> Option<String> {
        moso_proto::grant::claim(&self.0, claim)?.as_str().map(printable)
    }

    pub(super) fn has(&self, claim: &str) -> bool {
        moso_proto::grant::claim(&self.0, claim).is_some()
    }

    fn seconds(&self, claim: &str) -> Option<u64> {
        Duration::try_from_secs_f64(self.0.get(claim)?.as_f64()?).ok().map(|time| time.as_secs())
    }
}
