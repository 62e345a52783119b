//! Runs the shipped rules of placement, repair and membership together, with random faults and commands between any two
//! steps. Logs and messages are left out, so a seed takes milliseconds; the [main simulator](crate) has those.
//!
//! Faults never take the last majority of a group, so if one is lost, a rule has destroyed it. Once the faults end, every
//! change must end too.

mod cluster;
mod group;
mod host;

use cluster::{ABSENT_ROUNDS, Cluster, is_sound, replica};
use moso_proto::object::{Node, ShardTable};
use moso_proto::shards::node_of;
use moso_queue::meta::repair;
use moso_shard::lifecycle::{Decision, decide};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use std::rc::Rc;

const SHARDS: u16 = 64;
const FAULT_ROUNDS: u32 = 30;
const CALM_ROUNDS_MAX: u32 = 3_000;

pub(crate) fn node(zone: &str) -> Node {
    Node { api: String::new(), peer: String::new(), http: String::new(), zone: zone.to_owned(), drain: false }
}

/// # Errors
/// What went wrong with this seed.
pub fn run(seed: u64) -> Result<(), String> {
    let mut cluster = Cluster::new(StdRng::seed_from_u64(seed));
    cluster.play().map_err(|error| format!("seed {seed}, round {}: {error}", cluster.round))
}

impl Cluster {
    fn play(&mut self) -> Result<(), String> {
        for _ in 0..FAULT_ROUNDS {
            self.turn()?;
            self.command();
            self.check("has lost its majority", |shard| {
                self.groups[usize::from(shard)].has_majority(|id| replica(&self.hosts, shard, id).is_some())
            })?;
            self.fault();
        }
        self.is_calm = true;
        self.hosts.iter_mut().for_each(|host| host.is_up = !host.is_dead);
        self.rest()?;
        let is_alive = |node: u32| !self.hosts[node as usize - 1].is_dead;
        self.check("could roll back, but waits", |shard| !self.table.origins(shard).any(is_alive))?;

        // The operator replaces the dead nodes.
        self.nodes.iter_mut().for_each(|(id, node)| node.drain |= self.hosts[*id as usize - 1].is_dead);
        while self.nodes.values().filter(|node| !node.drain).count() < self.replicas.max(3) {
            self.add_node();
        }
        self.rest()?;
        self.check("is not whole", |shard| shard == 0 || self.is_whole(shard))?;
        self.check("keeps a drained node", |_| self.nodes.values().all(|node| !node.drain))
    }

    /// Runs until nothing changes any more.
    fn rest(&mut self) -> Result<(), String> {
        let mut quiet = 0;
        for _ in 0..CALM_ROUNDS_MAX {
            let (table, nodes) = (self.table.clone(), self.nodes.len());
            self.turn()?;
            self.remove_drained();
            quiet = if Rc::ptr_eq(&table, &self.table) && nodes == self.nodes.len() { quiet + 1 } else { 0 };
            if quiet > ABSENT_ROUNDS + 1 {
                return Ok(());
            }
        }
        Err(format!("the table keeps changing: {:x?}", self.table.leaving))
    }

    fn is_whole(&self, shard: u16) -> bool {
        let (wanted, members) = (self.table.wanted(shard), &self.groups[usize::from(shard)].members);
        let copies =
            self.hosts.iter().filter(|host| !host.is_dead && host.replicas[usize::from(shard)].is_some()).count();
        !self.table.leaving.contains_key(&shard)
            && [wanted.len(), members.voters.len(), copies] == [self.replicas.max(3); 3]
            && members.learners.is_empty()
            && wanted.iter().all(|id| members.voters.contains(id) && is_sound(&self.hosts, shard, *id))
    }

    fn check(&self, otherwise: &str, holds: impl Fn(u16) -> bool) -> Result<(), String> {
        let Some(shard) = (0..=SHARDS).find(|shard| !holds(*shard)) else { return Ok(()) };
        let (wanted, leaving, group) =
            (self.table.wanted(shard), self.table.leaving(shard), &self.groups[usize::from(shard)]);
        let alive = (1..).zip(&self.hosts).filter(|(_, host)| !host.is_dead);
        let hosts: Vec<_> =
            alive.map(|(node, host)| (node, self.nodes[&node].drain, host.replicas[usize::from(shard)])).collect();
        let members = [&group.members.voters, &group.members.voters_outgoing, &group.members.learners];
        Err(format!(
            "shard {shard} {otherwise}: wanted {wanted:x?}, leaving {leaving:x?}, members {members:x?}, live nodes {hosts:x?}"
        ))
    }

    /// A shard and a node, mostly of a move in progress.
    fn aim(&mut self) -> (u16, u32) {
        let any = self.rng.random_range(1..=SHARDS);
        let shard = self.table.changing().take(4).chain([any]).choose(&mut self.rng).unwrap_or(any);
        let replicas = [&self.table.wanted(shard), self.table.leaving(shard)].concat();
        (shard, node_of(replicas[self.rng.random_range(0..replicas.len())]))
    }

    fn command(&mut self) {
        let ((shard, from), to) = (self.aim(), self.nodes.keys().copied().choose(&mut self.rng));
        match self.rng.random_range(0..40) {
            _ if self.groups[0].leader.is_none() => {}
            0..2 => self.add_node(),
            2..5 => self.nodes.get_mut(&from).into_iter().for_each(|node| node.drain = !node.drain),
            5 => self.replicas = [3, 3, 5][self.rng.random_range(0..3)],
            6..20 => {
                let mut table = ShardTable::clone(&self.table);
                let order = if Some(from) == to { ShardTable::replace } else { ShardTable::redirect };
                if order(&mut table, shard, Some(from), to)
                    .and_then(|()| repair::check_change(&self.table, &table, &self.health()))
                    .is_ok()
                {
                    self.table = Rc::new(table);
                }
            }
            _ => self.remove_drained(),
        }
    }

    /// The operator removes an empty node, and switches it off at once.
    fn remove_drained(&mut self) {
        let (table, meta) = (&self.table, &self.groups[0]);
        let used =
            || table.replicas.iter().flatten().copied().chain(table.leaving.values().flatten().copied().map(node_of));
        let may_go = |id: u32| used().all(|node| node != id) && self.membership().check_removal(id).is_ok();
        let drained = self.nodes.iter().find(|(id, node)| node.drain && may_go(**id));
        if let Some((&node, _)) = drained.filter(|_| meta.leader.is_some() && meta.members.voters_outgoing.is_empty()) {
            self.nodes.remove(&node);
            (self.host(node).is_up, self.host(node).is_dead) = (false, true);
        }
    }

    /// Whether a group has a majority and a sound copy without this node, and without the replicas that are being destroyed.
    fn can_spare(&self, shard: u16, node: u32) -> bool {
        let is_kept =
            |id| shard == 0 || decide(Some(id), host::placement(&self.table, shard, node_of(id))) == Decision::Stay;
        let (group, stays) = (&self.groups[usize::from(shard)], |id| node_of(id) != node && is_kept(id));
        group.has_majority(|id| stays(id) && replica(&self.hosts, shard, id).is_some())
            && group.members.voters.iter().any(|&id| stays(id) && is_sound(&self.hosts, shard, id))
    }

    fn fault(&mut self) {
        for host in self.hosts.iter_mut().filter(|host| !host.is_up && !host.is_dead) {
            host.is_up = self.rng.random_ratio(1, 4);
        }
        let (shard, node) = self.aim();
        match self.rng.random_range(0..20) {
            0..3 => self.host(node).is_up = false,
            3 if (0..=SHARDS).all(|shard| self.can_spare(shard, node)) => {
                (self.host(node).is_up, self.host(node).is_dead) = (false, true)
            }
            4..7 if self.can_spare(shard, node) => {
                self.host(node).replicas[usize::from(shard)].iter_mut().for_each(|local| local.is_damaged = true);
            }
            7..9 if self.can_spare(shard, node) => {
                (self.host(node).replicas[usize::from(shard)], self.host(node).has_followed) = (None, false)
            }
            _ => {}
        }
    }
}
