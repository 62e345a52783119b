//! Communication between nodes: Raft messages, calls and hints, over one TCP connection in each direction.
//!
//! Each node connects to every other one. On its own connection it sends messages, calls and hints, and receives the
//! replies to its calls. Any message may be lost without notice: Raft repeats those that matter, and calls time out.
//! Both sides identify themselves by certificates, unless the node is `insecure`; then the connections are in plain
//! text and must stay on one machine.

mod counts;
#[doc(hidden)]
pub mod frame;
mod handshake;
mod incoming;
mod link;
mod listener;
mod older;
mod outgoing;
mod shared;

#[cfg(test)]
mod tests;

pub use counts::PeerCounts;
pub use older::find_older_member;

use crate::net::tls::Tls;
use arc_swap::ArcSwap;
use bytes::Bytes;
use frame::{Handshake, PROTOCOL};
use link::Link;
use moso_base::supervisor::essential;
use moso_proto::level::LEVEL;
use moso_store::{Seen, StoreId};
use parking_lot::Mutex;
use shared::Shared;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Status of a reply: success. Handlers define the other statuses, except for the two below.
pub const ANSWER_OK: u8 = 0;
/// Status of a reply: the body does not fit in a frame.
pub const ANSWER_TOO_LARGE: u8 = 254;
/// Status of a reply: too many calls are running. Retry later.
pub const ANSWER_BUSY: u8 = 255;

/// This node, as it identifies itself to the others.
pub struct PeerConfig {
    /// Name of the cluster. Other clusters are refused.
    pub cluster: String,
    pub node: u32,
    pub store: StoreId,
    /// The store ids of other nodes.
    pub seen: Arc<Seen>,
    /// `None`: plain text without authentication.
    pub tls: Option<Arc<Tls>>,
}

impl PeerConfig {
    fn handshake(&self, to: u32) -> Handshake {
        Handshake {
            protocol: PROTOCOL,
            cluster: self.cluster.clone(),
            node: self.node,
            store: self.store,
            to,
            level: LEVEL,
        }
    }
}

/// A handler's reply to a call: status and body.
pub type Answer = Pin<Box<dyn Future<Output = (u8, Bytes)> + Send>>;

/// Handles what other nodes send. Only the future of [`PeerHandler::call`] may wait, because nothing else is received
/// on the connection meanwhile.
pub trait PeerHandler: Send + Sync {
    /// The Raft messages (shard, message) of one frame, in the order in which they were sent. Each is a slice of the
    /// receive buffer and keeps up to 64 KiB in memory.
    fn raft(&self, from: u32, messages: Vec<(u16, Bytes)>);
    /// A call. The future is dropped if the connection is lost.
    fn call(&self, from: u32, shard: u16, kind: u8, body: Bytes) -> Answer;
    /// A call of this kind is refused if more than this percentage of the maximum number of calls is running. This
    /// reserves capacity for more important calls.
    fn calls_percent(&self, _kind: u8, _body: &Bytes) -> usize {
        100
    }

    /// Where calls of this kind run, unless that is on the thread that reads the connections.
    fn runtime_for(&self, _kind: u8) -> Option<&tokio::runtime::Handle> {
        None
    }
    /// Hints about the sender's shards.
    fn hints(&self, from: u32, body: Bytes);
    /// The connection to `node` was lost, with everything queued for it.
    fn connection_lost(&self, node: u32);
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum CallError {
    /// There is no connection, or it was lost during the call, which may have taken effect.
    #[error("cannot reach the node")]
    Unreachable,
    /// The queue for the node is full, or it runs too many calls. The call had no effect. Retry later.
    #[error("too many pending requests to the node")]
    Busy,
    /// The call may have taken effect.
    #[error("the node did not answer in time")]
    Timeout,
    /// The call or its reply does not fit in a frame.
    #[error("the message is too large")]
    TooLarge,
    /// The status was not [`ANSWER_OK`].
    #[error("the node answered with status {status}")]
    Refused { status: u8, body: Bytes },
}

struct Tasks {
    _listener: JoinSet<()>,
    links: BTreeMap<u32, JoinSet<()>>,
}

/// The connections to other nodes. Dropping the last handle closes them.
#[derive(Clone)]
pub struct Peers {
    links: Arc<ArcSwap<BTreeMap<u32, Arc<Link>>>>,
    shared: Arc<Shared>,
    runtime: tokio::runtime::Handle,
    tasks: Arc<Mutex<Tasks>>,
}

impl Peers {
    /// Accepts connections from `listen`. [`Peers::set`] says from which nodes, and connects to them. Must be called
    /// within a tokio runtime, which runs the connections.
    pub fn start(config: PeerConfig, listen: TcpListener, handler: Arc<dyn PeerHandler>) -> Peers {
        let shared = Arc::new(Shared::new(config, handler));
        let mut listener = JoinSet::new();
        listener.spawn(essential("peer port", listener::run(shared.clone(), listen)));
        let tasks = Tasks { _listener: listener, links: BTreeMap::new() };
        let links = Arc::new(ArcSwap::from_pointee(BTreeMap::new()));
        let runtime = tokio::runtime::Handle::current();
        Peers { links, shared, runtime, tasks: Arc::new(Mutex::new(tasks)) }
    }

    /// Replaces the list of other nodes and their addresses (host:port). Nodes that are not on it are disconnected, and
    /// refused from now on.
    pub fn set(&self, peers: &BTreeMap<u32, String>) {
        let mut tasks = self.tasks.lock();
        let before = self.links.load_full();
        let same = |(node, address): (&u32, &String)| before.get(node).is_some_and(|link| link.address() == address);
        if before.len() == peers.len() && peers.iter().all(same) {
            return;
        }
        self.shared.set_peers(peers.keys().copied());
        let mut links = BTreeMap::new();
        for (&node, address) in peers {
            let link = match before.get(&node).filter(|link| link.address() == address) {
                Some(link) => link.clone(),
                None => {
                    let link = Arc::new(Link::new(node, address.clone(), self.shared.clone()));
                    let mut task = JoinSet::new();
                    task.spawn_on(essential("peer link", link.clone().run()), &self.runtime);
                    tasks.links.insert(node, task);
                    link
                }
            };
            links.insert(node, link);
        }
        tasks.links.retain(|node, _| links.contains_key(node));
        self.links.store(Arc::new(links));
    }

    pub fn others(&self) -> Vec<u32> {
        self.links.load().keys().copied().collect()
    }

    /// Queues a Raft message, given in parts, from any thread and without blocking. [`Peers::flush`] sends it. `false`:
    /// it was dropped, because the node is not connected, its queue is full, or the message does not fit in a frame.
    /// Tell Raft about that.
    pub fn send_raft(&self, to: u32, shard: u16, message: Vec<Bytes>) -> bool {
        let sent = self.links.load().get(&to).is_some_and(|link| link.send_raft(shard, message));
        match sent {
            true => _ = self.shared.has_queued.swap(true, Ordering::AcqRel),
            false => self.shared.counts.messages_dropped(),
        }
        sent
    }

    /// Sends queued messages without blocking. Call this at the end of a turn.
    pub fn flush(&self) {
        if self.shared.has_queued.swap(false, Ordering::AcqRel) {
            self.links.load().values().for_each(|link| link.flush());
        }
    }

    /// Queues hints, like [`Peers::send_raft`]. They may be dropped silently.
    pub fn send_hints(&self, to: u32, body: Bytes) {
        if let Some(link) = self.links.load().get(&to) {
            link.send_hints(body);
        }
    }

    /// Calls another node, and waits for the reply for at most `timeout`.
    pub async fn call(
        &self,
        to: u32,
        shard: u16,
        kind: u8,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let link = self.links.load().get(&to).cloned().ok_or(CallError::Unreachable)?;
        let answer = tokio::time::timeout(timeout, link.call(shard, kind, body)).await;
        match answer.map_err(|_| CallError::Timeout)?? {
            (ANSWER_OK, body) => Ok(body),
            (ANSWER_BUSY, _) => Err(CallError::Busy),
            (ANSWER_TOO_LARGE, _) => Err(CallError::TooLarge),
            (status, body) => Err(CallError::Refused { status, body }),
        }
    }

    /// Whether the node is connected, or was heard from within [`moso_base::limits::PEER_HEARD_WITHIN`].
    pub fn is_up(&self, node: u32) -> bool {
        self.links.load().get(&node).is_some_and(|link| link.is_connected()) || self.shared.heard_recently(node)
    }

    /// Why another node has refused this one since its start, if one has.
    pub fn refusal(&self) -> Option<String> {
        self.shared.refusal.lock().clone()
    }

    /// The refusal of a member that knows this node with another data directory, if there has been one.
    pub fn lost_data(&self) -> Option<String> {
        self.shared.lost_data.get().cloned()
    }

    /// Whether messages to the node can be sent at once.
    pub fn is_connected(&self, node: u32) -> bool {
        self.links.load().get(&node).is_some_and(|link| link.is_connected())
    }

    pub fn counts(&self) -> PeerCounts {
        self.shared.counts.read()
    }

    /// The number of frames that other nodes have sent to this one.
    pub fn frames_received(&self) -> u64 {
        self.shared.frames_received.load(Ordering::Relaxed)
    }
}
