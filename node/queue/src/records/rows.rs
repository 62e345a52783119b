//! Rows: records with keys of the machine's own, sorted by key. `apply` only writes them; leaders read them, outside
//! the log. So what has ended takes no memory, and unlike the archive it stays until a command deletes it.
//!
//! ```text
//! in memory too   01 | seq                      live workflow
//!                 02 | seq                      notifications of a task, until all have arrived after its end
//!                 03 | owner                    what an owner keeps here
//!                 04                            the shard's further counters
//!                 05 | queue                    the last day on which a task of a queue ended
//!                 06                            the jumps of the shard's time
//!                 07 | seq                      progress of a job's attempt
//!                 08 | seq                      returns and lost workers of a job
//!                 09 | seq                      failures to start a task's jobs
//!                 0a | seq                      reopened workflow whose downstream tasks must be resumed
//!                 0b | owner 0 | name 0         schedule
//!                 0c | seq                      remade outputs of which downstream tasks must be told
//!                 0d                            how far the history is written, and jobs are deleted
//!                 0e                            the positions of which the shard is the home
//!                 0f | point | shard u16        claim of another shard to unique keys
//! workflows       10 | seq                      ended job
//!                 11 | step | n u32             end time and number of the n-th job of a step that finished
//!                 12 | seq                      ended workflow
//!                 13 | seq                      its notifications
//!                 14 | seq                      the slice that a job reads
//!                 15 | seq | list u8 | n u32    the n-th input file of a task with a feed
//!                 16 | seq                      the slice that one of its jobs reads
//! outputs         17 | seq | attempt u32        files of an attempt that wait for registration
//! their indexes   20 | owner 0 | time | seq     by the time of their end; the empty owner stands for all
//!                 21 | owner 0 | key 0 | seq    by key
//!                 22 | name 0 | seq             by the blobs that they keep
//!                 23 | parent's id | seq        by the task that they follow
//! blobs           30 | name                     description
//!                 31 | time | name              by expiry
//!                 32 | task id | name           by the task that they were kept for
//!                 33 | content 16 B | n u32     n-th chunk
//! batch jobs      60 to 65                      see the module `batch`
//! ```
//!
//! Numbers are big endian, and have 64 bits unless noted. Names have no control characters.

pub mod batch;

use super::plan::feed::List;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ops::Range;

/// A change of rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Row {
    Put(Vec<u8>, Bytes),
    Delete(Vec<u8>),
    DeleteRange(Range<Vec<u8>>),
}

impl Row {
    /// Adds or removes a row of an index, whose key says everything.
    pub(crate) fn index(key: Vec<u8>, add: bool) -> Row {
        if add { Row::Put(key, Bytes::new()) } else { Row::Delete(key) }
    }
}

pub(crate) const WORKFLOW: u8 = 1;
pub(crate) const NOTICES: u8 = 2;
pub(crate) const USAGE: u8 = 3;
pub(crate) const COUNTERS: u8 = 4;
pub(crate) const QUEUE_USE: u8 = 5;
pub(crate) const JUMPS: u8 = 6;
pub(crate) const PROGRESS: u8 = 7;
pub(crate) const SETBACKS: u8 = 8;
pub(crate) const FAILED_STARTS: u8 = 9;
pub(crate) const REOPENED: u8 = 10;
pub(crate) const SCHEDULE: u8 = 11;
pub(crate) const REMADE: u8 = 12;
pub(crate) const RETENTION: u8 = 13;
pub(crate) const HOME: u8 = 14;
pub(crate) const CLAIM: u8 = 15;

/// The rows that [`Machine::load_row`](crate::Machine::load_row) needs.
pub fn loaded() -> Range<Vec<u8>> {
    vec![WORKFLOW]..vec![CLAIM + 1]
}

pub(crate) fn numbered(kind: u8, number: u64) -> Vec<u8> {
    [&[kind][..], &number.to_be_bytes()].concat()
}

pub(crate) fn named(kind: u8, names: &[&str]) -> Vec<u8> {
    let mut key = vec![kind];
    names.iter().for_each(|name| key.extend(name.bytes().chain([0])));
    key
}

fn with(mut key: Vec<u8>, more: &[u8]) -> Vec<u8> {
    key.extend_from_slice(more);
    key
}

pub fn ended_job(seq: u64) -> Vec<u8> {
    numbered(0x10, seq)
}

/// The order in which jobs first finished gives each a number that a reader can continue at. It never changes.
pub fn finished(step: u64, n: u32) -> Vec<u8> {
    with(numbered(0x11, step), &n.to_be_bytes())
}

pub fn ended_workflow(seq: u64) -> Vec<u8> {
    numbered(0x12, seq)
}

pub fn ended_notices(seq: u64) -> Vec<u8> {
    numbered(0x13, seq)
}

pub fn slice(job: u64) -> Vec<u8> {
    numbered(0x14, job)
}

/// This is among the rows of slices, and is deleted with them.
pub fn merge_group(job: u64) -> Vec<u8> {
    with(slice(job), &[1])
}

pub fn input_file(task: u64, list: List, n: u32) -> Vec<u8> {
    with(with(numbered(0x15, task), &[list as u8]), &n.to_be_bytes())
}

pub fn job_slice(job: u64) -> Vec<u8> {
    numbered(0x16, job)
}

pub fn pending_outputs(job: u64, attempt: u32) -> Vec<u8> {
    with(numbered(0x17, job), &attempt.to_be_bytes())
}

/// The value of a row of [`pending_outputs`]: files that no task's registration covers.
#[derive(Clone, Debug, PartialEq, Serialize, serde::Deserialize)]
pub struct PendingOutputs {
    pub job: u64,
    pub attempt: u32,
    /// In the format of the API that registers them.
    pub files: Box<str>,
}

pub fn by_end(owner: &str, ended_ms: u64, seq: u64) -> Vec<u8> {
    with(with(named(0x20, &[owner]), &ended_ms.to_be_bytes()), &seq.to_be_bytes())
}

pub fn by_key(owner: &str, key: &str, seq: u64) -> Vec<u8> {
    with(named(0x21, &[owner, key]), &seq.to_be_bytes())
}

pub fn by_blob(name: &str, seq: u64) -> Vec<u8> {
    with(named(0x22, &[name]), &seq.to_be_bytes())
}

/// All keys of [`by_blob`].
pub fn all_by_blob() -> Range<Vec<u8>> {
    vec![0x22]..vec![0x23]
}

/// The name in a key of [`by_blob`].
pub fn kept_name(key: &[u8]) -> &str {
    key.get(1..key.len().saturating_sub(9)).and_then(|name| str::from_utf8(name).ok()).unwrap_or_default()
}

pub fn by_parent(parent: u64, seq: u64) -> Vec<u8> {
    with(numbered(0x23, parent), &seq.to_be_bytes())
}

/// The number at the end of a key or value.
pub fn last_number(bytes: &[u8]) -> u64 {
    bytes.last_chunk().copied().map_or(0, u64::from_be_bytes)
}

/// Time and number in a key of [`by_end`], or in a value of [`finished`].
pub fn end_of(key: &[u8]) -> (u64, u64) {
    (last_number(&key[..key.len().saturating_sub(8)]), last_number(key))
}

pub fn blob(name: &str) -> Vec<u8> {
    with(vec![0x30], name.as_bytes())
}

/// All keys of [`blob`].
pub fn all_blobs() -> Range<Vec<u8>> {
    vec![0x30]..vec![0x31]
}

/// All keys of [`chunk`].
pub fn all_chunks() -> Range<Vec<u8>> {
    vec![0x33]..vec![0x34]
}

pub fn blob_by_expiry(expires_ms: u64, name: &str) -> Vec<u8> {
    with(numbered(0x31, expires_ms), name.as_bytes())
}

pub fn blob_by_task(task: u64, name: &str) -> Vec<u8> {
    with(numbered(0x32, task), name.as_bytes())
}

/// The name in a key of [`blob_by_expiry`] or [`blob_by_task`].
pub fn blob_name(key: &[u8]) -> &str {
    key.get(9..).and_then(|name| str::from_utf8(name).ok()).unwrap_or_default()
}

pub fn chunk(content: &[u8; 16], n: u32) -> Vec<u8> {
    with(with(vec![0x33], content), &n.to_be_bytes())
}

/// A record that is kept in memory and stored as a row.
pub(crate) trait Stored: Serialize + DeserializeOwned {
    type Key: Ord + Clone;
    /// Names the record in errors.
    const WHAT: &'static str;

    fn key(&self) -> Self::Key;
    fn row(key: &Self::Key) -> Vec<u8>;
}
