//! PanDA's REST API, as PanDA's own programs speak it. Pilots, `prun`, `pbook` and Harvester work with moso unchanged.
//!
//! A pilot's request for jobs becomes a lease, its updates become heartbeats and results, and a client's task becomes
//! a task with steps. Any node answers any call.
//!
//! The modules are layers, from the lowest to the highest:
//!
//! | module | job |
//! |---|---|
//! | `node` | what this crate needs of the node that it runs in |
//! | `http` | request bodies, arguments and replies of both APIs |
//! | `job` | specifications of jobs, and how a task's parameters are checked, split and turned into steps |
//! | `rucio` | datasets in Rucio |
//! | `service` | the state that all calls share, and objects of the meta group |
//! | `task` | tasks and their jobs as clients see them; the registration of their outputs |
//! | `calls` | the handlers |
//! | [`foreign`] | the boundary to tasks that were accepted under other rules, which another crate continues |
//!
//! Nothing is kept on one node alone. A job's specification is its body, and the pilot's final report is part of its
//! archive record. Tasks, uploads and Harvesters' workers are in the data shards. Secrets, debug commands and Harvesters'
//! statistics are objects of the meta group.
//!
//! The pages in `docs/` list the calls and how moso differs from PanDA.

#![cfg_attr(test, allow(clippy::unwrap_used))]

// `fake.rs` is shared with the tests of another crate, so it uses the public paths.
#[cfg(test)]
extern crate self as moso_panda;

mod calls;
#[cfg(test)]
mod fake;
pub mod foreign;
mod http;
pub mod job;
pub mod limits;
mod node;
mod rucio;
mod service;
mod task;

pub use node::{
    Extension, Heartbeat, KnownWorker, LeaseRequest, Node, QueueJobs, TaskExtras, Undelivered, Unregistered,
};
pub use service::PandaService;

use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use axum::routing::{any, get};
use calls::{files, old, statics, v1};
use http::reply::text;
use limits::{CALL_TIME, UPLOAD_TIME};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often expired objects and files are deleted.
const SWEEP: Duration = Duration::from_secs(600);

/// The routes of PanDA's port.
pub fn routes(service: Arc<PandaService>) -> axum::Router {
    axum::Router::new()
        .route("/api/v1/{module}/{name}", any(api))
        .route("/server/panda/{name}", any(old_call))
        .route("/cache/schedconfig/{file}", get(schedconfig))
        .route("/cache/{*name}", get(cache).put(library))
        .route("/trf/user/{name}", get(wrapper))
        .route("/auth/{file}", get(auth_config))
        .fallback(missing)
        .layer(from_fn(in_time))
        .with_state(service)
}

/// Gives up on a call that takes too long, before its client would time out.
async fn in_time(request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let is_file = path.contains("/file_server/") || path.starts_with("/cache/");
    let time = if is_file { UPLOAD_TIME } else { CALL_TIME };
    let late = |_| text(StatusCode::SERVICE_UNAVAILABLE, format!("ERROR : the request timed out after {time:?}"));
    tokio::time::timeout(time, next.run(request)).await.unwrap_or_else(late)
}

async fn api(
    State(service): State<Arc<PandaService>>,
    Path((module, name)): Path<(String, String)>,
    request: Request,
) -> Response {
    // A command for a task takes several steps. It is not left half done if its client hangs up.
    let finishes = module == "task";
    let reply = async move { v1::handle(&service, &module, &name, request).await };
    match finishes {
        true => {
            tokio::spawn(reply).await.unwrap_or_else(|error| text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
        }
        false => reply.await,
    }
}

async fn old_call(State(service): State<Arc<PandaService>>, Path(name): Path<String>, request: Request) -> Response {
    // The body is read in any case, because a client that is still sending it might miss the reply.
    let call = service.read(request).await;
    if let Some(reason) = calls::unsupported::old_call(&name) {
        return calls::unsupported::respond(reason);
    }
    match call {
        Ok(call) => old::handle(&service, &name, call).await,
        Err(response) => response,
    }
}

async fn schedconfig(State(service): State<Arc<PandaService>>, Path(file): Path<String>) -> Response {
    statics::schedconfig(&service, &file)
}

async fn cache(State(service): State<Arc<PandaService>>, Path(name): Path<String>) -> Response {
    files::download(&service, &name).await
}

async fn library(
    State(service): State<Arc<PandaService>>,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    calls::library::upload(&service, &name, &headers, body).await
}

async fn wrapper(Path(name): Path<String>) -> Response {
    statics::wrapper(&name)
}

async fn auth_config(State(service): State<Arc<PandaService>>, Path(file): Path<String>) -> Response {
    calls::login::auth_config(&service.node.login_providers(), &file)
}

async fn missing() -> Response {
    text(StatusCode::NOT_FOUND, "ERROR : URL not found")
}

/// Deletes what has expired, creates jobs and registers outputs, until `stopping`. Runs on every node, also
/// without a port for PanDA: other nodes may have one.
pub async fn maintain(service: Arc<PandaService>, stopping: watch::Receiver<bool>) {
    tokio::join!(
        sweep(&service, stopping.clone()),
        service.slice_tasks(stopping.clone()),
        service.feed_tasks(stopping.clone()),
        service.keep_catalogue(stopping)
    );
}

async fn sweep(service: &PandaService, mut stopping: watch::Receiver<bool>) {
    let every = SWEEP.min(service.uploads.life / 4);
    // Nodes that start together do not sweep together.
    let mut wait = every.mul_f64(rand::random_range(0.5..1.0));
    loop {
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
        wait = every;
        if !service.node.leads_objects() {
            continue;
        }
        let swept = async {
            service.sweep_claims().await?;
            if let Some(foreign) = service.foreign {
                foreign.sweep(service).await?;
            }
            service.sweep_debug().await
        };
        if let Err(fault) = swept.await {
            tracing::warn!(fault = %fault.message, "deleting expired PanDA data failed; trying again later");
        }
    }
}
