//! A submitter's connection: HTTP/2 without a gRPC client, so that one process can have ten thousand.

use crate::harness::http::Connector;
use crate::harness::load::to_one_of;
use anyhow::{Context, Result};
use bytes::{Buf, Bytes};
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use http::{HeaderValue, header};
use moso_client::proto::META_RETRY_AFTER;
use moso_client::v1::{JobSpec, SubmitRequest, TaskSpec};
use prost::Message;
use rand::RngCore;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpSocket;
use tokio::task::JoinHandle;

/// The user who makes the load.
pub const USER: &str = "overload";
pub const SUBMIT: &str = "/moso.v1.Jobs/Submit";
const CONNECT: Duration = Duration::from_secs(10);
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Six bytes of Unix time in ms, then random ones.
const ID_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    Carried,
    /// Refused, with a time to retry after.
    Later,
    /// Refused without a time to retry after.
    Refused,
    /// The connection broke, or no reply came.
    Lost,
}

#[derive(Clone, Debug)]
pub struct Requests {
    request: SubmitRequest,
    open_shards: Vec<u16>,
}

impl Requests {
    pub fn new(queue: &str, jobs: u32, body: usize, open_shards: Vec<u16>) -> Requests {
        let task = TaskSpec {
            queue: queue.to_owned(),
            owner: USER.to_owned(),
            priority: 1_000,
            body_type: "bench".to_owned(),
            ..TaskSpec::default()
        };
        let job = JobSpec { body: vec![b'x'; body].into(), ..JobSpec::default() };
        Requests {
            request: SubmitRequest { task: Some(task), jobs: vec![job; jobs as usize], ..SubmitRequest::default() },
            open_shards,
        }
    }

    pub fn next(&mut self) -> Bytes {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let mut id = [0; ID_BYTES];
        rand::rng().fill_bytes(&mut id);
        id[..6].copy_from_slice(&now.to_be_bytes()[2..]);
        self.request.submission_id = to_one_of(id, &self.open_shards, id[15].into()).to_vec().into();
        message(&self.request.encode_to_vec())
    }
}

/// A gRPC message: not compressed, and its length.
pub fn message(bytes: &[u8]) -> Bytes {
    [&[0][..], &(bytes.len() as u32).to_be_bytes(), bytes].concat().into()
}

pub struct Caller {
    send: SendRequest<Bytes>,
    connection: JoinHandle<()>,
    authorization: Option<HeaderValue>,
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

impl Caller {
    /// `from`: an address of this machine. `window`: bytes of a reply that the connection accepts.
    pub async fn open(connector: &Connector, node: SocketAddr, from: IpAddr, window: u32) -> Result<Caller> {
        let socket = TcpSocket::new_v4().context("cannot create a socket")?;
        socket.bind(SocketAddr::new(from, 0)).context("cannot bind the source address")?;
        let stream = tokio::time::timeout(CONNECT, socket.connect(node)).await.context("connection timed out")??;
        stream.set_nodelay(true)?;
        let Some(tls) = connector.tls() else { return Caller::over(stream, None, window).await };
        let secured = tokio::time::timeout(CONNECT, tls.connect(node.ip().into(), stream)).await;
        Caller::over(secured.context("the TLS handshake timed out")??, connector.bearer()?, window).await
    }

    async fn over(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        token: Option<String>,
        window: u32,
    ) -> Result<Caller> {
        let authorization = token.map(|token| HeaderValue::try_from(format!("Bearer {token}"))).transpose()?;
        let mut client = h2::client::Builder::new();
        client.initial_window_size(window).max_send_buffer_size(64 << 10);
        let shaken = tokio::time::timeout(CONNECT, client.handshake(stream)).await;
        let (send, connection) = shaken.context("HTTP/2 handshake")??;
        let connection = tokio::spawn(async move { drop(connection.await) });
        Ok(Caller { send, connection, authorization })
    }

    pub fn is_broken(&self) -> bool {
        self.connection.is_finished()
    }

    /// Sends a call, and does not wait for the reply.
    pub fn call(&mut self, path: &str, message: Bytes) -> Result<ResponseFuture> {
        Ok(self.begin(path, message, true)?.0)
    }

    /// The call is reset if the result is dropped before its `end`.
    pub fn begin(&mut self, path: &str, data: Bytes, end: bool) -> Result<(ResponseFuture, SendStream<Bytes>)> {
        let mut request = http::Request::builder()
            .method("POST")
            .uri(format!("http://node{path}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        request.headers_mut().extend(self.authorization.clone().map(|value| (header::AUTHORIZATION, value)));
        let (response, mut body) = self.send.send_request(request, false)?;
        body.send_data(data, end)?;
        Ok((response, body))
    }

    pub fn submit(&mut self, requests: &mut Requests) -> Result<ResponseFuture> {
        self.call(SUBMIT, requests.next())
    }

    pub async fn ready(&mut self) -> bool {
        let ready = std::future::poll_fn(|context| self.send.poll_ready(context));
        matches!(tokio::time::timeout(REPLY_TIMEOUT, ready).await, Ok(Ok(())))
    }
}

pub async fn read_reply(response: ResponseFuture) -> Reply {
    tokio::time::timeout(REPLY_TIMEOUT, read(response)).await.ok().and_then(Result::ok).unwrap_or(Reply::Lost)
}

async fn read(response: ResponseFuture) -> Result<Reply> {
    let response = response.await?;
    if response.headers().contains_key("grpc-status") {
        return Ok(verdict(response.headers()));
    }
    let mut body = response.into_body();
    while let Some(data) = body.data().await {
        let bytes = data?.remaining();
        body.flow_control().release_capacity(bytes)?;
    }
    Ok(body.trailers().await?.map_or(Reply::Lost, |trailers| verdict(&trailers)))
}

fn verdict(fields: &http::HeaderMap) -> Reply {
    match fields.get("grpc-status").map(|status| status.as_bytes()) {
        Some(b"0") => Reply::Carried,
        _ if fields.contains_key(META_RETRY_AFTER) => Reply::Later,
        _ => Reply::Refused,
    }
}
