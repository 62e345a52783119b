//! Login by an OpenID Connect provider: the authorization code flow with PKCE. The provider's token then goes to the
//! nodes, which verify it.

use super::filter::address;
use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use futures::future::BoxFuture;
use moso_client::is_loopback;
use moso_proto::v1::LoginProvider;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::{
    AccessToken, AsyncHttpClient, AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken,
    EndpointNotSet, EndpointSet, HttpRequest, HttpResponse, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl,
    RefreshToken, RequestTokenError, Scope, StandardRevocableToken, TokenResponse, TokenUrl,
};
use reqwest::header::AUTHORIZATION;
use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode, Url};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// The page that sends people to the provider, and to which the provider sends them back.
pub const PATH: &str = "/login";
/// Maximum time for a request to the provider, during which a person waits.
const TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_SCOPES: [&str; 2] = ["openid", "profile"];
/// Providers of the WLCG profile put groups into a token only if this scope is requested.
const GROUPS_SCOPE: &str = "wlcg.groups";

#[derive(Clone, Debug, Default, Args)]
pub struct Oidc {
    /// OpenID Connect provider with which people log in. The nodes must accept its tokens (`token_issuers`).
    #[arg(long = "login", value_name = "URL", requires = "client")]
    issuer: Option<String>,
    /// The `client_id` of these pages at the provider. Their redirect URI is `--url` followed by `/login`.
    #[arg(long = "login-client", value_name = "ID", requires = "issuer")]
    client: Option<String>,
    /// File with the client's secret, if it has one.
    #[arg(long = "login-secret", value_name = "FILE", requires = "issuer")]
    secret: Option<PathBuf>,
    /// Scopes to request, separated by spaces. Default: `openid profile`, and the provider's scopes for the user's name
    /// and groups.
    #[arg(long = "login-scope", value_name = "SCOPES")]
    scope: Option<String>,
}

/// The fields that matter of a provider's discovery document.
#[derive(Deserialize)]
struct Document {
    issuer: String,
    authorization_endpoint: AuthUrl,
    token_endpoint: TokenUrl,
    scopes_supported: Option<Vec<String>>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

/// A reply of the token endpoint. Unlike the type of `oauth2`, it ignores the fields that are not needed here, which
/// some providers omit or give in another form.
#[derive(Debug, Deserialize, Serialize)]
pub struct Tokens {
    access_token: AccessToken,
    id_token: Option<AccessToken>,
    pub refresh_token: Option<RefreshToken>,
}

#[derive(Clone, Copy)]
pub enum TokenKind {
    Access,
    Id,
}

impl Tokens {
    pub fn get(&self, kind: TokenKind) -> Option<&str> {
        match kind {
            TokenKind::Access => Some(self.access_token.secret()),
            TokenKind::Id => Some(self.id_token.as_ref()?.secret()),
        }
    }
}

impl TokenResponse for Tokens {
    type TokenType = BasicTokenType;

    fn access_token(&self) -> &AccessToken {
        &self.access_token
    }

    fn token_type(&self) -> &BasicTokenType {
        &BasicTokenType::Bearer
    }

    fn expires_in(&self) -> Option<Duration> {
        None
    }

    fn refresh_token(&self) -> Option<&RefreshToken> {
        self.refresh_token.as_ref()
    }

    fn scopes(&self) -> Option<&Vec<Scope>> {
        None
    }
}

/// A client with an authorization endpoint and a token endpoint.
type OAuth = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointSet,
>;

pub enum RefreshError {
    /// The provider has ended the login.
    Refused,
    /// A retry may succeed.
    Failed(anyhow::Error),
}

pub struct Provider {
    issuer: String,
    client: String,
    secret: Option<SecretFile>,
    scope: Option<String>,
    /// Where the provider sends people back to.
    redirect: RedirectUrl,
    http: Client,
}

/// The client's secret. Its file is read at each use, so that a new secret needs no restart.
struct SecretFile {
    path: PathBuf,
    /// For a file that can be read only once, such as a pipe.
    first: String,
}

impl SecretFile {
    fn open(path: PathBuf) -> Result<Self> {
        let first = moso_proto::text::read(&path).with_context(|| path.display().to_string())?;
        Ok(SecretFile { path, first })
    }

    fn get(&self) -> String {
        let now = self.path.is_file().then(|| moso_proto::text::read(&self.path).ok()).flatten();
        now.as_ref().unwrap_or(&self.first).trim().to_owned()
    }
}

/// A login that has begun. The browser keeps its state and verifier.
pub struct Started {
    /// The provider's page, to which the browser goes.
    pub to: String,
    pub state: String,
    pub verifier: String,
    /// Whether [`claim_scopes`] were added, which the provider may not allow this client.
    pub added_groups: bool,
}

impl Oidc {
    /// `url`: the address of these pages.
    pub fn provider(self, url: &str) -> Result<Option<Provider>> {
        let (Some(issuer), Some(client)) = (self.issuer, self.client) else { return Ok(None) };
        let found = Url::parse(&issuer).with_context(|| issuer.clone())?;
        if found.scheme() != "https" && !is_loopback(&format!("{}:0", found.host_str().unwrap_or_default())) {
            bail!("{issuer} must begin with https://");
        }
        let secret = self.secret.map(SecretFile::open).transpose()?;
        let tls = moso_tls::trusting(moso_tls::system_certificates()).with_no_client_auth();
        // A redirect could take the secret anywhere.
        let http =
            Client::builder().tls_backend_preconfigured(tls).timeout(TIMEOUT).redirect(Policy::none()).build()?;
        let redirect = RedirectUrl::new(format!("{url}{PATH}")).with_context(|| format!("--url {url}"))?;
        Ok(Some(Provider { issuer, client, secret, scope: self.scope, redirect, http }))
    }
}

impl Provider {
    /// The provider's name, as the login page shows it.
    pub fn name(&self) -> &str {
        self.issuer.split("://").last().unwrap_or_default().trim_end_matches('/')
    }

    async fn document(&self) -> Result<Document> {
        let url = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let found: Document = self.http.get(&url).send().await?.error_for_status()?.json().await?;
        if found.issuer != self.issuer {
            bail!("{url} reports the issuer {}, but {} was expected", found.issuer, self.issuer);
        }
        Ok(found)
    }

    fn oauth(&self, document: Document) -> OAuth {
        let methods = document.token_endpoint_auth_methods_supported.unwrap_or_default();
        let offers = |method| methods.iter().any(|offered| offered == method);
        let in_body = offers("client_secret_post") && !offers("client_secret_basic");
        let client = oauth2::Client::new(ClientId::new(self.client.clone()))
            .set_auth_uri(document.authorization_endpoint)
            .set_token_uri(document.token_endpoint)
            .set_redirect_uri(self.redirect.clone())
            .set_auth_type(if in_body { AuthType::RequestBody } else { AuthType::BasicAuth });
        match &self.secret {
            Some(secret) => client.set_client_secret(ClientSecret::new(secret.get())),
            None => client,
        }
    }

    /// Begins a login. With a `cluster`, the default scopes include those for the claims that its nodes read.
    pub async fn start(&self, cluster: Option<&moso_client::Client>) -> Result<Started> {
        let document = self.document().await?;
        let mut added = Vec::new();
        if let (None, Some(cluster), Some(supported)) = (&self.scope, cluster, &document.scopes_supported) {
            // A login need not wait for a cluster that is down.
            let providers = tokio::time::timeout(TIMEOUT, cluster.login_providers()).await.ok().and_then(Result::ok);
            added = claim_scopes(supported, providers.iter().flatten().find(|provider| provider.issuer == self.issuer));
        }
        let added_groups = !added.is_empty();
        let scopes: Vec<&str> = match &self.scope {
            Some(scopes) => scopes.split_whitespace().collect(),
            None => DEFAULT_SCOPES.into_iter().chain(added.iter().map(String::as_str)).collect(),
        };
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let (to, state) = self
            .oauth(document)
            .authorize_url(|| CsrfToken::new_random_len(32))
            .add_scopes(scopes.into_iter().map(|scope| Scope::new(scope.to_owned())))
            .set_pkce_challenge(challenge)
            .url();
        Ok(Started { to: to.into(), state: state.into_secret(), verifier: verifier.into_secret(), added_groups })
    }

    /// Exchanges a code for tokens.
    pub async fn tokens(&self, code: &str, verifier: &str) -> Result<Tokens> {
        let oauth = self.oauth(self.document().await?);
        let request = oauth.exchange_code(AuthorizationCode::new(code.to_owned()));
        let request = request.set_pkce_verifier(PkceCodeVerifier::new(verifier.to_owned()));
        request.request_async(self).await.map_err(|error| self.explain(error))
    }

    pub async fn refresh(&self, token: &RefreshToken) -> Result<Tokens, RefreshError> {
        let oauth = self.oauth(self.document().await.map_err(RefreshError::Failed)?);
        let reply = oauth.exchange_refresh_token(token).request_async(self).await;
        reply.map_err(|error| match error {
            // The second is INDIGO IAM's word for a token that has ended, and the third Dex's.
            RequestTokenError::ServerResponse(reply)
                if matches!(reply.error().as_ref(), "invalid_grant" | "invalid_token" | "invalid_request") =>
            {
                RefreshError::Refused
            }
            error => RefreshError::Failed(self.explain(error)),
        })
    }

    fn explain(&self, error: RequestTokenError<reqwest::Error, BasicErrorResponse>) -> anyhow::Error {
        anyhow!("{} did not return a token: {:.300}", self.name(), format!("{:#}", anyhow!(error)))
    }

    async fn send_as_client(&self, request: HttpRequest) -> reqwest::Result<HttpResponse> {
        let reply = self.send(request.clone().try_into()?).await?;
        let is_refused = reply.status() == StatusCode::UNAUTHORIZED
            || (reply.status().is_client_error() && String::from_utf8_lossy(reply.body()).contains("invalid_client"));
        // Id and secret are form-encoded in the header (RFC 6749, 2.3.1), but some providers do not decode them.
        let (mut head, body) = request.into_parts();
        let Some(encoded) = head.headers.remove(AUTHORIZATION).filter(|_| is_refused) else { return Ok(reply) };
        let plain = self.http.post(head.uri.to_string()).headers(head.headers).body(body);
        let plain = plain.basic_auth(&self.client, self.secret.as_ref().map(SecretFile::get)).build()?;
        if plain.headers().get(AUTHORIZATION) == Some(&encoded) { Ok(reply) } else { self.send(plain).await }
    }

    async fn send(&self, request: reqwest::Request) -> reqwest::Result<HttpResponse> {
        let received = self.http.execute(request).await?;
        let status = received.status();
        let mut reply = HttpResponse::new(received.bytes().await?.into());
        *reply.status_mut() = status;
        Ok(reply)
    }
}

/// The HTTP client that comes with `oauth2` would be a second version of `reqwest`.
impl<'a> AsyncHttpClient<'a> for Provider {
    type Error = reqwest::Error;
    type Future = BoxFuture<'a, reqwest::Result<HttpResponse>>;

    fn call(&'a self, request: HttpRequest) -> Self::Future {
        Box::pin(self.send_as_client(request))
    }
}

/// The link with which somebody logs in, and then returns to this page.
pub fn link(page: &str) -> String {
    address(PATH, [("to", page)])
}

/// The supported scopes that are named after the claims for the user and the groups. `moso login` requests these too,
/// so that a user has the same roles with both.
fn claim_scopes(supported: &[String], provider: Option<&LoginProvider>) -> Vec<String> {
    let is_claim = |scope: &String| {
        provider.is_some_and(|provider| [&provider.user_claim, &provider.groups_claim].contains(&scope))
    };
    supported.iter().filter(|scope| *scope == GROUPS_SCOPE || is_claim(scope)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_follow_the_claims_that_the_nodes_read() {
        let supported = ["openid", "email", "groups", "phone", "wlcg.groups"].map(String::from);
        let provider =
            LoginProvider { user_claim: "email".into(), groups_claim: "groups".into(), ..Default::default() };
        assert_eq!(claim_scopes(&supported[..4], Some(&provider)), ["email", "groups"]);
        assert_eq!(claim_scopes(&supported, None), ["wlcg.groups"]);
    }
}
