//! Copies a state without the bodies that cannot be read.

use super::{ARCH, BODY, HIST, HOT, StateStore};
use crate::{SharedRocks, keys};
use bytes::Bytes;
use moso_base::error::Result;
use rocksdb::WriteBatch;
use std::path::Path;

impl StateStore {
    /// Creates a state in `dir` that has all records, and these `bodies` inline. `substitute` may supply a body that is
    /// damaged here. Returns the numbers of those that are lost.
    ///
    /// # Errors
    /// `Damaged` if anything but a body is damaged.
    pub fn salvage(
        &self,
        dir: &Path,
        shared: &SharedRocks,
        bodies: impl IntoIterator<Item = u64>,
        substitute: impl Fn(u64) -> Option<Bytes>,
    ) -> Result<Vec<u64>> {
        let (copy, mut lost) = (StateStore::open(dir, self.shard, shared)?, Vec::new());
        let put = |family, key: &[u8], value: &[u8]| {
            let mut writes = WriteBatch::default();
            writes.put_cf(copy.family(family), key, value);
            copy.write(writes)
        };
        for family in [HOT, HIST, ARCH] {
            let is_pin = |key: &[u8]| family == HOT && key[0] == keys::PREFIX_SEGMENT;
            self.walk(family, "record", |key, value| if is_pin(key) { Ok(()) } else { put(family, key, value) })?;
        }
        // The keys of bodies begin with 0.
        let mut rows = self.db.raw_iterator_cf(self.family(BODY));
        rows.seek([1]);
        while let Some((key, value)) = rows.item() {
            if key[0] != keys::PREFIX_POINTERS {
                put(BODY, key, value)?;
            }
            rows.next();
        }
        rows.status().map_err(|error| self.read_error("row", 0, error))?;
        for seq in bodies {
            let own = self.body(seq).or_else(|error| if error.is_damage() { Ok(None) } else { Err(error) })?;
            match own.or_else(|| substitute(seq)) {
                Some(body) => put(BODY, &keys::body_key(seq), &body)?,
                None => lost.push(seq),
            }
        }
        copy.flush().map(|()| lost)
    }
}
