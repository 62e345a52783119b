//! A session's stream to one node.

use crate::client::Client;
use crate::error::{Error, Result};
use crate::limits::FRAMES_QUEUED_MAX;
use crate::net::pool::Node;
use crate::net::retry::{Failure, Tries};
use crate::net::stubs::workers;
use futures::StreamExt as _;
use moso_proto::v1::{Hello, NodeFrame, WorkerFrame};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

const SLOW_FAILURE: Duration = Duration::from_secs(1);
/// Half of the shortest lease.
const PAUSE_MAX: Duration = Duration::from_millis(7_500);
/// Time for the node to process a stream's last frame and close it.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// `None` after the last frame. Frames are boxed, because each future that they pass through would copy them.
    out: Option<mpsc::Sender<Box<WorkerFrame>>>,
    frames: Streaming<NodeFrame>,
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
                Ok(Wire { client: client.clone(), node, out: Some(out), frames: response.into_inner() })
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

    /// Number of frames that can be sent without waiting.
    pub fn room(&self) -> usize {
        self.out.as_ref().map_or(0, mpsc::Sender::capacity)
    }

    /// Queues a frame. Waits while the queue is full.
    pub async fn send(&mut self, frame: Box<WorkerFrame>) -> Result<()> {
        let sent = match &self.out {
            Some(out) => out.send(frame).await.is_ok(),
            None => false,
        };
        match sent {
            true => Ok(()),
            false => Err(self.broken("the stream is closed")),
        }
    }

    /// The next frame. Cancel-safe.
    pub async fn next(&mut self) -> Result<NodeFrame> {
        match self.frames.message().await {
            Ok(Some(frame)) => {
                if frame.drain {
                    self.client.pool().leave(self.node(), Instant::now());
                }
                Ok(frame)
            }
            Ok(None) => Err(self.broken("the node closed the stream")),
            Err(status) => match Failure::of(&status, self.node()) {
                Failure::Final(error) => Err(error),
                _ => Err(self.broken(status.message())),
            },
        }
    }

    /// Ends this side of the stream.
    pub fn close(&mut self) {
        self.out = None;
    }

    /// Tells the node in the background that the session has moved, and ends the stream.
    pub fn leave(self) {
        let Wire { out, mut frames, .. } = self;
        tokio::spawn(tokio::time::timeout(CLOSE_TIMEOUT, async move {
            if let Some(out) = out {
                let _ = out.send(Box::new(WorkerFrame { moved: true, ..WorkerFrame::default() })).await;
            }
            // Dropping the stream now could cancel it before the node has read that.
            while let Ok(Some(_)) = frames.message().await {}
        }));
    }

    /// Marks the stream as broken, so that the next one goes to another node.
    fn broken(&mut self, reason: &str) -> Error {
        self.out = None;
        let pool = self.client.pool();
        pool.mark_down(self.node(), Instant::now());
        Error::Disconnected { node: self.node().to_owned(), reason: reason.to_owned() }
    }
}
