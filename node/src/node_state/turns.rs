//! Fair share across shards. Users take turns only within a shard, so a user with few jobs, all in one shard, would
//! wait for other users' jobs in all shards. To avoid that, nodes tell each other in which shards a waiting user runs
//! far fewer jobs than the rest.

use crate::model::hints::Turn;
use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// [`Turn::size`] by queue and shard.
type Sizes = BTreeMap<u32, BTreeMap<u16, u8>>;

#[derive(Default)]
pub struct Turns {
    told: Mutex<BTreeMap<u32, Vec<Turn>>>,
    /// Only queues in which the shards differ.
    sizes: ArcSwap<Sizes>,
}

impl Turns {
    pub fn heard(&self, from: u32, turns: Vec<Turn>) {
        self.told.lock().insert(from, turns);
    }

    /// Combines the nodes' latest reports on the shards that they lead.
    pub fn update(&self, node: u32, own: Vec<Turn>, leads: impl Fn(u32, u16) -> bool) {
        let mut sizes = Sizes::new();
        let mut told = self.told.lock();
        told.insert(node, own);
        for (&node, turns) in told.iter() {
            for turn in turns.iter().filter(|turn| leads(node, turn.shard)) {
                sizes.entry(turn.queue).or_default().insert(turn.shard, turn.size);
            }
        }
        sizes.retain(|_, shards| shards.values().min() < shards.values().max());
        self.sizes.store(Arc::new(sizes));
    }

    pub fn load(&self) -> Guard<Arc<Sizes>> {
        self.sizes.load()
    }
}

/// [`Turn::size`] for this number of running jobs.
pub fn size(running: u64) -> u8 {
    (u64::BITS - running.leading_zeros()).div_ceil(2) as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_queues_whose_shards_differ_are_kept() {
        let turn = |queue, shard, running| Turn { queue, shard, size: size(running) };
        let turns = Turns::default();
        turns.heard(2, vec![turn(7, 3, 5), turn(8, 3, 5), turn(7, 1, 0)]);
        // Shard 1 has a new leader. Expected sizes: in base 4, 100 is 1210, 5 is 11, and 4 is 10.
        turns.update(1, vec![turn(7, 1, 100), turn(8, 1, 4)], |node, shard| (node == 1) == (shard == 1));
        assert_eq!(**turns.load(), BTreeMap::from([(7, BTreeMap::from([(1, 4), (3, 2)]))]));
        turns.heard(2, Vec::new());
        turns.update(1, vec![turn(7, 1, 100)], |_, _| true);
        assert!(turns.load().is_empty());
    }
}
