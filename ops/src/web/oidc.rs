//! Login by an OpenID Connect provider: the authorization code flow with PKCE. The provider's token then goes to the
//! nodes, which verify it.

use super::filter::address;
use anyhow::{Context, Result, bail};
use clap::Args;
use moso_client::is_loopback;
use moso_client::login::oauth::{Failure, OAuth, Tokens, new_pkce};
use moso_credentials::openid::Configuration;
use moso_proto::v1::LoginProvider;
use reqwest::Url;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// The page that sends people to the provider, and to which the provider sends them back.
pub const PATH: &str = "/login";
/// Maximum time for a request to the cluster, during which a person waits.
const TIMEOUT: Duration = Duration::from_secs(10);
const SCOPES: &str = "scopes_supported";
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

pub struct Provider {
    issuer: String,
    client: String,
    secret: Option<SecretFile>,
    scope: Option<String>,
    /// Where the provider sends people back to.
    redirect: String,
}

/// The client's secret. Its file is read at each use, so that a new secret needs no restart.
struct SecretFile {
    path: PathBuf,
    /// For a file that can be read only once, such as a pipe.
    first: String,
}

impl SecretFile {
    fn open(path: PathBuf) -> Result<Self> {
        let first = moso_fs::text::read(&path).with_context(|| path.display().to_string())?;
        Ok(SecretFile { path, first })
    }

    fn get(&self) -> String {
        let now = self.path.is_file().then(|| moso_fs::text::read(&self.path).ok()).flatten();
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
        let redirect = format!("{url}{PATH}");
        Url::parse(&redirect).with_context(|| format!("--url {url}"))?;
        Ok(Some(Provider { issuer, client, secret, scope: self.scope, redirect }))
    }
}

impl Provider {
    /// The provider's name, as the login page shows it.
    pub fn name(&self) -> &str {
        self.issuer.split("://").last().unwrap_or_default().trim_end_matches('/')
    }

    async fn discover(&self) -> Result<(OAuth, Configuration), Failure> {
        let (issuer, client_id) = (self.issuer.clone(), self.client.clone());
        let client_secret = self.secret.as_ref().map(SecretFile::get).unwrap_or_default();
        OAuth::discover(&LoginProvider { issuer, client_id, client_secret, ..LoginProvider::default() }).await
    }

    /// Begins a login. With a `cluster`, the default scopes include those for the claims that its nodes read.
    pub async fn start(&self, cluster: Option<&moso_client::Client>) -> Result<Started> {
        let (oauth, document) = self.discover().await?;
        let mut added = Vec::new();
        if let (None, Some(cluster), Some(_)) = (&self.scope, cluster, document.lists(SCOPES, GROUPS_SCOPE)) {
            // A login need not wait for a cluster that is down.
            let providers = tokio::time::timeout(TIMEOUT, cluster.login_providers()).await.ok().and_then(Result::ok);
            added = claim_scopes(&document, providers.iter().flatten().find(|provider| provider.issuer == self.issuer));
        }
        let scopes: Vec<&str> = match &self.scope {
            Some(scopes) => scopes.split_whitespace().collect(),
            None => DEFAULT_SCOPES.into_iter().chain(added.iter().map(String::as_str)).collect(),
        };
        let (state, (verifier, challenge)) = (format!("{:032x}", rand::random::<u128>()), new_pkce());
        let mut to = oauth.url(document.text("authorization_endpoint").map_err(Failure::Unavailable)?)?;
        to.query_pairs_mut()
            .extend_pairs([("response_type", "code"), ("client_id", &self.client), ("redirect_uri", &self.redirect)])
            .extend_pairs([("state", &*state), ("code_challenge", &challenge), ("code_challenge_method", "S256")])
            .extend_pairs((!scopes.is_empty()).then(|| ("scope", scopes.join(" "))));
        Ok(Started { to: to.into(), state, verifier, added_groups: !added.is_empty() })
    }

    /// Exchanges a code for tokens.
    pub async fn tokens(&self, code: &str, verifier: &str) -> Result<Tokens> {
        let grant = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("code_verifier", verifier),
            ("redirect_uri", &self.redirect),
        ];
        let tokens = self.discover().await?.0.request_tokens(&grant).await;
        tokens.with_context(|| format!("{} did not return a token", self.name()))
    }

    pub async fn refresh(&self, token: &str) -> Result<Tokens, Failure> {
        self.discover().await?.0.refresh(token).await
    }
}

/// The link with which somebody logs in, and then returns to this page.
pub fn link(page: &str) -> String {
    address(PATH, [("to", page)])
}

/// The supported scopes that are named after the claims for the user and the groups. `moso login` requests these too,
/// so that a user has the same roles with both.
fn claim_scopes(document: &Configuration, provider: Option<&LoginProvider>) -> Vec<String> {
    let claims = provider.into_iter().flat_map(|provider| [&*provider.user_claim, &provider.groups_claim]);
    let scopes = BTreeSet::from_iter(claims.chain([GROUPS_SCOPE]));
    scopes.into_iter().filter(|scope| document.lists(SCOPES, scope) == Some(true)).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_follow_the_claims_that_the_nodes_read() {
        let supported = ["openid", "email", "groups", "phone", "wlcg.groups"];
        let document = |scopes: &[&str]| {
            let json = serde_json::json!({ "issuer": "idp", "scopes_supported": scopes }).to_string();
            Configuration::parse(json.as_bytes(), "idp").unwrap()
        };
        let provider =
            LoginProvider { user_claim: "email".into(), groups_claim: "groups".into(), ..Default::default() };
        assert_eq!(claim_scopes(&document(&supported[..4]), Some(&provider)), ["email", "groups"]);
        assert_eq!(claim_scopes(&document(&supported), None), ["wlcg.groups"]);
    }
}
