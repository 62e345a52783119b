//! The reports of a large cluster, which reach each node at a different time.

use crate::shard::Shard;
use moso_queue::dispatch::facts::Facts;
use moso_queue::dispatch::share::ShareOrder;
use moso_queue::dispatch::spread::Rotation;
use moso_queue::dispatch::usage::Usage;
use moso_queue::leader::leases::usage;
use std::sync::Arc;

pub struct Reports {
    rotations: Vec<Rotation>,
    /// By recipient and sender.
    heard: Vec<Vec<Arc<Usage>>>,
    /// The senders and recipients of the last exchange. Each node also reports to itself.
    pub sent: Vec<(usize, usize)>,
}

impl Reports {
    pub fn new(nodes: u32) -> Self {
        let heard = (0..nodes).map(|_| (0..nodes).map(|_| Arc::default()).collect()).collect();
        Reports { rotations: (0..nodes).map(Rotation::new).collect(), heard, sent: Vec::new() }
    }

    /// Lets each node report to those whose turn it is.
    pub fn exchange(&mut self, shards: &[Shard], facts: &Facts) {
        let nodes = self.rotations.len();
        self.sent.clear();
        for (from, rotation) in self.rotations.iter_mut().enumerate() {
            let mut own = Usage::default();
            shards.iter().skip(from).step_by(nodes).for_each(|shard| own.add(&usage(&shard.machine, &facts.meta)));
            let peers: Vec<u32> = (0..nodes as u32).filter(|&peer| peer as usize != from).collect();
            let (own, turn) = (Arc::new(own), rotation.turn(&peers, true, facts.mono_ms));
            for to in turn.into_iter().map(|peer| peer as usize).chain([from]) {
                self.heard[to][from] = own.clone();
                self.sent.push((from, to));
            }
        }
    }

    /// The facts with the usage that a node has heard of.
    pub fn known_at(&self, node: usize, facts: &Facts) -> Facts {
        let mut sum = Usage::default();
        self.heard[node].iter().for_each(|usage| sum.add(usage));
        Facts { order: Arc::new(ShareOrder::at(&facts.meta, &sum)), usage: Arc::new(sum), ..facts.clone() }
    }
}
