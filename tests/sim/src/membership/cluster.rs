//! The cluster's own work: elections, placement, repairs and changes of members.

use super::group::Group;
use super::host::{Host, Replica};
use super::{SHARDS, node};
use moso_proto::object::{Node, ShardTable};
use moso_proto::shards::{node_of, replica_id};
use moso_queue::meta::placement::{self, Facts, Layout};
use moso_queue::meta::repair::{self, Health};
use moso_queue::meta::voters::{self, Membership};
use moso_shard::members::{Members, Step};
use rand::RngExt as _;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Rounds after which moves to a node that is down are given up.
pub const ABSENT_ROUNDS: u32 = 5;

pub struct Cluster {
    pub rng: StdRng,
    pub round: u32,
    /// No more faults or delays.
    pub is_calm: bool,
    pub table: Rc<ShardTable>,
    pub nodes: BTreeMap<u32, Node>,
    pub replicas: usize,
    /// By node, from 1.
    pub hosts: Vec<Host>,
    /// By shard, beginning with the meta group.
    pub groups: Vec<Group>,
    moves_max: usize,
    zones: u32,
    /// The last table whose members each shard has reached.
    settled: BTreeMap<u16, Rc<ShardTable>>,
}

pub fn replica(hosts: &[Host], shard: u16, id: u64) -> Option<Replica> {
    let host = &hosts[node_of(id) as usize - 1];
    host.replicas[usize::from(shard)].filter(|local| local.id == id && !host.is_dead)
}

fn is_up(hosts: &[Host], shard: u16, id: u64) -> bool {
    hosts[node_of(id) as usize - 1].is_up && replica(hosts, shard, id).is_some()
}

pub fn is_sound(hosts: &[Host], shard: u16, id: u64) -> bool {
    replica(hosts, shard, id).is_some_and(|local| local.has_state && !local.is_damaged)
}

impl Cluster {
    pub fn new(mut rng: StdRng) -> Cluster {
        let count: u32 = rng.random_range(3..=6);
        let replicas =
            (0..u32::from(SHARDS)).map(|shard| (0..3).map(|at| (shard + at) % count + 1).collect()).collect();
        let voters = (1..=voters::count(count as usize) as u32).map(|node| replica_id(node, 1)).collect();
        let mut cluster = Cluster {
            moves_max: [2, 8, 16, 64][rng.random_range(0..4)],
            zones: rng.random_range(0..=3),
            rng,
            round: 0,
            is_calm: false,
            table: Rc::new(ShardTable { replicas, ..ShardTable::default() }),
            nodes: BTreeMap::new(),
            replicas: 0,
            hosts: Vec::new(),
            groups: vec![Group::new(voters)],
            settled: BTreeMap::new(),
        };
        (0..count).for_each(|_| cluster.add_node());
        for shard in 1..=SHARDS {
            cluster.groups.push(Group::new(cluster.table.wanted(shard)));
            for id in cluster.table.wanted(shard) {
                cluster.host(node_of(id)).replicas[usize::from(shard)] =
                    Some(Replica { id, has_state: true, is_damaged: false });
            }
        }
        cluster
    }

    pub fn add_node(&mut self) {
        self.hosts.push(Host::new(self.table.clone()));
        let id = self.hosts.len() as u32;
        self.host(id).replicas[0] = Some(Replica { id: replica_id(id, 1), has_state: true, is_damaged: false });
        self.nodes.insert(id, node(&id.checked_rem(self.zones).map(|zone| zone.to_string()).unwrap_or_default()));
    }

    pub fn host(&mut self, node: u32) -> &mut Host {
        &mut self.hosts[node as usize - 1]
    }

    fn is_unlucky(&mut self, percent: u32) -> bool {
        !self.is_calm && self.rng.random_ratio(percent, 100)
    }

    fn up(&self) -> BTreeSet<u32> {
        self.nodes.keys().copied().filter(|node| self.hosts[*node as usize - 1].is_up).collect()
    }

    pub fn health(&self) -> Health {
        let mut health = Health { up: self.up(), ..Health::default() };
        for (node, host) in (1..).zip(&self.hosts).filter(|(_, host)| host.is_up) {
            let damaged = (0..).zip(&host.replicas).filter(|(_, local)| local.is_some_and(|local| local.is_damaged));
            health
                .damaged
                .extend(damaged.map(|(shard, _)| shard).chain(host.lost.iter().copied()).map(|shard| (shard, node)));
            health.lost.extend(host.lost.iter().map(|&shard| (shard, node)));
        }
        health.leaderless =
            (0..).zip(&self.groups).filter(|(_, group)| group.leader.is_none()).map(|(shard, _)| shard).collect();
        health
    }

    pub fn membership(&self) -> Membership<'_> {
        Membership {
            nodes: &self.nodes,
            voters: self.groups[0].members.voters.iter().copied().map(node_of).collect(),
            up: self.up(),
        }
    }

    /// Lets everybody take a few steps.
    pub fn turn(&mut self) -> Result<(), String> {
        self.round += 1;
        for node in self.up() {
            let (table, round, is_late, crashes) =
                (self.table.clone(), self.round, self.is_unlucky(30), self.is_unlucky(2));
            let host = self.host(node);
            if !is_late {
                host.learn(&table);
            }
            host.up_at = round;
            host.follow(node, crashes);
        }
        (0..=SHARDS).for_each(|shard| self.lead(shard));
        if self.groups[0].leader.is_some() {
            self.repair();
            self.plan()?;
        }
        Ok(())
    }

    fn lead(&mut self, shard: u16) {
        for _ in 0..6 {
            let Cluster { groups, hosts, table, round, .. } = self;
            let group = &mut groups[usize::from(shard)];
            let is_new =
                group.elect(|id| is_up(hosts, shard, id), |id| is_sound(hosts, shard, id), *round as usize % 5);
            let Some(leader) = group.leader else { return };
            // A leader reads the table at the start of its term.
            if is_new {
                hosts[node_of(leader) as usize - 1].learn(table);
            }
            if shard > 0 && !table.leaving.contains_key(&shard) || self.is_unlucky(30) || !self.step(shard, leader) {
                return;
            }
        }
    }

    /// Returns whether there may be another step.
    fn step(&mut self, shard: u16, leader: u64) -> bool {
        let view = self.host(node_of(leader)).view.clone();
        let mut wanted = Members { voters: view.wanted(shard).into_iter().collect(), ..Members::default() };
        if shard == 0 {
            let voters = self.membership().wanted();
            (wanted.voters, wanted.learners) =
                self.nodes.keys().map(|&node| replica_id(node, 1)).partition(|id| voters.contains(&node_of(*id)));
        }
        let Cluster { groups, hosts, table, settled, .. } = self;
        let group = &mut groups[usize::from(shard)];
        let damaged = wanted
            .voters
            .iter()
            .copied()
            .filter(|id| replica(hosts, shard, *id).is_some_and(|local| local.is_damaged))
            .collect();
        for &id in &group.members.learners {
            if is_up(hosts, shard, id) && is_sound(hosts, shard, leader) {
                hosts[node_of(id) as usize - 1].replicas[usize::from(shard)]
                    .iter_mut()
                    .for_each(|local| local.has_state = true);
            }
        }
        let has_state = |id| replica(hosts, shard, id).is_some_and(|local| local.has_state);
        match group.reconcile(&wanted, &damaged, |id| is_up(hosts, shard, id), has_state) {
            Some(Step::Change(_)) => return true,
            Some(Step::GiveAway(heir)) => hosts[node_of(heir) as usize - 1].learn(table),
            Some(Step::Done) => drop(settled.insert(shard, view)),
            Some(Step::Wait(_)) | None => {}
        }
        false
    }

    fn repair(&mut self) {
        let health = self.health();
        for &(shard, node) in &health.damaged {
            let host = &self.hosts[node as usize - 1];
            let is_wanted =
                host.replicas[usize::from(shard)].is_none_or(|local| self.table.wanted(shard).contains(&local.id));
            // Otherwise the node's compare-and-swap fails.
            if host.has_followed && Rc::ptr_eq(&host.view, &self.table) && is_wanted {
                let mut table = ShardTable::clone(&self.table);
                if repair::rebuild(&mut table, shard, node, &health).is_ok() {
                    self.table = Rc::new(table);
                }
            }
        }
    }

    fn plan(&mut self) -> Result<(), String> {
        let mut facts = Facts { health: self.health(), ..Facts::default() };
        facts.absent = (1..)
            .zip(&self.hosts)
            .filter(|(_, host)| host.up_at + ABSENT_ROUNDS < self.round)
            .map(|(node, _)| node)
            .collect();
        self.settled.retain(|_, table| Rc::ptr_eq(table, &self.table));
        facts.settled = self.settled.keys().copied().collect();
        for shard in self.table.changing().filter(|shard| !facts.health.leaderless.contains(shard)) {
            let voters = &self.groups[usize::from(shard)].members.voters;
            facts.joining.extend(
                self.table.wanted(shard).into_iter().filter(|id| !voters.contains(id)).map(|id| (shard, node_of(id))),
            );
        }
        for _ in 0..SHARDS {
            let Cluster { ref table, ref nodes, replicas, moves_max, .. } = *self;
            let layout = Layout { table, nodes, new_shards: BTreeSet::new(), replicas, rebalance: true, moves_max };
            let Some(change) = placement::next(&layout, &facts) else { break };
            change.apply(Rc::make_mut(&mut self.table)).map_err(|error| format!("{change:?} does not fit: {error}"))?;
            facts.settled.clear();
        }
        Ok(())
    }
}
