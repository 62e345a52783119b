//! The data shards of the cluster. Their number grows while other threads read them: see [`moso_queue::meta::growth`].

use super::ShardSlot;
use moso_proto::id::SHARD_MAX;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};

pub struct Shards {
    /// From shard 1.
    slots: Box<[OnceLock<Box<ShardSlot>>]>,
    founding: u16,
    known: AtomicU16,
    /// What `known` will be after a restart.
    pub stored: AtomicU16,
}

impl Shards {
    /// The founding shards, without replicas.
    pub fn new(founding: u16) -> Shards {
        let slots = (0..SHARD_MAX).map(|_| OnceLock::new()).collect();
        let shards = Shards { slots, founding, known: AtomicU16::new(0), stored: AtomicU16::new(founding) };
        shards.know(founding);
        shards
    }

    /// Number of shards among which names and plain submission ids choose.
    pub fn founding(&self) -> u16 {
        self.founding
    }

    /// Number of shards that may have jobs.
    pub fn known(&self) -> u16 {
        self.known.load(Ordering::Acquire)
    }

    pub fn get(&self, shard: u16) -> Option<&ShardSlot> {
        self.slots.get(usize::from(shard).checked_sub(1)?)?.get().map(Box::as_ref)
    }

    /// The shards that may have jobs.
    pub fn iter(&self) -> impl Iterator<Item = &ShardSlot> {
        self.with_new().take(self.known().into())
    }

    /// The same, and those that are being added.
    pub fn with_new(&self) -> impl Iterator<Item = &ShardSlot> {
        self.slots.iter().map_while(|slot| slot.get().map(Box::as_ref))
    }

    /// Makes sure that there are this many, known or not.
    pub fn extend(&self, shards: u16) {
        for (slot, shard) in self.slots.iter().zip(1..=shards) {
            slot.get_or_init(|| Box::new(ShardSlot::new(shard, Vec::new())));
        }
    }

    /// Makes sure that this many are known.
    pub fn know(&self, shards: u16) {
        self.extend(shards);
        self.known.fetch_max(shards.min(SHARD_MAX), Ordering::AcqRel);
    }
}
