//! Body files: how a node without space for a copy of its bodies sends them in a snapshot. The sender generates each
//! file in memory from its log, and the receiver converts it to a table.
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
    pub(in crate::state) fn of(copy: StateStore) -> Result<BodyFiles> {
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
        Ok(Some(content))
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
            let content = std::fs::read(&path).map_err(io)?;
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
