//! The data shards of the cluster. Their number grows while other threads read them: see [`moso_queue::meta::growth`].

use super::ShardSlot;
use moso_proto::id::SHARD_MAX;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

pub struct Shards {
    /// From shard 1.
    slots: Box<[OnceLock<Box<ShardSlot>>]>,
    founding: u16,
    known: AtomicU16,
    /// What `known` will be after a restart.
    pub stored: AtomicU16,
    /// A bit for each shard whose local replica has had a job, and how many of these words have one.
    used: Box<[AtomicU64]>,
    used_words: AtomicU16,
}

impl Shards {
    /// The founding shards, without replicas.
    pub fn new(founding: u16) -> Shards {
        let slots = (0..SHARD_MAX).map(|_| OnceLock::new()).collect();
        let (used, used_words) = ((0..=SHARD_MAX / 64).map(|_| AtomicU64::new(0)).collect(), AtomicU16::new(0));
        let shards = Shards { slots, founding, known: 0.into(), stored: founding.into(), used, used_words };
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

    /// The shards whose local replica has had a job. Every lease request looks at them, and most shards of a small
    /// cluster never get one.
    pub fn used(&self) -> impl Iterator<Item = &ShardSlot> {
        let words = self.used.iter().take(self.used_words.load(Ordering::SeqCst).into()).zip(0..);
        let shards = words.flat_map(|(word, at): (_, u16)| {
            let rest = |bits: u64| (bits != 0).then_some(bits);
            let words = std::iter::successors(rest(word.load(Ordering::SeqCst)), move |bits| rest(bits & (bits - 1)));
            words.map(move |bits| at * 64 + bits.trailing_zeros() as u16)
        });
        shards.filter_map(|shard| self.get(shard))
    }

    /// Call this before anybody learns of the shard's first job.
    pub fn note_used(&self, shard: u16) {
        self.used[usize::from(shard / 64)].fetch_or(1 << (shard % 64), Ordering::SeqCst);
        self.used_words.fetch_max(shard / 64 + 1, Ordering::SeqCst);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shards_that_have_had_a_job_are_used() {
        let shards = Shards::new(SHARD_MAX);
        let used = || shards.used().map(|slot| slot.shard).collect::<Vec<_>>();
        assert!(used().is_empty());
        [64, SHARD_MAX, 1, 63, 64].into_iter().for_each(|shard| shards.note_used(shard));
        assert_eq!(used(), [1, 63, 64, SHARD_MAX]);
    }
}
