//! The service for operators: objects of the meta group, the audit log, and the state of the cluster.

use super::caller::caller;
use super::check;
use crate::coordination::info::ClusterInfo;
use crate::coordination::router::Router;
use crate::local_shards::calls::{ListWorkers, MetaQueryCall};
use crate::serve::identity::Guard;
use crate::serve::status::{invalid, status};
use crate::shared_state::registry::{Member, WorkerPage};
use moso_proto::homes::Homes;
use moso_proto::object::user::fields_of;
use moso_proto::object::{Queue, kind};
use moso_proto::v1::{self, admin_server::Admin};
use moso_proto::worker::machine_of;
use moso_proto::{Code, setting};
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use moso_queue::meta::limits::{JSON_BYTES_MAX, TABLE_BYTES_MAX};
use moso_queue::meta::{AuditEvent, MERGED_KINDS, MetaCommand, Object, SHARDS_NAME, repair};
use serde_json::{Map, Value, json};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};

/// Default and maximum number of audit log entries on a page.
const AUDIT_PAGE: u32 = 100;
const AUDIT_PAGE_MAX: u32 = 1_000;
/// Default and maximum number of workers in a list.
const WORKERS: u32 = 100;
const WORKERS_MAX: u32 = 10_000;
/// Timeout for other nodes' reports on workers.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct AdminApi {
    router: Arc<Router>,
    guard: Arc<Guard>,
    info: Arc<ClusterInfo>,
    /// The last status, and when it was made.
    status: Arc<parking_lot::Mutex<(u64, String)>>,
}

impl AdminApi {
    pub fn new(router: Arc<Router>, guard: Arc<Guard>, info: Arc<ClusterInfo>) -> Self {
        AdminApi { router, guard, info, status: Arc::default() }
    }

    fn answer<T>(&self, result: Result<T, Fault>) -> Result<Response<T>, Status> {
        result.map(Response::new).map_err(|fault| status(fault, &self.router.node_state.meta.load()))
    }

    async fn put(&self, who: &Principal, request: v1::PutObjectRequest, delete: bool) -> Result<v1::Object, Fault> {
        let v1::PutObjectRequest { kind, name, json, expected_version, author } = request;
        if !who.operator {
            let text = format!("user {} may not change objects: only operators may", who.user);
            self.guard.tried(who, &format!("{} {kind} {name}", if delete { "delete" } else { "put" }));
            return Err(self.guard.forbid(who, "not an operator", text));
        }
        if MERGED_KINDS.contains(&kind.as_str()) {
            return Err(invalid(format!(
                "there are no objects of kind {kind:?}: their fields belong to the object of kind \"user\" with the same \
                 name, so change that one, for example with `moso user set`"
            )));
        }
        if !kind::all().contains(&kind.as_str()) {
            return Err(invalid(format!("unknown object kind {kind:?}; valid kinds are {}", kind::all().join(", "))));
        }
        // The cluster changes the table too, and such a change must not be overwritten unseen.
        if kind == kind::SHARDS && expected_version.is_none() {
            return Err(invalid("a change to the shard table must specify the version that it replaces"));
        }
        if kind == kind::HOMES && serde_json::from_str::<Homes>(&json).is_ok_and(|homes| homes.handover.is_none()) {
            return Err(invalid(
                "a new table of homes must begin a move, because only the cluster can tell that one is complete",
            ));
        }
        if kind == kind::SETTING && name == setting::FEATURE_LEVEL.name {
            return Err(invalid("cannot change this setting: the feature level follows from the version of the nodes"));
        }
        let author = check::name("author", who.name_or(&author))?.to_owned();
        check::name("name", &name)?;
        let max = if kind == kind::SHARDS { TABLE_BYTES_MAX } else { JSON_BYTES_MAX };
        if json.len() > max {
            let message = format!("the object is {} bytes, but at most {max} are allowed", json.len());
            return Err(Fault::new(Code::TooLarge, message));
        }
        if !delete && kind == kind::USER {
            check_fields(&name, &json)?;
        }
        if !delete && kind == kind::QUEUE {
            self.check_queue_tags(&name, &json)?;
        }
        let is_table = kind == kind::SHARDS && !delete;
        if is_table {
            self.check_rebuilds(&json, expected_version).await?;
        }
        let action = if delete { "delete" } else { "put" };
        let event = self.guard.event(&author, action, format!("{kind} {name}"));
        let command = MetaCommand::Change { event, kind, name, json: (!delete).then_some(json), expected_version };
        let result = self.router.meta_command(command.encode().into()).await;
        if let (Err(Fault { code: Code::Invalid, .. }), true, Some(version)) = (&result, is_table, expected_version) {
            self.check_table_version(version).await?;
        }
        result.map(object_view)
    }

    /// The meta group cannot refuse malformed tags itself: it must replay old entries as they were first applied.
    fn check_queue_tags(&self, name: &str, json: &str) -> Result<(), Fault> {
        // If the JSON is invalid, the meta group refuses it and says why.
        let Ok(queue) = serde_json::from_str::<Queue>(json) else { return Ok(()) };
        let meta = self.router.node_state.meta.load();
        let stored = meta.queue(name).map(|entry| entry.queue.config()).unwrap_or_default();
        queue.config().check(stored).map_err(|error| invalid(error.to_string()))
    }

    /// The meta group checks a table's content before its version, so it can call an outdated table invalid. Callers
    /// only try again after a version mismatch.
    async fn check_table_version(&self, expected: u64) -> Result<(), Fault> {
        let query = MetaQueryCall::Get { kind: kind::SHARDS.into(), name: SHARDS_NAME.into() };
        let found = self.router.meta_query(&query).await?.pop().map_or(expected, |table| table.version);
        if found != expected {
            let message = format!(
                "the shard table is at version {found}, not version {expected} as expected: reload \
             it and try again"
            );
            return Err(Fault::new(Code::VersionMismatch, message));
        }
        Ok(())
    }

    /// Refuses a table that destroys a replica which its shard needs. The meta group does not know which nodes are up.
    async fn check_rebuilds(&self, json: &str, version: Option<u64>) -> Result<(), Fault> {
        let query = MetaQueryCall::Get { kind: kind::SHARDS.into(), name: SHARDS_NAME.into() };
        let old = self.router.meta_query(&query).await?.pop().filter(|old| Some(old.version) == version);
        let parse = |json: &str| serde_json::from_str(json).ok();
        // The meta group refuses invalid JSON and an outdated version, and says why.
        let Some((old, new)) = old.and_then(|old| parse(&old.json)).zip(parse(json)) else { return Ok(()) };
        let health = crate::coordination::outlook::look(&self.router.node_state, &self.router.peers).health;
        repair::check_change(&old, &new, &health).map_err(|reason| Fault::new(Code::WrongState, reason))
    }

    async fn audited(&self, who: &Principal, request: v1::AuditRequest) -> Result<v1::AuditList, Fault> {
        if !who.operator {
            self.guard.tried(who, "read the audit log");
            let text = format!("user {} may not read the audit log: only operators may", who.user);
            return Err(self.guard.forbid(who, "not an operator", text));
        }
        let v1::AuditRequest { since_ms, user, before, limit } = request;
        let user = check::name("user", &user)?.to_owned();
        let limit = if limit == 0 { AUDIT_PAGE } else { limit.min(AUDIT_PAGE_MAX) } as usize;
        let found = self.router.meta_query(&MetaQueryCall::Audit { since_ms, user, before, limit }).await?;
        Ok(v1::AuditList { entries: found.into_iter().map(audit_view).collect::<Result<_, _>>()? })
    }

    async fn workers(&self, request: v1::WorkersRequest) -> Result<v1::WorkerList, Fault> {
        let v1::WorkersRequest { queue, limit } = request;
        let limit = if limit == 0 { WORKERS } else { limit.min(WORKERS_MAX) } as usize;
        let named = (kind::QUEUE, queue.as_str());
        let meta = self.router.meta_with(if queue.is_empty() { &[] } else { std::slice::from_ref(&named) }).await?;
        let queue = meta.queue(&queue).map(|queue| queue.id);
        let ask = async |node| {
            let call = ListWorkers { queue, limit };
            // A node that does not reply is left out.
            tokio::time::timeout(REPLY_TIMEOUT, self.router.send(node, 0, &call)).await.ok()?.ok()
        };
        let told = futures::future::join_all(self.router.peers.others().into_iter().map(ask)).await;
        let own = self.router.node_state.worker_page(queue, limit);
        let WorkerPage { members, present, silent } =
            WorkerPage::merge(told.into_iter().flatten().chain([own]).collect(), limit);
        let view = |member: Member| {
            let queues = member.last_request.queues.iter().filter_map(|&id| Some(meta.queue_by_id(id)?.name.clone()));
            v1::WorkerView {
                queues: queues.collect(),
                machine: machine_of(&member.name).to_owned(),
                name: member.name,
                node: member.node,
                silent: member.silent,
                since_ms: member.since_ms,
                heard_ms: member.heard_ms,
                jobs: member.jobs,
                capacity: Some(member.last_request.capacity),
                status: member.status,
            }
        };
        Ok(v1::WorkerList { workers: members.into_iter().map(view).collect(), present, silent })
    }

    async fn list(&self, query: MetaQueryCall) -> Result<v1::ObjectList, Fault> {
        let (kind, name) = match &query {
            MetaQueryCall::Get { kind, name } | MetaQueryCall::History { kind, name } => (kind, name.as_str()),
            MetaQueryCall::List { kind } => (kind, ""),
            MetaQueryCall::Audit { user, .. } => (user, ""),
        };
        check::name("kind", kind)?;
        // These objects belong to single users, and may be secrets.
        if kind::PANDA.contains(&kind.as_str()) {
            return Err(invalid(format!(
                "objects of kind {kind:?} are internal to the cluster; the available kinds are {}",
                kind::all().join(", ")
            )));
        }
        check::name("name", name)?;
        let objects = self.router.meta_query(&query).await?;
        Ok(v1::ObjectList { objects: objects.into_iter().map(object_view).collect() })
    }
}

/// Refuses fields that would have no effect under this name, such as a rate for a label.
fn check_fields(name: &str, json: &str) -> Result<(), Fault> {
    // If the JSON is invalid, the meta group refuses it and says why.
    let fields: Map<String, Value> = serde_json::from_str(json).unwrap_or_default();
    let unset = [json!(0), json!(0.0), json!(false), json!(""), json!([])];
    let is_idle = |field: &str| field != "exempt" && !fields_of(name).contains(&field);
    match fields.iter().find(|(field, value)| is_idle(field) && !unset.contains(value)) {
        Some((field, _)) => {
            Err(invalid(format!("{name} has no field {field:?}; its fields are {}", fields_of(name).join(", "))))
        }
        None => Ok(()),
    }
}

fn audit_view(object: Object) -> Result<v1::AuditEntry, Fault> {
    let event: AuditEvent = serde_json::from_str(&object.json)
        .map_err(|error| Fault::new(Code::Internal, format!("cannot read an entry of the audit log: {error}")))?;
    let AuditEvent { actor, action, target, outcome, node } = event;
    Ok(v1::AuditEntry { seq: object.version, time_ms: object.time_ms, actor, action, target, outcome, node })
}

fn object_view(object: Object) -> v1::Object {
    let Object { kind, name, version, json, author, time_ms, id } = object;
    v1::Object { kind, name, version, json, author, time_ms, id }
}

#[moso_async_impl::async_impl]
impl Admin for AdminApi {
    async fn dry_run(&self, request: Request<v1::DryRunRequest>) -> Result<Response<v1::DryRunReply>, Status> {
        let who = caller(&request)?;
        self.answer(super::dry_run::consequences(&self.router, &self.guard, &who, request.into_inner().changes).await)
    }

    async fn put_object(&self, request: Request<v1::PutObjectRequest>) -> Result<Response<v1::Object>, Status> {
        let who = caller(&request)?;
        self.answer(self.put(&who, request.into_inner(), false).await)
    }

    async fn delete_object(&self, request: Request<v1::PutObjectRequest>) -> Result<Response<v1::Object>, Status> {
        let who = caller(&request)?;
        self.answer(self.put(&who, request.into_inner(), true).await)
    }

    async fn get_object(&self, request: Request<v1::ObjectKey>) -> Result<Response<v1::Object>, Status> {
        let v1::ObjectKey { kind, name } = request.into_inner();
        let found = self.list(MetaQueryCall::Get { kind: kind.clone(), name: name.clone() }).await;
        let missing = || Fault::new(Code::NotFound, format!("there is no {kind} {name:?}"));
        self.answer(found.and_then(|mut list| list.objects.pop().ok_or_else(missing)))
    }

    async fn list_objects(&self, request: Request<v1::ObjectKey>) -> Result<Response<v1::ObjectList>, Status> {
        let v1::ObjectKey { kind, name } = request.into_inner();
        let query = if name.is_empty() { MetaQueryCall::List { kind } } else { MetaQueryCall::Get { kind, name } };
        self.answer(self.list(query).await)
    }

    async fn history(&self, request: Request<v1::ObjectKey>) -> Result<Response<v1::ObjectList>, Status> {
        let v1::ObjectKey { kind, name } = request.into_inner();
        self.answer(self.list(MetaQueryCall::History { kind, name }).await)
    }

    async fn audit(&self, request: Request<v1::AuditRequest>) -> Result<Response<v1::AuditList>, Status> {
        let who = caller(&request)?;
        self.answer(self.audited(&who, request.into_inner()).await)
    }

    async fn list_workers(&self, request: Request<v1::WorkersRequest>) -> Result<Response<v1::WorkerList>, Status> {
        self.answer(self.workers(request.into_inner()).await)
    }

    async fn cluster(&self, _: Request<v1::ClusterRequest>) -> Result<Response<v1::ClusterReply>, Status> {
        // Every worker that connects asks for this.
        let now_ms = self.info.clock.mono_ms();
        if self.router.node_state.health.starvation.is_starved(now_ms)
            && let (made_ms, json) = &*self.status.lock()
            && now_ms < made_ms + 1_000
            && !json.is_empty()
        {
            return Ok(Response::new(v1::ClusterReply { json: json.clone() }));
        }
        let view = self.info.status();
        let json = serde_json::to_string(&view).map_err(|e| Status::internal(e.to_string()))?;
        *self.status.lock() = (now_ms, json.clone());
        Ok(Response::new(v1::ClusterReply { json }))
    }
}
