//! A login's refresh token, and when and how it is exchanged for a new token.

use super::oauth::{Failure, OAuth, TokenKind};
use super::{Claims, now_s};
use serde::{Deserialize, Serialize};

/// Part of a token's life after which a program renews it when it starts, and while it runs, %. The first is smaller,
/// so that no short command ends in the middle of a renewal and loses the new refresh token.
pub(super) const AT_START: u64 = 50;
pub(super) const WHILE_RUNNING: u64 = 75;
/// Pause after a failed renewal of a valid token, s, so that not every command waits for a provider that is down.
const PAUSE_S: u64 = 30;
/// Pause between two renewals of a token that is of no use, s.
const PAUSE_MIN_S: u64 = 3;
/// Age below which a token that the nodes refuse is not renewed, s: a new one would fare no better.
const NEW_S: u64 = 10;

/// The file `renewal.json`. Its times are Unix s by this machine's clock, so it does not matter whether that is right.
#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    oauth: OAuth,
    kind: TokenKind,
    /// `None`: the provider has ended the login.
    pub refresh_token: Option<String>,
    obtained_s: u64,
    lifetime_s: u64,
    /// When the last renewal failed, and why.
    pub failed: Option<(u64, String)>,
}

impl Stored {
    pub fn new(oauth: OAuth, kind: TokenKind, refresh_token: String, claims: &Claims) -> Self {
        let (obtained_s, refresh_token) = (now_s(), Some(refresh_token));
        let lifetime_s = claims.lifetime_s(obtained_s).unwrap_or_default();
        Stored { oauth, kind, refresh_token, obtained_s, lifetime_s, failed: None }
    }

    pub fn goes_on(&self) -> bool {
        self.refresh_token.is_some()
    }

    /// Asks the provider to end the login (RFC 7009), if it can.
    pub async fn revoke(&self) -> Result<(), Failure> {
        let (Some(endpoint), Some(token)) = (&self.oauth.revocation_endpoint, &self.refresh_token) else {
            return Ok(());
        };
        let fields = [("token", token.as_str()), ("token_type_hint", "refresh_token")];
        self.oauth.post::<serde_json::Value>(endpoint, &fields).await.map(drop)
    }

    /// Whether this part of the token's life has passed. The clock may have been set back, or be another machine's.
    fn is_past(&self, percent: u64, now_s: u64) -> bool {
        now_s.abs_diff(self.obtained_s) >= (self.lifetime_s.saturating_mul(percent) / 100).max(1)
    }

    pub fn is_due(&self, reason: Reason, now_s: u64) -> bool {
        let pause_s =
            if self.is_useless(reason, now_s) { PAUSE_MIN_S } else { PAUSE_S.min(self.lifetime_s / 8).max(1) };
        let is_paused = self.failed.as_ref().is_some_and(|(at_s, _)| now_s.abs_diff(*at_s) < pause_s);
        let is_old = match reason {
            Reason::Age(percent) => self.is_past(percent, now_s),
            Reason::Refusal => now_s.abs_diff(self.obtained_s) >= NEW_S || self.is_past(AT_START, now_s),
        };
        self.goes_on() && is_old && !is_paused
    }

    pub fn is_useless(&self, reason: Reason, now_s: u64) -> bool {
        matches!(reason, Reason::Refusal) || self.is_past(100, now_s)
    }

    /// Asks the provider, and notes the outcome. Returns the new token.
    pub async fn refresh(&mut self) -> Option<String> {
        let (why, has_ended) = match self.oauth.refresh(self.refresh_token.as_deref()?).await {
            Ok(tokens) => {
                let token = tokens.get(self.kind).map(str::to_owned);
                self.refresh_token = tokens.refresh_token;
                if let Some(lifetime_s) = token.as_deref().and_then(|token| Claims::of(token)?.lifetime_s(now_s())) {
                    (self.obtained_s, self.lifetime_s, self.failed) = (now_s(), lifetime_s, None);
                    return token;
                }
                // It need not give another ID token (OpenID Connect Core, 12.2).
                ("the provider did not return a new token of the type that the cluster accepts".to_owned(), true)
            }
            Err(why) => (why.to_string(), why.ends_login()),
        };
        self.failed = Some((now_s(), why));
        self.refresh_token.take_if(|_| has_ended);
        None
    }
}

#[derive(Clone, Copy)]
pub(super) enum Reason {
    /// This part of the token's life has passed, %.
    Age(u64),
    /// A node has refused the token.
    Refusal,
}
