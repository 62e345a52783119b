//! The device flow (RFC 8628): the user agrees in any browser, while this process asks whether they have.

use super::oauth::{Failure, OAuth, SECRET_METHODS, Tokens, new_pkce};
use super::{Result, printable};
use crate::discovery::discover::ConnectError;
use moso_credentials::openid::Configuration;
use moso_proto::v1::LoginProvider;
use serde::Deserialize;
use serde_json::Value;
use std::time::{Duration, Instant};

const GRANT_TYPE: &str = "urn:ietf:params:oauth:grant-type:device_code";
/// The scope for which providers give a refresh token.
const OFFLINE: &str = "offline_access";
/// Time between two questions unless the provider names one, and what each `slow_down` adds, s.
const INTERVAL_S: u64 = 5;
/// Maximum time between two questions while the provider does not answer.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How long a code is valid if the provider does not say so, and at most, s.
const EXPIRY_S: u64 = 900;
const EXPIRY_MAX_S: u64 = 24 * 3_600;

/// A provider at which a cluster's users log in.
#[derive(Clone, Debug)]
pub struct Provider {
    pub(super) offer: LoginProvider,
}

/// A login that waits for the user.
pub struct DeviceLogin {
    provider: Provider,
    oauth: OAuth,
    codes: Codes,
    /// The scopes that were requested.
    scope: String,
    /// Of PKCE (RFC 7636); empty without it.
    verifier: String,
    started: Instant,
}

#[derive(Deserialize)]
struct Codes {
    device_code: String,
    user_code: String,
    verification_uri: Option<String>,
    /// The name in a draft of the standard, which some providers have kept.
    verification_url: Option<String>,
    verification_uri_complete: Option<String>,
    #[serde(default)]
    expires_in: Value,
    #[serde(default)]
    interval: Value,
}

/// The tokens that a provider has given.
pub struct Granted(pub(super) Box<Grant>);

pub(super) struct Grant {
    pub offer: LoginProvider,
    pub oauth: OAuth,
    pub tokens: Tokens,
}

impl Provider {
    /// The provider's address, as its tokens name it.
    pub fn issuer(&self) -> String {
        printable(&self.offer.issuer)
    }

    /// Begins a login. `scope`: the scopes to request, separated by spaces, instead of the usual ones.
    ///
    /// # Errors
    /// If the provider cannot be reached, or does not allow the cluster's client the device flow.
    pub async fn start(self, scope: Option<&str>) -> Result<DeviceLogin> {
        let failed = |why: Failure| ConnectError::Login(format!("cannot log in at {}: {why}", self.issuer()));
        let (mut oauth, document) = OAuth::discover(&self.offer).await.map_err(failed)?;
        // Dex offers both ways, but knows only this one in the device flow.
        oauth.secret_in_form = document.lists(SECRET_METHODS, "client_secret_post") == Some(true);
        let none = |_| {
            Failure::Unavailable(
                "the provider does not support the device flow: get a token another way and use --token-file".into(),
            )
        };
        let endpoint = document.text("device_authorization_endpoint").map_err(none).map_err(failed)?;
        let scopes = match scope.or(Some(&*self.offer.scope).filter(|scope| !scope.is_empty())) {
            Some(scope) => vec![scope.to_owned()],
            None => scopes(&self.offer, &document),
        };
        let offers_pkce = document.lists("code_challenge_methods_supported", "S256") == Some(true);
        let (mut pkce, mut tried) = (offers_pkce, 0);
        loop {
            let (verifier, challenge) = if pkce { new_pkce() } else { Default::default() };
            let fields =
                [("scope", &*scopes[tried]), ("code_challenge", &challenge), ("code_challenge_method", "S256")];
            match oauth.post::<Codes>(endpoint, &fields[..if pkce { 3 } else { 1 }]).await {
                Ok(codes) => {
                    oauth.url(codes.address()).map_err(failed)?;
                    if tried > 0 {
                        tracing::warn!(
                            "the provider rejected the scopes {:?}: using {:?} instead",
                            scopes[0],
                            scopes[tried]
                        );
                    }
                    let (scope, started) = (scopes[tried].clone(), Instant::now());
                    return Ok(DeviceLogin { provider: self, oauth, codes, scope, verifier, started });
                }
                Err(why) if why.is("invalid_scope") && tried + 1 < scopes.len() => tried += 1,
                // What a provider announces need not hold for this flow or this client.
                Err(why) if why.is("invalid_request") && pkce == offers_pkce => pkce = !pkce,
                Err(why) => return Err(failed(why)),
            }
        }
    }
}

/// The lists of scopes to try, the best first. Providers may offer a scope, and yet refuse it to a client.
fn scopes(offer: &LoginProvider, document: &Configuration) -> Vec<String> {
    let is_offered = |scope: &&str| document.lists("scopes_supported", scope) == Some(true);
    let is_likely = |scope: &&str| document.lists("scopes_supported", scope) != Some(false);
    // Claims such as `wlcg.groups`, `groups` and `email` come only with the scope of the same name.
    let user = [Some("openid"), Some("profile").filter(is_likely), Some(&*offer.user_claim).filter(is_offered)];
    let (groups, offline) = (Some(&*offer.groups_claim).filter(is_offered), Some(OFFLINE).filter(is_likely));
    let mut lists = Vec::new();
    for more in [[groups, offline], [groups, None], [None, offline], [None, None]] {
        let list = user.into_iter().chain(more).flatten().collect::<Vec<_>>().join(" ");
        if !lists.contains(&list) {
            lists.push(list);
        }
    }
    lists
}

impl Codes {
    fn address(&self) -> &str {
        let all = [&self.verification_uri_complete, &self.verification_uri, &self.verification_url];
        all.into_iter().flatten().find(|address| !address.is_empty()).map_or("", String::as_str)
    }
}

/// A number of seconds, which some providers send as text.
fn seconds(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok()).filter(|seconds| *seconds > 0).map(|s| s.min(EXPIRY_MAX_S))
}

impl DeviceLogin {
    /// The page that the user must open.
    pub fn address(&self) -> String {
        self.oauth.url(self.codes.address()).map(String::from).unwrap_or_default()
    }

    /// The code that the user must enter or compare there.
    pub fn user_code(&self) -> String {
        printable(&self.codes.user_code)
    }

    /// For how long the code is valid.
    pub fn lifetime(&self) -> Duration {
        Duration::from_secs(seconds(&self.codes.expires_in).unwrap_or(EXPIRY_S))
    }

    /// Waits until the user has agreed.
    ///
    /// # Errors
    /// If the user or the provider denies the login, or the code expires.
    pub async fn finish(self) -> Result<Granted> {
        let failed = |why: String| ConnectError::Login(format!("cannot log in at {}: {why}", self.provider.issuer()));
        let mut interval = Duration::from_secs(seconds(&self.codes.interval).unwrap_or(INTERVAL_S));
        let fields =
            [("grant_type", GRANT_TYPE), ("device_code", &self.codes.device_code), ("code_verifier", &self.verifier)];
        let (mut wait, mut trouble) = (interval, String::new());
        while self.started.elapsed() < self.lifetime() {
            tokio::time::sleep(wait.min(self.lifetime().saturating_sub(self.started.elapsed()))).await;
            let why = match self.oauth.request_tokens(&fields).await {
                Ok(tokens) => {
                    return Ok(Granted(Box::new(Grant { offer: self.provider.offer, oauth: self.oauth, tokens })));
                }
                Err(why) => why,
            };
            match why {
                Failure::Unavailable(_) => {
                    (wait, trouble) = ((wait * 2).min(INTERVAL_MAX).max(interval), format!(" (last error: {why})"));
                    continue;
                }
                why if why.is("authorization_pending") => {}
                why if why.is("slow_down") => interval += Duration::from_secs(INTERVAL_S),
                why if why.is("expired_token") => break,
                why if why.is("access_denied") => return Err(failed(format!("the request was denied: {why}"))),
                // Keycloak says only now that this user may not have the scope.
                why if why.is("not_allowed") && self.scope.contains(OFFLINE) => {
                    let rest: Vec<_> = self.scope.split(' ').filter(|scope| *scope != OFFLINE).collect();
                    return Err(failed(format!("the request failed: {why}; try --scope {:?}", rest.join(" "))));
                }
                why => return Err(failed(format!("the request failed: {why}"))),
            }
            (wait, trouble) = (interval, String::new());
        }
        Err(failed(format!("the login was not confirmed before its code expired{trouble}: log in again")))
    }
}
