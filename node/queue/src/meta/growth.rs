//! How a cluster gets more shards as nodes join.
//!
//! No task moves, and no hash changes: names always choose among the *founding* shards. A later shard gets tasks when it
//! becomes a [home](super::homes).
//!
//! A shard is added in three steps:
//!
//! 1. The table gets it, and its first replicas create it.
//! 2. Each node that sees it has a leader *knows* it: it notes that on disk, and includes the shard wherever it asks all.
//! 3. Once all nodes know it, it is *usable*. So no node, however late it hears of changes, overlooks a job.

use super::placement::{Layout, Plan};
use super::{MetaCommand, MetaView};
use moso_proto::id::SHARD_MAX;
use moso_proto::setting;
use std::collections::{BTreeMap, BTreeSet};

pub use super::growth_record::{Growth, KIND, NAME};

/// Maximum number of shards that are added at once, because each node opens its replicas one by one.
pub const ADDED_MAX: usize = 16;
/// Up to this many nodes, a cluster keeps the shards with which it was created.
const SMALL_NODES: usize = 3;
/// With fewer replicas, a shard that loses one before its first entry could never be mended, and would block all later ones.
const REPLICAS_MIN: usize = 3;
/// Minimum number of shards that a growing cluster has for each node.
const NODE_SHARDS_MIN: usize = 2;

/// The latest report of a node that is up.
#[derive(Clone, Copy, Debug, Default)]
pub struct Report {
    /// Number of shards that it knows, also after a restart.
    pub known: u16,
    pub reactors: usize,
}

/// The next step, if the nodes can use more shards. It needs a report of every node.
pub fn next(view: &MetaView, reports: &BTreeMap<u32, Report>) -> Option<MetaCommand> {
    let known = view.nodes().keys().map(|node| reports.get(node).map_or(0, |report| report.known)).min()?;
    let (shards, version) = (view.shards().replicas.len(), view.shards_version()?);
    if known < view.growth().usable {
        return None;
    }
    if usize::from(view.growth().usable) < shards {
        let is_known = usize::from(known) >= shards;
        return is_known.then_some(MetaCommand::UseShards { shards: shards as u16, version: view.version() });
    }
    let staying = view.nodes().iter().filter(|(_, node)| !node.drain);
    let staying: BTreeSet<u32> = staying.map(|(node, _)| *node).collect();
    let replicas = match view.setting(&setting::REPLICAS) as usize {
        // Placement ignores an even number.
        wanted if wanted.is_multiple_of(2) => view.shards().replicas.first()?.len(),
        wanted => wanted,
    };
    if staying.len() <= SMALL_NODES || replicas < REPLICAS_MIN || view.setting(&setting::REBALANCE) == 0 {
        return None;
    }
    let wanted: usize = staying.iter().map(|node| reports[node].reactors.max(NODE_SHARDS_MIN)).sum();
    let missing = wanted.min(SHARD_MAX.into()).saturating_sub(shards).min(ADDED_MAX);
    let layout = Layout::of(view);
    let mut plan = Plan::new(&layout, &staying);
    let nodes: Vec<Vec<u32>> = (0..missing).map_while(|_| plan.place_new(replicas)).collect();
    (!nodes.is_empty()).then_some(MetaCommand::AddShards { nodes, version })
}
