//! The standard gRPC health service. Like `/readyz`, it needs no credentials.
//!
//! The ready-made server of `tonic-health` is not used, because it neither limits its watchers nor ends their streams,
//! which would delay the node's shutdown.

use super::reflection;
use crate::coordination::info::ClusterInfo;
use futures::stream::{self, BoxStream, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

/// Maximum number of open `Watch` calls, so that anonymous callers cannot hold the memory that other calls need.
const WATCHERS_MAX: usize = 256;
/// How often a `Watch` call checks the status.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone)]
pub struct HealthApi {
    info: Arc<ClusterInfo>,
    services: Arc<[String]>,
    watchers: Arc<Semaphore>,
    is_closing: watch::Receiver<bool>,
}

impl HealthApi {
    pub fn new(info: Arc<ClusterInfo>, is_closing: watch::Receiver<bool>) -> Self {
        HealthApi {
            info,
            services: reflection::service_names().into(),
            watchers: Semaphore::new(WATCHERS_MAX).into(),
            is_closing,
        }
    }

    fn is_stopping(&self) -> bool {
        // A node without peers closes its ports without draining first.
        self.info.node_state.health.is_stopping() || *self.is_closing.borrow()
    }

    /// All services share the status of the node, which has the empty name.
    fn status(&self, service: &str) -> ServingStatus {
        if !service.is_empty() && !self.services.iter().any(|name| name == service) {
            return ServingStatus::ServiceUnknown;
        }
        let state = &self.info.node_state;
        let is_drained = state.meta.load().nodes().get(&state.node).is_some_and(|node| node.drain);
        if self.is_stopping() || is_drained || self.info.ready().is_err() {
            return ServingStatus::NotServing;
        }
        ServingStatus::Serving
    }

    /// Waits for a status other than `last`. Returns `None` once the node is stopping and that has been reported.
    async fn next_status(&self, service: &str, last: Option<ServingStatus>) -> Option<ServingStatus> {
        loop {
            let (is_final, status) = (self.is_stopping(), Some(self.status(service)));
            if status != last {
                return status;
            } else if is_final {
                return None;
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }
}

#[moso_async_impl::async_impl]
impl Health for HealthApi {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        match self.status(&request.get_ref().service) {
            ServingStatus::ServiceUnknown => {
                Err(Status::not_found("unknown service: leave the name empty, or use one such as moso.v1.Jobs"))
            }
            status => Ok(Response::new(HealthCheckResponse { status: status.into() })),
        }
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let permit = self.watchers.clone().try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(format!("at most {WATCHERS_MAX} clients can watch a node's health: use Check"))
        })?;
        let start = (self.clone(), request.into_inner().service, None, permit);
        let changes = stream::unfold(start, |(api, service, last, permit)| async move {
            let status = api.next_status(&service, last).await?;
            Some((Ok(HealthCheckResponse { status: status.into() }), (api, service, Some(status), permit)))
        });
        Ok(Response::new(changes.boxed()))
    }
}
