//! The keys of all records in the states. Numbers are big endian, so that RocksDB sorts them by value.
//!
//! ```text
//! hot    00 | kind u8           the store's own: 0 applied position, 1 configuration, 2 format
//!        01 | seq u64           live job
//!        02 | seq u64           live task
//!        03 | id u32            class
//!        04 | submission 16 B   submissions from this one on that are recognised when repeated (`state/submissions.rs`)
//!        05 | kind u8           the machine's small records
//!        07 | day u16 | seq u64 ended job or array whose body is kept, because it may run again
//!        08 | segment u64       how much of a log segment the bodies use (`state/bodies/held.rs`)
//!        09 | seq u64           live jobs from this number on that have equal records (`state/series.rs`)
//! body   seq u64                body of a job or of an array's task
//!        01 … EF                the machine's rows (`moso_queue::records::rows`)
//!        F0 … F4                the indexes of the archive (`state/index/mod.rs`)
//!        FF | seq / 32 u64      where bodies are in the log (`state/bodies/pointers.rs`)
//! hist   day u16 | seq u64 | index u64 | n u32     n-th row of the status log made by the entry at index
//!        day u16 | FF … FF or FF … FE | time u64 | n u32   numbers of jobs or tasks that ended then, in order
//!        day u16 | FF … FD | seq u64 | n u32       attempt of a job (`moso_queue::records::job::Attempt`)
//!        day u16 | FF … FC | seq u64 | ms u32      end of a job that ran again, at this time of the day
//!        day u16 | FF … FE | 0 | 0                 empty: the day is thinned (`state/expiry.rs`)
//! arch   day u16 | kind u8 | seq u64               kind 0: ended job, 1: ended task
//!        day u16 | kind u8 | seq u64 | 00          a pack of them that ends with this one (`state/packs.rs`)
//! ```
//!
//! A day counts from 1970-01-01, UTC, and is that on which the job ended or the row was made. It comes first, so that
//! whole days can be deleted as one range.

pub const APPLIED: [u8; 2] = [PREFIX_STORE, 0];
/// Members of the shard at the applied position.
pub const CONF_STATE: [u8; 2] = [PREFIX_STORE, 1];
/// Version of the store's format.
pub const FORMAT: [u8; 2] = [PREFIX_STORE, 2];

const PREFIX_STORE: u8 = 0;
pub const PREFIX_JOB: u8 = 1;
pub const PREFIX_TASK: u8 = 2;
pub const PREFIX_CLASS: u8 = 3;
pub const PREFIX_DEDUP: u8 = 4;
const PREFIX_META: u8 = 5;
/// Prefix of records for which the machine defines the keys.
pub const PREFIX_RECORD: u8 = 6;

pub const PREFIX_KEPT: u8 = 7;
pub const PREFIX_SEGMENT: u8 = 8;
pub const PREFIX_SERIES: u8 = 9;
/// In the column family of the bodies.
pub const PREFIX_POINTERS: u8 = 0xff;

/// Key of a job or array whose body is kept after it ended on this day.
pub fn kept_key(day: u16, seq: u64) -> [u8; 11] {
    let mut key = [PREFIX_KEPT; 11];
    key[1..3].copy_from_slice(&day.to_be_bytes());
    key[3..].copy_from_slice(&seq.to_be_bytes());
    key
}

/// Key of a record for which the machine defines the key.
pub fn record_key(key: &[u8]) -> Vec<u8> {
    [&[PREFIX_RECORD], key].concat()
}

pub fn seq_key(prefix: u8, seq: u64) -> [u8; 9] {
    let mut key = [prefix; 9];
    key[1..].copy_from_slice(&seq.to_be_bytes());
    key
}

pub fn class_key(id: u32) -> [u8; 5] {
    let mut key = [PREFIX_CLASS; 5];
    key[1..].copy_from_slice(&id.to_be_bytes());
    key
}

pub fn dedup_key(submission: &[u8; 16]) -> [u8; 17] {
    let mut key = [PREFIX_DEDUP; 17];
    key[1..].copy_from_slice(submission);
    key
}

pub fn meta_key(kind: u8) -> [u8; 2] {
    [PREFIX_META, kind]
}

pub fn body_key(seq: u64) -> [u8; 8] {
    seq.to_be_bytes()
}

pub const HISTORY_KEY_BYTES: usize = 22;

pub fn history_key(day: u16, seq: u64, index: u64, n: u32) -> [u8; HISTORY_KEY_BYTES] {
    let mut key = [0; HISTORY_KEY_BYTES];
    key[..2].copy_from_slice(&day.to_be_bytes());
    key[2..10].copy_from_slice(&seq.to_be_bytes());
    key[10..18].copy_from_slice(&index.to_be_bytes());
    key[18..].copy_from_slice(&n.to_be_bytes());
    key
}

/// Splits a key of the status log into index and number of the row.
pub fn history_row(key: &[u8]) -> Option<(u64, u32)> {
    let key: &[u8; HISTORY_KEY_BYTES] = key.try_into().ok()?;
    Some((be_u64(&key[10..18]), be_u32(&key[18..])))
}

/// The row that lists which jobs or tasks ended at a time. It is in the status log, under a number that no job has. `n`
/// puts the rows of one time in order.
pub fn order_key(day: u16, kind: EndedKind, time_ms: u64, n: u32) -> [u8; HISTORY_KEY_BYTES] {
    history_key(day, u64::MAX - kind as u64, time_ms, n)
}

/// The number under which the status log has attempts.
pub const ATTEMPTS: u64 = u64::MAX - 2;

/// The number under which it has the records that jobs had before they ran again.
pub const EARLIER_ENDS: u64 = u64::MAX - 3;

/// The number under which it has the array jobs that ended without a record.
pub const ENDED_RESTS: u64 = u64::MAX - 4;

/// Whether the number in a key of the status log is that of a job or task, and none of the reserved ones.
pub fn is_status(seq: u64) -> bool {
    seq < ENDED_RESTS
}

/// What kind of record an archive key belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum EndedKind {
    Job = 0,
    Task = 1,
}

pub const ENDED_KEY_BYTES: usize = 11;

pub fn ended_key(day: u16, kind: EndedKind, seq: u64) -> [u8; ENDED_KEY_BYTES] {
    let mut key = [0; ENDED_KEY_BYTES];
    key[..2].copy_from_slice(&day.to_be_bytes());
    key[2] = kind as u8;
    key[3..].copy_from_slice(&seq.to_be_bytes());
    key
}

/// Key of a pack whose last record has this number.
pub fn pack_key(day: u16, kind: EndedKind, last: u64) -> [u8; ENDED_KEY_BYTES + 1] {
    let mut key = [0; ENDED_KEY_BYTES + 1];
    key[..ENDED_KEY_BYTES].copy_from_slice(&ended_key(day, kind, last));
    key
}

/// Splits an archive key into day, kind and number.
pub fn ended_parts(key: &[u8]) -> Option<(u16, EndedKind, u64)> {
    let key: &[u8; ENDED_KEY_BYTES] = key.try_into().ok()?;
    let kind = match key[2] {
        0 => EndedKind::Job,
        1 => EndedKind::Task,
        _ => return None,
    };
    Some((u16::from_be_bytes([key[0], key[1]]), kind, be_u64(&key[3..])))
}

pub fn be_u64(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(bytes.try_into().expect("the caller cut eight bytes"))
}

pub fn be_u32(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(bytes.try_into().expect("the caller cut four bytes"))
}
