//! A simulated node: it answers as scripted, and gives the test its side of worker sessions.

use futures::stream::BoxStream;
use moso_client::ClientOptions;
use moso_client::proto::health;
use moso_client::proto::view::{Cluster, NodeView, ShardView};
use moso_client::proto::{Code, META_CODE, META_LEADER, META_RETRY_AFTER};
use moso_client::v1::admin_server::{Admin, AdminServer};
use moso_client::v1::jobs_server::{Jobs, JobsServer};
use moso_client::v1::workers_server::{Workers, WorkersServer};
use moso_client::v1::*;
use std::collections::VecDeque;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

type Answer<T> = Result<Response<T>, Status>;

/// What the node has received, and how it will answer.
#[derive(Default)]
struct Script {
    cluster: Cluster,
    submissions: Vec<SubmitRequest>,
    /// Answers to submissions, actions and changes of objects. Without any, these succeed.
    refusals: VecDeque<Status>,
    /// The answers to the next reads of a task.
    views: VecDeque<Result<TaskView, Status>>,
    objects: Vec<PutObjectRequest>,
    /// Submission streams that were opened.
    streams: usize,
}

impl Script {
    fn submit(&mut self, request: SubmitRequest) -> Result<SubmitReply, Status> {
        let repeated = self.submissions.iter().any(|s| s.submission_id == request.submission_id);
        let jobs = request.array.max(request.jobs.len() as u32);
        self.submissions.push(request);
        match self.refusals.pop_front() {
            Some(status) => Err(status),
            None => Ok(SubmitReply { task_id: 17, first_job_id: 18, jobs, repeated, duplicate: false }),
        }
    }
}

/// The fault in a stream that corresponds to a status.
fn fault(status: &Status) -> Fault {
    let meta = |key| status.metadata().get(key).map(|v| v.to_str().unwrap().to_owned()).unwrap_or_default();
    Fault {
        code: meta(META_CODE),
        message: status.message().to_owned(),
        retry_after_ms: meta(META_RETRY_AFTER).parse().unwrap_or(0),
        leader: meta(META_LEADER),
    }
}

/// A simulated node, which stops accepting connections when dropped.
pub struct Node {
    pub address: String,
    script: Arc<Mutex<Script>>,
    sessions: mpsc::Receiver<Peer>,
    server: JoinHandle<()>,
}

/// The node's side of a session's stream. Dropping it closes the stream.
pub struct Peer {
    frames: Streaming<WorkerFrame>,
    out: mpsc::Sender<Result<NodeFrame, Status>>,
    offer: Option<LeaseRequest>,
}

struct Service {
    script: Arc<Mutex<Script>>,
    sessions: mpsc::Sender<Peer>,
}

impl Node {
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let script = Arc::<Mutex<Script>>::default();
        let (sender, sessions) = mpsc::channel(16);
        let service = Arc::new(Service { script: script.clone(), sessions: sender });
        let server = tonic::transport::Server::builder()
            .add_service(AdminServer::from_arc(service.clone()))
            .add_service(JobsServer::from_arc(service.clone()))
            .add_service(WorkersServer::from_arc(service))
            .serve_with_incoming(TcpListenerStream::new(listener));
        let node = Node { address, script, sessions, server: tokio::spawn(async move { server.await.unwrap() }) };
        describe(&[&node], 0);
        node
    }

    /// The next session stream that a client opens.
    pub async fn accept(&mut self) -> Peer {
        within(self.sessions.recv()).await.unwrap()
    }

    pub fn lose_leader(&self) {
        self.script.lock().unwrap().cluster.shards[0].leader = 0;
    }

    /// Makes it report this version and feature level.
    pub fn pose_as(&self, version: &str, level: u32) {
        let cluster = &mut self.script.lock().unwrap().cluster;
        (cluster.node, cluster.feature_level, cluster.nodes[0].version) = (1, level, version.into());
    }

    pub fn refuse(&self, status: Status) {
        self.script.lock().unwrap().refusals.push_back(status);
    }

    pub fn show_task(&self, views: Vec<Result<TaskView, Status>>) {
        self.script.lock().unwrap().views.extend(views);
    }

    pub fn submissions(&self) -> Vec<SubmitRequest> {
        self.script.lock().unwrap().submissions.clone()
    }

    pub fn submission_streams(&self) -> usize {
        self.script.lock().unwrap().streams
    }

    pub fn objects(&self) -> Vec<PutObjectRequest> {
        self.script.lock().unwrap().objects.clone()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.server.abort();
    }
}

/// Tells each node that these nodes are the cluster, and that the one at position `leader` leads its only shard.
pub fn describe(nodes: &[&Node], leader: usize) {
    let view = |(id, node): (usize, &&Node)| NodeView {
        id: id as u32 + 1,
        api: node.address.clone(),
        up: true,
        ..NodeView::default()
    };
    let cluster = Cluster {
        cluster: "played".into(),
        nodes: nodes.iter().enumerate().map(view).collect(),
        shards: vec![ShardView { shard: 1, leader: leader as u32 + 1, ..ShardView::default() }],
        ..Cluster::default()
    };
    for node in nodes {
        node.script.lock().unwrap().cluster = cluster.clone();
    }
}

/// Options with which failing tests end soon.
pub fn options() -> ClientOptions {
    ClientOptions { author: "tester".into(), ..ClientOptions::default() }
}

/// Fails a test that hangs.
pub async fn within<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), what).await.expect("the test hangs")
}

/// An error status with the metadata that nodes add.
pub fn status(code: Code, retry_after_ms: Option<u64>, leader: Option<&str>) -> Status {
    let mut status = Status::unavailable("as the test wants it");
    let meta = status.metadata_mut();
    meta.insert(META_CODE, code.name().parse().unwrap());
    if let Some(ms) = retry_after_ms {
        meta.insert(META_RETRY_AFTER, ms.into());
    }
    if let Some(leader) = leader {
        meta.insert(META_LEADER, leader.parse().unwrap());
    }
    status
}

/// A lease of a job.
pub fn lease(job_id: u64, ttl_ms: u32, heartbeat_ms: u32) -> Lease {
    Lease {
        job_id,
        attempt: 1,
        ttl_ms,
        heartbeat_ms,
        body: format!("body {job_id}").into(),
        queue: "q".into(),
        ..Lease::default()
    }
}

impl Peer {
    /// The worker's next frame.
    pub async fn recv(&mut self) -> WorkerFrame {
        self.recv_unless_closed().await.expect("the worker sends a frame")
    }

    /// The worker's next frame, unless it closes the stream. A request with `same_offer` is filled in, but keeps that flag.
    pub async fn recv_unless_closed(&mut self) -> Option<WorkerFrame> {
        let mut frame = within(self.frames.message()).await.ok().flatten()?;
        frame.lease = frame.lease.map(|request| match request {
            LeaseRequest { same_offer: true, request_id, max_jobs, wait_ms, endings, .. } => {
                let offer = self.offer.clone().expect("this stream has carried an offer");
                LeaseRequest { same_offer: true, request_id, max_jobs, wait_ms, endings, ..offer }
            }
            LeaseRequest { max_jobs: 0, .. } => request,
            _ => self.offer.insert(request).clone(),
        });
        Some(frame)
    }

    /// The next frame that satisfies the condition. Skips all others.
    pub async fn recv_when(&mut self, wanted: impl Fn(&WorkerFrame) -> bool) -> WorkerFrame {
        loop {
            let frame = self.recv().await;
            if wanted(&frame) {
                return frame;
            }
        }
    }

    /// Waits until the worker closes its side. Returns its last frame.
    pub async fn recv_last(&mut self) -> Option<WorkerFrame> {
        let mut last = None;
        while let Some(frame) = self.recv_unless_closed().await {
            last = Some(frame);
        }
        last
    }

    pub async fn send(&self, frame: NodeFrame) {
        self.out.send(Ok(frame)).await.unwrap();
    }

    /// Receives the first frame and the first lease request, and answers with leases.
    pub async fn give(&mut self, leases: Vec<Lease>) -> WorkerFrame {
        let frame = self.recv_when(|frame| frame.lease.is_some()).await;
        self.send(leases_for(&frame, leases)).await;
        frame
    }

    /// Acknowledges everything until the worker has left. Returns all results in order.
    pub async fn accept_until_drained(mut self) -> Vec<JobResult> {
        let mut results = Vec::new();
        loop {
            let frame = self.recv().await;
            if frame.drained {
                return results;
            }
            let answer = NodeFrame {
                lease: frame
                    .lease
                    .as_ref()
                    .map(|request| LeaseReply { request_id: request.request_id, ..LeaseReply::default() }),
                results: ack(frame.results.iter().map(|r| r.job_id)),
                ..NodeFrame::default()
            };
            results.extend(frame.results);
            // A request for jobs stays open, as with a real node.
            if frame.lease.is_none_or(|request| request.max_jobs == 0) || answer.results.is_some() {
                self.send(answer).await;
            }
        }
    }
}

pub fn leases_for(frame: &WorkerFrame, leases: Vec<Lease>) -> NodeFrame {
    NodeFrame {
        lease: Some(LeaseReply {
            request_id: frame.lease.as_ref().unwrap().request_id,
            leases,
            ..LeaseReply::default()
        }),
        ..NodeFrame::default()
    }
}

pub fn ack(jobs: impl Iterator<Item = u64>) -> Option<ResultAck> {
    let accepted: Vec<u64> = jobs.collect();
    (!accepted.is_empty()).then(|| ResultAck { accepted, ..ResultAck::default() })
}

#[tonic::async_trait]
impl Workers for Service {
    type SessionStream = ReceiverStream<Result<NodeFrame, Status>>;

    async fn session(&self, call: Request<Streaming<WorkerFrame>>) -> Answer<Self::SessionStream> {
        let (out, frames) = mpsc::channel(16);
        let peer = Peer { frames: call.into_inner(), out, offer: None };
        self.sessions.send(peer).await.unwrap();
        Ok(Response::new(ReceiverStream::new(frames)))
    }
}

#[tonic::async_trait]
impl Jobs for Service {
    type ActOnJobsStream = BoxStream<'static, Result<ActProgress, Status>>;

    type SubmitStreamStream = ReceiverStream<Result<SubmitAnswers, Status>>;

    async fn submit(&self, call: Request<SubmitRequest>) -> Answer<SubmitReply> {
        self.script.lock().unwrap().submit(call.into_inner()).map(Response::new)
    }

    async fn submit_stream(&self, call: Request<Streaming<SubmitFrame>>) -> Answer<Self::SubmitStreamStream> {
        let (script, mut frames) = (self.script.clone(), call.into_inner());
        script.lock().unwrap().streams += 1;
        let (out, answers) = mpsc::channel(16);
        tokio::spawn(async move {
            while let Ok(Some(frame)) = frames.message().await {
                let mut answers = Vec::new();
                for one in frame.submissions {
                    let answer = script.lock().unwrap().submit(one.request.unwrap());
                    if matches!(&answer, Err(status) if status.code() == tonic::Code::Aborted) {
                        // Closes the stream before the answer.
                        return;
                    }
                    let (reply, fault) = match answer {
                        Ok(reply) => (Some(reply), None),
                        Err(status) => (None, Some(fault(&status))),
                    };
                    answers.push(SubmitAnswer { number: one.number, reply, fault, homes_epoch: 0 });
                }
                // The client must not rely on their order.
                answers.reverse();
                if out.send(Ok(SubmitAnswers { answers })).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(answers)))
    }

    async fn list_attempts(&self, _: Request<ListRequest>) -> Answer<JobList> {
        Err(Status::unimplemented("not played"))
    }

    async fn get_job(&self, call: Request<JobRequest>) -> Answer<JobView> {
        Ok(Response::new(JobView { job_id: call.into_inner().job_id, ..JobView::default() }))
    }

    async fn list_jobs(&self, _: Request<ListRequest>) -> Answer<JobList> {
        Err(Status::unimplemented("not played"))
    }

    async fn get_task(&self, _: Request<TaskRequest>) -> Answer<TaskView> {
        let view = self.script.lock().unwrap().views.pop_front();
        view.unwrap_or_else(|| Err(status(Code::NotFound, None, None))).map(Response::new)
    }

    async fn list_tasks(&self, _: Request<ListRequest>) -> Answer<TaskList> {
        Err(Status::unimplemented("not played"))
    }

    async fn explain(&self, _: Request<JobRequest>) -> Answer<Explanation> {
        Err(Status::unimplemented("not played"))
    }

    async fn act_on_jobs(&self, _: Request<ActRequest>) -> Answer<Self::ActOnJobsStream> {
        self.script.lock().unwrap().refusals.pop_front().map_or(Ok(()), Err)?;
        let last = ActProgress { result: Some(ActReply::default()), ..ActProgress::default() };
        Ok(Response::new(Box::pin(futures::stream::iter([Ok(last)]))))
    }

    async fn extend(&self, _: Request<ExtendRequest>) -> Answer<SubmitReply> {
        Err(Status::unimplemented("not played"))
    }

    async fn group_failures(&self, _: Request<Selector>) -> Answer<FailureGroups> {
        Err(Status::unimplemented("not played"))
    }

    async fn notify(&self, _: Request<NotifyRequest>) -> Answer<NotifyReply> {
        Err(Status::unimplemented("not played"))
    }

    async fn list_ended(&self, _: Request<EndedRequest>) -> Answer<EndedList> {
        Err(Status::unimplemented("not played"))
    }

    async fn count_jobs(&self, _: Request<CountRequest>) -> Answer<CountReply> {
        Err(Status::unimplemented("not played"))
    }
}

#[tonic::async_trait]
impl Admin for Service {
    async fn dry_run(&self, _: Request<DryRunRequest>) -> Answer<DryRunReply> {
        Err(Status::unimplemented("not played"))
    }

    async fn put_object(&self, call: Request<PutObjectRequest>) -> Answer<Object> {
        let request = call.into_inner();
        let mut script = self.script.lock().unwrap();
        script.objects.push(request.clone());
        script.refusals.pop_front().map_or(Ok(()), Err)?;
        Ok(Response::new(Object {
            kind: request.kind,
            name: request.name,
            json: request.json,
            version: script.objects.len() as u64,
            ..Object::default()
        }))
    }

    /// Only the first change takes effect.
    async fn get_object(&self, _: Request<ObjectKey>) -> Answer<Object> {
        let json = self.script.lock().unwrap().objects[0].json.clone();
        Ok(Response::new(Object { json, version: 1, ..Object::default() }))
    }

    async fn list_objects(&self, _: Request<ObjectKey>) -> Answer<ObjectList> {
        Err(Status::unimplemented("not played"))
    }

    async fn delete_object(&self, _: Request<PutObjectRequest>) -> Answer<Object> {
        Err(Status::unimplemented("not played"))
    }

    async fn history(&self, _: Request<ObjectKey>) -> Answer<ObjectList> {
        Err(Status::unimplemented("not played"))
    }

    async fn audit(&self, _: Request<AuditRequest>) -> Answer<AuditList> {
        Err(Status::unimplemented("not played"))
    }

    async fn list_workers(&self, _: Request<WorkersRequest>) -> Answer<WorkerList> {
        Err(Status::unimplemented("not played"))
    }

    async fn cluster(&self, _: Request<ClusterRequest>) -> Answer<ClusterReply> {
        let cluster = self.script.lock().unwrap().cluster.clone();
        Ok(Response::new(ClusterReply {
            json: serde_json::to_string(&health::Status::new(cluster, 0, Vec::new())).unwrap(),
        }))
    }
}
