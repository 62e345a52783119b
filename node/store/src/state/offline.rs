//! Examines a stopped replica's store without changing it.

use super::{ARCH, BODY, HIST, HOT, StateStore};
use crate::keys::{self, EndedKind};
use moso_base::error::{Error, Result};
use rocksdb::ReadOptions;
use std::collections::BTreeSet;

impl StateStore {
    /// Reads all blocks with records, and describes the damaged ones. Ignores filters and properties, which are not
    /// essential, and blocks in which everything was deleted.
    pub fn damaged_blocks(&self) -> BTreeSet<String> {
        let mut damaged = BTreeSet::new();
        for name in [HOT, BODY, HIST, ARCH] {
            if self.read_all(name, None, None).is_ok() {
                continue;
            }
            // Reading everything stops at the first damaged block. Reading by file finds more.
            for file in self.db.live_files().unwrap_or_default() {
                if file.column_family_name != name {
                    continue;
                }
                let bounds = (file.start_key.as_deref(), file.end_key.as_deref());
                damaged.extend(self.read_all(name, bounds.0, bounds.1).err().map(|error| error.to_string()));
            }
            if damaged.is_empty() {
                damaged.extend(self.read_all(name, None, None).err().map(|error| error.to_string()));
            }
        }
        damaged
    }

    /// Reads every record, and calls `pace` with the size of each. An error of `pace` ends that.
    pub fn verify_paced(&self, mut pace: impl FnMut(usize) -> Result<()>) -> Result<()> {
        self.verify_tables(&mut pace)?;
        self.for_each_logged(|_, body| pace(body.len()))
    }

    pub(super) fn verify_tables(&self, mut pace: impl FnMut(usize) -> Result<()>) -> Result<()> {
        [HOT, BODY, HIST, ARCH]
            .into_iter()
            .try_for_each(|name| self.walk(name, "record", |key, value| pace(key.len() + value.len())))
    }

    /// Reads a column family between two keys, inclusive.
    pub(super) fn read_all(
        &self,
        family: &str,
        from: Option<&[u8]>,
        to: Option<&[u8]>,
    ) -> std::result::Result<(), rocksdb::Error> {
        let mut iter = self.db.raw_iterator_cf_opt(self.family(family), reading());
        match from {
            Some(from) => iter.seek(from),
            None => iter.seek_to_first(),
        }
        while let Some(key) = iter.key() {
            if to.is_some_and(|to| key > to) {
                break;
            }
            iter.next();
        }
        iter.status()
    }

    /// Calls `f` with number and content of each body.
    pub fn for_each_body(&self, mut f: impl FnMut(u64, &[u8]) -> Result<()>) -> Result<()> {
        self.walk(BODY, "body", |key, value| {
            if key.first().is_some_and(|&kind| kind > 0) {
                return Ok(());
            }
            let seq = key.try_into().map(u64::from_be_bytes);
            f(seq.map_err(|_| Error::damaged(self.shard, "body key", 0, "wrong length"))?, value)
        })?;
        self.for_each_logged(f)
    }

    /// Numbers of ended jobs and arrays whose bodies are kept.
    pub fn kept_bodies(&self) -> Result<BTreeSet<u64>> {
        let mut kept = BTreeSet::new();
        let seq = |key: &[u8]| (key.len() == 10).then(|| keys::be_u64(&key[2..]));
        self.for_each(keys::PREFIX_KEPT, "kept body", seq, |seq, _| {
            kept.insert(seq);
            Ok(())
        })?;
        Ok(kept)
    }

    /// Calls `f` with day, number and record of each row of the status log.
    pub fn for_each_row(&self, mut f: impl FnMut(u16, u64, &[u8]) -> Result<()>) -> Result<()> {
        self.walk(HIST, "status row", |key, value| {
            if keys::history_row(key).is_none() {
                return Err(Error::damaged(self.shard, "status row", 0, "wrong key"));
            }
            match keys::be_u64(&key[2..10]) {
                seq if keys::is_status(seq) => f(u16::from_be_bytes([key[0], key[1]]), seq, value),
                _ => Ok(()),
            }
        })
    }

    /// Calls `f` with day, kind, number and record of everything in the archive, sorted by key.
    pub fn for_each_ended(&self, mut f: impl FnMut(u16, EndedKind, u64, &[u8]) -> Result<()>) -> Result<()> {
        self.walk(ARCH, "archived record", |key, value| {
            let row = self.row(key, value)?;
            row.records.iter().try_for_each(|(seq, record)| f(row.day, row.kind, *seq, record))
        })
    }

    pub(super) fn walk(
        &self,
        family: &str,
        what: &'static str,
        mut f: impl FnMut(&[u8], &[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut iter = self.db.raw_iterator_cf_opt(self.family(family), reading());
        iter.seek_to_first();
        while let Some((key, value)) = iter.item() {
            f(key, value)?;
            iter.next();
        }
        iter.status().map_err(|error| self.read_error(what, 0, error))
    }
}

/// For reading everything once, with all checksums verified.
fn reading() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_verify_checksums(true);
    options.fill_cache(false);
    options.set_readahead_size(1 << 20);
    options
}
