//! The HTTP/1 server of the pages and of PanDA's API.

use crate::serve::gate::connection::Connection;
use crate::serve::gate::incoming::Incoming;
use axum::body::Body;
use axum::extract::{ConnectInfo, Request};
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::{Extension, Router};
use http_body_util::BodyExt as _;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

/// Limits for the heads of requests.
pub struct Heads {
    /// Timeout for a head to arrive.
    pub time: Duration,
    pub bytes: usize,
    pub fields: usize,
}

/// Serves `routes` until `stopping`, then finishes the requests in progress. Handlers find the caller as
/// `ConnectInfo<Caller>`.
pub async fn serve(mut incoming: Incoming, routes: Router, heads: Heads, mut stopping: watch::Receiver<bool>) {
    let mut connections = JoinSet::new();
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(heads.time).max_buf_size(heads.bytes).max_headers(heads.fields);
    loop {
        let guarded = tokio::select! {
            guarded = incoming.next() => guarded,
            Some(_) = connections.join_next() => continue,
            () = async { drop(stopping.wait_for(|stopping| *stopping).await) } => break,
        };
        let routes = routes.clone().layer(Extension(ConnectInfo(guarded.connection().caller().clone())));
        let state = guarded.connection().clone();
        let routes = routes.layer(middleware::from_fn(move |request, next| answer(state.clone(), request, next)));
        let connection = server.serve_connection(TokioIo::new(guarded), TowerToHyperService::new(routes));
        let mut stopping = stopping.clone();
        connections.spawn(async move {
            let mut connection = pin!(connection);
            tokio::select! {
                // Errors are the client's: it has gone, or does not speak HTTP.
                _ = connection.as_mut() => {}
                () = async { drop(stopping.wait_for(|stopping| *stopping).await) } => {
                    connection.as_mut().graceful_shutdown();
                    let _ = connection.await;
                }
            }
        });
    }
    drop(incoming);
    while connections.join_next().await.is_some() {}
}

/// Keeps the connection open while the handler works. Until it has the whole body, the client must keep sending.
async fn answer(connection: Arc<Connection>, request: Request, next: Next) -> Response {
    let (reading, body_dropped) = oneshot::channel::<()>();
    let hold = move |error| {
        let _dropped_with_the_body = &reading;
        error
    };
    let mut response = pin!(next.run(request.map(|body| Body::new(body.map_err(hold)))));
    tokio::select! {
        response = &mut response => return response,
        _ = body_dropped => {}
    }
    let call = connection.begin();
    let response = response.await;
    connection.end(call);
    response
}
