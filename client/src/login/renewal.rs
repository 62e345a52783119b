//! Renews a context's token by its refresh token (RFC 6749, section 6).
//!
//! Providers may accept a refresh token only once, and end the login if it comes again. So a process takes the
//! context's lock, reads whether another has renewed meanwhile, and writes the new tokens before it lets go.

use super::provider::{Failure, OAuth, TokenKind, Tokens};
use super::{Claims, Context, Result, files, now_s};
use crate::discover::ConnectError;
use crate::error::Error;
use crate::net::tls::Bearer;
use moso_proto::Code;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Part of a token's life after which a program renews it when it starts, and while it runs, %. The first is smaller,
/// so that no short command ends in the middle of a renewal and loses the new refresh token.
const AT_START: u64 = 50;
const WHILE_RUNNING: u64 = 75;
/// The errors for a refresh token that has ended: that of the standard, INDIGO IAM's, and Dex's.
const ENDED: [&str; 3] = ["invalid_grant", "invalid_token", "invalid_request"];
/// Pause after a failed renewal of a valid token, s, so that not every command waits for a provider that is down.
const PAUSE_S: u64 = 30;
/// Pause between two renewals of a token that is of no use, s.
const PAUSE_MIN_S: u64 = 3;
/// Age below which a token that the nodes refuse is not renewed, s: a new one would fare no better.
const NEW_S: u64 = 10;
/// How often a running program looks at the clock, which jumps when a laptop wakes up, and how often at the file, s.
const TICK: Duration = Duration::from_secs(1);
const READ_EVERY_S: u64 = 30;

/// The file `renewal.json`. Its times are Unix s by this machine's clock, so it does not matter whether that is right.
#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    oauth: OAuth,
    kind: TokenKind,
    /// `None`: the provider has ended the login.
    refresh_token: Option<String>,
    obtained_s: u64,
    lifetime_s: u64,
    /// When the last renewal failed, and why.
    failed: Option<(u64, String)>,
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
    pub async fn revoke(&self) -> std::result::Result<(), Failure> {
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

    fn is_due(&self, reason: Reason, now_s: u64) -> bool {
        let pause_s =
            if self.is_useless(reason, now_s) { PAUSE_MIN_S } else { PAUSE_S.min(self.lifetime_s / 8).max(1) };
        let is_paused = self.failed.as_ref().is_some_and(|(at_s, _)| now_s.abs_diff(*at_s) < pause_s);
        let is_old = match reason {
            Reason::Age(percent) => self.is_past(percent, now_s),
            Reason::Refusal => now_s.abs_diff(self.obtained_s) >= NEW_S || self.is_past(AT_START, now_s),
        };
        self.goes_on() && is_old && !is_paused
    }

    fn is_useless(&self, reason: Reason, now_s: u64) -> bool {
        matches!(reason, Reason::Refusal) || self.is_past(100, now_s)
    }

    /// Asks the provider, and notes the outcome. Returns the new token.
    async fn refresh(&mut self) -> Option<String> {
        let fields = [("grant_type", "refresh_token"), ("refresh_token", self.refresh_token.as_deref()?)];
        let (why, has_ended) = match self.oauth.post::<Tokens>(&self.oauth.token_endpoint, &fields).await {
            Ok(tokens) => {
                let token = tokens.get(self.kind).map(str::to_owned);
                self.refresh_token = tokens.refresh_token.filter(|new| !new.is_empty()).or(self.refresh_token.take());
                if let Some(lifetime_s) = token.as_deref().and_then(|token| Claims::of(token)?.lifetime_s(now_s())) {
                    (self.obtained_s, self.lifetime_s, self.failed) = (now_s(), lifetime_s, None);
                    return token;
                }
                // It need not give another ID token (OpenID Connect Core, 12.2).
                ("the provider did not return a new token of the type that the cluster accepts".to_owned(), true)
            }
            // Some providers quote the token.
            Err(why) => (why.to_string().replace(fields[1].1, "…"), ENDED.iter().any(|word| why.is(word))),
        };
        self.failed = Some((now_s(), why));
        self.refresh_token.take_if(|_| has_ended);
        None
    }
}

#[derive(Clone, Copy)]
enum Reason {
    /// This part of the token's life has passed, %.
    Age(u64),
    /// A node has refused the token.
    Refusal,
}

/// Keeps the token of one client valid.
pub(crate) struct Renewal {
    context: Context,
    bearer: Bearer,
}

impl Renewal {
    /// Renews the token if that is due, and goes on doing so until the result is dropped.
    pub async fn start(context: Context, bearer: Bearer) -> Arc<Renewal> {
        let renewal = Arc::new(Renewal { context, bearer });
        renewal.renew_by_age(AT_START).await;
        let weak = Arc::downgrade(&renewal);
        tokio::spawn(async move {
            let (mut stored, mut read_s) = (None::<Stored>, 0);
            loop {
                tokio::time::sleep(TICK).await;
                let Some(renewal) = weak.upgrade() else { return };
                let is_due = stored.as_ref().is_some_and(|stored| stored.is_due(Reason::Age(WHILE_RUNNING), now_s()));
                if is_due {
                    renewal.renew_by_age(WHILE_RUNNING).await;
                }
                if is_due || now_s().abs_diff(read_s) >= READ_EVERY_S {
                    (stored, read_s) = (Renewal::stored(&renewal.context).ok().flatten(), now_s());
                }
            }
        });
        renewal
    }

    /// `None`: the context has no refresh token.
    pub(super) fn stored(context: &Context) -> Result<Option<Stored>> {
        files::read_json(&context.renewal_file())
    }

    /// Renews a token that a node has refused, or takes the one that another process has got.
    ///
    /// # Errors
    /// [`Error::Refused`] if the login has ended, [`Error::Unavailable`] if the provider may answer later.
    pub async fn after_refusal(self: &Arc<Self>) -> crate::Result<()> {
        let name = self.context.name();
        let refused = |message| Error::Refused { code: Code::Unauthenticated, message };
        self.renew(Reason::Refusal).await.map_err(|error| refused(format!("cannot renew the token: {error}")))?;
        match Renewal::stored(&self.context).ok().flatten() {
            Some(Stored { failed: Some((_, why)), refresh_token: None, .. }) => {
                Err(refused(format!("the login for context {name} is no longer valid: {why}")))
            }
            Some(Stored { failed: Some((_, why)), .. }) => Err(Error::Unavailable {
                code: Code::Unavailable,
                message: format!(
                    "the token of context {name} cannot be renewed: {why}; if this persists, run `moso login`"
                ),
                retry_after: Some(TICK),
            }),
            _ => Ok(()),
        }
    }

    /// Whether the old token still works is for the nodes to say.
    async fn renew_by_age(self: &Arc<Self>, percent: u64) {
        if let Err(error) = self.renew(Reason::Age(percent)).await {
            tracing::warn!("cannot renew the token of context {}: {error}", self.context.name());
        }
    }

    async fn renew(self: &Arc<Self>, reason: Reason) -> Result<()> {
        // A task of its own: a caller that gives up must not cancel a request that has used up the refresh token.
        let this = self.clone();
        let renewed = tokio::spawn(async move { renew(&this.context, reason).await }).await;
        self.bearer.reload();
        renewed.map_err(|error| ConnectError::Login(error.to_string()))?
    }
}

async fn renew(context: &Context, reason: Reason) -> Result<()> {
    let due = || Renewal::stored(context).map(|stored| stored.filter(|stored| stored.is_due(reason, now_s())));
    let lock = match due()? {
        None => None,
        Some(stored) if stored.is_useless(reason, now_s()) => Some(context.lock().await?),
        Some(_) => context.try_lock()?,
    };
    let Some(_lock) = lock else { return Ok(()) };
    let Some(mut stored) = due()? else { return Ok(()) };
    // With a full or read-only disk, the new refresh token would be lost. Better not to use the old one.
    files::write_json(&context.renewal_file(), &stored)?;
    let token = stored.refresh().await;
    // Others read these without the lock, and must not take the old token for new. The refresh token is kept anyway.
    let written = token.map_or(Ok(()), |token| files::write(&context.token_file(), &token));
    files::write_json(&context.renewal_file(), &stored).and(written)?;
    match (stored.failed, reason) {
        (Some((_, why)), Reason::Age(_)) => Err(ConnectError::Login(why)),
        _ => Ok(()),
    }
}
