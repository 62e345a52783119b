//! Decides which nodes this one connects to.

use crate::config::Config;
use crate::coordination::router::Router;
use crate::local_shards::calls::GetNodes;
use moso_queue::meta::MetaView;
use rand::seq::IteratorRandom as _;
use std::collections::BTreeMap;
use std::time::Duration;

const ASK_TIMEOUT: Duration = Duration::from_millis(500);

type Addresses = BTreeMap<u32, String>;

#[derive(Default)]
pub struct Links {
    current: Addresses,
    /// The newest list of nodes that a peer has sent, and the version of its objects.
    heard: (u64, Addresses),
}

impl Links {
    /// Connects to the nodes of the cluster. An address in the configuration takes precedence.
    pub async fn round(&mut self, config: &Config, router: &Router, view: &MetaView) {
        let state = &router.node_state;
        if let Some(reason) = router.peers.lost_data().filter(|_| view.version() == 0) {
            state.setup().founding.refuse(&config.data, &reason);
        }
        // The leader may have joined while this node was away, and this node would refuse it as a stranger.
        let seeks_leader = view.version() == 0 || state.health.outlook().health.leaderless.contains(&0);
        if seeks_leader && let Some(told) = ask_any(router).await.filter(|told| told.0 > self.heard.0) {
            self.heard = told;
        }
        let mut peers: Addresses = view.nodes().iter().map(|(&id, node)| (id, node.peer.clone())).collect();
        if self.heard.0 > view.version() {
            peers.extend(self.heard.1.clone());
        }
        // A removed node stays connected while it votes in the meta group. Other voters may have failed unnoticed just
        // before the removal, and then the group needs this vote in order to take it away.
        let voters = state.meta.quorum_nodes();
        let is_needed = |node: u32| voters.contains(&node) || state.leader(0) == Some(node) && !view.is_removed(node);
        for (&node, address) in self.current.iter().filter(|(node, _)| is_needed(**node)) {
            peers.entry(node).or_insert_with(|| address.clone());
        }
        for member in &config.members {
            if peers.contains_key(&member.node)
                || is_needed(member.node)
                || seeks_leader && !view.is_removed(member.node)
            {
                peers.insert(member.node, member.peer.clone());
            }
        }
        // A node that has lost its data must not help other such nodes to a majority.
        peers.retain(|node, _| *node != config.node && state.setup().founding.refusal().is_none());
        state.set_others(peers.keys().copied());
        router.peers.set(&peers);
        self.current = peers;
    }
}

async fn ask_any(router: &Router) -> Option<(u64, Addresses)> {
    let connected = router.peers.others().into_iter().filter(|node| router.peers.is_connected(*node));
    let node = connected.choose(&mut rand::rng())?;
    let known = tokio::time::timeout(ASK_TIMEOUT, router.send(node, 0, &GetNodes {})).await.ok()?.ok()?;
    Some((known.version, known.addresses))
}
