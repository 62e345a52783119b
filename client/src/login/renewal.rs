//! Renews a context's token by its refresh token (RFC 6749, section 6).
//!
//! Providers may accept a refresh token only once, and end the login if it comes again. So a process takes the
//! context's lock, reads whether another has renewed meanwhile, and writes the new tokens before it lets go.

use super::refresh::{AT_START, Reason, Stored, WHILE_RUNNING};
use super::{Context, Result, files, now_s};
use crate::discovery::discover::ConnectError;
use crate::error::Error;
use crate::net::tls::Bearer;
use moso_proto::Code;
use std::sync::Arc;
use std::time::Duration;

/// How often a running program looks at the clock, which jumps when a laptop wakes up, and how often at the file, s.
const TICK: Duration = Duration::from_secs(1);
const READ_EVERY_S: u64 = 30;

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
                    (stored, read_s) = (renewal.context.stored_login().ok().flatten(), now_s());
                }
            }
        });
        renewal
    }

    /// Renews a token that a node has refused, or takes the one that another process has got.
    ///
    /// # Errors
    /// [`Error::Refused`] if the login has ended, [`Error::Unavailable`] if the provider may answer later.
    pub async fn after_refusal(self: &Arc<Self>) -> crate::Result<()> {
        let name = self.context.name();
        let refused = |message| Error::Refused { code: Code::Unauthenticated, message };
        self.renew(Reason::Refusal).await.map_err(|error| refused(format!("cannot renew the token: {error}")))?;
        match self.context.stored_login().ok().flatten() {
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
    let due = || context.stored_login().map(|stored| stored.filter(|stored| stored.is_due(reason, now_s())));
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
