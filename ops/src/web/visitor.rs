//! Who may see the pages: whoever has the key that `moso web` prints on a terminal, with the rights of this process,
//! and everybody with a token that the cluster accepts. Browsers keep the key or the token in cookies.

use super::filter::address;
use super::oidc::{self, Provider, Started};
use super::sessions::Sessions;
use super::{PageError, PageRequest, cookies};
use askama::Template;
use axum::http::header::{AUTHORIZATION, HOST, LOCATION, ORIGIN, SET_COOKIE};
use axum::http::{HeaderMap, HeaderName, Method, StatusCode};
use axum::response::{AppendHeaders, IntoResponse, Response};
use moso_client::login::oauth::TokenKind;
use moso_client::{Client, ClientOptions, Code, Secret, TlsOptions, Token};
use moso_proto::object::EVERYBODY;
use moso_proto::object::kind;
use rand::RngExt;
use reqwest::Url;
use serde::Serialize;
use std::collections::HashMap;
use std::io::IsTerminal as _;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// Maximum number of tokens for which a connection to the cluster is kept.
const VISITORS_MAX: usize = 500;
/// How long a token counts as valid after a node has accepted it.
const RECHECK_AFTER: Duration = Duration::from_secs(10);
/// How long a page waits for that check. People must be able to see that the nodes do not answer.
const RECHECK_WAIT: Duration = Duration::from_secs(3);
/// Ends of the cookies' names: for the token or key, for the id of a session, and for a login in progress.
const TOKEN: &str = "";
const SESSION: &str = "-session";
const LOGIN: &str = "-login";

pub struct Authenticator {
    /// Where browsers find these pages.
    url: String,
    port: u16,
    provider: Option<Arc<Provider>>,
    sessions: Sessions,
    /// This process's own client, which acts for visitors who have the key.
    own: Client,
    key: Option<String>,
    /// A client for each token, and when a node last accepted the token.
    visitors: Mutex<HashMap<String, (Client, Instant)>>,
}

impl Authenticator {
    pub fn new(url: String, port: u16, own: Client, provider: Option<Provider>) -> Self {
        // Output that goes elsewhere than to a terminal ends up in logs, whose readers must not get this process's
        // rights. A cluster without TLS has no tokens to log in with, and gives those rights to every caller.
        let needs_key = std::io::stdout().is_terminal() || own.options().tls.is_none();
        let key = needs_key.then(|| format!("{:032x}", rand::rng().random::<u128>()));
        let provider = provider.map(Arc::new);
        Authenticator { url, port, provider, sessions: Sessions::default(), own, key, visitors: Mutex::default() }
    }

    pub fn address(&self) -> String {
        self.key.as_ref().map_or_else(|| format!("{}/", self.url), |key| format!("{}/?key={key}", self.url))
    }

    /// A cookie's name. It has the port, because browsers share cookies between the ports of a host.
    fn cookie(&self, suffix: &str) -> String {
        format!("moso-{}{suffix}", self.port)
    }

    /// The headers that set a cookie. Other sites cannot use it to change anything, because their forms are refused.
    fn set_cookie(&self, suffix: &str, value: &str, more: &str) -> Vec<String> {
        let secure = if self.url.starts_with("https:") { "; Secure" } else { "" };
        cookies::set(&self.cookie(suffix), value, &format!("HttpOnly; SameSite=Lax; Path=/{secure}{more}"))
    }

    /// Whether the secret is the key that this process printed.
    pub fn is_own(&self, secret: &str) -> bool {
        self.key.as_deref() == Some(secret)
    }

    /// The client that acts for the caller, and their secret, or else the page on which they can log in.
    pub async fn authenticate(
        &self,
        ask: &PageRequest,
        headers: &HeaderMap,
    ) -> Result<(Client, String), Result<Response, PageError>> {
        if ask.method != Method::GET && !is_from_here(headers) {
            return Err(Err(PageError::new(
                StatusCode::FORBIDDEN,
                "request rejected: the form was submitted from another site",
            )));
        }
        if let Some(provider) = self.provider.as_ref().filter(|_| ask.path == oidc::PATH) {
            return Err(self.by_provider(provider, ask, headers).await);
        }
        if ask.method == Method::POST && ask.path == "/logout" {
            if let Some(id) = cookies::get(headers, &self.cookie(SESSION)) {
                self.sessions.end(&id).await;
            }
            return Err(Ok(self.admit("", None, "/")));
        }
        let given = ask.field("key").trim();
        if !given.is_empty() {
            return Err(self.log_in(ask, given).await);
        }
        let reason = match self.secret(headers).await {
            Some(secret) => match self.client(&secret).await {
                Ok(client) => return Ok((client, secret)),
                Err(reason) => reason,
            },
            None => String::new(),
        };
        Err(self.login(ask, reason))
    }

    /// The page on which people log in.
    pub fn login(&self, ask: &PageRequest, reason: String) -> Result<Response, PageError> {
        let to = if ask.method == Method::GET { without_key(ask) } else { "/".to_owned() };
        let provider = self.provider.as_ref().map(|provider| (provider.name(), oidc::link(&to)));
        Ok((StatusCode::UNAUTHORIZED, ask.show(&Login { path: &on_this_site(&ask.path), provider, reason })?)
            .into_response())
    }

    /// Sends people to their provider, or takes them back from there.
    async fn by_provider(
        &self,
        provider: &Provider,
        ask: &PageRequest,
        headers: &HeaderMap,
    ) -> Result<Response, PageError> {
        let (code, error) = (ask.field("code"), ask.field("error"));
        if code.is_empty() && error.is_empty() {
            return Ok(self.to_provider(provider.start(Some(&self.own)).await?, ask.field("to")));
        }
        let pending = cookies::get(headers, &self.cookie(LOGIN)).unwrap_or_default();
        let pending: HashMap<_, _> = form_urlencoded::parse(pending.as_bytes()).collect();
        let field = |name| pending.get(name).map_or("", |value| value);
        if field("state").is_empty() || field("state") != ask.field("state") {
            return self.login(
                &PageRequest::of("/"),
                "the login expired or was started in another browser: try again".to_owned(),
            );
        }
        let to = on_this_site(field("to"));
        if error == "invalid_scope" && field("added_groups") == "true" {
            tracing::warn!(
                "the provider does not allow this client to request the scopes for groups: logging in without them"
            );
            return Ok(self.to_provider(provider.start(None).await?, &to));
        }
        let mut reason = format!("{error} {}", ask.field("error_description"));
        if !code.is_empty() {
            let tokens = provider.tokens(code, field("verifier")).await?;
            // Which of the two the nodes accept depends on their `token_issuers`.
            for kind in [TokenKind::Access, TokenKind::Id] {
                let Some(token) = tokens.get(kind) else { continue };
                match self.client(token).await {
                    Ok(_) => return Ok(self.admit(token, self.sessions.start(&tokens, kind).await, &to)),
                    Err(why) => reason = why,
                }
            }
        }
        self.login(&PageRequest::of(&to), reason)
    }

    /// Sends the browser to the provider. `to`: the page to show after the login.
    fn to_provider(&self, started: Started, to: &str) -> Response {
        let pending = form_urlencoded::Serializer::new(String::new())
            .append_pair("state", &started.state)
            .append_pair("verifier", &started.verifier)
            .append_pair("added_groups", &started.added_groups.to_string())
            .append_pair("to", to)
            .finish();
        redirect(started.to, self.set_cookie(LOGIN, &pending, "; Max-Age=600"))
    }

    /// Completes a login, or with an empty secret a logout. The cookies of an earlier login are replaced or removed.
    fn admit(&self, secret: &str, session: Option<String>, to: &str) -> Response {
        let cookies = [(TOKEN, secret), (SESSION, session.as_deref().unwrap_or_default()), (LOGIN, "")];
        redirect(on_this_site(to), cookies.map(|(name, value)| self.set_cookie(name, value, "")).concat())
    }

    /// Stores a key or token in a cookie, so that it disappears from the address.
    async fn log_in(&self, ask: &PageRequest, secret: &str) -> Result<Response, PageError> {
        if let Err(reason) = self.client(secret).await {
            return self.login(ask, reason);
        }
        Ok(self.admit(secret, None, &without_key(ask)))
    }

    async fn secret(&self, headers: &HeaderMap) -> Option<String> {
        if let Some(token) = text(headers, AUTHORIZATION).and_then(|value| value.strip_prefix("Bearer ")) {
            return Some(token.to_owned());
        }
        if let (Some(provider), Some(id)) = (&self.provider, cookies::get(headers, &self.cookie(SESSION)))
            && let Some(token) = self.sessions.token(&id, provider.clone()).await
        {
            return Some(token);
        }
        cookies::get(headers, &self.cookie(TOKEN))
    }

    async fn client(&self, secret: &str) -> Result<Client, String> {
        if self.is_own(secret) {
            return Ok(self.own.clone());
        }
        let options = self.own.options();
        let Some(tls) = &options.tls else {
            return Err("invalid access key: open the URL that `moso web` \
         printed"
                .into());
        };
        let known = self.visitors.lock().await.get(secret).cloned();
        if let Some((client, accepted)) = known {
            // Much of a page comes from the shared cache, so the nodes would not see this token otherwise.
            if accepted.elapsed() > RECHECK_AFTER {
                let check = tokio::time::timeout(RECHECK_WAIT, client.get_object(kind::USER, EVERYBODY)).await;
                let Ok(answer) = check else { return Ok(client) };
                let refused =
                    answer.err().filter(|error| matches!(error.code(), Some(Code::Unauthenticated | Code::Forbidden)));
                if let Some(error) = refused {
                    self.visitors.lock().await.remove(secret);
                    return Err(error.to_string());
                }
                self.visitors.lock().await.insert(secret.to_owned(), (client.clone(), Instant::now()));
            }
            return Ok(client);
        }
        let token = Some(Token::Text(Secret::new(secret.to_owned())));
        let tls = Some(TlsOptions { identity: None, ..tls.clone() });
        let options = ClientOptions { token, tls, ..options.clone() };
        let client = Client::connect_with(self.own.addresses(), options).await.map_err(|error| error.to_string())?;
        let mut visitors = self.visitors.lock().await;
        if visitors.len() >= VISITORS_MAX {
            visitors.clear();
        }
        visitors.insert(secret.to_owned(), (client.clone(), Instant::now()));
        Ok(client)
    }
}

#[derive(Template, Serialize)]
#[template(path = "login.html")]
struct Login<'a> {
    path: &'a str,
    /// The provider's name, and the link that starts a login there.
    provider: Option<(&'a str, String)>,
    #[serde(rename = "error")]
    reason: String,
}

/// The address of the requested page, without the field `key`.
fn without_key(ask: &PageRequest) -> String {
    let others = ask.fields.iter().filter(|(name, _)| *name != "key");
    let to = address(&ask.path, others.map(|(name, value)| (name.as_str(), value.as_str())));
    to.trim_end_matches('?').to_owned()
}

/// The path and query of `to` if a browser would find it on this site, or else the start page.
fn on_this_site(to: &str) -> String {
    // `Url` resolves as browsers do, which drop tabs, for example. Any base will do, as only the path is returned.
    let base = Url::parse("http://site.invalid/").expect("the URL is valid");
    match base.join(to) {
        // `/.//host` resolves to the path `//host`, which on its own would name another site.
        Ok(url) if to.starts_with('/') && url.origin() == base.origin() && !url.path().starts_with("//") => {
            url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()))
        }
        _ => "/".to_owned(),
    }
}

fn redirect(to: String, cookies: Vec<String>) -> Response {
    let cookies = AppendHeaders(cookies.into_iter().map(|cookie| (SET_COOKIE, cookie)));
    (StatusCode::SEE_OTHER, [(LOCATION, to)], cookies).into_response()
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Browsers say which site a form comes from. Scripts do not, but they have no cookies that another site could use.
fn is_from_here(headers: &HeaderMap) -> bool {
    text(headers, ORIGIN).is_none_or(|origin| origin.split_once("://").map(|(_, from)| from) == text(headers, HOST))
}
