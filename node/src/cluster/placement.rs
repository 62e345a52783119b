//! Follows the cluster's objects: which nodes to talk to, and which replicas belong here. The node that leads the meta
//! group also decides where replicas should be.
//!
//! The shard table is changed by compare-and-swap on its version, so two nodes that both believe they lead do no harm.

use crate::cluster::router::Router;
use crate::config::Config;
use crate::model::error::Error;
use crate::node_state::NodeState;
use crate::shards::mailbox::{Task, reactor_of};
use crate::shards::query::MetaQueryCall;
use crate::shards::replicas::LocalReplicas;
use crate::supervisor::propagate_panic;
use moso_proto::object::{Node, Setting, ShardTable, kind};
use moso_proto::{level, setting};
use moso_queue::meta::growth::{self, Report};
use moso_queue::meta::placement::{self, Change};
use moso_queue::meta::{MetaCommand, MetaView, SHARDS_NAME};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// How often the table is checked when nothing changes.
const INTERVAL: Duration = Duration::from_millis(500);
/// How often the meta group's leader checks it while replicas move: the next move waits for one to end.
const INTERVAL_MOVING: Duration = Duration::from_millis(100);
/// How long a node must be up before it gets replicas, so that an unstable one gets none.
const UP_MIN: Duration = Duration::from_millis(2_500);
/// How long a replica must be missing before it is replaced.
const LOST_MIN: Duration = Duration::from_millis(4_500);
/// The author recorded for changes made by this module.
const AUTHOR: &str = "placement";

/// Runs until the node stops, or until an error after which it must end.
pub async fn run(local_replicas: Arc<LocalReplicas>, router: Arc<Router>) -> Error {
    let node_state = local_replicas.node_state.clone();
    let mut controller = Controller { router: router.clone(), up: BTreeMap::new() };
    let mut tables = Tables { read: BTreeMap::new() };
    let mut repair = Repair { router: router.clone(), node: node_state.node, lost: BTreeMap::new() };
    let (mut met, mut links) = (None, BTreeMap::new());
    loop {
        let view = node_state.meta.load_full();
        if !router.peers.use_level(view.level()) {
            let (level, known) = (view.level(), router.peers.own_level());
            let reason = format!(
                "the cluster uses features that this version does not support (level {level}, and it knows {known}): \
                 start a newer version"
            );
            return Error::Config(vec![reason]);
        }
        let members = (view.version(), node_state.meta_quorum_nodes.load_full());
        if met.as_ref() != Some(&members) {
            links = meet(&local_replicas, &router, &view, &members.1, &links);
            met = Some(members);
        }
        let followed = match (local_replicas.follow(&view), local_replicas.clone()) {
            (Ok(missing), opener) if !missing.is_empty() => {
                let view = view.clone();
                tokio::task::spawn_blocking(move || opener.open_missing(missing, view.growth())).await
            }
            (result, _) => Ok(result.map(|_| Vec::new())),
        };
        match propagate_panic(followed) {
            Some(Ok(lost)) => {
                repair.round(&view, &lost).await;
                node_state.damaged.store(Arc::new(lost));
            }
            Some(Err(error)) => {
                tracing::error!(%error, "cannot change the local replicas to match the shard table; stopping");
                return error;
            }
            None => {}
        }
        if let (Some(count), writer) = (local_replicas.unstored_shards(), local_replicas.clone()) {
            propagate_panic(tokio::task::spawn_blocking(move || writer.store_shards(count)).await);
        }
        tables.round(&local_replicas, &router, &view).await;
        announce(&local_replicas.config, &router, &view).await;
        let leads = node_state.meta_leader.load(Ordering::Relaxed) == node_state.node;
        if leads {
            controller.round(&node_state, &view).await;
        } else {
            controller.up.clear();
        }
        let interval = if leads && view.shards().changing().next().is_some() { INTERVAL_MOVING } else { INTERVAL };
        let changed = node_state.meta_changed.notified();
        // Otherwise the objects have changed during the round, perhaps by the round itself.
        if node_state.meta.load().version() == view.version() {
            let _ = tokio::time::timeout_at(node_state.clock.beat_after(interval), changed).await;
        }
    }
}

/// Connects to the nodes of the cluster, or to those in the configuration as long as this node does not know the
/// cluster. An address in the configuration takes precedence. Returns the addresses, which the next call gets as `before`.
///
/// A removed node stays connected while it is one of the meta group's `voters`. Other voters may have failed unnoticed just
/// before the removal, and then the group needs this vote in order to take it away.
fn meet(
    local_replicas: &LocalReplicas,
    router: &Router,
    view: &MetaView,
    voters: &BTreeSet<u32>,
    before: &BTreeMap<u32, String>,
) -> BTreeMap<u32, String> {
    let config = &local_replicas.config;
    let configured: BTreeMap<u32, String> = config.members.iter().map(|m| (m.node, m.peer.clone())).collect();
    let mut peers = match view.version() {
        0 => configured.clone(),
        _ => {
            let address = |(&id, node): (&u32, &moso_proto::object::Node)| {
                (id, configured.get(&id).cloned().unwrap_or_else(|| node.peer.clone()))
            };
            view.nodes().iter().map(address).collect()
        }
    };
    for voter in voters {
        if let Some(address) = before.get(voter).or(configured.get(voter)) {
            peers.entry(*voter).or_insert_with(|| address.clone());
        }
    }
    peers.remove(&config.node);
    local_replicas.node_state.set_others(peers.keys().copied());
    router.peers.set(&peers);
    peers
}

/// Tells the cluster this node's addresses if its configuration has new ones.
async fn announce(config: &Config, router: &Router, view: &MetaView) {
    let Some((own, known)) = config.own_member().zip(view.node(config.node)) else { return };
    if (&own.api, &own.peer, &own.http) == (&known.api, &known.peer, &known.http) {
        return;
    }
    let name = config.node.to_string();
    let query = MetaQueryCall::Get { kind: kind::NODE.into(), name: name.clone() };
    let Ok(Ok(found)) = tokio::time::timeout(INTERVAL, router.meta_query(&query)).await else { return };
    let Some((node, version)) =
        found.first().and_then(|o| Some((serde_json::from_str::<Node>(&o.json).ok()?, o.version)))
    else {
        return;
    };
    let node = Node { api: own.api.clone(), peer: own.peer.clone(), http: own.http.clone(), ..node };
    tracing::info!(api = node.api, peer = node.peer, http = node.http, "this node has new addresses");
    put(router, kind::NODE, &name, serde_json::to_string(&node).expect("texts are JSON"), Some(version)).await;
}

/// Reads the shard table for the leaders here. Each changes its members only by a table that was read in its term: see
/// [`moso_shard::lifecycle`].
struct Tables {
    /// The last term of each shard in which the table was read.
    read: BTreeMap<u16, u64>,
}

impl Tables {
    async fn round(&mut self, local_replicas: &LocalReplicas, router: &Router, view: &MetaView) {
        let led = local_replicas.node_state.led_here().map(|slot| (slot.shard, slot.status.load().term));
        let led: Vec<(u16, u64)> = led.filter(|(shard, term)| self.read.get(shard) != Some(term)).collect();
        if led.is_empty() {
            return;
        }
        let query = MetaQueryCall::Get { kind: kind::SHARDS.into(), name: SHARDS_NAME.into() };
        let Ok(Ok(found)) = tokio::time::timeout(INTERVAL, router.meta_query(&query)).await else { return };
        // Otherwise this node has not heard of the newest table yet.
        if found.first().is_some_and(|table| view.shards_version() >= Some(table.version)) {
            for (shard, term) in led {
                let mailbox = &local_replicas.mailboxes[reactor_of(shard, local_replicas.mailboxes.len())];
                mailbox.task(Task::TableRead { shard, term });
                self.read.insert(shard, term);
            }
        }
    }
}

/// Replaces replicas that were damaged or lost on this node with new ones.
struct Repair {
    router: Arc<Router>,
    node: u32,
    /// Since when a shard's replica is missing. It may just have been moved away, which this node learns late.
    lost: BTreeMap<u16, Instant>,
}

impl Repair {
    async fn round(&mut self, view: &MetaView, lost: &[u16]) {
        self.lost.retain(|shard, _| lost.contains(shard));
        metrics::gauge!("moso_replicas_missing").set(lost.len() as f64);
        let mut due = None;
        for &shard in lost {
            if self.lost.entry(shard).or_insert_with(Instant::now).elapsed() >= LOST_MIN {
                due = due.or(Some(shard));
            }
        }
        let (Some(shard), Some(version)) = (due, view.shards_version()) else { return };
        self.lost.insert(shard, Instant::now());
        let mut table = view.shards().clone();
        match table.replace(shard, Some(self.node), Some(self.node)) {
            Ok(()) => {
                tracing::warn!(shard, "the replica on this node is damaged or lost: replacing it with a new one");
                put_table(&self.router, &table, version).await;
            }
            Err(reason) => {
                tracing::warn!(shard, reason, "the replica on this node is damaged or lost, and cannot be replaced yet")
            }
        }
    }
}

struct Controller {
    router: Arc<Router>,
    /// The nodes that are up, and since when.
    up: BTreeMap<u32, Instant>,
}

impl Controller {
    async fn round(&mut self, node_state: &NodeState, view: &MetaView) {
        if view.version() == 0 {
            return;
        }
        let up = view.nodes().keys().filter(|&&node| node == node_state.node || self.router.peers.is_connected(node));
        self.up = up.map(|&node| (node, self.up.get(&node).copied().unwrap_or_else(Instant::now))).collect();
        self.raise_level(view).await;
        if self.grow(node_state, view).await {
            return;
        }
        let Some(version) = view.shards_version() else { return };
        let mut table = view.shards().clone();
        if self.settle(node_state, version, &mut table) || self.plan(node_state, view, &mut table) {
            put_table(&self.router, &table, version).await;
        }
    }

    /// Takes a step towards as many shards as the nodes can use. Returns whether that has changed the objects.
    async fn grow(&self, node_state: &NodeState, view: &MetaView) -> bool {
        let hints = node_state.hints.load_full();
        let report = |node: u32| match node == node_state.node {
            true => {
                Some(Report { known: node_state.shards.stored.load(Ordering::Relaxed), reactors: node_state.reactors })
            }
            false => {
                let health = hints.get(&node)?.load().node_health()?;
                Some(Report { known: health.shards, reactors: health.reactors as usize })
            }
        };
        let reports = self.steady(node_state).filter_map(|node| Some((node, report(node)?)));
        let Some(command) = growth::next(view, &reports.collect()) else { return false };
        tracing::info!(?command, "growth");
        let made = self.router.meta_command(command.encode().into()).await;
        made.inspect_err(|fault| tracing::info!(error = %fault.message, "a change was rejected")).is_ok()
    }

    /// The nodes that may get replicas.
    fn steady(&self, node_state: &NodeState) -> impl Iterator<Item = u32> {
        let steady = self.up.iter().filter(|(_, since)| since.elapsed() >= UP_MIN).map(|(node, _)| *node);
        steady.filter(|&node| !node_state.is_draining(node))
    }

    /// Raises the cluster's feature level once every node supports a higher one.
    async fn raise_level(&self, view: &MetaView) {
        let known = |&node: &u32| self.router.peers.level_if_connected(node).unwrap_or(level::FIRST);
        let all = view.nodes().keys().map(known).min().unwrap_or(level::FIRST);
        if all <= view.level() {
            return;
        }
        tracing::info!(from = view.level(), to = all, "all nodes support a higher feature level");
        let json = serde_json::to_string(&Setting { value: u64::from(all) }).expect("a number is JSON");
        put(&self.router, kind::SETTING, setting::FEATURE_LEVEL.name, json, None).await;
    }

    /// Marks shards as settled that have the replicas they should have. Returns whether there were any.
    fn settle(&self, node_state: &NodeState, version: u64, table: &mut ShardTable) -> bool {
        let mut settled: BTreeMap<u16, u64> = BTreeMap::new();
        for slot in node_state.led_here() {
            settled.insert(slot.shard, slot.status.load().settled);
        }
        for hints in node_state.hints.load().values() {
            for shard in &hints.load().shards {
                let known = settled.entry(shard.status.shard).or_default();
                *known = shard.status.settled.max(*known);
            }
        }
        let done: Vec<u16> =
            table.changing().filter(|shard| settled.get(shard).is_some_and(|at| *at >= version)).collect();
        done.iter().for_each(|shard| table.settle(*shard));
        !done.is_empty()
    }

    fn plan(&self, node_state: &NodeState, view: &MetaView, table: &mut ShardTable) -> bool {
        if table.changing().count() as u64 >= view.setting(&setting::MOVES_MAX) {
            return false;
        }
        let up: BTreeSet<u32> = self.steady(node_state).collect();
        let Some(change) = placement::next(view, &up) else { return false };
        tracing::info!(?change, "placement");
        let made = match change {
            Change::Replace { shard, from, to } => table.replace(shard, from, to),
            Change::Prefer { shard, node } => table.prefer(shard, node),
        };
        made.inspect_err(|error| tracing::warn!(error, "cannot apply a planned change to the shard table")).is_ok()
    }
}

/// Writes the table, unless it has changed since `version`.
async fn put_table(router: &Router, table: &ShardTable, version: u64) {
    let json = serde_json::to_string(table).expect("numbers and lists are JSON");
    put(router, kind::SHARDS, SHARDS_NAME, json, Some(version)).await;
}

async fn put(router: &Router, kind: &str, name: &str, json: String, expected_version: Option<u64>) {
    let command =
        MetaCommand::Put { kind: kind.into(), name: name.into(), json, expected_version, author: AUTHOR.into() };
    if let Err(fault) = router.meta_command(command.encode().into()).await {
        tracing::info!(kind, name, error = %fault.message, "a change was rejected");
    }
}
