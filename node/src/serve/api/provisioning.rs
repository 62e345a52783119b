//! The service for those who start and stop workers.

use super::caller::caller;
use super::{check, offer};
use crate::coordination::router::Router;
use crate::model::views;
use crate::serve::identity::Guard;
use crate::serve::status::{invalid, status};
use crate::shared_state::offers::Note;
use crate::shared_state::registry::{StopCall, Stopped};
use crate::shared_state::sessions::Sessions;
use moso_proto::Code;
use moso_proto::v1::{self, provisioning_server::Provisioning};
use moso_proto::worker::TOKEN_LIFETIME_S_MAX;
use moso_queue::Fault;
use moso_queue::leader::rights::{Binding, Principal};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};

/// Maximum length of a provisioner's note, bytes.
const NOTE_BYTES_MAX: usize = 1_000;
/// How long other nodes may take to look for a worker.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

pub struct ProvisioningApi {
    pub router: Arc<Router>,
    pub guard: Arc<Guard>,
    pub sessions: Arc<Sessions>,
}

impl ProvisioningApi {
    fn answer<T>(&self, result: Result<T, Fault>) -> Result<Response<T>, Status> {
        result.map(Response::new).map_err(|fault| status(fault, &self.router.node_state.meta.load()))
    }

    async fn demands(&self, who: &Principal, request: v1::DemandRequest) -> Result<v1::DemandReply, Fault> {
        let worker = request.worker.unwrap_or_default();
        let (queues, offer) = offer::permitted(&worker, who, &self.router, &self.guard).await?;
        if request.note.len() > NOTE_BYTES_MAX || request.note.contains(char::is_control) {
            return Err(invalid(format!(
                "a note must be at most {NOTE_BYTES_MAX} bytes long and must not contain control characters"
            )));
        }
        let from = (who.user.to_string(), check::name("provisioner", &request.provisioner)?.to_owned());
        let (meta, node_state) = (self.router.node_state.meta.load_full(), &self.router.node_state);
        let note = Note { from, offer: offer.clone(), text: request.note };
        for &queue in queues.iter().filter(|_| !note.from.1.is_empty()) {
            node_state.dispatch.offers().keep_note(queue, note.clone(), node_state.clock.mono_ms());
        }
        let ready = self.router.ready_for(&queues, &offer, &meta).await?;
        let demands = ready.into_iter().map(|(class, jobs)| v1::Demand { needs: Some(views::needs(&class)), jobs });
        Ok(v1::DemandReply { demands: demands.collect() })
    }

    async fn token(&self, who: &Principal, request: v1::WorkerTokenRequest) -> Result<v1::WorkerToken, Fault> {
        let v1::WorkerTokenRequest { queues, lifetime_s, owner } = request;
        if !(1..=TOKEN_LIFETIME_S_MAX).contains(&lifetime_s) {
            return Err(invalid(format!(
                "the lifetime of a worker token must be 1 to {TOKEN_LIFETIME_S_MAX} s, not {lifetime_s}"
            )));
        }
        let worker = v1::LeaseRequest { queues, owner, ..v1::LeaseRequest::default() };
        let owner = offer::permitted(&worker, who, &self.router, &self.guard).await?.1.owner;
        let is_personal = worker.queues.iter().any(|queue| !who.may_work(queue));
        let binding = (!owner.is_empty()).then(|| Binding { owner: owner.into(), is_personal });
        Ok(v1::WorkerToken { token: self.guard.worker_token(who, worker.queues, binding, lifetime_s)? })
    }

    async fn stop(&self, who: &Principal, request: v1::StopWorkersRequest) -> Result<v1::StoppedWorkers, Fault> {
        let name = check::name("name", &request.name)?.to_owned();
        if name.is_empty() {
            return Err(invalid("specify a worker or a machine"));
        }
        let user = (!who.operator).then(|| who.user.to_string());
        let stop = StopCall { name, at_once: request.leave.is_some_and(|leave| leave.at_once), user };
        let ask = async |node| tokio::time::timeout(REPLY_TIMEOUT, self.router.send(node, 0, &stop)).await.ok()?.ok();
        let others = futures::future::join_all(self.router.peers.others().into_iter().map(ask)).await;
        let unsure = if others.contains(&None) { " to the nodes that responded" } else { "" };
        let own = self.router.node_state.dispatch.registry().stop(&stop, &self.sessions);
        let (mut names, mut refusal) = (Vec::new(), None);
        for found in others.into_iter().flatten().flatten().chain(own) {
            match found {
                Stopped::Told(name) => names.push(name),
                Stopped::Forbidden(name) => {
                    let text =
                        format!("user {} may not stop the worker {name}: only its owner and operators may", who.user);
                    refusal = Some(self.guard.forbid(who, "worker", text));
                }
                Stopped::TooOld(name) => {
                    let text = format!(
                        "the worker {name} runs a version that is too old to be stopped remotely: send it SIGTERM"
                    );
                    refusal = Some(Fault::new(Code::WrongState, text));
                }
            }
        }
        names.sort_unstable();
        match refusal {
            Some(fault) if names.is_empty() => Err(fault),
            Some(fault) => Err(Fault::new(
                fault.code,
                format!("{}. {} other workers were told to stop", fault.message, names.len()),
            )),
            None if names.is_empty() => {
                Err(Fault::new(Code::NotFound, format!("no worker or machine {:?} is connected{unsure}", stop.name)))
            }
            None => Ok(v1::StoppedWorkers { names }),
        }
    }
}

#[moso_async_impl::async_impl]
impl Provisioning for ProvisioningApi {
    async fn demand(&self, request: Request<v1::DemandRequest>) -> Result<Response<v1::DemandReply>, Status> {
        let who = caller(&request)?;
        self.answer(self.demands(&who, request.into_inner()).await)
    }

    async fn stop_workers(
        &self,
        request: Request<v1::StopWorkersRequest>,
    ) -> Result<Response<v1::StoppedWorkers>, Status> {
        let who = caller(&request)?;
        self.answer(self.stop(&who, request.into_inner()).await)
    }

    async fn issue_worker_token(
        &self,
        request: Request<v1::WorkerTokenRequest>,
    ) -> Result<Response<v1::WorkerToken>, Status> {
        let who = caller(&request)?;
        self.answer(self.token(&who, request.into_inner()).await)
    }

    async fn get_served_owner(
        &self,
        request: Request<v1::ServedOwnerRequest>,
    ) -> Result<Response<v1::ServedOwner>, Status> {
        let (who, v1::ServedOwnerRequest { queues, owner }) = (caller(&request)?, request.into_inner());
        let needs_sandbox = who.holder().is_none() && owner.is_empty();
        let worker = v1::LeaseRequest { queues, owner, exposes_credentials: !needs_sandbox, ..Default::default() };
        let permitted = offer::permitted(&worker, &who, &self.router, &self.guard).await;
        self.answer(permitted.map(|(_, offer)| v1::ServedOwner { owner: offer.owner.into(), needs_sandbox }))
    }
}
