//! The work of the meta group's leader: it adds shards and moves replicas.

use super::write::put_table;
use crate::coordination::router::Router;
use crate::model::hints::ShardStatus;
use crate::shared_state::NodeState;
use moso_queue::meta::MetaView;
use moso_queue::meta::growth::{self, Report};
use moso_queue::meta::placement::{self, Facts, Layout};
use moso_queue::meta::repair::Health;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How long a node must be up before it gets replicas, so that an unstable one gets none.
const UP_MIN: Duration = Duration::from_millis(2_500);
/// How long a move waits for a target that is down or full. That is enough for a restart of its node.
const ABSENT_MAX: Duration = Duration::from_secs(60);

pub struct Controller {
    router: Arc<Router>,
    /// The nodes that are up, and since when.
    up: BTreeMap<u32, Instant>,
    /// When each node could last get replicas, or when this leader first saw it.
    steady_at: BTreeMap<u32, Instant>,
}

impl Controller {
    pub fn new(router: Arc<Router>) -> Self {
        Controller { router, up: BTreeMap::new(), steady_at: BTreeMap::new() }
    }

    pub async fn round(&mut self, node_state: &NodeState, view: &MetaView) {
        if view.version() == 0 {
            return;
        }
        let up = view.nodes().keys().filter(|&&node| node == node_state.node || self.router.peers.is_connected(node));
        self.up = up.map(|&node| (node, self.up.get(&node).copied().unwrap_or_else(Instant::now))).collect();
        if self.grow(node_state, view).await {
            return;
        }
        let Some(version) = view.shards_version() else { return };
        let Some(change) = placement::next(&Layout::of(view), &self.facts(node_state, view, version)) else { return };
        tracing::info!(?change, "placement");
        let mut table = view.shards().clone();
        match change.apply(&mut table) {
            Ok(()) => put_table(&self.router, &table, version).await,
            Err(error) => tracing::warn!(error, "cannot apply a planned change to the shard table"),
        }
    }

    /// Takes a step towards as many shards as the nodes can use. Returns whether that has changed the objects.
    async fn grow(&self, node_state: &NodeState, view: &MetaView) -> bool {
        let hints = node_state.hints().clone();
        let report = |node: u32| match node == node_state.node {
            true => Some(Report {
                known: node_state.shards.stored.load(Ordering::Relaxed),
                reactors: node_state.setup().reactors,
            }),
            false => {
                let health = hints.get(&node)?.load().node_health()?;
                Some(Report { known: health.shards, reactors: health.reactors as usize })
            }
        };
        let reports = self.steady(node_state).filter_map(|node| Some((node, report(node)?)));
        let Some(command) = growth::next(view, &reports.collect()) else { return false };
        tracing::info!(?command, "growth");
        let made = self.router.meta_command(command.encode().into()).await;
        made.inspect_err(|fault| tracing::info!(error = %fault.message, "a metadata update was rejected")).is_ok()
    }

    /// The nodes that may get replicas.
    fn steady(&self, node_state: &NodeState) -> impl Iterator<Item = u32> {
        let steady = self.up.iter().filter(|(_, since)| since.elapsed() >= UP_MIN).map(|(node, _)| *node);
        steady.filter(|&node| !node_state.is_draining(node))
    }

    fn facts(&mut self, node_state: &NodeState, view: &MetaView, table_version: u64) -> Facts {
        let up: BTreeSet<u32> = self.steady(node_state).collect();
        let steady_at = |node: &u32| self.steady_at.get(node).copied().filter(|_| !up.contains(node));
        self.steady_at =
            view.nodes().keys().map(|node| (*node, steady_at(node).unwrap_or_else(Instant::now))).collect();
        let outlook = node_state.health.outlook();
        let is_small = |status: &ShardStatus| placement::is_small(view, status.live.saturating_add(status.ended));
        Facts {
            health: Health { up, ..outlook.health.clone() },
            absent: self.steady_at.iter().filter(|(_, at)| at.elapsed() >= ABSENT_MAX).map(|(node, _)| *node).collect(),
            joining: outlook.joining.clone(),
            nearly_full: view.nodes().keys().copied().filter(|node| node_state.is_nearly_full(*node)).collect(),
            settled: settled(node_state, table_version),
            small: newest_statuses(node_state).into_values().filter(is_small).map(|status| status.shard).collect(),
        }
    }
}

/// Whether a move in the table is reported to be complete.
pub fn has_settled(node_state: &NodeState, view: &MetaView) -> bool {
    let shards = view.shards_version().map(|version| settled(node_state, version)).unwrap_or_default();
    view.shards().changing().any(|shard| shards.contains(&shard))
}

/// The shards whose leaders have established the members in this version of the table.
fn settled(node_state: &NodeState, table_version: u64) -> BTreeSet<u16> {
    statuses(node_state).iter().filter(|status| status.settled >= table_version).map(|status| status.shard).collect()
}

pub fn newest_statuses(node_state: &NodeState) -> BTreeMap<u16, ShardStatus> {
    let mut all = statuses(node_state);
    all.sort_unstable_by_key(|status| status.applied);
    all.into_iter().map(|status| (status.shard, status)).collect()
}

/// What leaders have reported, including former leaders on nodes that are down.
fn statuses(node_state: &NodeState) -> Vec<ShardStatus> {
    let mut statuses: Vec<_> = node_state.led_here().map(|slot| **slot.status.load()).collect();
    for report in node_state.hints().values() {
        statuses.extend(report.load().shards.iter().map(|hint| hint.status));
    }
    statuses
}
