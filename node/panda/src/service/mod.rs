//! Reads requests: who calls, and with which arguments.

pub mod claim;
pub mod environment;
pub mod foreign;
pub mod long_params;
pub mod queues;
mod store;

use crate::http::args::Args;
use crate::http::body::{self, BadBody};
use crate::http::caller;
use crate::http::reply::{self, Refusal, text};
use crate::job::params::Params;
use crate::job::progress::CachedCounts;
use crate::node::{Node, QueueJobs};
use crate::rucio::outputs::Catalogue;
use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::Response;
use moso_proto::Code;
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use moso_queue::leader::rights::start::Start;
use moso_queue::meta::MetaView;
use moso_rucio::Rucio;
use moso_uploads::Uploads;
use serde_json::Value;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Owner of jobs whose submitter is unknown.
pub const NOBODY: &str = "nobody";

/// PanDA's API at one node: the state that all calls share.
pub struct PandaService {
    pub node: Arc<dyn Node>,
    pub uploads: Arc<Uploads>,
    /// Rucio, if the operator has named it.
    pub catalogue: Option<Catalogue>,
    /// The long parameters that were read last, with the name of their file: pilots ask for jobs of the same tasks.
    pub(crate) last_params: Mutex<Option<(String, Params)>>,
    /// Clients poll lists of tasks, and counting the files of one reads its parameters and its jobs.
    pub(crate) file_counts: Mutex<CachedCounts>,
    /// Jobs given to pilots by this node.
    pub(crate) sent: AtomicU64,
    /// The last counts of live jobs for Harvesters, and until when they may be used.
    pub(crate) counted: tokio::sync::Mutex<Option<(tokio::time::Instant, Arc<Vec<QueueJobs>>)>>,
    /// Permits for lists of more than [`BULK_MAX`](crate::limits::BULK_MAX) jobs.
    pub(crate) long_lists: tokio::sync::Semaphore,
    bodies: body::Reader,
    /// The URL of the directory with PanDA's own wrappers, if the operator has named it.
    wrappers: Option<String>,
    /// What continues the tasks that this crate has not accepted.
    pub(crate) foreign: Option<&'static dyn foreign::Foreign>,
}

/// A call whose caller and arguments are known.
pub struct Call {
    pub verb: Method,
    pub headers: HeaderMap,
    pub caller: Principal,
    /// Scheme and host by which the caller reaches this node.
    pub base: String,
    pub args: Args,
}

impl Call {
    /// The caller's name. Refuses callers without one.
    pub fn user(&self) -> Result<String, Refusal> {
        if self.caller.user.is_empty() {
            return Err(Refusal::new("authentication is required: send a bearer token"));
        }
        Ok(self.caller.user.to_string())
    }

    /// The owner of what is submitted: the caller, or the name in the request if the caller is unknown.
    pub fn owner(&self, named: Option<&Value>) -> Result<String, Refusal> {
        if !self.caller.user.is_empty() {
            return Ok(self.caller.user.to_string());
        }
        let named = named.and_then(Value::as_str).filter(|name| !matches!(*name, "" | "NULL"));
        match named {
            None => Ok(NOBODY.to_owned()),
            Some(name) => caller::clean_name(name)
                .ok_or_else(|| Refusal::new("the owner's name is too long or contains control characters")),
        }
    }
}

impl PandaService {
    /// `body_time`: the maximum time for a request's body to arrive.
    pub fn new(node: Arc<dyn Node>, uploads: Arc<Uploads>, body_time: Duration, rucio: Option<Rucio>) -> Self {
        PandaService {
            node,
            long_lists: tokio::sync::Semaphore::new(crate::limits::LONG_LISTS_MAX),
            uploads,
            bodies: body::Reader::new(body_time),
            catalogue: rucio.map(Catalogue::new),
            file_counts: Mutex::default(),
            last_params: Mutex::new(None),
            wrappers: None,
            foreign: None,
            sent: AtomicU64::new(0),
            counted: Default::default(),
        }
    }

    pub fn view(&self) -> Arc<MetaView> {
        self.node.view()
    }

    pub fn now_ms(&self) -> u64 {
        self.node.now_ms()
    }

    /// Refuses what the caller may not start.
    pub fn may_start(&self, call: &Call, start: Start<'_>) -> Result<(), Refusal> {
        start.check(&call.caller, &self.view(), self.now_ms()).map_err(|denied| denied.fault.into())
    }

    /// A new submission id, which begins with the time.
    pub fn submission_id(&self) -> [u8; 16] {
        let mut id: [u8; 16] = rand::random();
        id[..6].copy_from_slice(&self.now_ms().to_be_bytes()[2..]);
        id
    }

    /// Reads a request. `Err` is the reply to one that cannot become a call.
    pub(crate) async fn read(&self, request: Request) -> Result<Call, Response> {
        let (head, body) = request.into_parts();
        let mut call = self.read_head(head)?;
        self.read_body(&mut call, body).await?;
        Ok(call)
    }

    /// Reads the arguments of a call whose verb has a body.
    pub(crate) async fn read_body(&self, call: &mut Call, body: Body) -> Result<(), Response> {
        if !matches!(call.verb, Method::GET | Method::HEAD) {
            call.args = self.bodies.args(&call.headers, body).await.map_err(BadBody::respond)?;
        }
        Ok(())
    }

    /// Reads a request's head: the caller, and the arguments of the query if the verb has no body.
    pub(crate) fn read_head(&self, head: Parts) -> Result<Call, Response> {
        let caller = self.caller(&head).map_err(|fault| unidentified(&fault, &head))?;
        let args = match head.method {
            Method::GET | Method::HEAD => {
                body::query(head.uri.query().unwrap_or_default()).map_err(BadBody::respond)?
            }
            _ => Args::default(),
        };
        let Parts { method: verb, headers, .. } = head;
        let forwarded = headers.get("x-forwarded-proto").and_then(|scheme| scheme.to_str().ok());
        let encrypted = self.node.asks_callers() || forwarded == Some("https");
        let scheme = if encrypted { "https" } else { "http" };
        let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or("localhost");
        Ok(Call { verb, caller, base: format!("{scheme}://{host}"), args, headers })
    }

    /// Identifies the caller. Anybody may ask whether the node is alive.
    fn caller(&self, head: &Parts) -> Result<Principal, Fault> {
        match caller::caller(&*self.node, head) {
            Err(_) if head.uri.path().ends_with("/system/is_alive") => Ok(Principal::default()),
            known => known,
        }
    }
}

/// The reply to a caller that was not identified, in PanDA's words: 403 for a bad token, a refusal of the present API
/// for neither token nor certificate.
fn unidentified(fault: &Fault, head: &Parts) -> Response {
    match fault.code {
        Code::Unauthenticated if head.headers.contains_key(header::AUTHORIZATION) => {
            text(StatusCode::FORBIDDEN, format!("ERROR : Token authentication failed. {}", fault.message))
        }
        Code::Unauthenticated if head.uri.path().starts_with("/api/v1/") => {
            reply::respond(Err(Refusal::new(format!("SSL secure connection is required: {}", fault.message))))
        }
        _ => reply::refuse(fault),
    }
}
