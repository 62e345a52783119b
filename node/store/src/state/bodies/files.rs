//! Body files: how snapshots and backups carry the bodies that are in the log. The sender generates each file in memory,
//! and the receiver converts it to a table. A file whose name ends in `.snappy` is one raw Snappy block.
//!
//! ```text
//! for each body, by number:  seq u64 | length u32 | body
//! ```

use super::export::table_options;
use crate::keys::{self, be_u32, be_u64};
use crate::rocks::{SharedRocks, write_error};
use crate::state::StateStore;
use bytes::BufMut;
use moso_base::error::{Error, Result};
use rocksdb::SstFileWriter;
use std::collections::BTreeMap;
use std::path::Path;

const PREFIX: &str = "BODIES-";
const COMPRESSED: &str = ".snappy";
const HEADER_BYTES: usize = 12;
/// A file ends with the row of pointers that brings it to this size, bytes. Both nodes hold one file in memory.
const FILE_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 32 << 20 };

/// The numbers of a file's first and last body, and its size.
struct Extent {
    first: u64,
    last: u64,
    bytes: u64,
}

/// The body files of a [linked copy](StateStore::linked_copy).
pub struct BodyFiles {
    copy: StateStore,
    files: BTreeMap<String, Extent>,
}

impl BodyFiles {
    pub fn of(copy: StateStore) -> Result<BodyFiles> {
        let mut extents: Vec<Extent> = Vec::new();
        copy.scan_pointers(0..=u64::MAX, |row| {
            let (Some(first), Some(last)) = (row.first(), row.last()) else { return Ok(true) };
            let bytes: u64 = row.iter().map(|pointer| HEADER_BYTES as u64 + u64::from(pointer.bytes)).sum();
            match extents.last_mut().filter(|extent| extent.bytes < FILE_BYTES) {
                Some(extent) => {
                    extent.last = last.seq;
                    extent.bytes += bytes;
                }
                None => extents.push(Extent { first: first.seq, last: last.seq, bytes }),
            }
            Ok(true)
        })?;
        let files = extents.into_iter().enumerate().map(|(number, extent)| (format!("{PREFIX}{number:06}"), extent));
        Ok(BodyFiles { copy, files: files.collect() })
    }

    /// Names and sizes in bytes.
    pub(in crate::state) fn list(&self) -> Vec<(String, u64)> {
        self.files.iter().map(|(name, extent)| (name.clone(), extent.bytes)).collect()
    }

    /// The content of a file, or `None` if it is not a body file.
    pub fn generate(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let Some(extent) = self.files.get(name) else { return Ok(None) };
        let mut content: Vec<u8> = Vec::with_capacity(extent.bytes as usize);
        self.copy.scan_pointers(extent.first..=extent.last, |row| {
            let bodies = self.copy.read_runs(&self.copy.pin_runs(&row)?)?;
            for (pointer, body) in row.iter().zip(bodies) {
                content.put_u64(pointer.seq);
                content.put_u32(pointer.bytes);
                content.put_slice(&body);
            }
            Ok(true)
        })?;
        if name.ends_with(COMPRESSED) {
            content = snap::raw::Encoder::new()
                .compress_vec(&content)
                .map_err(|error| Error::io("compressing job bodies", error.into()))?;
        }
        Ok(Some(content))
    }

    /// Switches to compressed files, and updates their names and sizes in `listed`. This reads and verifies everything.
    pub fn compress(&mut self, listed: &mut [(String, u64)]) -> Result<()> {
        self.files =
            std::mem::take(&mut self.files).into_iter().map(|(name, extent)| (name + COMPRESSED, extent)).collect();
        for (name, bytes) in listed.iter_mut().filter(|(name, _)| name.starts_with(PREFIX)) {
            name.push_str(COMPRESSED);
            *bytes = self
                .generate(name)
                .or_else(|error| self.verify().and(Err(error)))?
                .map_or(0, |content| content.len() as u64);
        }
        self.copy.verify_tables(|_| Ok(()))
    }

    pub fn state(&self) -> &StateStore {
        &self.copy
    }

    /// Reads every record of a state in a backup, and checks that its body files have exactly the bodies that it lacks.
    pub fn check(store: &StateStore, files: &[(String, u64)]) -> Result<()> {
        store.verify_tables(|_| Ok(()))?;
        let (mut expected, mut found) = (0, 0);
        store.scan_pointers(0..=u64::MAX, |row| {
            expected += row.len();
            Ok(true)
        })?;
        for (name, _) in files.iter().filter(|(name, _)| name.starts_with(PREFIX)) {
            let content = read(&store.dir().join(name), store.shard)?;
            let mut rest = &content[..];
            while let Some((seq, body, after)) = split_body_file(rest) {
                found += usize::from(store.matches_pointer(seq, body)? == Some(true));
                rest = after;
            }
        }
        let wrong = || Error::damaged(store.shard, "backup", 0, format!("it has {found} of {expected} job bodies"));
        (found == expected).then_some(()).ok_or_else(wrong)
    }

    /// Reads all records and bodies of the copy.
    pub fn verify(&self) -> Result<()> {
        self.copy.verify()
    }

    /// Stores the bodies of a received snapshot inline, and deletes its body files. `files` lists all its files.
    pub fn import(dir: &Path, files: &[(String, u64)], shard: u16, shared: &SharedRocks) -> Result<()> {
        let mut tables = Vec::new();
        for (name, _) in files.iter().filter(|(name, _)| name.starts_with(PREFIX)) {
            let path = dir.join(name);
            let io = |error: std::io::Error| Error::io(format!("importing {}", path.display()), error);
            let content = read(&path, shard)?;
            std::fs::remove_file(&path).map_err(io)?;
            let table = path.with_extension("table");
            write_table(&table, &content, shard)?;
            tables.push(table);
        }
        if tables.is_empty() {
            return Ok(());
        }
        let store = StateStore::open(dir, shard, shared)?;
        store.replace_pointers(tables)?;
        store.flush()
    }
}

fn read(path: &Path, shard: u16) -> Result<Vec<u8>> {
    let content = std::fs::read(path).map_err(|error| Error::io(format!("reading {}", path.display()), error))?;
    if !path.to_string_lossy().ends_with(COMPRESSED) {
        return Ok(content);
    }
    let damaged = |error| Error::damaged(shard, "body file", 0, format!("{}: {error}", path.display()));
    snap::raw::Decoder::new().decompress_vec(&content).map_err(damaged)
}

fn write_table(path: &Path, mut content: &[u8], shard: u16) -> Result<()> {
    let failed = |error: rocksdb::Error| write_error(shard, "storing the bodies of a snapshot", error);
    let options = table_options();
    let mut table = SstFileWriter::create(&options);
    table.open(path).map_err(failed)?;
    while !content.is_empty() {
        let Some((seq, body, rest)) = split_body_file(content) else {
            return Err(Error::damaged(shard, "snapshot", 0, "a body file is truncated"));
        };
        table.put(keys::body_key(seq), body).map_err(failed)?;
        content = rest;
    }
    table.finish().map_err(failed)
}

/// The number and content of the first body, and what follows it.
pub fn split_body_file(content: &[u8]) -> Option<(u64, &[u8], &[u8])> {
    let (header, rest) = content.split_at_checked(HEADER_BYTES)?;
    let (body, rest) = rest.split_at_checked(be_u32(&header[8..]) as usize)?;
    Some((be_u64(&header[..8]), body, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_files_keep_their_format() {
        let content: [u8; 15] = [0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 2, 7, 8, 9];
        assert_eq!(split_body_file(&content), Some((0x0102, &content[12..14], &content[14..])));
        assert!((0..14).all(|length| split_body_file(&content[..length]).is_none()));
    }
}
