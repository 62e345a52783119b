//! Follows the cluster's objects: which nodes to talk to, and which replicas belong here. The node that leads the meta
//! group also decides where replicas should be.
//!
//! The shard table is changed by compare-and-swap on its version, so two nodes that both believe they lead do no harm.

pub mod bodies;
mod controller;
mod links;
mod repair;
mod write;

use self::controller::Controller;
use self::links::Links;
use self::repair::Repair;
use self::write::put;
use crate::config::Config;
use crate::coordination::router::Router;
use crate::local_shards::calls::MetaQueryCall;
use crate::local_shards::mailbox::{Task, reactor_of};
use crate::local_shards::replicas::LocalReplicas;
use crate::shared_state::NodeState;
use moso_base::error::Error;
use moso_base::supervisor::propagate_panic;
use moso_proto::object::{Node, kind};
use moso_queue::meta::{MetaView, SHARDS_NAME};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use controller::newest_statuses;

/// How often the table is checked when nothing changes.
const INTERVAL: Duration = Duration::from_millis(500);
/// How often the meta group's leader checks it while replicas move: the next move waits for one to end.
const INTERVAL_MOVING: Duration = Duration::from_millis(100);
/// How often a node looks for a move that waits for its next round, shortly after the table has changed.
const INTERVAL_HURRIED: Duration = Duration::from_millis(5);
/// For how long it does that. A move that takes longer gains little from it.
const HURRY: Duration = Duration::from_secs(2);

/// Runs until the node stops, or until an error after which it must end.
pub async fn run(local_replicas: Arc<LocalReplicas>, router: Arc<Router>) -> Error {
    let node_state = local_replicas.node_state.clone();
    let mut controller = Controller::new(router.clone());
    let mut tables = Tables { read: BTreeMap::new() };
    let (mut repair, mut links) = (Repair::default(), Links::default());
    let (mut table_version, mut hurry_until) = (None, Instant::now());
    loop {
        let view = node_state.meta.load_full();
        links.round(&local_replicas.config, &router, &view).await;
        let is_moving = view.shards().changing().next().is_some();
        if is_moving && table_version != view.shards_version() {
            (table_version, hurry_until) = (view.shards_version(), Instant::now() + HURRY);
            local_replicas.mailboxes.iter().for_each(|mailbox| mailbox.task(Task::TableChanged));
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
                node_state.health.set_lost(lost);
                repair.round(&router, &view).await;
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
        let leads = node_state.meta.leader() == node_state.node;
        if leads {
            controller.round(&node_state, &view).await;
        } else {
            controller = Controller::new(router.clone());
        }
        let interval = if leads && is_moving { INTERVAL_MOVING } else { INTERVAL };
        let changed = node_state.meta.changed();
        // Otherwise the objects have changed during the round, perhaps by the round itself.
        if node_state.meta.load().version() == view.version() {
            let move_waits =
                || tables.is_awaited(&node_state, &view) || leads && controller::has_settled(&node_state, &view);
            tokio::select! {
                _ = tokio::time::timeout_at(node_state.clock.beat_after(interval), changed) => {}
                () = watch(hurry_until, move_waits), if is_moving => {}
            }
        }
    }
}

/// Completes if `condition` is found true before `until`, and otherwise never.
async fn watch(until: Instant, condition: impl Fn() -> bool) {
    while Instant::now() < until {
        tokio::time::sleep(INTERVAL_HURRIED).await;
        if condition() {
            return;
        }
    }
    std::future::pending().await
}

/// Tells the cluster this node's addresses if its configuration has new ones.
async fn announce(config: &Config, router: &Router, view: &MetaView) {
    let Some((own, known)) = config.own_member().zip(view.node(config.node)) else { return };
    if (&own.api, &own.peer, &own.http) == (&known.api, &known.peer, &known.http) {
        return;
    }
    let name = config.node.to_string();
    let query = MetaQueryCall::Get { kind: kind::NODE.into(), name: name.clone() };
    let Some(Ok(found)) = router.while_led(0, INTERVAL, router.meta_query(&query)).await else { return };
    let Some((node, version)) =
        found.first().and_then(|o| Some((serde_json::from_str::<Node>(&o.json).ok()?, o.version)))
    else {
        return;
    };
    let node = Node { api: own.api.clone(), peer: own.peer.clone(), http: own.http.clone(), ..node };
    tracing::info!(api = node.api, peer = node.peer, http = node.http, "this node's addresses have changed");
    put(router, kind::NODE, &name, serde_json::to_string(&node).expect("texts are JSON"), Some(version)).await;
}

/// Reads the shard table for the leaders here. Each changes its members only by a table that was read in its term: see
/// [`moso_shard::lifecycle`].
struct Tables {
    /// The last term of each shard in which the table was read.
    read: BTreeMap<u16, u64>,
}

impl Tables {
    /// Whether a new leader here needs the table to go on with a move.
    fn is_awaited(&self, node_state: &NodeState, view: &MetaView) -> bool {
        let mut moving = node_state.led_here().filter(|slot| view.shards().leaving.contains_key(&slot.shard));
        moving.any(|slot| self.read.get(&slot.shard).copied() != Some(slot.status.load().term))
    }

    async fn round(&mut self, local_replicas: &LocalReplicas, router: &Router, view: &MetaView) {
        let led = local_replicas.node_state.led_here().map(|slot| (slot.shard, slot.status.load().term));
        let led: Vec<(u16, u64)> = led.filter(|(shard, term)| self.read.get(shard) != Some(term)).collect();
        if led.is_empty() {
            return;
        }
        let query = MetaQueryCall::Get { kind: kind::SHARDS.into(), name: SHARDS_NAME.into() };
        let Some(Ok(found)) = router.while_led(0, INTERVAL, router.meta_query(&query)).await else { return };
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
