//! Clients written by hand, for what the client library does not do: sessions under any number, old versions of TLS.

use crate::common::http::{self, Reply};
use crate::common::{Cluster, DEADLINE};
use hyper_util::rt::TokioIo;
use moso_client::v1::workers_client::WorkersClient;
use moso_client::v1::{
    Heartbeat, HeartbeatReply, Hello, JobResult, Lease, LeaseReply, LeaseRequest, NodeFrame, ResultAck, WorkerFrame,
};
use moso_proto::body_type::PROCESSES;
use moso_proto::direct::{ALPN, Direct, Record};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::version::TLS12;
use rustls::{ClientConfig, DEFAULT_VERSIONS, HandshakeKind, NamedGroup, RootCertStore, SupportedProtocolVersion};
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Request, Status, Streaming};

/// The oldest version of TLS that nodes accept.
fn config(ca: &Path, protocol: &[u8]) -> Arc<ClientConfig> {
    config_of(&[&TLS12], ca, protocol)
}

fn config_of(versions: &[&'static SupportedProtocolVersion], ca: &Path, protocol: &[u8]) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    CertificateDer::pem_file_iter(ca).unwrap().for_each(|cert| roots.add(cert.unwrap()).unwrap());
    let provider = Arc::new(moso_tls::provider());
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions).unwrap();
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    Arc::new(config)
}

async fn connect(config: Arc<ClientConfig>, address: &str) -> std::io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(address).await?;
    let name = ServerName::try_from("127.0.0.1").unwrap();
    TlsConnector::from(config).connect(name, stream).await
}

/// The certificate that a port shows.
pub async fn certificate(ca: &Path, address: &str) -> Vec<u8> {
    let stream = connect(config(ca, b"h2"), address).await.unwrap();
    stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
}

/// The key exchange on which a port agrees with moso's clients, and whether that takes a second round trip.
pub async fn key_exchange(ca: &Path, address: &str) -> (NamedGroup, HandshakeKind) {
    let stream = connect(config_of(DEFAULT_VERSIONS, ca, b"h2"), address).await.unwrap();
    let session = stream.get_ref().1;
    (session.negotiated_key_exchange_group().unwrap().name(), session.handshake_kind().unwrap())
}

pub async fn get(ca: &Path, address: &str, path: &str, token: Option<&str>) -> Reply {
    ask(ca, address, "GET", path, "", token).await
}

/// Posts JSON.
pub async fn post(ca: &Path, address: &str, path: &str, json: &str, token: Option<&str>) -> Reply {
    ask(ca, address, "POST", path, json, token).await
}

async fn ask(ca: &Path, address: &str, verb: &str, path: &str, json: &str, token: Option<&str>) -> Reply {
    let stream = connect(config(ca, b"http/1.1"), address).await.unwrap();
    let bearer = token.map(|token| format!("Authorization: Bearer {token}"));
    let kind = (!json.is_empty()).then_some("Content-Type: application/json");
    let lines: Vec<&str> = bearer.as_deref().into_iter().chain(kind).collect();
    let head = http::head(address, verb, path, &lines, json.len());
    http::exchange(stream, &head, json.as_bytes()).await.expect("the server answers")
}

/// A gRPC connection to a node, counted from 0.
pub async fn channel(cluster: &Cluster, node: usize) -> Channel {
    let address = cluster.nodes.addrs()[node].clone();
    let config = config(&cluster.nodes.credentials().unwrap().ca, b"h2");
    let connector = tower::service_fn(move |_: Uri| {
        let (config, address) = (config.clone(), address.clone());
        async move { connect(config, &address).await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://node").connect_with_connector(connector).await.unwrap()
}

/// A direct connection to the first node, and the node's answer to this `authorization` header.
pub async fn direct(cluster: &Cluster, authorization: &str) -> (Direct<TlsStream<TcpStream>>, String) {
    let config = config(&cluster.nodes.credentials().unwrap().ca, ALPN);
    let mut direct = Direct::new(connect(config, &cluster.nodes.addrs()[0]).await.unwrap(), DEADLINE);
    direct.queue_text(authorization);
    match read(&mut direct).await {
        Some(Record::Text(answer)) => (direct, answer),
        other => panic!("{other:?}"),
    }
}

/// The next record, or `None` if the node has closed the connection.
pub async fn read(direct: &mut Direct<TlsStream<TcpStream>>) -> Option<Record<NodeFrame>> {
    let read = std::future::poll_fn(|context| direct.poll_read(context, usize::MAX));
    tokio::time::timeout(DEADLINE, read).await.unwrap().ok().flatten()
}

pub fn hello(session: u64, key: u32) -> Hello {
    Hello { session, worker: "raw".into(), key, ..Hello::default() }
}

/// A worker whose session has any number and key.
pub struct Worker {
    out: mpsc::Sender<WorkerFrame>,
    frames: Streaming<NodeFrame>,
    requests: u64,
}

impl Worker {
    /// Opens a session with the first node.
    pub async fn open(cluster: &Cluster, token: &str, hello: Hello) -> Self {
        Self::open_at(cluster, 0, token, hello).await
    }

    /// Opens a session with a node, counted from 0.
    pub async fn open_at(cluster: &Cluster, node: usize, token: &str, hello: Hello) -> Self {
        let channel = channel(cluster, node).await;
        let (out, queue) = mpsc::channel(16);
        out.send(WorkerFrame { hello: Some(hello), ..WorkerFrame::default() }).await.unwrap();
        let mut request = Request::new(ReceiverStream::new(queue));
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        let frames = WorkersClient::new(channel).session(request).await.unwrap().into_inner();
        Worker { out, frames, requests: 0 }
    }

    /// The error with which the node refuses a session.
    pub async fn error(cluster: &Cluster, token: &str, hello: Hello) -> Status {
        let mut worker = Self::open(cluster, token, hello).await;
        tokio::time::timeout(DEADLINE, worker.frames.message()).await.unwrap().unwrap_err()
    }

    /// Waits for a frame for which `is` returns true.
    pub async fn frame(&mut self, is: impl Fn(&NodeFrame) -> bool) -> NodeFrame {
        let next = async {
            loop {
                let frame = self.frames.message().await.unwrap().expect("the session stays open");
                if is(&frame) {
                    return frame;
                }
            }
        };
        tokio::time::timeout(DEADLINE, next).await.unwrap()
    }

    /// Waits until the node ends the session.
    pub async fn ends(&mut self) {
        let over = async { while let Ok(Some(_)) = self.frames.message().await {} };
        tokio::time::timeout(DEADLINE, over).await.unwrap();
    }

    /// Asks for a job, and waits up to `wait_ms` for one. Task 0 stands for any.
    pub async fn lease(&mut self, queue: &str, task_id: u64, wait_ms: u32) -> LeaseReply {
        self.requests += 1;
        let lease = LeaseRequest {
            request_id: self.requests,
            queues: vec![queue.to_owned()],
            max_jobs: 1,
            task_id,
            wait_ms,
            body_types: [PROCESSES, &["panda", "test", "none"]].concat().into_iter().map(Into::into).collect(),
            ..LeaseRequest::default()
        };
        self.out.send(WorkerFrame { lease: Some(lease), ..WorkerFrame::default() }).await.unwrap();
        self.frame(|frame| frame.lease.is_some()).await.lease.unwrap()
    }

    pub async fn result(&mut self, result: JobResult) -> ResultAck {
        self.out.send(WorkerFrame { results: vec![result], ..WorkerFrame::default() }).await.unwrap();
        self.frame(|frame| frame.results.is_some()).await.results.unwrap()
    }

    /// Sends a heartbeat for one job, until its shard says whether the lease holds.
    pub async fn heartbeat(&mut self, lease: &Lease) -> HeartbeatReply {
        let heartbeat =
            Heartbeat { seq: 1, jobs: vec![lease.job_id], attempts: vec![lease.attempt], ..Heartbeat::default() };
        crate::common::eventually("the shard answers the heartbeat", async || {
            self.out.send(WorkerFrame { heartbeat: Some(heartbeat.clone()), ..WorkerFrame::default() }).await.unwrap();
            self.frame(|frame| frame.heartbeat.is_some()).await.heartbeat.filter(|reply| reply.unknown.is_empty())
        })
        .await
    }
}
