//! Limits the size of the bodies that are kept for ended jobs.

use super::edits::Edits;
use super::{KEPT, entry_key};
use crate::keys;
use crate::state::expiry::DROPPED_AT_ONCE;
use crate::state::{HOT, StateStore};
use moso_base::clock::day_of;
use moso_base::error::Result;
use moso_queue::records::failure::Rank;
use moso_queue::records::rows::end_of;
use rocksdb::{ReadOptions, WriteOptions};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

/// The number of evicted bodies by rank and owner.
pub type Evicted = BTreeMap<(Rank, Arc<str>), u64>;

impl StateStore {
    pub fn kept_bytes(&self) -> Result<u64> {
        Ok(self.total(&[KEPT])?.bytes)
    }

    /// Deletes kept bodies until at most `bytes_max` are left: by rank, then of the largest owner, then the oldest.
    ///
    /// # Errors
    /// `NoSpace`: try again; `Fatal`.
    pub fn evict_bodies(&self, bytes_max: u64, evicted: &mut Evicted) -> Result<()> {
        let mut excess = self.kept_bytes()?.saturating_sub(bytes_max);
        // Until all bodies are counted, the wrong ones would be chosen.
        if excess == 0 || !self.is_indexed()? {
            return Ok(());
        }
        let mut groups = BinaryHeap::new();
        for (key, total) in self.totals(KEPT)? {
            let (rank, owner): (Rank, Arc<str>) = self.decoded(&key[1..])?;
            groups.push((Reverse(rank), total.bytes, owner, key, (0, 0)));
        }
        while excess > 0
            && let Some((rank, bytes, owner, key, mut from)) = groups.pop()
        {
            // Owners of equal size take turns in steps of at least this part of their size.
            let rival = groups.peek().filter(|next| next.0 == rank).map_or(0, |next| next.1);
            let wanted = (bytes - rival).max(bytes / 256).clamp(1, excess);
            let (bodies, freed) = self.evict_oldest(&key, &mut from, wanted)?;
            if bodies > 0 {
                *evicted.entry((rank.0, owner.clone())).or_default() += bodies;
                excess = excess.saturating_sub(freed);
                groups.push((rank, bytes.saturating_sub(freed), owner, key, from));
            }
        }
        Ok(())
    }

    /// Returns the number and size of the deleted bodies.
    fn evict_oldest(&self, group: &[u8], from: &mut super::IndexKey, wanted: u64) -> Result<(u64, u64)> {
        let (mut batch, mut bodies, mut freed) = (self.writer(), 0, 0);
        let (known, mut edits) = (self.known.lock(), Edits::new(self));
        for (key, size) in
            self.first_keyed(entry_key(group, *from)..entry_key(group, (u64::MAX, 0)), DROPPED_AT_ONCE)?
        {
            if freed >= wanted {
                break;
            }
            *from = end_of(&key);
            edits.remove(group, *from)?;
            // If the job ran again while its day expired, the entry has outlived its record.
            let kept = keys::kept_key(day_of(from.0), from.1);
            if self.get(HOT, kept, "kept body", from.1, &ReadOptions::default())?.is_some() {
                batch.writes.delete_cf(self.family(HOT), kept);
                batch.delete_body(from.1);
            }
            (bodies, freed) = (bodies + 1, freed + self.decoded::<u64>(&size)?);
        }
        edits.write(&mut batch.writes);
        self.write_batch(batch, WriteOptions::default())?;
        parking_lot::MutexGuard::unlock_fair(known);
        Ok((bodies, freed))
    }
}
