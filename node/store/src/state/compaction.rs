//! Reports how far RocksDB's compactions are behind, and runs those that it would not start by itself.

use super::{ARCH, BODY, HIST, HOT, StateStore};
use crate::disk::Debt;
use moso_base::error::Result;
use rocksdb::properties;

/// Live records and bodies are rewritten only up to this size, bytes, which takes about a second. Among more of them,
/// what RocksDB leaves uncompacted matters little.
const REWRITTEN_BYTES_MAX: usize = 64 << 20;

impl StateStore {
    /// The compactions that RocksDB has yet to do.
    pub fn compaction_debt(&self) -> Debt {
        let of_family = |name: &str| {
            let family = self.family(name);
            let bytes = self.db.property_int_value_cf(family, properties::ESTIMATE_PENDING_COMPACTION_BYTES);
            let files = self.db.property_int_value_cf(family, properties::num_files_at_level(0));
            Debt { bytes: bytes.ok().flatten().unwrap_or(0), files: files.ok().flatten().unwrap_or(0) }
        };
        [HOT, BODY, HIST, ARCH].into_iter().map(of_family).fold(Debt::default(), Debt::merge)
    }

    /// The day before which the archive was last thinned or dropped, or 0.
    pub fn dropped_before(&self) -> u16 {
        self.known.lock().dropped_before
    }

    /// Frees the space of dropped days, and of the records, bodies and submission ids that their jobs left behind.
    /// RocksDB compacts only when new tables arrive, so a shard that takes no more jobs would keep all of it. Blocks
    /// until that is done. A failed compaction is reported by the next write.
    ///
    /// # Errors
    /// `Read` if the tables cannot be listed.
    pub fn reclaim_dropped_days(&self) -> Result<()> {
        let end = self.dropped_before().to_be_bytes().to_vec();
        let tables = self.db.live_files().map_err(|error| self.read_error("list of tables", 0, error))?;
        let mut has_dropped = false;
        for name in [HIST, ARCH] {
            let mut own = tables.iter().filter(|table| table.column_family_name == name);
            if own.any(|table| table.start_key.as_ref().is_some_and(|key| *key < end)) {
                has_dropped = true;
                self.db.compact_range_cf(self.family(name), None::<&[u8]>, Some(&end));
            }
        }
        for name in [HOT, BODY] {
            let own = tables.iter().filter(|table| table.column_family_name == name);
            if has_dropped && own.map(|table| table.size).sum::<usize>() <= REWRITTEN_BYTES_MAX {
                self.compact(name);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::keys::EndedKind;
    use crate::{Applied, SharedOptions, SharedRocks, StateStore};
    use raft::eraftpb::ConfState;

    #[test]
    fn an_idle_store_frees_the_space_of_dropped_days() {
        let (dir, shared) = (tempfile::tempdir().unwrap(), SharedRocks::new(&SharedOptions::default()).unwrap());
        let store = StateStore::open(dir.path(), 1, &shared).unwrap();
        let members = ConfState { voters: vec![1], ..ConfState::default() };
        let record: Vec<u8> = (0..100_000).map(|_| rand::random()).collect();
        for (index, day) in [(1, 100), (2, 101), (3, 102)] {
            let mut batch = store.writer();
            batch.put_ended_job(day, index, &record);
            store.commit(batch, Applied { index, term: 1 }, Some(&members)).unwrap();
            store.flush().unwrap();
        }
        assert_eq!(store.compaction_debt().files, 3);
        let stored = || store.db.live_files().unwrap().iter().map(|table| table.size).sum::<usize>() / record.len();
        store.drop_ended_before(102, &[]).unwrap();
        store.flush().unwrap();
        assert_eq!(stored(), 3);

        store.reclaim_dropped_days().unwrap();
        assert_eq!(stored(), 1);
        assert_eq!(store.ended(EndedKind::Job, 3, 0..=u16::MAX).unwrap().map(|(day, _)| day), Some(102));
    }
}
