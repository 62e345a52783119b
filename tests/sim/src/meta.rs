//! The target members of each shard. They follow from a real shard table, which is not replicated here. Every node learns
//! them late, at its own time, and may see an old view again after a restart.

use super::{Env, node_of, peer_at};
use moso_proto::object::{Node, ShardTable};
use moso_shard::lifecycle::{Decision, Placement, decide};
use moso_shard::members::Members;
use std::collections::{BTreeMap, BTreeSet};

/// The target members of a shard.
#[derive(Clone, Debug)]
pub struct TargetMembers {
    /// Rises from 1.
    pub version: u64,
    pub members: Members,
    /// The disk that each replica must live on. A node that lost its disk has a new one.
    pub disks: BTreeMap<u64, u32>,
    leaving: Vec<u64>,
    /// The last incarnation that had been assigned when this target was set.
    last_incarnation: u32,
}

impl TargetMembers {
    /// The replica that a node with this disk should have.
    pub fn of(&self, node: usize, disk: u32) -> Option<u64> {
        self.disks.iter().find(|(peer, on)| node_of(**peer) == node && **on == disk).map(|(peer, _)| *peer)
    }

    /// Whether the replica is wanted.
    pub fn names(&self, peer: u64) -> bool {
        self.members.voters.contains(&peer)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct View {
    pub version: u64,
    /// The newest target known to be reached.
    pub settled: u64,
}

struct Shard {
    targets: Vec<TargetMembers>,
    settled: u64,
    /// The targets that were ever reached. One that was replaced first is not among them.
    reached: BTreeSet<u64>,
    views: Vec<View>,
    /// A member whose data is lost or corrupted. The shard is spared further damage until that member is replaced.
    hurt: Option<u64>,
}

/// The target members of all shards.
pub struct Meta {
    shards: BTreeMap<u16, Shard>,
    pub table: ShardTable,
    pub nodes: BTreeMap<u32, Node>,
    /// The setting `replicas`.
    pub replicas: usize,
}

impl Meta {
    /// The initial members. Each shard has `replicas` of them, starting at a different node.
    pub fn new(nodes: usize, shards: u16, replicas: usize) -> Meta {
        let found = |shard: u16| {
            let first = usize::from(shard);
            let voters: BTreeSet<u64> = (0..replicas).map(|nth| peer_at((first + nth) % nodes, 1)).collect();
            let disks = voters.iter().map(|peer| (*peer, 1)).collect();
            let target = TargetMembers {
                version: 1,
                members: Members { voters, ..Members::default() },
                disks,
                leaving: Vec::new(),
                last_incarnation: 1,
            };
            let view = View { version: 1, settled: 1 };
            Shard { targets: vec![target], settled: 1, reached: [1].into(), views: vec![view; nodes], hurt: None }
        };
        let places = |first: usize| (0..replicas).map(|nth| ((first + nth) % nodes) as u32 + 1).collect();
        Meta {
            shards: (1..=shards).map(|shard| (shard, found(shard))).collect(),
            table: ShardTable { replicas: (1..=shards.into()).map(places).collect(), ..ShardTable::default() },
            nodes: (1..=nodes as u32).map(|node| (node, crate::membership::node(""))).collect(),
            replicas: 0,
        }
    }

    fn shard(&self, shard: u16) -> &Shard {
        &self.shards[&shard]
    }

    fn shard_mut(&mut self, shard: u16) -> &mut Shard {
        self.shards.get_mut(&shard).expect("shards are fixed")
    }

    /// The initial members of a shard.
    pub fn initial_voters(&self, shard: u16) -> &BTreeSet<u64> {
        &self.shard(shard).targets[0].members.voters
    }

    /// The node that should lead a shard.
    pub fn preferred(&self, shard: u16) -> Option<usize> {
        self.table.replicas.get(usize::from(shard) - 1)?.first().map(|node| *node as usize - 1)
    }

    /// The newest target.
    pub fn newest(&self, shard: u16) -> &TargetMembers {
        self.shard(shard).targets.last().expect("the bootstrap sets the first target")
    }

    /// The members of a target.
    pub fn members(&self, shard: u16, version: u64) -> &BTreeSet<u64> {
        &self.shard(shard).targets[version as usize - 1].members.voters
    }

    /// Whether the newest target is reached and no member has lost data.
    pub fn is_whole(&self, shard: u16) -> bool {
        self.shard(shard).settled == self.newest(shard).version && self.is_unhurt(shard)
    }

    /// Whether no member is known to have lost data.
    pub fn is_unhurt(&self, shard: u16) -> bool {
        self.shard(shard).hurt.is_none()
    }

    /// The target as a node knows it.
    pub fn view(&self, node: usize, shard: u16) -> (&TargetMembers, View) {
        let view = self.shard(shard).views[node];
        (&self.shard(shard).targets[view.version as usize - 1], view)
    }

    /// What a node with this disk does with its replica `local` of a shard.
    pub fn decide(&self, node: usize, disk: u32, shard: u16, local: Option<u64>) -> Decision {
        let (target, view) = self.view(node, shard);
        let leaving = if view.settled < view.version { &target.leaving[..] } else { &[] };
        let (wanted, last_incarnation) = (target.of(node, disk), target.last_incarnation);
        decide(local, Placement { wanted, leaving, last_incarnation })
    }

    /// Updates a node's view, unless it is newer already.
    pub fn learn(&mut self, node: usize, shard: u16, view: View) {
        let known = &mut self.shard_mut(shard).views[node];
        *known = (*known).max(view);
    }

    /// Makes a node forget what it learned after `version`.
    pub fn forget(&mut self, node: usize, shard: u16, version: u64) {
        let Shard { views, reached, .. } = self.shard_mut(shard);
        let known = &mut views[node];
        known.version = known.version.min(version);
        known.settled = reached.range(..=known.settled.min(known.version)).next_back().copied().unwrap_or(0);
    }

    /// The current view.
    pub fn truth(&self, shard: u16) -> View {
        View { version: self.newest(shard).version, settled: self.shard(shard).settled }
    }

    /// A leader reports that a target is reached.
    pub fn settle(&mut self, shard: u16, version: u64) {
        self.table.settle(shard);
        let shard = self.shard_mut(shard);
        shard.settled = shard.settled.max(version);
        shard.reached.insert(version);
        if shard.hurt.is_some_and(|hurt| !shard.targets[shard.settled as usize - 1].names(hurt)) {
            shard.hurt = None;
        }
    }

    /// A member's data is lost or corrupted.
    pub fn hurt(&mut self, shard: u16, peer: u64) {
        self.shard_mut(shard).hurt = Some(peer);
    }

    /// Makes the table's replicas the shard's next target. New ones are for the disks that their nodes have now.
    pub fn set_target(&mut self, shard: u16, disk_of: impl Fn(usize) -> u32) {
        let known = |peer: u64| self.shard(shard).targets.iter().find_map(|target| target.disks.get(&peer).copied());
        let placed = |peer: u64| (peer, known(peer).unwrap_or_else(|| disk_of(node_of(peer))));
        let disks: BTreeMap<u64, u32> = self.table.wanted(shard).into_iter().map(placed).collect();
        let version = self.newest(shard).version + 1;
        let voters = disks.keys().copied().collect();
        let target = TargetMembers {
            version,
            members: Members { voters, ..Members::default() },
            disks,
            leaving: self.table.leaving(shard).to_vec(),
            last_incarnation: self.table.last_incarnation.max(1),
        };
        self.shard_mut(shard).targets.push(target);
    }
}

/// Tells a node of the current view, with its own delay.
pub fn learn(env: &mut Env, node: usize, shard: u16) {
    let (view, delay_ms) = (env.meta.truth(shard), delay(env));
    env.after(delay_ms, move |world| {
        world.env.meta.learn(node, shard, view);
        Ok(())
    });
}

/// Announces the current view to all nodes.
pub fn publish(env: &mut Env, shard: u16) {
    (0..env.plan.nodes).for_each(|node| learn(env, node, shard));
}

/// Delay until a node learns of a change.
pub fn delay(env: &mut Env) -> u64 {
    let span = if env.calm { (0, 100) } else { env.plan.meta_ms };
    env.within(span)
}
