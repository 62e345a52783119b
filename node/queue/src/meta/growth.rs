//! How a cluster gets more shards as nodes join, and which shards take new tasks.
//!
//! No task moves, and no hash changes: names and plain submission ids always choose among the *founding* shards, and only
//! an id that names a later shard leads there. So a repeat finds its first submission whatever has happened since.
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
/// Minimum number of open shards in a cluster that has no spare shards, or fewer than [`SMALL_NODES`] nodes.
const OPEN_MIN: usize = 6;
/// A shard with this many more live jobs than another gives way to it, because large shards are slow to fail over.
const BACKLOG_STEP: u64 = 1_000_000;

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

/// A usable shard that has a leader.
#[derive(Clone, Copy, Debug)]
pub struct Led {
    pub shard: u16,
    pub node: u32,
    /// Which of the node's reactors has it, and how many of them the node's load needs.
    pub reactor: (usize, usize),
    pub live: u64,
}

/// The shards that new tasks should go to: one for each reactor that the load needs, because the fewer shards share the
/// work, the more jobs share an entry. The others take their turn on other days, so that the archives stay even.
/// Full shards are left out, unless all are full.
pub fn open(view: &MetaView, led: &[Led], day: u16) -> Vec<u16> {
    let jobs_max = view.setting(&setting::SHARD_JOBS_MAX);
    let (step, are_all_full) = (BACKLOG_STEP.min(jobs_max / 4), led.iter().all(|led| led.live >= jobs_max));
    let mut by_node: BTreeMap<u32, Vec<Led>> = BTreeMap::new();
    for led in led.iter().filter(|led| led.live < jobs_max || are_all_full) {
        by_node.entry(led.node).or_default().push(*led);
    }
    // A second shard on a reactor doubles the entries and messages. But a cluster with few shards must fill them evenly.
    let nodes = by_node.len().max(1);
    let even = OPEN_MIN.div_ceil(nodes).max(NODE_SHARDS_MIN);
    let has_spare_shards = led.len() > even * nodes;
    let least = if has_spare_shards && nodes >= SMALL_NODES { 1 } else { even };
    let mut open = Vec::new();
    for mut shards in by_node.into_values() {
        let count = shards[0].reactor.1.max(least);
        shards.sort_by_key(|led| led.reactor.0);
        let reactors: Vec<&[Led]> = shards.chunk_by(|a, b| a.reactor.0 == b.reactor.0).collect();
        let mut ranked = Vec::new();
        let day = usize::from(day);
        // Nodes prefer different reactors, because each also follows the others' shards.
        for (own, nth) in reactors.iter().zip(day + shards[0].node as usize..) {
            let turn = if count < reactors.len() { day / reactors.len() } else { day * (count / reactors.len()) };
            let (done, next) = own.split_at(turn % own.len());
            let in_turn = next.iter().chain(done).enumerate();
            ranked.extend(in_turn.map(|(place, led)| (led.live / step, place, nth % reactors.len(), led.shard)));
        }
        ranked.sort_unstable();
        open.extend(ranked.iter().take(count).map(|(.., shard)| *shard));
    }
    open.sort_unstable();
    open
}

#[cfg(test)]
mod tests {
    use super::*;

    fn led(shards: u16, nodes: u32, reactors: usize) -> Vec<Led> {
        let of = |shard: u16| {
            let reactor = (usize::from(shard) / 16 % reactors, reactors);
            Led { shard, node: u32::from(shard) % nodes, reactor, live: 0 }
        };
        (1..=shards).map(of).collect()
    }

    #[test]
    fn a_cluster_with_spare_shards_opens_one_on_each_reactor() {
        let view = MetaView::default();
        for (shards, nodes, count) in
            [(6, 1, 6), (6, 2, 6), (6, 3, 6), (64, 1, 6), (10, 5, 10), (64, 3, 3), (64, 27, 27)]
        {
            let open = open(&view, &led(shards, nodes, 1), 9);
            let leaders: BTreeSet<u32> = open.iter().map(|shard| u32::from(*shard) % nodes).collect();
            assert_eq!((open.len(), leaders.len()), (count, nodes as usize), "{shards} shards, {nodes} nodes");
        }
        let reactors = open(&view, &led(64, 3, 4), 0).into_iter().map(|shard| (shard % 3, shard / 16 % 4));
        assert_eq!(reactors.collect::<BTreeSet<_>>().len(), 12, "each reactor has work");
    }

    #[test]
    fn a_light_load_opens_fewer_shards_than_there_are_reactors() {
        let open = |needed, day| {
            let led: Vec<_> =
                led(64, 3, 4).iter().map(|led| Led { reactor: (led.reactor.0, needed), ..*led }).collect();
            open(&MetaView::default(), &led, day)
        };
        assert_eq!([1, 2, 4].map(|needed| open(needed, 9).len()), [3, 6, 12]);
        assert_eq!((0..24).flat_map(|day| open(1, day)).collect::<BTreeSet<_>>().len(), 64);
    }

    #[test]
    fn a_full_shard_is_open_only_if_all_are_full() {
        let (view, mut led) = (MetaView::default(), led(6, 3, 1));
        let max = view.setting(&setting::SHARD_JOBS_MAX);
        (led[0].live, led[1].live) = (max - 1, max);
        assert_eq!(open(&view, &led, 0), [1, 3, 4, 5, 6]);
        led.iter_mut().for_each(|led| led.live = max);
        assert_eq!(open(&view, &led, 0).len(), 6);
    }

    #[test]
    fn all_shards_have_their_turn_but_one_with_a_long_backlog_waits() {
        let view = MetaView::default();
        for (shards, nodes, reactors) in [(64, 3, 2), (64, 4, 2), (256, 8, 4), (64, 1, 4)] {
            let days = (0..64).flat_map(|day| open(&view, &led(shards, nodes, reactors), day));
            assert_eq!(days.collect::<BTreeSet<_>>().len(), usize::from(shards), "{nodes} nodes, {reactors} reactors");
        }
        let mut led = led(64, 3, 1);
        let days = |led: &[Led]| (0..22).flat_map(|day| open(&view, led, day)).collect::<BTreeSet<_>>();
        assert_eq!(days(&led).len(), 64);
        led[4].live = BACKLOG_STEP;
        assert!(!days(&led).contains(&5));
    }
}
