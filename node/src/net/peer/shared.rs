//! State shared by all connections to other nodes.

use super::counts::Counters;
use super::frame::{Handshake, PROTOCOL};
use super::handshake::Refusal;
use super::{PeerConfig, PeerHandler};
use arc_swap::ArcSwap;
use moso_base::error::{Error, FolderFault};
use moso_base::limits::{PEER_HEARD_WITHIN, PEER_REFUSALS_LOGGED_MAX};
use moso_proto::level::LEVEL;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

pub(super) struct Shared {
    pub(super) handler: Arc<dyn PeerHandler>,
    pub(super) counts: Counters,
    /// Not part of `counts`, because any change of those makes the node send a report.
    pub(super) frames_received: AtomicU64,
    pub(super) own: PeerConfig,
    /// A Raft message was queued since the last flush.
    pub(super) has_queued: AtomicBool,
    started: Instant,
    /// When each node was last heard from, ms since the start plus 1; 0: never.
    heard: ArcSwap<BTreeMap<u32, Arc<AtomicU64>>>,
    /// By node: a sender that ends the node's incoming connection when dropped.
    connections: Mutex<BTreeMap<u32, oneshot::Sender<()>>>,
    /// See [`Shared::arrival`].
    arrivals: Mutex<BTreeMap<u32, Arc<Notify>>>,
    logged: Mutex<BTreeSet<String>>,
    /// Why another node has last refused this one.
    pub(super) refusal: Mutex<Option<String>>,
    /// The refusal of a member that knows this node with another data directory.
    pub(super) lost_data: OnceLock<String>,
}

impl Shared {
    pub(super) fn new(own: PeerConfig, handler: Arc<dyn PeerHandler>) -> Shared {
        Shared {
            handler,
            counts: Counters::default(),
            frames_received: AtomicU64::new(0),
            own,
            has_queued: AtomicBool::new(false),
            started: Instant::now(),
            heard: ArcSwap::default(),
            connections: Mutex::default(),
            arrivals: Mutex::default(),
            logged: Mutex::default(),
            refusal: Mutex::default(),
            lost_data: OnceLock::new(),
        }
    }

    /// Replaces the list of nodes. Disconnects those that are not on it.
    pub(super) fn set_peers(&self, peers: impl Iterator<Item = u32>) {
        let before = self.heard.load();
        let heard = peers.map(|node| (node, before.get(&node).cloned().unwrap_or_default())).collect();
        self.heard.store(Arc::new(heard));
        self.arrivals.lock().retain(|node, _| self.knows(*node));
        let mut connections = self.connections.lock();
        connections.retain(|node, _| self.knows(*node));
    }

    /// Replaces a node's previous incoming connection, which the node has given up. Completes when this one must end in
    /// turn.
    pub(super) fn take_over(&self, node: u32) -> oneshot::Receiver<()> {
        let (own, replaced) = oneshot::channel();
        let mut connections = self.connections.lock();
        // It may have been removed since it identified itself.
        if self.knows(node) {
            connections.insert(node, own);
            self.arrival(node).notify_one();
        }
        replaced
    }

    /// Is notified when `node` connects to this one, which shows that it is up.
    pub(super) fn arrival(&self, node: u32) -> Arc<Notify> {
        self.arrivals.lock().entry(node).or_default().clone()
    }

    pub(super) fn knows(&self, node: u32) -> bool {
        self.heard.load().contains_key(&node)
    }

    /// Checks that the handshake comes from a node of this cluster, and that it is for this node.
    fn check_member(&self, handshake: &Handshake) -> Result<(), String> {
        let Handshake { protocol, cluster, node, store, to, level } = handshake;
        let own = &self.own;
        if *protocol != PROTOCOL {
            return Err(format!(
                "node {node} uses protocol version {protocol}, but node {} uses version {PROTOCOL}",
                own.node
            ));
        }
        if *cluster != own.cluster {
            return Err(format!(
                "node {node} belongs to cluster {cluster:?}, but node {} belongs to {:?}",
                own.node, own.cluster
            ));
        }
        if store.has_other_backup_than(own.store) {
            return Err(format!(
                "nodes {node} and {} were restored from different backups: restore the same backup on all nodes",
                own.node
            ));
        }
        if *to != own.node {
            return Err(format!("node {node} wants to reach node {to}, but this is node {}", own.node));
        }
        if !self.knows(*node) {
            return Err(format!("node {node} is not a member of the cluster, as far as node {} knows", own.node));
        }
        if *level != LEVEL {
            return Err(format!(
                "node {node} has feature level {level}, but node {} has level {LEVEL}, and different levels cannot run \
                 together: stop all nodes with the lower level, and start the newer version of moso on them",
                own.node
            ));
        }
        Ok(())
    }

    /// Checks the handshake, and that its node still has the data folder with which it was first met.
    pub(super) async fn check(&self, handshake: &Handshake) -> Result<(), Refusal> {
        self.check_member(handshake)?;
        let (seen, node, store) = (self.own.seen.clone(), handshake.node, handshake.store);
        // The first contact with a node is recorded on disk.
        let met = tokio::task::spawn_blocking(move || seen.meet(node, store)).await;
        match met {
            Ok(met) => met.map_err(|error| Refusal {
                has_lost_data: matches!(error, Error::Folder { fault: FolderFault::PeerLostData, .. }),
                reason: error.to_string(),
            }),
            Err(_) => Err("the node is stopping".to_owned().into()),
        }
    }

    /// Counts a refused connection. Logs each distinct reason once.
    pub(super) fn refused(&self, reason: String) {
        self.counts.refused();
        let mut logged = self.logged.lock();
        if logged.len() < PEER_REFUSALS_LOGGED_MAX && !logged.contains(&reason) {
            tracing::warn!(%reason, "peer refused");
            logged.insert(reason);
        }
    }

    /// Call this when something arrives from `node`.
    pub(super) fn hear(&self, node: u32, now: Instant) {
        if let Some(heard) = self.heard.load().get(&node) {
            heard.store(self.ms(now), Relaxed);
        }
    }

    pub(super) fn heard_recently(&self, node: u32) -> bool {
        let heard = self.heard.load().get(&node).map_or(0, |heard| heard.load(Relaxed));
        heard != 0 && self.ms(Instant::now()).saturating_sub(heard) < PEER_HEARD_WITHIN.as_millis() as u64
    }

    fn ms(&self, time: Instant) -> u64 {
        (time - self.started).as_millis() as u64 + 1
    }
}
