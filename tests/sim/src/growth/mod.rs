//! Simulates how a cluster adds shards, apart from Raft: nodes that learn late, restart with older objects and join at any
//! moment, a controller that decides from what it has heard, clients of both versions, backups and restores.
//!
//! The meta group's machine, the decisions of [`moso_queue::meta::growth`], the routing and the shards' machines are real.

mod cluster;

use super::Coverage;
use cluster::{Backup, Cluster};
use moso_proto::ShardId;
use moso_proto::id::{name_shard, shard_of_name, shard_of_submission};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

const STEPS: usize = 2_500;
const NODES_MAX: usize = 9;

struct Run {
    rng: SmallRng,
    cluster: Cluster,
    /// The homes, as a client has last heard of them.
    homes: Vec<u16>,
    /// The task of each acknowledged submission.
    tasks: BTreeMap<[u8; 16], u64>,
    /// All task ids that any cluster has given out.
    used: BTreeSet<u64>,
    /// The shard of each name.
    names: BTreeMap<u8, ShardId>,
    /// The backup that is being made, and the finished ones, each with the tasks that were acknowledged before it began.
    making: Option<(Backup, BTreeMap<[u8; 16], u64>)>,
    backups: Vec<(Backup, BTreeMap<[u8; 16], u64>)>,
    cover: Coverage,
}

/// Runs a seed.
///
/// # Panics
/// If an invariant is violated.
pub fn run(seed: u64) -> Coverage {
    let mut rng = SmallRng::seed_from_u64(seed);
    let cluster = Cluster::new(rng.random_range(1..=6));
    let (tasks, used, names, cover) = Default::default();
    let mut run = Run { rng, cluster, homes: Vec::new(), tasks, used, names, making: None, backups: Vec::new(), cover };
    for step in 0..STEPS {
        run.step();
        let last = run.tasks.values().map(|task| (task >> 40) as u16).max().unwrap_or(0);
        let blind = run.cluster.nodes.iter().find(|(_, node)| node.known < last);
        assert!(blind.is_none(), "seed {seed}, step {step}: shard {last} has tasks, but {blind:?} does not know it");
    }
    run.cover
}

impl Run {
    fn step(&mut self) {
        let (rng, cluster) = (&mut self.rng, &mut self.cluster);
        cluster.now_ms += rng.random_range(0..500);
        let node = *cluster.nodes.keys().choose(rng).expect("nodes only join");
        match rng.random_range(0..1_000) {
            0..8 if cluster.nodes.len() < NODES_MAX => cluster.admit(),
            8..50 => cluster.restart(node, rng),
            50..300 => cluster.learn(node, rng),
            300..550 => cluster.note_shards(node),
            550..650 => cluster.elect(node),
            650..750 => cluster.decide(node),
            750..830 => cluster.commit(rng).into_iter().for_each(|what| self.cover.count(what)),
            830..860 => self.homes = cluster.usable(node),
            860..920 => self.submit(node),
            920..950 => self.repeat(node),
            950..960 => self.name(node),
            960..998 => self.back_up(node),
            _ => self.restore(),
        }
    }

    fn submit(&mut self, node: u32) {
        let mut id: [u8; 16] = self.rng.random();
        id[..6].copy_from_slice(&self.cluster.now_ms.to_be_bytes()[2..]);
        // The ID of a task with steps need not name a shard.
        if let Some(&shard) = self.homes.choose(&mut self.rng).filter(|_| self.rng.random_bool(0.7)) {
            id = name_shard(id, ShardId(shard));
        }
        let Some((task, repeated)) = self.cluster.submit(node, id) else {
            return self.cover.count("refused: the shard is of the cluster before a restore");
        };
        assert!(!repeated && self.used.insert(task), "task {task} was given out before");
        self.tasks.insert(id, task);
        let is_added = shard_of_submission(&id, self.cluster.founding).0 > self.cluster.founding;
        self.cover.count(match (is_added, self.cluster.is_restored) {
            (false, _) => "tasks in founding shards",
            (true, false) => "tasks in added shards",
            (true, true) => "tasks in added shards after a restore",
        });
    }

    fn repeat(&mut self, node: u32) {
        let Some((id, task)) = self.tasks.iter().choose(&mut self.rng) else { return };
        assert_eq!(self.cluster.submit(node, *id), Some((*task, true)), "a repeat at node {node}");
        self.cover.count("repeats");
    }

    fn name(&mut self, node: u32) {
        let name = self.rng.random_range(0..20);
        let shard = shard_of_name("ann", &name.to_string(), self.cluster.view(node).growth().founding);
        assert_eq!(*self.names.entry(name).or_insert(shard), shard, "name {name} at node {node}");
    }

    /// Copies one more shard.
    fn back_up(&mut self, node: u32) {
        let (backup, _) = self.making.get_or_insert_with(|| (Backup::default(), self.tasks.clone()));
        if self.cluster.copy(node, backup) {
            self.backups.extend(self.making.take());
        }
    }

    fn restore(&mut self) {
        let Some((backup, tasks)) = self.backups.choose(&mut self.rng) else { return };
        // A restore takes time, on which the numbers that it skips depend.
        self.cluster = Cluster::restored(backup, self.cluster.now_ms + 60_000);
        (self.tasks, self.making) = (tasks.clone(), None);
        // Numbers are kept apart within one line of restores, so the backups of other lines are not used again.
        self.backups = vec![(backup.clone(), tasks.clone())];
        self.cover.count("restores");
    }
}
