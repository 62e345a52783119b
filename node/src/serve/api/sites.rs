//! The service for questions about sites.

use super::caller::caller;
use super::check;
use crate::cluster::router::Router;
use crate::serve::identity::Guard;
use crate::serve::status::{invalid, status};
use moso_proto::Code;
use moso_proto::object::kind;
use moso_proto::v1::{self, sites_server::Sites};
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use moso_queue::meta::limits::JSON_BYTES_MAX;
use std::sync::Arc;
use tonic::{Request, Response, Status};

const KINDS: [&str; 3] = [kind::QUEUE, kind::PANDA_QUEUE, kind::TIMEOUTS];

pub struct SitesApi {
    pub router: Arc<Router>,
    pub guard: Arc<Guard>,
}

impl SitesApi {
    fn answer<T>(&self, result: Result<T, Fault>) -> Result<Response<T>, Status> {
        result.map(Response::new).map_err(|fault| status(fault, &self.router.node_state.meta.load()))
    }

    async fn consequences(
        &self,
        who: &Principal,
        changes: Vec<v1::PutObjectRequest>,
    ) -> Result<v1::DryRunReply, Fault> {
        if !who.operator {
            let text = format!("user {} may not dry-run configuration changes: only operators may", who.user);
            return Err(self.guard.forbid(who, "not an operator", text));
        }
        for v1::PutObjectRequest { kind, name, json, .. } in &changes {
            check::name("name", name)?;
            if !KINDS.contains(&check::name("kind", kind)?) {
                return Err(invalid(format!("a dry run is not supported for {kind:?}, only for {}", KINDS.join(", "))));
            }
            if json.len() > JSON_BYTES_MAX {
                let text = format!("{kind} {name} is {} bytes, but at most {JSON_BYTES_MAX} are allowed", json.len());
                return Err(Fault::new(Code::TooLarge, text));
            }
        }
        let before = self.router.node_state.meta.load_full();
        let after = before.changed(changes.iter().map(|put| (&*put.kind, &*put.name, &*put.json))).map_err(invalid)?;
        Ok(v1::DryRunReply { consequences: self.router.dry_run(&before, &after).await? })
    }

    async fn find(&self, name: &str) -> Result<v1::JobIds, Fault> {
        Ok(v1::JobIds { jobs: self.router.find_by_batch_job(check::name("name", name)?).await? })
    }
}

#[moso_async_impl::async_impl]
impl Sites for SitesApi {
    async fn dry_run(&self, request: Request<v1::DryRunRequest>) -> Result<Response<v1::DryRunReply>, Status> {
        let who = caller(&request)?;
        self.answer(self.consequences(&who, request.into_inner().changes).await)
    }

    async fn find_by_batch_job(&self, request: Request<v1::BatchJobRequest>) -> Result<Response<v1::JobIds>, Status> {
        self.answer(self.find(&request.into_inner().name).await)
    }
}
