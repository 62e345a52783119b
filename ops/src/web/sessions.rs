//! Keeps logins alive by refreshing their tokens (RFC 6749, section 6).
//!
//! Refresh tokens stay in this process, and the browser gets a random session id. Providers may accept a refresh token
//! only once, so concurrent requests must share one refresh, which a cookie could not arrange. After a restart, a login
//! lasts as long as the token in the browser's other cookie.

use super::oidc::Provider;
use moso_client::login::Claims;
use moso_client::login::oauth::{TokenKind, Tokens};
use rand::RngExt as _;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Mutex;

/// Maximum number of sessions, each of a few KiB. The least recently used one makes room for a new one.
const SESSIONS_MAX: usize = 10_000;
/// A session ends when it has not been used for this long.
const IDLE_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Pause after a refresh that failed without a refusal, so that not every page waits for a provider that is down.
const RETRY_PAUSE: Duration = Duration::from_secs(15);

struct Session {
    /// Which of the provider's tokens the nodes accepted.
    kind: TokenKind,
    token: String,
    /// `None`: the provider has ended the session.
    refresh_token: Option<String>,
    refresh_at: SystemTime,
}

struct Entry {
    session: Arc<Mutex<Session>>,
    used: Instant,
}

#[derive(Default)]
pub struct Sessions(Mutex<HashMap<String, Entry>>);

impl Sessions {
    /// Starts a session and returns its id, unless the token of this kind cannot be refreshed.
    pub async fn start(&self, tokens: &Tokens, kind: TokenKind) -> Option<String> {
        let (token, refresh_token) = (tokens.get(kind)?.to_owned(), Some(tokens.refresh_token.clone()?));
        let session = Session { kind, refresh_at: refresh_time(&token, SystemTime::now())?, token, refresh_token };
        let id = format!("{:032x}", rand::rng().random::<u128>());
        let mut sessions = self.0.lock().await;
        sessions.retain(|_, entry| entry.used.elapsed() < IDLE_MAX);
        if sessions.len() >= SESSIONS_MAX {
            let oldest = sessions.iter().min_by_key(|(_, entry)| entry.used)?.0.clone();
            sessions.remove(&oldest);
        }
        sessions.insert(id.clone(), Entry { session: Arc::new(Mutex::new(session)), used: Instant::now() });
        Some(id)
    }

    pub async fn end(&self, id: &str) {
        self.0.lock().await.remove(id);
    }

    /// The session's newest token, refreshed if that is due. Whether it is still valid is for the nodes to say.
    pub async fn token(&self, id: &str, provider: Arc<Provider>) -> Option<String> {
        let session = {
            let mut sessions = self.0.lock().await;
            let entry = sessions.get_mut(id).filter(|entry| entry.used.elapsed() < IDLE_MAX)?;
            entry.used = Instant::now();
            entry.session.clone()
        };
        // A task of its own: a browser that hangs up must not cancel a refresh whose token the provider has used up.
        let refreshed = tokio::spawn(async move {
            let mut session = session.lock().await;
            session.refresh_if_due(&provider).await;
            session.token.clone()
        });
        refreshed.await.ok()
    }
}

impl Session {
    async fn refresh_if_due(&mut self, provider: &Provider) {
        let Some(refresh_token) = self.refresh_token.as_ref().filter(|_| self.refresh_at <= SystemTime::now()) else {
            return;
        };
        match provider.refresh(refresh_token).await {
            Ok(tokens) => {
                // The reply need not contain an ID token (OpenID Connect Core, 12.2).
                let token = tokens.get(self.kind);
                let Some((token, at)) = token.and_then(|token| Some((token, refresh_time(token, SystemTime::now())?)))
                else {
                    self.refresh_token = None;
                    return;
                };
                (self.token, self.refresh_at) = (token.to_owned(), at);
                self.refresh_token = tokens.refresh_token;
            }
            Err(error) if error.ends_login() => self.refresh_token = None,
            Err(error) => {
                tracing::warn!("cannot refresh a login; will retry: {error}");
                self.refresh_at = SystemTime::now() + RETRY_PAUSE;
            }
        }
    }
}

/// When three quarters of a token's remaining life will have passed. The signature does not matter for that.
fn refresh_time(token: &str, now: SystemTime) -> Option<SystemTime> {
    let expires = Claims::of(token)?.expires()?;
    Some(now + expires.duration_since(now).unwrap_or_default() / 4 * 3)
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine as _;
    use base64::prelude::BASE64_URL_SAFE_NO_PAD;
    use std::time::UNIX_EPOCH;

    #[test]
    fn a_token_is_refreshed_before_it_expires() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let time = |claims: &str| refresh_time(&format!("x.{}.y", BASE64_URL_SAFE_NO_PAD.encode(claims)), at(1_000));
        assert_eq!(time(r#"{"exp": 1400}"#), Some(at(1_300)));
        assert_eq!(time(r#"{"exp": 900}"#), Some(at(1_000)));
        for claims in ["{}", "[", r#"{"exp": -1}"#, r#"{"exp": 1e99}"#] {
            assert_eq!(time(claims), None, "{claims}");
        }
    }
}
