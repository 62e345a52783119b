//! PanDA's API at a node that keeps plain tasks and objects in memory, for tests.

#![allow(dead_code, reason = "two crates include this file, and neither uses all of it")]

use async_trait::async_trait;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::request::Parts;
use bytes::Bytes;
use moso_panda::foreign::Foreign;
use moso_panda::{Heartbeat, KnownWorker, LeaseRequest, Node, PandaService, QueueJobs, TaskExtras, Unregistered};
use moso_proto::object::{self, ShardTable};
use moso_proto::step::Role;
use moso_proto::v1::act_request::Action;
use moso_proto::{Code, JobId, TaskId, v1};
use moso_queue::Fault;
use moso_queue::leader::feeding::{InputQuery, InputReply};
use moso_queue::leader::rights::Principal;
use moso_queue::meta::{MetaCommand, MetaMachine, MetaReply, MetaView, Object};
use moso_queue::records::blob::Blob;
use moso_queue::records::command::JobResult;
use moso_queue::records::job::Used;
use moso_queue::records::plan::NameSeries;
use moso_queue::records::plan::feed::Fed;
use moso_queue::records::rows::PendingOutputs;
use moso_queue::records::rows::batch;
use moso_queue::records::workflow::Registration;
use moso_queue::records::workflow::groups::{Group, Grouped};
use moso_queue::records::workflow::slices::{Slice, Sliced, Unsliced};
use moso_uploads::{Chunks, Host, Sandboxes, Uploads};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tower::ServiceExt as _;

/// The number of the first task. Each further task's number is higher by this much.
const TASKS: u64 = 1_000;

/// A node that gives every caller the same identity.
pub struct FakeNode {
    caller: Arc<Principal>,
    view: Arc<MetaView>,
    pub now_ms: AtomicU64,
    /// By kind and name.
    objects: Mutex<BTreeMap<(String, String), Object>>,
    pub submitted: Mutex<Vec<v1::SubmitRequest>>,
    /// The states of an ended task's jobs. None: the archive has forgotten it.
    pub ended: Mutex<BTreeMap<u64, Vec<&'static str>>>,
    /// What was done to tasks.
    pub acts: Mutex<Vec<(Vec<u64>, Action)>>,
    /// The node ends when an object of this kind is written.
    pub ends_at: Mutex<&'static str>,
    pub lost: Notify,
}

fn beyond<T>() -> Result<T, Fault> {
    Err(Fault::new(Code::Invalid, "the tests' node cannot do this"))
}

impl FakeNode {
    /// The tasks that were submitted and not killed.
    pub fn live(&self) -> Vec<u64> {
        let acts = self.acts.lock().unwrap();
        let killed = |id: &u64| acts.iter().any(|(ids, act)| ids.contains(id) && matches!(act, Action::Kill(_)));
        (1..=self.submitted.lock().unwrap().len() as u64).map(|n| n * TASKS).filter(|id| !killed(id)).collect()
    }

    fn task_of(&self, id: u64) -> Option<v1::TaskSpec> {
        self.submitted.lock().unwrap().get((id / TASKS).checked_sub(1)? as usize)?.task.clone()
    }
}

#[async_trait]
impl Node for FakeNode {
    fn asks_callers(&self) -> bool {
        true
    }
    fn identify(&self, _: &Parts) -> Result<Arc<Principal>, Fault> {
        Ok(self.caller.clone())
    }
    fn login_providers(&self) -> Vec<v1::LoginProvider> {
        Vec::new()
    }
    fn count_rejected(&self, _: &'static str, _: &str) {}
    fn shards(&self) -> u16 {
        1
    }
    async fn submit(&self, _: &Principal, request: v1::SubmitRequest) -> Result<v1::SubmitReply, Fault> {
        let mut tasks = self.submitted.lock().unwrap();
        tasks.push(request);
        Ok(v1::SubmitReply { task_id: tasks.len() as u64 * TASKS, ..v1::SubmitReply::default() })
    }
    async fn submit_task(&self, _: &Principal, _: v1::SubmitRequest, _: TaskExtras) -> Result<v1::SubmitReply, Fault> {
        Ok(v1::SubmitReply { task_id: 1, ..v1::SubmitReply::default() })
    }
    async fn amend(&self, _: &Principal, _: v1::UpdateTaskRequest) -> Result<v1::ActReply, Fault> {
        beyond()
    }
    async fn extend(
        &self,
        _: &Principal,
        _: v1::ExtendRequest,
        _: moso_panda::Extension,
    ) -> Result<v1::SubmitReply, Fault> {
        beyond()
    }
    async fn why_waiting(&self, _: &v1::TaskView) -> Option<String> {
        None
    }
    async fn find_tasks(&self, _: v1::ListRequest) -> Result<v1::TaskList, Fault> {
        Ok(v1::TaskList::default())
    }
    async fn inputs(&self, _: v1::InputsRequest) -> Result<(v1::Inputs, Option<Slice>), Fault> {
        beyond()
    }
    async fn finished(&self, _: TaskId, _: Role, _: Range<u32>) -> Result<v1::Inputs, Fault> {
        beyond()
    }
    async fn final_outputs(&self, _: TaskId, _: Range<u32>) -> Result<v1::Inputs, Fault> {
        beyond()
    }
    async fn unfed(&self) -> Vec<TaskId> {
        Vec::new()
    }

    async fn feed(&self, _: TaskId, _: Fed) -> Result<(), Fault> {
        beyond()
    }

    async fn read_input(&self, _: TaskId, _: InputQuery) -> Result<InputReply, Fault> {
        beyond()
    }

    async fn writers(&self, _: Vec<NameSeries>, _: u32) -> Result<Vec<u64>, Fault> {
        beyond()
    }

    async fn keep_outputs(&self, _: u16, _: PendingOutputs) -> Result<(), Fault> {
        beyond()
    }

    async fn pending_outputs(&self) -> Vec<(u16, Vec<PendingOutputs>)> {
        Vec::new()
    }

    async fn settle_outputs(&self, _: u16, _: Vec<(u64, u32)>) -> Result<(), Fault> {
        beyond()
    }

    async fn unsliced(&self) -> Vec<(TaskId, Unsliced)> {
        Vec::new()
    }
    async fn sliced(&self, _: TaskId, _: Role, _: Sliced) -> Result<(), Fault> {
        beyond()
    }
    async fn group(&self, _: JobId) -> Result<Group, Fault> {
        beyond()
    }
    async fn grouped(&self, _: TaskId, _: Grouped) -> Result<(), Fault> {
        beyond()
    }
    async fn unregistered(&self) -> Vec<Unregistered> {
        Vec::new()
    }
    async fn registered(&self, _: TaskId, _: Registration) -> Result<(), Fault> {
        beyond()
    }
    async fn undelivered(&self) -> Vec<moso_panda::Undelivered> {
        Vec::new()
    }
    async fn delivered(&self, _: TaskId, _: moso_queue::records::near::Transfer) -> Result<(), Fault> {
        beyond()
    }
    async fn delivered_ahead(&self, _: TaskId, _: Vec<(u32, u32)>) -> Result<(), Fault> {
        beyond()
    }
    async fn act(&self, _: &Principal, request: v1::ActRequest) -> Result<v1::ActReply, Fault> {
        self.acts.lock().unwrap().push((request.selector.unwrap().tasks, request.action.unwrap()));
        Ok(v1::ActReply::default())
    }
    async fn job(&self, id: JobId, _: bool) -> Result<v1::JobView, Fault> {
        let task = self.task_of(id.0).ok_or_else(|| Fault::not_leader(1))?;
        Ok(v1::JobView { job_id: id.0, body: task.body, ..v1::JobView::default() })
    }
    async fn task(&self, id: TaskId) -> Result<v1::TaskView, Fault> {
        let ended = self.ended.lock().unwrap();
        let Some(states) = ended.get(&id.0) else { return Ok(v1::TaskView::default()) };
        if states.is_empty() {
            return Err(Fault::new(Code::NotFound, "there is no such task"));
        }
        let count = |state: &&str| v1::StateCount { state: (*state).to_owned(), jobs: 1 };
        Ok(v1::TaskView { ended_ms: 1, counts: states.iter().map(count).collect(), ..v1::TaskView::default() })
    }
    async fn live_tasks(&self, _: &str) -> Result<Vec<v1::TaskView>, Fault> {
        let view = |task_id| {
            let v1::TaskSpec { name, body_type, .. } = self.task_of(task_id).unwrap();
            v1::TaskView { task_id, name, body_type, ..v1::TaskView::default() }
        };
        Ok(self.live().into_iter().map(view).collect())
    }
    async fn list_jobs(&self, request: v1::ListRequest) -> Result<v1::JobList, Fault> {
        let task = request.selector.unwrap_or_default().tasks[0];
        let states = self.ended.lock().unwrap().get(&task).cloned().unwrap_or_else(|| vec!["activated"]);
        let job = |(job_id, state): (u64, &str)| v1::JobView { job_id, state: state.into(), ..v1::JobView::default() };
        Ok(v1::JobList { jobs: (task + 1..).zip(states).map(job).collect(), ..v1::JobList::default() })
    }
    async fn counts(&self) -> Result<Vec<QueueJobs>, Fault> {
        beyond()
    }
    async fn batch_workers(&self, _: BTreeSet<String>) -> Result<BTreeMap<String, KnownWorker>, Fault> {
        beyond()
    }
    async fn put_batch_jobs(&self, _: Vec<(batch::Key, v1::BatchJob)>) -> Result<(), Fault> {
        beyond()
    }
    async fn lease(&self, _: LeaseRequest) -> Result<Vec<v1::Lease>, Fault> {
        beyond()
    }
    async fn heartbeat(&self, _: JobId, _: u32, _: u8, _: Used, _: &str) -> Option<Heartbeat> {
        Some(Heartbeat::Held)
    }
    async fn result(&self, shard: u16, _: JobResult) -> Result<bool, Fault> {
        Err(Fault::not_leader(shard))
    }
    fn view(&self) -> Arc<MetaView> {
        self.view.clone()
    }
    async fn object(&self, kind: &str, name: &str) -> Result<Option<Object>, Fault> {
        Ok(self.objects(kind).await?.into_iter().find(|object| object.name == name))
    }
    async fn change(&self, command: MetaCommand) -> Result<(), Fault> {
        let (kind, name, json, expected, author) = match command {
            MetaCommand::Put { kind, name, json, expected_version, author } => {
                (kind, name, Some(json), expected_version, author)
            }
            MetaCommand::Delete { kind, name, expected_version, author } => {
                (kind, name, None, expected_version, author)
            }
            _ => return beyond(),
        };
        if kind == *self.ends_at.lock().unwrap() {
            self.lost.notify_one();
            return std::future::pending().await;
        }
        let mut objects = self.objects.lock().unwrap();
        let key = (kind.clone(), name.clone());
        let version = objects.get(&key).map_or(0, |object| object.version);
        if expected.is_some_and(|expected| expected != version) {
            return Err(Fault::new(Code::VersionMismatch, "it has changed"));
        }
        objects.remove(&key);
        if let Some(json) = json {
            objects.insert(key, Object { kind, name, version: version + 1, json, author, time_ms: 0, id: 0 });
        }
        Ok(())
    }
    fn number(&self) -> u32 {
        1
    }
    async fn objects(&self, kind: &str) -> Result<Vec<Object>, Fault> {
        Ok(self.objects.lock().unwrap().values().filter(|object| object.kind == kind).cloned().collect())
    }
    async fn know_queues(&self, _: &[&str]) -> Result<(), Fault> {
        beyond()
    }
    fn leads_objects(&self) -> bool {
        true
    }
}

#[async_trait]
impl Host for FakeNode {
    fn now_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed)
    }
    async fn blob(&self, _: &str) -> Result<Option<Blob>, Fault> {
        beyond()
    }
    async fn put_blob(&self, _: Blob, _: Chunks, _: bool) -> Result<(), Fault> {
        beyond()
    }
    async fn read_blob(&self, _: &Blob, _: u32) -> Result<Bytes, Fault> {
        beyond()
    }
    async fn keep_blob(&self, _: &str, _: u64, _: Option<u64>) -> Result<Option<Blob>, Fault> {
        beyond()
    }
    async fn delete_blob(&self, _: Blob) -> Result<(), Fault> {
        beyond()
    }
}

fn view() -> MetaView {
    let mut machine = MetaMachine::new();
    let member =
        object::Node { api: "a:1".into(), peer: "a:2".into(), http: "a:3".into(), zone: String::new(), drain: false };
    let shards = ShardTable { replicas: vec![vec![1]], ..ShardTable::default() };
    let cluster = MetaCommand::Bootstrap { cluster: "test".into(), nodes: vec![(1, member)], shards };
    let reply = machine.apply(1, &cluster.encode()).unwrap();
    assert!(matches!(reply, MetaReply::Ok(_)), "{reply:?}");
    MetaView::new(&machine).unwrap()
}

/// PanDA's API as this caller finds it.
pub struct Api {
    pub node: Arc<FakeNode>,
    pub service: Arc<PandaService>,
    _folder: tempfile::TempDir,
}

impl Api {
    pub fn of(caller: Principal) -> Api {
        Api::with(caller, None)
    }

    pub fn with(caller: Principal, foreign: Option<&'static dyn Foreign>) -> Api {
        let folder = tempfile::tempdir().unwrap();
        let sandboxes = Arc::new(Sandboxes::open(folder.path().to_owned()).unwrap());
        let time = Duration::from_secs(60);
        let node = Arc::new(FakeNode {
            caller: caller.into(),
            view: Arc::new(view()),
            now_ms: AtomicU64::new(1),
            objects: Mutex::default(),
            submitted: Mutex::default(),
            ended: Mutex::default(),
            acts: Mutex::default(),
            ends_at: Mutex::default(),
            lost: Notify::new(),
        });
        let service = PandaService::new(node.clone(), Uploads::new(node.clone(), sandboxes, time).into(), time, None);
        let service = foreign.into_iter().fold(service, PandaService::with_foreign);
        Api { node, service: service.into(), _folder: folder }
    }

    pub async fn post(&self, uri: &str, json: String) -> (StatusCode, String) {
        let request = Request::post(uri).header("content-type", "application/json");
        self.send(request.body(Body::from(json)).unwrap()).await
    }

    pub async fn send(&self, request: Request) -> (StatusCode, String) {
        let response = moso_panda::routes(self.service.clone()).oneshot(request).await.unwrap();
        let status = response.status();
        let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
        (status, String::from_utf8(body.into()).unwrap())
    }
}

/// A client of a Rucio server that answers with these routes.
pub async fn rucio(server: axum::Router) -> moso_rucio::Rucio {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, server).into_future());
    let settings = format!("[client]\nrucio_host = http://{host}\naccount = moso\nauth_token = t\n");
    moso_rucio::Rucio::new(moso_rucio::Settings::read(&settings)).unwrap()
}
