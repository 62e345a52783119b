//! Identifies callers before a service sees the call.

use crate::net::tls::Caller;
use crate::serve::gate::connection::Connection;
use crate::serve::identity::Guard;
use crate::serve::status::{invalid, status, status_of};
use moso_proto::{Code, META_LEASE};
use moso_queue::Fault;
use moso_queue::leader::rights::{Principal, Queues};
use moso_queue::meta::MetaView;
use std::sync::Arc;
use tonic::codegen::http;
use tonic::{Request, Status};

/// Metadata key of tokens, as `Bearer TOKEN`.
const AUTHORIZATION: &str = "authorization";
/// The calls that need no credentials.
const PUBLIC_PATHS: [&str; 3] =
    ["/moso.v1.Login/GetLoginOffer", "/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"];

#[derive(Clone, Copy)]
struct Public;

/// Marks the calls that need no credentials, because [`identify`] does not see a call's path.
pub fn mark_public<B>(mut request: http::Request<B>) -> http::Request<B> {
    if PUBLIC_PATHS.contains(&request.uri().path()) {
        request.extensions_mut().insert(Public);
    }
    request
}

/// Puts the caller's [`Principal`] into the request, or refuses it.
pub fn identify(guard: &Guard, mut request: Request<()>) -> Result<Request<()>, Status> {
    if request.extensions().get::<Public>().is_some() {
        return Ok(request);
    }
    // An unreadable header counts as a bad token, not as none.
    let authorization = request.metadata().get(AUTHORIZATION).map(|value| value.to_str().unwrap_or_default());
    match guard.identify_as_member(authorization, request.extensions().get::<Caller>()) {
        Ok(mut principal) => {
            if let Some(value) = request.metadata().get(META_LEASE) {
                let malformed =
                    || status_of(invalid(format!("the header {META_LEASE} must have the form JOB.ATTEMPT")));
                Arc::make_mut(&mut principal).lease = Some(value.to_str().ok().and_then(lease).ok_or_else(malformed)?);
            }
            // All workers of a site may be behind one NAT gateway.
            let is_worker = !principal.is_anyone() && (principal.operator || principal.worker != Queues::None);
            if is_worker && let Some(connection) = request.extensions().get::<Arc<Connection>>() {
                connection.exempt_from_address_limit();
            }
            request.extensions_mut().insert(principal);
            Ok(request)
        }
        Err(fault) => Err(status(fault, &MetaView::default())),
    }
}

/// Identifies the caller of a direct connection, as if it had made a call with this header.
pub fn identify_direct(
    guard: &Guard,
    connection: &Arc<Connection>,
    authorization: &str,
) -> Result<Arc<Principal>, Status> {
    let mut request = Request::new(());
    if !authorization.is_empty() {
        let value = authorization.parse().map_err(|_| status_of(invalid("the token contains invalid characters")))?;
        request.metadata_mut().insert(AUTHORIZATION, value);
    }
    request.extensions_mut().insert(connection.caller().clone());
    request.extensions_mut().insert(connection.clone());
    caller(&identify(guard, request)?)
}

fn lease(text: &str) -> Option<(u64, u32)> {
    let (job, attempt) = text.split_once('.')?;
    job.parse().ok().zip(attempt.parse().ok())
}

/// The caller, as set by [`identify`]. Refuses if it is missing, which would be a bug.
pub fn caller<T>(request: &Request<T>) -> Result<Arc<Principal>, Status> {
    let unknown = || {
        status(
            Fault::new(Code::Unauthenticated, "the caller was not identified: this is a bug in moso"),
            &MetaView::default(),
        )
    };
    request.extensions().get::<Arc<Principal>>().cloned().ok_or_else(unknown)
}

/// Ends a stream whose caller must authenticate again.
pub fn over_now() -> Fault {
    Fault { retry_after_ms: 1, ..Fault::new(Code::Unavailable, "the token has expired: connect again with a new one") }
}
