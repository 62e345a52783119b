//! Requests to an OpenID Connect provider, for `moso login` and the web UI.

use super::printable;
use crate::discovery::discover::is_loopback;
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use moso_credentials::openid::Configuration;
use moso_proto::v1::LoginProvider;
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::redirect::Policy;
use reqwest::{Method, RequestBuilder, StatusCode, Url};
use rustls::pki_types::CertificateDer;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::error::Error;
use std::fmt;
use std::sync::LazyLock;
use std::time::Duration;

/// Time limit for a request. It is generous, because the answer that is lost may hold the only valid refresh token.
pub(super) const REQUEST_TIME: Duration = Duration::from_secs(20);
const CONNECT_TIME: Duration = Duration::from_secs(5);
/// Maximum size of a reply, bytes: many times that of three large tokens.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// The errors for a refresh token that has ended: that of the standard, INDIGO IAM's, and Dex's.
const ENDED: [&str; 3] = ["invalid_grant", "invalid_token", "invalid_request"];
/// The list of the ways in which a provider accepts a client's secret.
pub(super) const SECRET_METHODS: &str = "token_endpoint_auth_methods_supported";

/// They are read once, because any visitor of the web UI can cause a request.
static SYSTEM_ROOTS: LazyLock<Vec<CertificateDer<'static>>> = LazyLock::new(moso_tls::system_certificates);

/// The client at a provider: all that is needed to get tokens.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct OAuth {
    issuer: String,
    pub(super) token_endpoint: String,
    pub(super) revocation_endpoint: Option<String>,
    client_id: String,
    client_secret: String,
    pub(super) secret_in_form: bool,
    audience: String,
    /// Certificates (DER, in Base64) that verify the provider, besides those of the system.
    authorities: Vec<String>,
}

/// A reply of the token endpoint.
#[derive(Deserialize)]
pub struct Tokens {
    access_token: Option<String>,
    id_token: Option<String>,
    /// Missing if the login cannot be renewed.
    pub refresh_token: Option<String>,
}

/// Which of the two tokens the nodes accept depends on their `token_issuers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TokenKind {
    /// The access token.
    Access,
    /// The ID token.
    Id,
}

impl Tokens {
    /// The token of this kind, if the provider gave one.
    pub fn get(&self, kind: TokenKind) -> Option<&str> {
        match kind {
            TokenKind::Access => self.access_token.as_deref(),
            TokenKind::Id => self.id_token.as_deref(),
        }
    }
}

/// Why a request has failed.
#[derive(Debug)]
pub enum Failure {
    /// An error of OAuth (RFC 6749, 5.2).
    Refused {
        /// Its code.
        error: String,
        /// The provider's explanation, or empty.
        description: String,
    },
    /// The provider cannot be reached, is overloaded, or answers with something else. That may pass.
    Unavailable(String),
}

impl Failure {
    /// Whether this answer to a refresh means that the provider has ended the login.
    pub fn ends_login(&self) -> bool {
        ENDED.iter().any(|word| self.is(word))
    }

    pub(super) fn is(&self, word: &str) -> bool {
        matches!(self, Failure::Refused { error, .. } if error == word)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&printable(&match self {
            Failure::Refused { error, description } if description.is_empty() => error.clone(),
            Failure::Refused { error, description } => format!("{description} ({error})"),
            Failure::Unavailable(why) => why.clone(),
        }))
    }
}

impl Error for Failure {}

/// A new verifier for PKCE (RFC 7636), and its challenge of the method `S256`.
pub fn new_pkce() -> (String, String) {
    let verifier = BASE64_URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
    let challenge =
        BASE64_URL_SAFE_NO_PAD.encode(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, verifier.as_bytes()));
    (verifier, challenge)
}

impl OAuth {
    /// Reads the provider's discovery document.
    ///
    /// # Errors
    /// If the provider cannot be reached, or the document is invalid or another issuer's.
    pub async fn discover(offer: &LoginProvider) -> Result<(OAuth, Configuration), Failure> {
        let LoginProvider { issuer, client_id, client_secret, audience, authorities, .. } = offer.clone();
        let authorities = authorities.iter().map(|der| BASE64_STANDARD.encode(der)).collect();
        let mut oauth = OAuth { issuer, client_id, client_secret, audience, authorities, ..OAuth::default() };
        let url = Configuration::url(&oauth.issuer);
        let (status, body) = send(oauth.request(Method::GET, &url)?).await?;
        if !status.is_success() {
            return Err(Failure::Unavailable(format!("{url}: {status}")));
        }
        let document = Configuration::parse(&body, &oauth.issuer).map_err(Failure::Unavailable)?;
        let offers = |method| document.lists(SECRET_METHODS, method) == Some(true);
        oauth.secret_in_form = offers("client_secret_post") && !offers("client_secret_basic");
        oauth.token_endpoint = document.text("token_endpoint").map_err(Failure::Unavailable)?.to_owned();
        oauth.revocation_endpoint = document.text("revocation_endpoint").ok().map(str::to_owned);
        Ok((oauth, document))
    }

    /// Asks for tokens. `grant`: the field `grant_type`, and those that belong to it.
    ///
    /// # Errors
    /// If the provider refuses, or cannot be reached.
    pub async fn request_tokens(&self, grant: &[(&str, &str)]) -> Result<Tokens, Failure> {
        self.post(&self.token_endpoint, grant).await
    }

    /// Exchanges a refresh token for new tokens, which always include the refresh token to use next.
    ///
    /// # Errors
    /// If the provider refuses, or cannot be reached. See [`Failure::ends_login`].
    pub async fn refresh(&self, token: &str) -> Result<Tokens, Failure> {
        let mut reply = self.request_tokens(&[("grant_type", "refresh_token"), ("refresh_token", token)]).await;
        match &mut reply {
            Ok(Tokens { refresh_token: next, .. }) if next.as_deref().is_none_or(str::is_empty) => {
                *next = Some(token.to_owned());
            }
            Ok(_) => {}
            // Some providers quote the token.
            Err(Failure::Refused { description: why, .. } | Failure::Unavailable(why)) => {
                *why = why.replace(token, "…")
            }
        }
        reply
    }

    /// Sends a form as the client.
    pub(super) async fn post<T: DeserializeOwned>(&self, url: &str, fields: &[(&str, &str)]) -> Result<T, Failure> {
        let mut first = None;
        for basic in self.ways_to_authenticate() {
            let (status, body) = send(self.form(url, fields, basic)?).await?;
            match parse(url, status, &body) {
                Err(why) if why.is("invalid_client") || status == StatusCode::UNAUTHORIZED && !why.ends_login() => {
                    first.get_or_insert(why);
                }
                reply => return reply,
            }
        }
        Err(first.expect("there is at least one way"))
    }

    /// The name and password for the header, or `None` for the form; the most promising first. Providers list the ways
    /// that they know, but may allow each client only one.
    fn ways_to_authenticate(&self) -> Vec<Option<[String; 2]>> {
        if self.client_secret.is_empty() {
            return vec![None];
        }
        // Both are form-encoded (RFC 6749, 2.3.1), but some providers do not decode them.
        let plain = [self.client_id.clone(), self.client_secret.clone()];
        let encoded = plain.each_ref().map(|text| form_urlencoded::byte_serialize(text.as_bytes()).collect());
        let mut ways = vec![Some(encoded), Some(plain)];
        ways.dedup();
        ways.insert(if self.secret_in_form { 0 } else { ways.len() }, None);
        ways
    }

    fn form(&self, url: &str, fields: &[(&str, &str)], basic: Option<[String; 2]>) -> Result<RequestBuilder, Failure> {
        let mut request = self.request(Method::POST, url)?;
        let mut fields = [fields, &[("client_id", &self.client_id), ("audience", &self.audience)]].concat();
        if let Some([name, password]) = basic {
            request = request.basic_auth(name, Some(password));
            // Okta refuses a client that names itself twice. Only the device flow's first request must have the name.
            let is_first = !fields.iter().any(|(name, _)| matches!(*name, "grant_type" | "token"));
            fields.retain(|(name, _)| *name != "client_id" || is_first);
        } else {
            fields.push(("client_secret", &self.client_secret));
        }
        fields.retain(|(_, value)| !value.is_empty());
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        Ok(request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form))
    }

    /// Parses an address of the provider.
    ///
    /// # Errors
    /// Unless it is encrypted. Plain text is only for a provider on this machine.
    pub fn url(&self, text: &str) -> Result<Url, Failure> {
        let is_local = |url: &Url| url.scheme() == "http" && is_here(url);
        let url = Url::parse(text).ok().filter(|url| {
            url.scheme() == "https" || (is_local(url) && Url::parse(&self.issuer).is_ok_and(|issuer| is_here(&issuer)))
        });
        url.ok_or_else(|| Failure::Unavailable(format!("{text} is not a URL that begins with https://")))
    }

    fn request(&self, method: Method, url: &str) -> Result<RequestBuilder, Failure> {
        let (url, mut roots) = (self.url(url)?, Vec::new());
        if url.scheme() == "https" {
            let own = self.authorities.iter().filter_map(|der| BASE64_STANDARD.decode(der).ok());
            roots.extend(own.map(CertificateDer::from));
            roots.extend_from_slice(&SYSTEM_ROOTS);
        }
        let tls = moso_tls::trusting(roots).with_no_client_auth();
        // A redirect could take the refresh token anywhere.
        let client = reqwest::Client::builder().tls_backend_preconfigured(tls).redirect(Policy::none());
        let client = if is_here(&url) { client.no_proxy() } else { client };
        let client = client.user_agent("moso").connect_timeout(CONNECT_TIME).timeout(REQUEST_TIME).build();
        Ok(client.map_err(unavailable)?.request(method, url).header(ACCEPT, "application/json"))
    }
}

fn is_here(url: &Url) -> bool {
    is_loopback(&format!("{}:0", url.host_str().unwrap_or_default()))
}

fn unavailable(error: reqwest::Error) -> Failure {
    let causes = std::iter::successors(Some(&error as &dyn Error), |&error| error.source());
    Failure::Unavailable(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
}

async fn send(request: RequestBuilder) -> Result<(StatusCode, Vec<u8>), Failure> {
    let (mut reply, mut body) = (request.send().await.map_err(unavailable)?, Vec::new());
    while let Some(chunk) = reply.chunk().await.map_err(unavailable)? {
        body.extend_from_slice(&chunk);
        if body.len() > REPLY_BYTES_MAX {
            let url = reply.url();
            return Err(Failure::Unavailable(format!("{url}: the reply has more than {REPLY_BYTES_MAX} bytes")));
        }
    }
    Ok((reply.status(), body))
}

/// A body that is not JSON counts as null.
fn parse<T: DeserializeOwned>(url: &str, status: StatusCode, body: &[u8]) -> Result<T, Failure> {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let description = json["error_description"].as_str().unwrap_or_default().to_owned();
    let is_busy = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
    // Some providers send errors with the status 200.
    match json["error"].as_str() {
        Some(error) if !is_busy || error == "slow_down" => Err(Failure::Refused { error: error.into(), description }),
        _ if status.is_success() => {
            serde_json::from_value(json).map_err(|error| Failure::Unavailable(format!("unexpected reply: {error}")))
        }
        _ => Err(Failure::Unavailable(format!("{url}: {status} {description}").trim_end().to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_challenge_is_the_digest_of_a_fresh_verifier() {
        let (verifier, challenge) = new_pkce();
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, verifier.as_bytes());
        assert_eq!(BASE64_URL_SAFE_NO_PAD.decode(challenge).unwrap(), digest.as_ref());
        assert_ne!(verifier, new_pkce().0);
    }

    #[test]
    fn each_way_to_send_the_secret_is_tried_once() {
        let ways = |secret: &str, secret_in_form| {
            let oauth = OAuth { client_secret: secret.into(), secret_in_form, ..OAuth::default() };
            Vec::from_iter(oauth.ways_to_authenticate().into_iter().map(|way| way.map_or("form".into(), |[_, s]| s)))
        };
        assert_eq!(ways("", false), ["form"]);
        assert_eq!(ways("ab", false), ["ab", "form"]);
        assert_eq!(ways("a+b", true), ["form", "a%2Bb", "a+b"]);
    }

    #[test]
    fn a_remote_provider_cannot_name_an_unencrypted_address() {
        let accepts = |issuer: &str, url| OAuth { issuer: issuer.into(), ..OAuth::default() }.url(url).is_ok();
        assert!(accepts("https://idp.example", "https://other.example/token"));
        assert!(accepts("http://127.0.0.1:1", "http://127.0.0.1:1/token"));
        for url in ["http://idp.example/token", "http://127.0.0.1:1/token", "javascript:x"] {
            assert!(!accepts("https://idp.example", url), "{url}");
        }
    }
}
