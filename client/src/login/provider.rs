//! Requests to an OpenID Connect provider.

use super::printable;
use crate::discovery::discover::is_loopback;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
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
use std::time::Duration;

/// Time limit for a request. It is generous, because the answer that is lost may hold the only valid refresh token.
pub const REQUEST_TIME: Duration = Duration::from_secs(20);
const CONNECT_TIME: Duration = Duration::from_secs(5);
/// Maximum size of a reply, bytes: many times that of three large tokens.
const REPLY_BYTES_MAX: usize = 1 << 20;

/// A provider at which a cluster's users log in.
#[derive(Clone, Debug)]
pub struct Provider {
    pub(super) offer: LoginProvider,
}

/// The fields that matter of a provider's discovery document.
#[derive(Deserialize)]
pub(super) struct Document {
    issuer: String,
    token_endpoint: String,
    revocation_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
    pub device_authorization_endpoint: Option<String>,
    pub scopes_supported: Option<Vec<String>>,
    pub code_challenge_methods_supported: Option<Vec<String>>,
}

/// The client at a provider: all that is needed to get tokens.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct OAuth {
    issuer: String,
    pub token_endpoint: String,
    pub revocation_endpoint: Option<String>,
    client_id: String,
    client_secret: String,
    secret_in_form: bool,
    audience: String,
    /// Certificates (DER, in Base64) that verify the provider, besides those of the system.
    authorities: Vec<String>,
}

/// A reply of the token endpoint.
#[derive(Deserialize)]
pub(super) struct Tokens {
    access_token: Option<String>,
    id_token: Option<String>,
    pub refresh_token: Option<String>,
}

/// Which of the two tokens the nodes accept depends on their `token_issuers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum TokenKind {
    Access,
    Id,
}

impl Tokens {
    pub fn get(&self, kind: TokenKind) -> Option<&str> {
        match kind {
            TokenKind::Access => self.access_token.as_deref(),
            TokenKind::Id => self.id_token.as_deref(),
        }
    }
}

#[derive(Debug)]
pub(super) enum Failure {
    /// An error of OAuth (RFC 6749, 5.2).
    Refused { error: String, description: String },
    /// The provider cannot be reached, is overloaded, or answers with something else. That may pass.
    Unavailable(String),
}

impl Failure {
    pub fn is(&self, word: &str) -> bool {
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

impl Provider {
    pub(super) fn new(offer: LoginProvider) -> Self {
        Provider { offer }
    }

    /// The provider's address, as its tokens name it.
    pub fn issuer(&self) -> String {
        printable(&self.offer.issuer)
    }

    /// Reads the provider's discovery document.
    pub(super) async fn discover(&self) -> Result<(OAuth, Document), Failure> {
        let LoginProvider { issuer, client_id, client_secret, audience, authorities, .. } = self.offer.clone();
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let authorities = authorities.iter().map(|der| BASE64_STANDARD.encode(der)).collect();
        let (token_endpoint, revocation_endpoint, secret_in_form) = (String::new(), None, false);
        let mut oauth = OAuth {
            issuer,
            token_endpoint,
            revocation_endpoint,
            client_id,
            client_secret,
            secret_in_form,
            audience,
            authorities,
        };
        let document: Document = parse(send(oauth.request(Method::GET, &url)?).await?)?;
        if document.issuer != oauth.issuer {
            return Err(Failure::Unavailable(format!("{url} reports a different issuer: {}", document.issuer)));
        }
        // Dex offers both ways, but knows only this one in the device flow.
        let mut ways = document.token_endpoint_auth_methods_supported.iter().flatten();
        oauth.secret_in_form = ways.any(|way| way == "client_secret_post");
        oauth.token_endpoint.clone_from(&document.token_endpoint);
        oauth.revocation_endpoint.clone_from(&document.revocation_endpoint);
        Ok((oauth, document))
    }
}

impl OAuth {
    /// Sends a form as the client.
    pub async fn post<T: DeserializeOwned>(&self, url: &str, fields: &[(&str, &str)]) -> Result<T, Failure> {
        let reply = match self.post_as(url, fields, self.secret_in_form).await {
            // Providers list the ways that they know, but may allow each client only one.
            Err(failure) if failure.is("invalid_client") && !self.client_secret.is_empty() => {
                self.post_as(url, fields, !self.secret_in_form).await
            }
            reply => reply,
        };
        parse(reply?)
    }

    async fn post_as(&self, url: &str, fields: &[(&str, &str)], secret_in_form: bool) -> Result<Value, Failure> {
        let mut request = self.request(Method::POST, url)?;
        let mut fields = [fields, &[("client_id", &self.client_id), ("audience", &self.audience)]].concat();
        if secret_in_form {
            fields.push(("client_secret", &self.client_secret));
        } else if !self.client_secret.is_empty() {
            // RFC 6749, 2.3.1.
            let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
            request = request.basic_auth(encoded(&self.client_id), Some(encoded(&self.client_secret)));
            // Okta refuses a client that names itself twice. Only the device flow's first request must have the name.
            let is_first = !fields.iter().any(|(name, _)| matches!(*name, "grant_type" | "token"));
            fields.retain(|(name, _)| *name != "client_id" || is_first);
        }
        fields.retain(|(_, value)| !value.is_empty());
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        send(request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form)).await
    }

    /// Parses an address of the provider. Plain text is only for a provider on this machine.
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
            roots.extend(moso_tls::system_certificates());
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

/// The reply's JSON; null if it has none.
async fn send(request: RequestBuilder) -> Result<Value, Failure> {
    let (mut reply, mut body) = (request.send().await.map_err(unavailable)?, Vec::new());
    let (status, url) = (reply.status(), reply.url().clone());
    while let Some(chunk) = reply.chunk().await.map_err(unavailable)? {
        body.extend_from_slice(&chunk);
        if body.len() > REPLY_BYTES_MAX {
            return Err(Failure::Unavailable(format!("{url}: the reply has more than {REPLY_BYTES_MAX} bytes")));
        }
    }
    let json: Value = serde_json::from_slice(&body).unwrap_or_default();
    let description = json["error_description"].as_str().unwrap_or_default().to_owned();
    let is_busy = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
    // Some providers send errors with the status 200.
    match json["error"].as_str() {
        Some(error) if !is_busy || error == "slow_down" => Err(Failure::Refused { error: error.into(), description }),
        _ if status.is_success() => Ok(json),
        _ => Err(Failure::Unavailable(format!("{url}: {status} {description}").trim_end().to_owned())),
    }
}

fn parse<T: DeserializeOwned>(reply: Value) -> Result<T, Failure> {
    serde_json::from_value(reply).map_err(|error| Failure::Unavailable(format!("unexpected reply: {error}")))
}
