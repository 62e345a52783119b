//! Decides which change the shard table needs next. Pure: the leader of the meta group calls this and writes the
//! result, one shard at a time.
//!
//! Finished moves are settled first, and moves that cannot finish are redirected or rolled back.
//!
//! Then, in this order: draining nodes lose their replicas; every shard gets the right number of replicas; those of a shard
//! are spread over different zones; the preferred leaders are spread; all replicas are spread evenly over the nodes.
//! Leaders come before replicas because they move without a copy, so a new node works as soon as it has one replica. Only
//! numbers are balanced, because all shards have about the same load in the long run.

use super::MetaView;
use super::repair::Health;
use moso_proto::object::{Node, ShardTable};
use moso_proto::setting;
use std::collections::{BTreeMap, BTreeSet};

/// A shard that has had at most this many jobs is small: its move is mostly round trips, and hardly any copying.
const SMALL_JOBS_MAX: u64 = 10_000;
/// This many moves of small shards off a node that is down count as one. Until they end, the shards lack a replica.
const SMALL_PER_MOVE: usize = 8;

/// Whether a shard with this many live and ended jobs is small. None is if an operator has limited the moves.
pub fn is_small(view: &MetaView, jobs: u64) -> bool {
    jobs <= SMALL_JOBS_MAX && !view.is_set(&setting::MOVES_MAX)
}

/// The objects that placement depends on.
#[derive(Clone, Debug)]
pub struct Layout<'a> {
    pub table: &'a ShardTable,
    pub nodes: &'a BTreeMap<u32, Node>,
    /// Added shards that are not usable yet.
    pub new_shards: BTreeSet<u16>,
    /// The settings with these names.
    pub replicas: usize,
    pub rebalance: bool,
    pub moves_max: usize,
}

impl<'a> Layout<'a> {
    pub fn of(view: &'a MetaView) -> Self {
        Layout {
            table: view.shards(),
            nodes: view.nodes(),
            new_shards: view.growth().first_replicas.keys().copied().collect(),
            replicas: view.setting(&setting::REPLICAS) as usize,
            rebalance: view.setting(&setting::REBALANCE) == 1,
            moves_max: view.setting(&setting::MOVES_MAX) as usize,
        }
    }
}

/// What the meta group's leader has heard. Only nodes that are up get replicas.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub health: Health,
    /// Nodes that have not been up for so long that moves to them are given up.
    pub absent: BTreeSet<u32>,
    /// Shard and node of the wanted replicas that do not vote yet.
    pub joining: BTreeSet<(u16, u32)>,
    /// Shards whose members are those of the current table.
    pub settled: BTreeSet<u16>,
    /// See [`is_small`].
    pub small: BTreeSet<u16>,
    /// Nodes whose disks are nearly full. They get only replicas that must move.
    pub nearly_full: BTreeSet<u32>,
}

/// A change of the shard table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// See [`ShardTable::settle`].
    Settle(Vec<u16>),
    /// See [`ShardTable::redirect`].
    Replace { shard: u16, from: Option<u32>, to: Option<u32> },
    /// See [`ShardTable::prefer`].
    Prefer { shard: u16, node: u32 },
}

impl Change {
    /// # Errors
    /// If the change does not fit the table.
    pub fn apply(&self, table: &mut ShardTable) -> Result<(), String> {
        match *self {
            Change::Settle(ref shards) => shards.iter().for_each(|shard| table.settle(*shard)),
            Change::Replace { shard, from, to } => table.redirect(shard, from, to)?,
            Change::Prefer { shard, node } => table.prefer(shard, node)?,
        }
        Ok(())
    }
}

/// The next change, if any is needed.
pub fn next(layout: &Layout<'_>, facts: &Facts) -> Option<Change> {
    let (table, Health { up, leaderless, damaged, .. }) = (layout.table, &facts.health);
    // Settling destroys the leaving replicas, one of which may be the last sound copy.
    let may_settle = |&shard: &u16| {
        let (nodes, is_damaged) = (&table.replicas[usize::from(shard) - 1], |node| damaged.contains(&(shard, node)));
        nodes.iter().any(|&node| up.contains(&node) && !is_damaged(node)) || table.origins(shard).all(is_damaged)
    };
    let settled: Vec<u16> = table.changing().filter(|shard| facts.settled.contains(shard)).filter(may_settle).collect();
    if !settled.is_empty() {
        return Some(Change::Settle(settled));
    }
    let mut plan = Plan { nearly_full: facts.nearly_full.clone(), ..Plan::new(layout, up) };
    if let Some(change) =
        table.changing().find_map(|shard| plan.redirected(shard, facts).or_else(|| plan.rescued(shard, facts)))
    {
        return Some(change);
    }
    // A move that waits for a node copies nothing, and must not hold up the others.
    let copies = |&shard: &u16| {
        let down: Vec<u32> = plan.nodes_of(shard).iter().copied().filter(|node| !up.contains(node)).collect();
        let waits = down.iter().any(|&node| facts.joining.contains(&(shard, node)));
        !waits && !leaderless.contains(&shard) && 2 * down.len() < plan.nodes_of(shard).len()
    };
    let weight = |shard: u16| {
        let is_light = facts.small.contains(&shard) && table.origins(shard).any(|node| !up.contains(&node));
        if is_light { 1 } else { SMALL_PER_MOVE }
    };
    if table.changing().filter(copies).map(weight).sum::<usize>() >= layout.moves_max * SMALL_PER_MOVE {
        return None;
    }
    plan.changing.extend(leaderless.difference(&layout.new_shards));
    let emptied = plan.emptied(up);
    // A first replica that leaves the table before its node has heard of it is never created, and its shard may need it.
    plan.changing.extend(&layout.new_shards);
    // With the wrong number of replicas, a shard may lack the majority that a repair needs.
    let counted = plan.counted(&facts.health);
    // Any other change would delay the repair, or remove the only sound replica.
    plan.changing.extend(damaged.iter().map(|(shard, _)| shard));
    plan.able.retain(|node| !facts.nearly_full.contains(node));
    let spread = || plan.spread_zones().or_else(|| plan.spread_leaders()).or_else(|| plan.spread());
    emptied.or(counted).or_else(|| if layout.rebalance { spread() } else { None })
}

pub(super) struct Plan<'a> {
    layout: &'a Layout<'a>,
    /// Nodes that may get replicas.
    able: BTreeSet<u32>,
    nearly_full: BTreeSet<u32>,
    /// Number of replicas on each node.
    counts: BTreeMap<u32, usize>,
    leaders: BTreeMap<u32, usize>,
    changing: BTreeSet<u16>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(layout: &'a Layout<'a>, up: &BTreeSet<u32>) -> Self {
        let able = layout.nodes.iter().filter(|(id, node)| !node.drain && up.contains(id)).map(|(id, _)| *id).collect();
        let table = layout.table;
        let mut counts: BTreeMap<u32, usize> = layout.nodes.keys().map(|&node| (node, 0)).collect();
        let mut leaders = counts.clone();
        for nodes in &table.replicas {
            nodes.iter().for_each(|node| *counts.entry(*node).or_default() += 1);
            nodes.iter().take(1).for_each(|node| *leaders.entry(*node).or_default() += 1);
        }
        Plan { layout, able, nearly_full: BTreeSet::new(), counts, leaders, changing: table.changing().collect() }
    }

    /// Shards whose replicas are not changing, with their nodes.
    fn shards(&self) -> impl Iterator<Item = (u16, &[u32])> {
        let all = (1..=self.layout.table.replicas.len() as u16).filter(|shard| !self.changing.contains(shard));
        all.map(|shard| (shard, self.nodes_of(shard)))
    }

    fn nodes_of(&self, shard: u16) -> &[u32] {
        &self.layout.table.replicas[usize::from(shard) - 1]
    }

    fn count(&self, node: u32) -> usize {
        self.counts.get(&node).copied().unwrap_or(0)
    }

    fn led(&self, node: u32) -> usize {
        self.leaders.get(&node).copied().unwrap_or(0)
    }

    fn drains(&self, node: u32) -> bool {
        self.layout.nodes.get(&node).is_none_or(|node| node.drain)
    }

    /// How many of these replicas are in the node's zone. A node without a zone has one of its own.
    fn neighbours(&self, node: u32, replicas: &[u32]) -> usize {
        let zone =
            |node: u32| self.layout.nodes.get(&node).map(|node| node.zone.as_str()).filter(|zone| !zone.is_empty());
        let own = zone(node);
        replicas.iter().filter(|&&other| other != node && own.is_some() && zone(other) == own).count()
    }

    /// The best node for a replica besides these: with free space, then alone in its zone, then with the fewest replicas.
    fn best(&self, beside: &[u32]) -> Option<u32> {
        let able = self.able.iter().copied().filter(|node| !beside.contains(node));
        able.min_by_key(|&node| {
            (self.nearly_full.contains(&node), self.neighbours(node, beside), self.count(node), node)
        })
    }

    /// The nodes of a new shard, which is then counted. It is led by the node that leads fewest.
    pub(super) fn place_new(&mut self, replicas: usize) -> Option<Vec<u32>> {
        let leader = self.able.iter().copied().min_by_key(|node| (self.leaders.get(node), self.count(*node)))?;
        let mut nodes = vec![leader];
        while nodes.len() < replicas {
            nodes.push(self.best(&nodes)?);
        }
        *self.leaders.entry(leader).or_default() += 1;
        nodes.iter().for_each(|node| *self.counts.entry(*node).or_default() += 1);
        Some(nodes)
    }

    /// Takes a node out of a move that would wait for it in vain. The replica goes back to where it came from if it may
    /// stay there, and otherwise to another node.
    fn redirected(&self, shard: u16, facts: &Facts) -> Option<Change> {
        let (nodes, table, up) = (self.nodes_of(shard), self.layout.table, &facts.health.up);
        nodes.iter().copied().find_map(|from| {
            let (joins, is_down) = (facts.joining.contains(&(shard, from)), !up.contains(&from));
            if !(self.drains(from) && (joins || is_down) || joins && facts.absent.contains(&from)) {
                return None;
            }
            let others: Vec<u32> = nodes.iter().copied().filter(|&node| node != from).collect();
            let better = table.origins(shard).filter(|node| self.able.contains(node)).chain(self.best(&others));
            let draining = table.origins(shard).filter(|node| is_down && up.contains(node));
            // With this setting, the replica is added again once there is a node for it.
            let dropped = (joins && is_down && self.layout.replicas % 2 == 1).then_some(None);
            let targets = better.chain(draining).filter(|to| *to != from).map(Some).chain(dropped);
            let mut changes = targets.map(|to| Change::Replace { shard, from: Some(from), to });
            changes.find(|change| change.apply(&mut table.clone()).is_ok())
        })
    }

    /// Takes a leaving replica back, even from a draining node, if the wanted ones lack a majority or a sound copy.
    fn rescued(&self, shard: u16, facts: &Facts) -> Option<Change> {
        let (nodes, Health { up, damaged, leaderless, .. }) = (self.nodes_of(shard), &facts.health);
        let is_damaged = |node: &u32| damaged.contains(&(shard, *node));
        let absent: Vec<u32> = nodes.iter().copied().filter(|node| facts.absent.contains(node)).collect();
        let lacks_majority = 2 * absent.len() >= nodes.len();
        let lacks_copy = nodes.iter().all(|node| absent.contains(node) || is_damaged(node));
        if leaderless.contains(&shard) || !(lacks_majority || lacks_copy) {
            return None;
        }
        let helps = |node: &u32| up.contains(node) && (lacks_majority || !is_damaged(node));
        let to = self.layout.table.origins(shard).filter(helps).min_by_key(is_damaged)?;
        Some(Change::Replace { shard, from: absent.first().or(nodes.last()).copied(), to: Some(to) })
    }

    fn emptied(&self, up: &BTreeSet<u32>) -> Option<Change> {
        let moved = self.shards().find_map(|(shard, nodes)| {
            // There may be room for only one, so a replica that is down is replaced first.
            let from = nodes.iter().copied().filter(|&node| self.drains(node)).min_by_key(|node| up.contains(node))?;
            let others: Vec<u32> = nodes.iter().copied().filter(|&node| node != from).collect();
            let to = self.best(&others).filter(|to| *to != from)?;
            Some(Change::Replace { shard, from: Some(from), to: Some(to) })
        });
        // If no other node can take the replica, at least the leadership moves.
        moved.or_else(|| {
            self.shards().find_map(|(shard, nodes)| {
                let leader = nodes.first().copied().filter(|&node| self.drains(node))?;
                let node = nodes.iter().copied().find(|&node| node != leader && self.able.contains(&node))?;
                Some(Change::Prefer { shard, node })
            })
        })
    }

    /// Adds or removes a replica if a shard has too few or too many. Never aims at an even number.
    fn counted(&self, Health { up, damaged, .. }: &Health) -> Option<Change> {
        let wanted = self.layout.replicas;
        if wanted == 0 || wanted.is_multiple_of(2) {
            return None;
        }
        self.shards().find_map(|(shard, nodes)| {
            if nodes.len() < wanted {
                let to = self.best(nodes)?;
                return Some(Change::Replace { shard, from: None, to: Some(to) });
            }
            // A replica that is down goes first, then a damaged one. Otherwise the preferred leader keeps its own.
            let rank = |&node: &u32| {
                let unfit = (!up.contains(&node), damaged.contains(&(shard, node)));
                (unfit, node != nodes[0], self.neighbours(node, nodes), self.count(node), node)
            };
            let from = nodes.iter().copied().filter(|_| nodes.len() > wanted && !up.is_empty()).max_by_key(rank)?;
            Some(Change::Replace { shard, from: Some(from), to: None })
        })
    }

    /// Moves a replica out of a zone that has more of its shard than another one.
    fn spread_zones(&self) -> Option<Change> {
        self.shards().find_map(|(shard, nodes)| {
            let from = nodes.iter().copied().max_by_key(|&node| (self.neighbours(node, nodes), self.count(node)))?;
            let crowd = Some(self.neighbours(from, nodes)).filter(|crowd| *crowd > 0)?;
            let to = self.best(nodes).filter(|&to| self.neighbours(to, nodes) < crowd)?;
            Some(Change::Replace { shard, from: Some(from), to: Some(to) })
        })
    }

    /// Moves a replica from a node with many to one with few, if that evens them out and does not worsen the zones.
    fn spread(&self) -> Option<Change> {
        let pairs = self.able.iter().flat_map(|&from| self.able.iter().map(move |&to| (from, to)));
        let uneven = |&(from, to): &(u32, u32)| self.count(from) >= self.count(to) + 2;
        let mut pairs: Vec<(u32, u32)> = pairs.filter(uneven).collect();
        pairs.sort_by_key(|&(from, to)| std::cmp::Reverse(self.count(from) - self.count(to)));
        pairs.into_iter().find_map(|(from, to)| {
            let moves = |nodes: &[u32]| {
                let others: Vec<u32> = nodes.iter().copied().filter(|&node| node != from).collect();
                nodes.contains(&from)
                    && !nodes.contains(&to)
                    && self.neighbours(to, &others) <= self.neighbours(from, &others)
            };
            // Best is a shard that `to` can then take over. A leader's own replica comes last: it must hand over to move.
            let cost = |nodes: &[u32]| (self.led(nodes[0]) < self.led(to) + 2, nodes[0] == from);
            let (shard, _) = self.shards().filter(|(_, nodes)| moves(nodes)).min_by_key(|(_, nodes)| cost(nodes))?;
            Some(Change::Replace { shard, from: Some(from), to: Some(to) })
        })
    }

    fn spread_leaders(&self) -> Option<Change> {
        let candidates = self.shards().filter_map(|(shard, nodes)| {
            let leader = *nodes.first()?;
            let others = nodes.iter().copied().filter(|node| self.able.contains(node));
            let node = others.min_by_key(|&node| (self.led(node), node))?;
            // A leader that is down is not among the others, and may lead fewer than all of them.
            let gain = self.led(leader).checked_sub(self.led(node)).filter(|gain| *gain >= 2)?;
            Some((gain, shard, node))
        });
        let (_, shard, node) = candidates.max_by_key(|(gain, shard, _)| (*gain, std::cmp::Reverse(*shard)))?;
        Some(Change::Prefer { shard, node })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::{MetaCommand, MetaMachine};
    use moso_proto::object::kind;

    fn next(view: &MetaView, up: &BTreeSet<u32>) -> Option<Change> {
        super::next(
            &Layout::of(view),
            &Facts { health: Health { up: up.clone(), ..Health::default() }, ..Facts::default() },
        )
    }

    /// A cluster with all shards on the first nodes. Zones by node; empty: none.
    struct Cluster {
        machine: MetaMachine,
        up: BTreeSet<u32>,
    }

    impl Cluster {
        fn new(zones: &[&str], shards: usize, replicas: usize) -> Self {
            let node = |zone: &str| Node {
                api: "h:1".into(),
                peer: "h:2".into(),
                http: "h:3".into(),
                zone: zone.into(),
                drain: false,
            };
            let nodes: Vec<(u32, Node)> = zones.iter().zip(1..).map(|(zone, id)| (id, node(zone))).collect();
            let founding = replicas.max(3).min(nodes.len()) as u32;
            let place = |shard: usize| (0..replicas as u32).map(|k| (shard as u32 + k) % founding + 1).collect();
            let shards = ShardTable { replicas: (0..shards).map(place).collect(), ..ShardTable::default() };
            let up = nodes.iter().map(|(id, _)| *id).collect();
            let mut cluster = Cluster { machine: MetaMachine::new(), up };
            cluster.apply(&MetaCommand::found("test".into(), nodes, shards));
            cluster
        }

        fn apply(&mut self, command: &MetaCommand) {
            let reply = self.machine.apply(1, &command.encode()).unwrap();
            assert!(matches!(reply, crate::meta::MetaReply::Ok(_)), "{reply:?}");
        }

        fn put(&mut self, kind: &str, name: &str, json: String) {
            let (kind, name, author) = (kind.into(), name.into(), "test".into());
            self.apply(&MetaCommand::Put { kind, name, json, expected_version: None, author });
        }

        fn drain(&mut self, node: u32) {
            let view = MetaView::new(&self.machine).unwrap();
            let drained = Node { drain: true, ..view.node(node).unwrap().clone() };
            self.put(kind::NODE, &node.to_string(), serde_json::to_string(&drained).unwrap());
        }

        /// Makes and settles all changes, and returns their number.
        fn settle(&mut self) -> usize {
            (0..1_000).find(|_| self.step().is_none()).expect("it ends")
        }

        /// Makes and settles the next change.
        fn step(&mut self) -> Option<Change> {
            let view = MetaView::new(&self.machine).unwrap();
            let change = next(&view, &self.up)?;
            let mut table = view.shards().clone();
            change.apply(&mut table).unwrap();
            self.put(kind::SHARDS, "table", serde_json::to_string(&table).unwrap());
            table.leaving.clear();
            self.put(kind::SHARDS, "table", serde_json::to_string(&table).unwrap());
            Some(change)
        }

        fn leaders(&self) -> Vec<usize> {
            let table = self.table();
            self.up.iter().map(|node| table.replicas.iter().filter(|nodes| nodes[0] == *node).count()).collect()
        }

        fn table(&self) -> ShardTable {
            MetaView::new(&self.machine).unwrap().shards().clone()
        }

        fn counts(&self) -> Vec<usize> {
            let table = self.table();
            self.up.iter().map(|node| table.replicas.iter().filter(|nodes| nodes.contains(node)).count()).collect()
        }
    }

    #[test]
    fn of_two_draining_nodes_the_one_that_is_down_is_replaced_first() {
        let mut cluster = Cluster::new(&["", "", "", ""], 1, 3);
        [2, 3].into_iter().for_each(|node| cluster.drain(node));
        cluster.up.remove(&3);
        let change = next(&MetaView::new(&cluster.machine).unwrap(), &cluster.up);
        assert_eq!(change, Some(Change::Replace { shard: 1, from: Some(3), to: Some(4) }));
    }

    #[test]
    fn small_shards_of_a_lost_node_move_together_unless_an_operator_has_set_a_limit() {
        let begun = |cluster: &Cluster, jobs: u64| {
            let view = MetaView::new(&cluster.machine).unwrap();
            let health = Health { up: cluster.up.clone(), ..Health::default() };
            let facts =
                Facts { health, small: (1..=64).filter(|_| is_small(&view, jobs)).collect(), ..Facts::default() };
            let mut table = view.shards().clone();
            loop {
                let change = super::next(&Layout { table: &table, ..Layout::of(&view) }, &facts);
                let Some(change) = change else { return table.leaving.len() };
                change.apply(&mut table).unwrap();
            }
        };
        let mut cluster = Cluster::new(&["", "", "", ""], 64, 3);
        cluster.drain(3);
        assert_eq!(begun(&cluster, 0), 2, "the node is up, so no replica is missing");
        cluster.up.remove(&3);
        assert_eq!([begun(&cluster, 0), begun(&cluster, SMALL_JOBS_MAX + 1)], [16, 2]);
        cluster.put(kind::SETTING, "moves_max", r#"{"value":3}"#.into());
        assert_eq!(begun(&cluster, 0), 3);
    }

    #[test]
    fn a_leaving_replica_is_taken_back_if_the_others_cannot_do_without_it() {
        let view = MetaView::new(&Cluster::new(&["", "", ""], 1, 3).machine).unwrap();
        let mut table = view.shards().clone();
        table.redirect(1, Some(3), None).unwrap();
        let next = |up: &[u32], damaged: &[u32]| {
            let damaged = damaged.iter().map(|node| (1, *node)).collect();
            let health = Health { up: up.iter().copied().collect(), damaged, ..Health::default() };
            let absent = (1..=3).filter(|node| !up.contains(node)).collect();
            super::next(&Layout { table: &table, ..Layout::of(&view) }, &Facts { health, absent, ..Facts::default() })
        };
        let back = Some(Change::Replace { shard: 1, from: Some(2), to: Some(3) });
        assert_eq!([next(&[1, 3], &[]), next(&[1, 2, 3], &[1, 2])], [back.clone(), back]);
        assert_eq!([next(&[1, 2, 3], &[1]), next(&[1, 2, 3], &[1, 2, 3])], [None, None]);
    }

    #[test]
    fn nothing_moves_while_nodes_restart_that_lead_fewer_shards_than_another() {
        for shards in 1..=64 {
            let mut cluster = Cluster::new(&["", "", ""], shards, 3);
            for up in 0..8 {
                cluster.up = (1..=3).filter(|node| up >> (node - 1) & 1 == 1).collect();
                assert_eq!(cluster.settle(), 0, "{shards} shards, with {:?} up", cluster.up);
            }
        }
    }

    #[test]
    fn a_cluster_as_it_was_made_stays() {
        assert_eq!(Cluster::new(&["a", "b", "c"], 6, 3).settle(), 0);
        assert_eq!(Cluster::new(&[""], 6, 1).settle(), 0);
    }

    #[test]
    fn a_new_node_gets_its_part() {
        let mut cluster = Cluster::new(&["", "", "", ""], 8, 3);
        cluster.settle();
        assert_eq!(cluster.counts(), [6, 6, 6, 6]);
        let leaders = cluster.table().replicas.iter().filter(|nodes| nodes[0] == 4).count();
        assert_eq!(leaders, 2);
    }

    #[test]
    fn each_new_node_leads_after_one_copy_and_in_the_end_its_part() {
        for nodes in [4, 5, 9, 27] {
            let mut cluster = Cluster::new(&vec![""; nodes], 64, 3);
            let mut copies = 0;
            while cluster.leaders().contains(&0) {
                copies += usize::from(matches!(cluster.step().unwrap(), Change::Replace { .. }));
            }
            assert_eq!(copies, nodes - 3);
            cluster.settle();
            let spread = |counts: Vec<usize>| counts.iter().max().unwrap() - counts.iter().min().unwrap();
            assert!(spread(cluster.counts()) <= 1, "{:?}", cluster.counts());
            // Two nodes even out their leaderships only if they share a shard.
            assert!(spread(cluster.leaders()) <= 2, "{:?}", cluster.leaders());
        }
    }

    #[test]
    fn a_drained_node_is_emptied_if_others_can_take_its_replicas() {
        let mut cluster = Cluster::new(&["", "", "", ""], 8, 3);
        cluster.drain(2);
        cluster.settle();
        assert_eq!(cluster.counts(), [8, 0, 8, 8]);
        let mut cluster = Cluster::new(&["", "", ""], 6, 3);
        cluster.drain(2);
        cluster.settle();
        assert_eq!(cluster.counts(), [6, 6, 6]);
        assert!(cluster.table().replicas.iter().all(|nodes| nodes[0] != 2), "it leads nothing");
    }

    #[test]
    fn zones_keep_the_replicas_of_a_shard_apart() {
        for zones in [["a", "b", "c", "a", "b", "c"], ["a", "a", "b", "b", "c", "c"]] {
            let mut cluster = Cluster::new(&zones, 12, 3);
            cluster.settle();
            for nodes in cluster.table().replicas {
                let used: BTreeSet<&str> = nodes.iter().map(|node| zones[*node as usize - 1]).collect();
                assert_eq!(used.len(), 3, "{nodes:?} in {zones:?}");
            }
            assert_eq!(cluster.counts(), [6; 6]);
        }
    }

    #[test]
    fn shards_get_the_replicas_that_the_setting_says() {
        let mut cluster = Cluster::new(&["", "", "", "", ""], 5, 3);
        for (wanted, total) in [(5, 25), (1, 5), (3, 15)] {
            cluster.put(kind::SETTING, "replicas", format!(r#"{{"value":{wanted}}}"#));
            cluster.settle();
            assert_eq!(cluster.counts().iter().sum::<usize>(), total);
        }
    }

    #[test]
    fn an_added_shard_stays_where_it_is_until_it_is_usable() {
        let mut cluster = Cluster::new(&["a", "b", "c", "a"], 4, 3);
        let version = MetaView::new(&cluster.machine).unwrap().shards_version().unwrap();
        cluster.apply(&MetaCommand::AddShards { nodes: vec![vec![1, 4, 2]], version });
        cluster.settle();
        assert_eq!(cluster.table().replicas[4], [1, 4, 2]);
        cluster.apply(&MetaCommand::UseShards { shards: 5, version: cluster.machine.version() });
        cluster.settle();
        assert!(cluster.table().replicas[4].contains(&3), "two of them were in one zone");
    }

    #[test]
    fn a_node_that_is_down_gets_nothing() {
        let mut cluster = Cluster::new(&["", "", "", ""], 8, 3);
        cluster.up.remove(&4);
        assert_eq!(cluster.settle(), 0);
    }
}
