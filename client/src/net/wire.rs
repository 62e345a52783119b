//! A session's stream to one node.

use crate::client::Client;
use crate::error::{Error, Result};
use crate::limits::FRAMES_QUEUED_MAX;
use crate::net::pool::Node;
use crate::net::retry::{Failure, Tries};
use crate::net::stubs::workers;
use crate::net::tls::TlsStream;
use futures::StreamExt as _;
use moso_proto::MESSAGE_BYTES_MAX;
use moso_proto::direct::{Direct, Record};
use moso_proto::v1::{Hello, NodeFrame, WorkerFrame};
use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

const SLOW_FAILURE: Duration = Duration::from_secs(1);
/// Half of the shortest lease.
const PAUSE_MAX: Duration = Duration::from_millis(7_500);
/// Time for the node to process a stream's last frame and close it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The node to try first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeRef {
    /// The node at this position among all nodes, sorted by number. Positions wrap around.
    Index(usize),
    /// The node with this API address.
    Address(String),
}

impl From<usize> for NodeRef {
    fn from(index: usize) -> Self {
        NodeRef::Index(index)
    }
}

impl From<&str> for NodeRef {
    fn from(address: &str) -> Self {
        NodeRef::Address(address.to_owned())
    }
}

impl From<String> for NodeRef {
    fn from(address: String) -> Self {
        NodeRef::Address(address)
    }
}

/// An open stream, closed when dropped.
pub(crate) struct Wire {
    client: Client,
    node: Node,
    /// Whether the stream has failed.
    is_broken: bool,
    transport: Transport,
}

#[expect(clippy::large_enum_variant, reason = "a session has one, and seldom moves it")]
enum Transport {
    /// Frames are boxed, because each future that they pass through would copy them.
    Grpc(Option<mpsc::Sender<Box<WorkerFrame>>>, Streaming<NodeFrame>),
    /// It makes progress only in [`Wire::next`] and [`Wire::send`], so it is for the crate's own worker.
    Direct(Direct<TlsStream>),
}

impl Wire {
    /// Opens a stream to the preferred node, or else to any, within the retry budget.
    pub async fn open(client: Client, preferred: Option<NodeRef>, hello: Hello) -> Result<Self> {
        client.check_has_cluster()?;
        let mut tries = Tries::new(&client, None);
        tries.prefer(match preferred {
            Some(NodeRef::Index(index)) => Some(client.pool().at(index).address.to_string()),
            Some(NodeRef::Address(address)) => Some(client.pool().named(&address)?.address.to_string()),
            None => None,
        });
        let mut timeouts = 0;
        loop {
            let (node, began) = (tries.node(), Instant::now());
            let address = node.address.to_string();
            let failure = match Wire::call(&client, node, Some(hello.clone())).await {
                Ok(wire) => {
                    wire.refresh_nodes();
                    return Ok(wire);
                }
                Err(failure) => failure,
            };
            tracing::debug!(node = %address, ?failure, "cannot open a session");
            timeouts += u32::from(matches!(failure, Failure::Transport(..)) && began.elapsed() >= SLOW_FAILURE);
            tries.after(failure, &address).await?;
            // One silent node has hung. Several are overwhelmed, probably by other workers doing the same.
            if timeouts > 2 && began.elapsed() >= SLOW_FAILURE {
                let most = (SLOW_FAILURE * 2 * (timeouts - 2)).min(client.options().retry_budget / 8).min(PAUSE_MAX);
                tokio::time::sleep(most.mul_f64(rand::random())).await;
            }
        }
    }

    /// Like [`Wire::reach`], with a connection of its own and without HTTP/2.
    pub async fn reach_directly(client: &Client, node: Node) -> Option<Self> {
        let opened = client.pool().connector().direct(node.address.clone());
        let opened =
            tokio::time::timeout(client.options().call_deadline, opened).await.unwrap_or_else(|late| Err(late.into()));
        let direct = opened
            .inspect_err(|error| tracing::debug!(node = %node.address, %error, "cannot connect directly"))
            .ok()?;
        client.pool().mark_up(&node.address);
        Some(Wire { client: client.clone(), node, is_broken: false, transport: Transport::Direct(direct) })
    }

    /// Tries once to open a stream to this node. Without a hello it belongs to no session yet, so dropping it has no
    /// effect.
    pub async fn reach(client: &Client, node: Node) -> Option<Self> {
        let address = node.address.clone();
        let called = Wire::call(client, node, None).await;
        called.inspect_err(|failure| tracing::debug!(node = %address, ?failure, "cannot open a stream")).ok()
    }

    async fn call(client: &Client, node: Node, hello: Option<Hello>) -> std::result::Result<Self, Failure> {
        let (out, queue) = mpsc::channel(FRAMES_QUEUED_MAX);
        if hello.is_some() {
            out.try_send(Box::new(WorkerFrame { hello, ..WorkerFrame::default() }))
                .expect("the channel is new and empty");
        }
        let deadline = client.options().call_deadline;
        let mut stub = workers(&node);
        let opened = stub.session(ReceiverStream::new(queue).map(|frame| *frame));
        match tokio::time::timeout(deadline, opened).await {
            Ok(Ok(response)) => {
                client.pool().mark_up(&node.address);
                let transport = Transport::Grpc(Some(out), response.into_inner());
                Ok(Wire { client: client.clone(), node, is_broken: false, transport })
            }
            Ok(Err(status)) => Err(Failure::of(&status, &node.address)),
            Err(_) => Err(Failure::timeout(deadline)),
        }
    }

    /// Address of the node.
    pub fn node(&self) -> &str {
        &self.node.address
    }

    /// Updates the client's list of nodes if it is old. Asking this node saves a second connection.
    pub fn refresh_nodes(&self) {
        self.client.refresh_when_due(Some(&self.node));
    }

    pub fn is_direct(&self) -> bool {
        matches!(self.transport, Transport::Direct(_))
    }

    /// Number of frames that can be sent without waiting.
    pub fn room(&self) -> usize {
        match &self.transport {
            Transport::Grpc(out, _) => out.as_ref().map_or(0, mpsc::Sender::capacity),
            Transport::Direct(_) if self.is_broken => 0,
            Transport::Direct(direct) => FRAMES_QUEUED_MAX - direct.queued(),
        }
    }

    /// Queues a frame. Waits while the queue is full.
    pub async fn send(&mut self, frame: Box<WorkerFrame>) -> Result<()> {
        match self.try_send(frame).await {
            Ok(()) => Ok(()),
            Err(error) => Err(self.broken(&error.to_string())),
        }
    }

    async fn try_send(&mut self, frame: Box<WorkerFrame>) -> io::Result<()> {
        let closed = || io::Error::other("the stream is closed");
        match &mut self.transport {
            Transport::Grpc(out, _) => out.as_ref().ok_or_else(closed)?.send(frame).await.map_err(|_| closed()),
            Transport::Direct(_) if self.is_broken => Err(closed()),
            Transport::Direct(direct) => {
                if direct.queued() >= FRAMES_QUEUED_MAX {
                    tokio::time::timeout(CLOSE_TIMEOUT, poll_fn(|context| direct.poll_flush(context))).await??;
                }
                direct.queue(&*frame);
                // The next call writes what the socket does not take now.
                let _ = poll_fn(|context| Poll::Ready(direct.poll_flush(context))).await?;
                Ok(())
            }
        }
    }

    /// The next frame. Cancel-safe.
    pub async fn next(&mut self) -> Result<NodeFrame> {
        match self.read().await? {
            Ok(frame) => {
                if frame.drain {
                    self.client.pool().leave(self.node(), Instant::now());
                }
                Ok(frame)
            }
            Err(reason) => Err(self.broken(&reason)),
        }
    }

    /// The next frame, or why there are no more. Fails if the node refuses the session for good. A direct connection does
    /// not say that, so its session learns of it on the next stream.
    async fn read(&mut self) -> Result<std::result::Result<NodeFrame, String>> {
        let closed = || "the node closed the stream".to_owned();
        Ok(match &mut self.transport {
            Transport::Grpc(_, frames) => match frames.message().await {
                Ok(frame) => frame.ok_or_else(closed),
                Err(status) => match Failure::of(&status, &self.node.address) {
                    Failure::Final(error) => return Err(error),
                    _ => Err(status.message().to_owned()),
                },
            },
            Transport::Direct(direct) => match poll_fn(|context| direct.poll_read(context, MESSAGE_BYTES_MAX)).await {
                Ok(Some(Record::Message(frame))) => Ok(frame),
                Ok(Some(Record::Text(reason))) => Err(reason),
                Ok(None) => Err(closed()),
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err("the connection was closed".into()),
                Err(error) => Err(error.to_string()),
            },
        })
    }

    /// Ends this side of the stream, and waits a while for the node to end the other. Dropping the stream at once could
    /// cancel it before the node has read the last frame.
    pub async fn close(mut self) {
        let closed = async {
            match &mut self.transport {
                Transport::Grpc(out, _) => *out = None,
                Transport::Direct(direct) => drop(poll_fn(|context| direct.poll_close(context)).await),
            }
            while let Ok(Ok(_)) = self.read().await {}
        };
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, closed).await;
    }

    /// Tells the node in the background that the session has moved, and ends the stream.
    pub fn leave(mut self) {
        tokio::spawn(tokio::time::timeout(CLOSE_TIMEOUT, async move {
            let _ = self.try_send(Box::new(WorkerFrame { moved: true, ..WorkerFrame::default() })).await;
            self.close().await;
        }));
    }

    /// Marks the stream as broken, so that the next one goes to another node.
    fn broken(&mut self, reason: &str) -> Error {
        self.is_broken = true;
        if let Transport::Grpc(out, _) = &mut self.transport {
            *out = None;
        }
        let pool = self.client.pool();
        pool.mark_down(self.node(), Instant::now());
        Error::Disconnected { node: self.node().to_owned(), reason: reason.to_owned() }
    }
}
