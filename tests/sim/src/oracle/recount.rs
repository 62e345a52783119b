//! Counts the rows of a shard, and compares them with what should be there.

use super::Oracle;
use crate::ensure_that;
use crate::objects::{BLOB_BYTES_MAX, WORKFLOWS_MAX};
use crate::violation::Check;
use moso_queue::base::codec::decode_value;
use moso_queue::records::blob::Blob;
use moso_queue::records::rows;
use std::collections::{BTreeMap, BTreeSet};

/// The first bytes of keys, as [`rows`] describes them.
const USAGE: u8 = 3;
const FINISHED: u8 = 0x11;
const CHUNK: u8 = 0x33;
/// A smaller blob counts as this many bytes.
const COUNTED_BYTES_MIN: u64 = 4 << 10;

pub fn recount(oracle: &Oracle) -> Check {
    check_usage(oracle)?;
    check_chunks(oracle)?;
    for key in oracle.rows().keys() {
        let seq = match key[0] {
            FINISHED => rows::last_number(&key[..9]),
            1 | 2 | 0x10..0x30 => rows::last_number(key),
            _ => continue,
        };
        ensure_that!("nothing of a forgotten task is left", oracle.ledger.has(seq), "row {key:02x?}");
    }
    Ok(())
}

fn of_kind(oracle: &Oracle, kind: u8) -> impl Iterator<Item = (&Vec<u8>, &bytes::Bytes)> {
    oracle.rows().range(vec![kind]..vec![kind + 1])
}

fn check_usage(oracle: &Oracle) -> Check {
    let mut counted: BTreeMap<String, (u64, u64)> = BTreeMap::new();
    for task in oracle.ledger.kept() {
        let Some(task) = oracle.workflow(task) else { continue };
        counted.entry(task.key.owner.to_string()).or_default().0 += 1;
    }
    for blob in oracle.blobs() {
        counted.entry(blob.owner.to_string()).or_default().1 += blob.bytes.max(COUNTED_BYTES_MIN);
    }
    let usage = of_kind(oracle, USAGE).filter_map(|(_, row)| decode_value(row, "usage").ok());
    let usage: BTreeMap<String, (u64, u64)> = usage.collect();
    ensure_that!("usage equals a recount", usage == counted, "{usage:?} instead of {counted:?}");
    let fits = counted.values().all(|&(workflows, bytes)| workflows <= WORKFLOWS_MAX && bytes <= BLOB_BYTES_MAX);
    ensure_that!("no quota is exceeded", fits, "{counted:?}");
    Ok(())
}

fn check_chunks(oracle: &Oracle) -> Check {
    let mut chunks = BTreeSet::new();
    for blob in oracle.blobs() {
        ensure_that!("a blob has all its chunks", is_upload(&blob) || oracle.is_whole(&blob), "{blob:?}");
        chunks.extend((0..blob.chunks()).map(|n| rows::chunk(&blob.content, n)));
    }
    let stray = of_kind(oracle, CHUNK).map(|(key, _)| key).find(|key| !chunks.contains(*key));
    ensure_that!("no chunk without a blob", stray.is_none(), "{stray:02x?}");
    Ok(())
}

pub fn is_upload(blob: &Blob) -> bool {
    blob.name.starts_with('/')
}
