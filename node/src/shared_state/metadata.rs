//! What this node knows of the meta group and its objects.

use super::inbox::Inbox;
use super::request::Request;
use arc_swap::{ArcSwap, ArcSwapOption, Guard};
use moso_queue::meta::MetaView;
use moso_shard::objects::Objects;
use moso_store::state::StateStore;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

#[derive(Default)]
pub struct Metadata {
    view: ArcSwap<MetaView>,
    changed: Notify,
    leader: AtomicU32,
    voters: ArcSwap<Vec<u32>>,
    quorum_nodes: ArcSwap<BTreeSet<u32>>,
    inbox: Option<Inbox<Request<Objects>>>,
    store: ArcSwapOption<StateStore>,
}

impl Metadata {
    /// For a node that has a replica of the meta group.
    pub fn with_inbox(inbox: Inbox<Request<Objects>>) -> Self {
        Metadata { inbox: Some(inbox), ..Metadata::default() }
    }

    /// Borrows the cluster's objects for a short time.
    pub fn load(&self) -> Guard<Arc<MetaView>> {
        self.view.load()
    }

    pub fn load_full(&self) -> Arc<MetaView> {
        self.view.load_full()
    }

    /// Replaces the objects, and wakes those who wait for a [change](Self::changed).
    pub fn publish(&self, view: MetaView) {
        self.view.store(Arc::new(view));
        self.changed.notify_waiters();
    }

    /// Call this before you load the objects, so that you miss no change.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// The node that leads the meta group, or 0 if that is unknown.
    pub fn leader(&self) -> u32 {
        self.leader.load(Ordering::Relaxed)
    }

    pub fn set_leader(&self, node: u32) {
        self.leader.store(node, Ordering::Relaxed);
    }

    pub fn voters(&self) -> Guard<Arc<Vec<u32>>> {
        self.voters.load()
    }

    /// The voters, and the nodes whose votes count until a change of the voters is complete.
    pub fn quorum_nodes(&self) -> Guard<Arc<BTreeSet<u32>>> {
        self.quorum_nodes.load()
    }

    pub fn set_voters(&self, voters: Vec<u32>, outgoing: impl Iterator<Item = u32>) {
        let quorum_nodes = voters.iter().copied().chain(outgoing).collect();
        if **self.voters() != voters || **self.quorum_nodes() != quorum_nodes {
            self.voters.store(Arc::new(voters));
            self.quorum_nodes.store(Arc::new(quorum_nodes));
        }
    }

    pub fn inbox(&self) -> Option<&Inbox<Request<Objects>>> {
        self.inbox.as_ref()
    }

    pub fn store(&self) -> Option<Arc<StateStore>> {
        self.store.load_full()
    }

    pub fn set_store(&self, store: Arc<StateStore>) {
        self.store.store(Some(store));
    }
}
