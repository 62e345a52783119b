//! `moso web`: pages about a cluster. They come from a process of their own, which asks through the client crate, so no
//! page can slow a node down. All work without scripts, and answer scripts in JSON.

mod act;
mod buttons;
mod cache;
mod chart;
mod cluster;
mod cookies;
mod errors;
mod failures;
mod filter;
mod find;
mod graph;
mod header;
mod history;
mod history_cache;
mod jobs;
mod oidc;
mod people;
mod queues;
mod reply_cache;
mod schedules;
mod sessions;
mod show;
mod tasks;
mod tls;
mod visitor;
mod workers;

use crate::error::{cluster_error, is_usage};
use crate::format::terminal;
use act::Proposals;
use anyhow::{Context, Result};
use askama::Template;
use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::header::{
    ACCEPT, ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName,
    LOCATION, REFERRER_POLICY,
};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use header::Header;
use history_cache::HistoryCache;
use moso_client::{Client, Code, Error};
pub use oidc::Oidc;
use reply_cache::ReplyCache;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
pub use tls::Pair;
use tls::Secured;
use tokio::net::TcpListener;
use visitor::Authenticator;

/// Where the pages are, unless another address is given.
pub const PAGES: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7480);
/// Maximum size of a form, bytes.
const FORM_BYTES_MAX: usize = 64 << 10;
/// Nothing from elsewhere, no scripts in pages, and no frames around them.
const POLICY: &str = "default-src 'self'; img-src data:; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

/// The pages on their port.
pub struct Site {
    listener: TcpListener,
    pair: Option<Pair>,
    shared: Shared,
}

/// What all pages share.
struct Shared {
    authenticator: Authenticator,
    replies: Arc<ReplyCache>,
    history_cache: Arc<HistoryCache>,
    proposals: Proposals,
    input_roots: Vec<PathBuf>,
}

impl Site {
    pub async fn bind_as(
        listen: SocketAddr,
        client: Client,
        history: Option<PathBuf>,
        (pair, url, oidc): (Option<Pair>, Option<String>, Oidc),
    ) -> Result<Self> {
        let listener = TcpListener::bind(listen).await.with_context(|| format!("cannot listen on {listen}"))?;
        let (address, scheme) = (listener.local_addr()?, if pair.is_some() { "https" } else { "http" });
        let url = url.map_or_else(|| format!("{scheme}://{address}"), |url| url.trim_end_matches('/').to_owned());
        let provider = oidc.provider(&url)?;
        let replies = Arc::new(ReplyCache::new(client.clone(), client.cluster().await.unwrap_or_default()));
        let authenticator = Authenticator::new(url, address.port(), client, provider);
        Ok(Site {
            listener,
            pair,
            shared: Shared {
                authenticator,
                replies,
                history_cache: HistoryCache::new(history)?.into(),
                proposals: Proposals::new(),
                input_roots: Vec::new(),
            },
        })
    }

    /// Listens at this address, or if it is taken, on another port.
    pub async fn bind_near(listen: SocketAddr, client: Client) -> Result<Self> {
        let plain = || (None, None, Oidc::default());
        match Site::bind_as(listen, client.clone(), None, plain()).await {
            Err(_) => Site::bind_as(SocketAddr::new(listen.ip(), 0), client, None, plain()).await,
            site => site,
        }
    }

    /// Lets every visitor's retry accept changed input files in these directories.
    pub fn with_input_roots(mut self, roots: Vec<PathBuf>) -> Self {
        self.shared.input_roots = roots;
        self
    }

    /// The address, with the key if there is one. Whoever has the key may do what this process may do.
    pub fn address(&self) -> String {
        self.shared.authenticator.address()
    }

    pub async fn serve(self) -> Result<()> {
        let asset = |kind: &'static str, text: &'static str| {
            axum::routing::get(move || async move { ([(CONTENT_TYPE, kind), (CACHE_CONTROL, "max-age=600")], text) })
        };
        let pages = Router::new()
            .route("/style.css", asset("text/css", include_str!("../../templates/style.css")))
            .route("/live.js", asset("text/javascript", include_str!("../../templates/live.js")))
            .fallback(answer)
            .layer(DefaultBodyLimit::max(FORM_BYTES_MAX))
            .with_state(Arc::new(self.shared));
        match self.pair {
            Some(pair) => axum::serve(Secured::start(self.listener, pair)?, pages).await?,
            None => axum::serve(self.listener, pages).await?,
        }
        Ok(())
    }
}

/// A request for a page.
pub struct PageRequest {
    method: Method,
    path: String,
    /// Fields of the address, or of the form that was sent.
    fields: BTreeMap<String, String>,
    json: bool,
    gzip: bool,
    header: Header,
}

impl PageRequest {
    fn new(method: Method, uri: &Uri, headers: &HeaderMap, body: &[u8]) -> PageRequest {
        let text = if method == Method::GET { uri.query().unwrap_or_default().as_bytes() } else { body };
        let fields: BTreeMap<_, _> = form_urlencoded::parse(text).into_owned().collect();
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let json = header(ACCEPT).starts_with("application/json") || fields.contains_key("json");
        PageRequest {
            method,
            path: uri.path().to_owned(),
            fields,
            json,
            gzip: header(ACCEPT_ENCODING).contains("gzip"),
            header: Header { path: uri.path().to_owned(), ..Header::default() },
        }
    }

    /// A plain request for the page with this path.
    fn of(path: &str) -> PageRequest {
        PageRequest {
            method: Method::GET,
            path: path.to_owned(),
            fields: BTreeMap::new(),
            json: false,
            gzip: false,
            header: Header::default(),
        }
    }

    fn field(&self, name: &str) -> &str {
        self.fields.get(name).map_or("", String::as_str)
    }

    fn show(&self, page: &(impl Template + Serialize)) -> Result<Response, PageError> {
        let shown = match self.json {
            true => serde_json::to_string(page).map(|json| ("application/json", json)).map_err(|e| e.to_string()),
            false => page
                .render_with_values(&self.header.value())
                .map(|html| ("text/html; charset=utf-8", html))
                .map_err(|e| e.to_string()),
        };
        let (kind, text) = shown.map_err(|error| PageError::new(StatusCode::INTERNAL_SERVER_ERROR, error))?;
        // People also fetch pages into a terminal.
        let text = if self.json { terminal::json(&text) } else { terminal::lines(&text) };
        let headers: [(HeaderName, &str); 4] = [
            (CONTENT_TYPE, kind),
            (CACHE_CONTROL, "no-store"),
            (CONTENT_SECURITY_POLICY, POLICY),
            (REFERRER_POLICY, "same-origin"),
        ];
        if !self.gzip {
            return Ok((headers, text).into_response());
        }
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        let packed = packed.write_all(text.as_bytes()).and_then(|()| packed.finish());
        let packed = packed.map_err(|error| PageError::new(StatusCode::INTERNAL_SERVER_ERROR, error))?;
        Ok((headers, [(CONTENT_ENCODING, "gzip")], packed).into_response())
    }
}

/// The visitor, and what pages need to reply.
pub struct Visit<'a> {
    /// A client with the visitor's rights.
    client: Client,
    /// The visitor's token, or the key that this process printed.
    secret: String,
    /// Whether the visitor has that key, and so may see what this process may.
    own: bool,
    replies: &'a Arc<ReplyCache>,
    history_cache: &'a Arc<HistoryCache>,
    proposals: &'a Proposals,
    input_roots: &'a [PathBuf],
}

impl Visit<'_> {
    async fn answer(&self, ask: &PageRequest) -> Result<Response, PageError> {
        let steps: Vec<&str> = ask.path.split('/').filter(|step| !step.is_empty()).collect();
        let number = |id: &str| {
            id.parse::<u64>().map_err(|_| PageError::new(StatusCode::NOT_FOUND, format!("{id} is not a number")))
        };
        // Boxing keeps the pages' large futures out of this one, which an unoptimised build copies on the stack.
        match (&ask.method, &steps[..]) {
            (&Method::GET, []) => ask.show(&Box::pin(cluster::now(self)).await?),
            (&Method::GET, ["tasks"]) => ask.show(&Box::pin(tasks::list(self, ask)).await?),
            (&Method::GET, ["task", id]) => ask.show(&Box::pin(tasks::one(self, number(id)?)).await?),
            (&Method::GET, ["jobs"]) => ask.show(&Box::pin(jobs::list(self, ask)).await?),
            (&Method::GET, ["job", id]) => ask.show(&Box::pin(jobs::one(self, number(id)?)).await?),
            (&Method::GET, ["job", id, "log"]) => jobs::log(self, ask, number(id)?).await,
            (&Method::GET, ["schedules"]) => ask.show(&Box::pin(schedules::list(self, ask)).await?),
            (&Method::GET, ["errors"]) => ask.show(&Box::pin(errors::page(self, ask)).await?),
            (&Method::GET, ["failures"]) => ask.show(&Box::pin(failures::page(self, ask)).await?),
            (&Method::GET, ["queues"]) => ask.show(&Box::pin(queues::list(self, ask)).await?),
            (&Method::GET, ["queue"]) => ask.show(&Box::pin(queues::one(self, ask.field("name"))).await?),
            (&Method::GET, ["workers"]) => ask.show(&Box::pin(workers::page(self, ask)).await?),
            (&Method::GET, ["worker"]) => ask.show(&Box::pin(workers::one(self, ask.field("name"))).await?),
            (&Method::GET, ["users"]) => ask.show(&Box::pin(people::users(self, ask)).await?),
            (&Method::GET, ["user"]) => ask.show(&Box::pin(people::user(self, ask.field("name"))).await?),
            (&Method::GET, ["shares"]) => ask.show(&Box::pin(people::shares(self)).await?),
            (&Method::GET, ["history"]) => Box::pin(history::page(self, ask)).await,
            (&Method::GET, ["find"]) => find::find(self, ask).await,
            (&Method::GET, ["cluster"]) => ask.show(&Box::pin(cluster::page(self)).await?),
            (&Method::GET, ["audit"]) => ask.show(&Box::pin(cluster::audit(self, ask)).await?),
            (&Method::GET, ["act"]) => ask.show(&Box::pin(act::page(self, ask)).await?),
            (&Method::POST, ["queue"]) => queues::change(self, ask).await,
            (&Method::POST, ["schedules"]) => Box::pin(schedules::change(self, ask)).await,
            (&Method::POST, ["act"]) => Box::pin(act::confirm(self, ask)).await,
            _ => Err(PageError::new(StatusCode::NOT_FOUND, format!("there is no page {}", ask.path))),
        }
    }
}

async fn answer(
    State(shared): State<Arc<Shared>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let mut ask = PageRequest::new(method, &uri, &headers, &body);
    let page = match shared.authenticator.authenticate(&ask, &headers).await {
        Ok((client, secret)) => {
            let Shared { authenticator, replies, history_cache, proposals, input_roots } = &*shared;
            let visit = Visit {
                client,
                own: authenticator.is_own(&secret),
                secret,
                replies,
                history_cache,
                proposals,
                input_roots,
            };
            (ask.header.cluster, ask.header.user) = (replies.cluster_name(), visit.client.user().unwrap_or_default());
            ask.header.is_logged_in = true;
            let page = visit.answer(&ask).await;
            if ask.method != Method::GET {
                replies.forget();
            }
            page
        }
        Err(response) => response,
    };
    // The visitor must log in again, for example because their token has expired.
    let page = match page {
        Err(error) if error.status == StatusCode::UNAUTHORIZED => shared.authenticator.login(&ask, error.text),
        page => page,
    };
    page.unwrap_or_else(|error| {
        let status = error.status;
        let has_filter = status != StatusCode::FORBIDDEN && ask.path != "/act" && ask.fields.contains_key("q");
        let error = PageError { filter: has_filter.then(|| ask.field("q").to_owned()), ..error };
        let shown = ask.show(&error).unwrap_or_else(|error| error.text.into_response());
        (status, shown).into_response()
    })
}

/// The reply to a form that has changed something. The browser then shows a page that is safe to load again.
fn see_other(address: String) -> Response {
    (StatusCode::SEE_OTHER, [(LOCATION, address)]).into_response()
}

/// Why a page can't be shown.
#[derive(Clone, Debug, Template, Serialize)]
#[template(path = "error.html")]
pub struct PageError {
    #[serde(skip)]
    status: StatusCode,
    #[serde(rename = "error")]
    text: String,
    /// The filter line, which the visitor can correct.
    #[serde(skip)]
    filter: Option<String>,
}

impl PageError {
    fn new(status: StatusCode, text: impl ToString) -> Self {
        PageError { status, text: text.to_string(), filter: None }
    }

    fn bad_request(text: impl ToString) -> Self {
        PageError::new(StatusCode::BAD_REQUEST, text)
    }
}

impl From<anyhow::Error> for PageError {
    fn from(error: anyhow::Error) -> Self {
        match cluster_error(&error) {
            Some(error) => error.clone().into(),
            None if is_usage(&error) => PageError::bad_request(error),
            None => PageError::new(StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}")),
        }
    }
}

impl From<Error> for PageError {
    fn from(error: Error) -> Self {
        let status = match error.code() {
            Some(Code::NotFound) => StatusCode::NOT_FOUND,
            Some(Code::Forbidden) => StatusCode::FORBIDDEN,
            Some(Code::Unauthenticated) => StatusCode::UNAUTHORIZED,
            _ if matches!(error, Error::Refused { .. }) => StatusCode::BAD_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        match error {
            Error::Refused { message, .. } => PageError::new(status, message),
            error => PageError::new(status, error),
        }
    }
}
