//! The format of log entries and positions. Each value begins with [`VERSION`], and has a checksum that includes its
//! key. RocksDB only protects its blocks; this also detects errors before and after them, and values under a wrong key.
//! The key of an entry is its shard and index.
//!
//! ```text
//! entry       version u8 | type u8 | term u64 | crc32c u32 | context length u16 | context | payload
//! position    version u8 | crc32c u32 | index u64 | term u64
//! conf state  version u8 | crc32c u32 | auto_leave u8 | voters | learners | voters_outgoing | learners_next
//!             each of the four: number u16 | ids, u64 each
//! ```

use super::crc::Sum;
use super::keys::{be_u32, be_u64};
use bytes::{BufMut, Bytes};
use moso_base::limits::{CONF_MEMBERS_MAX, ENTRY_CONTEXT_BYTES_MAX};
use raft::eraftpb::{ConfState, Entry, EntryType};

/// Version of the format. Others are refused.
pub const VERSION: u8 = 1;

const ENTRY_HEAD_BYTES: usize = 16;
const ENTRY_KEY_BYTES: usize = 11;
const ENTRY_KEY_KIND: u8 = 2;
const HEAD_BYTES: usize = 5;

/// An error says what is wrong with the bytes.
pub type Decoded<T> = Result<T, &'static str>;

/// The key of an entry, for its checksum.
pub fn entry_key(shard: u16, index: u64) -> [u8; ENTRY_KEY_BYTES] {
    let mut key = [ENTRY_KEY_KIND; ENTRY_KEY_BYTES];
    key[..2].copy_from_slice(&shard.to_be_bytes());
    key[3..].copy_from_slice(&index.to_be_bytes());
    key
}

/// An error says why the entry cannot be stored.
pub fn check_entry(entry: &Entry) -> Result<(), &'static str> {
    let kind = entry.get_entry_type();
    if kind == EntryType::EntryNormal && !entry.context.is_empty() {
        return Err("a normal log entry must not have a context field");
    }
    if entry.context.len() > ENTRY_CONTEXT_BYTES_MAX {
        return Err("the context is too large");
    }
    Ok(())
}

/// Appends the value of an entry. An error says why it cannot be stored; nothing was written then.
pub fn encode_entry(key: &[u8], entry: &Entry, out: &mut Vec<u8>) -> Result<(), &'static str> {
    encode_summed(key, entry, None, out)
}

/// The same, with the checksum of the payload if that is known.
pub(super) fn encode_summed(
    key: &[u8],
    entry: &Entry,
    payload: Option<Sum>,
    out: &mut Vec<u8>,
) -> Result<(), &'static str> {
    check_entry(entry)?;
    let start = out.len();
    out.reserve(ENTRY_HEAD_BYTES + entry.context.len() + entry.data.len());
    out.put_u8(VERSION);
    out.put_u8(entry.get_entry_type() as u8);
    out.put_u64(entry.term);
    out.put_u32(0);
    out.put_u16(entry.context.len() as u16);
    out.put_slice(&entry.context);
    out.put_slice(&entry.data);
    let value = &mut out[start..];
    let crc = match payload {
        Some(sum) => sum.after(entry_crc(key, &value[..value.len() - sum.bytes])),
        None => entry_crc(key, value),
    };
    value[10..14].copy_from_slice(&crc.to_be_bytes());
    Ok(())
}

/// The term in the value of an entry, without checking it; 0 if the value is too short.
pub fn entry_term(value: &[u8]) -> u64 {
    value.get(2..10).map_or(0, be_u64)
}

/// Whether the value of an entry is undamaged.
pub fn is_whole(key: &[u8], value: &[u8]) -> bool {
    value.len() >= ENTRY_HEAD_BYTES && entry_crc(key, value) == be_u32(&value[10..14])
}

pub fn decode_entry(key: &[u8], index: u64, bytes: Bytes) -> Decoded<Entry> {
    if bytes.first().is_some_and(|version| *version != VERSION) {
        return Err("unknown version");
    }
    if bytes.len() < ENTRY_HEAD_BYTES {
        return Err("too short");
    }
    if entry_crc(key, &bytes) != be_u32(&bytes[10..14]) {
        return Err("wrong checksum");
    }
    let entry_type = match bytes[1] {
        0 => EntryType::EntryNormal,
        1 => EntryType::EntryConfChange,
        2 => EntryType::EntryConfChangeV2,
        _ => return Err("unknown entry type"),
    };
    let data_at = ENTRY_HEAD_BYTES + usize::from(u16::from_be_bytes([bytes[14], bytes[15]]));
    if data_at > bytes.len() {
        return Err("the context extends past the end of the entry");
    }
    Ok(Entry {
        entry_type,
        term: be_u64(&bytes[2..10]),
        index,
        context: bytes.slice(ENTRY_HEAD_BYTES..data_at),
        data: bytes.slice(data_at..),
        ..Entry::default()
    })
}

fn entry_crc(key: &[u8], value: &[u8]) -> u32 {
    // A call costs as much as 500 bytes.
    let mut head = [0; ENTRY_KEY_BYTES + 10];
    let crc = match key.len() {
        ENTRY_KEY_BYTES => {
            head[..ENTRY_KEY_BYTES].copy_from_slice(key);
            head[ENTRY_KEY_BYTES..].copy_from_slice(&value[..10]);
            crc32c::crc32c(&head)
        }
        _ => crc32c::crc32c_append(crc32c::crc32c(key), &value[..10]),
    };
    crc32c::crc32c_append(crc, &value[14..])
}

/// Encodes an index and its term.
pub fn encode_position(key: &[u8], index: u64, term: u64) -> Vec<u8> {
    let mut out = start(2 * 8);
    out.put_u64(index);
    out.put_u64(term);
    seal(key, out)
}

/// Decodes an index and its term.
pub fn decode_position(key: &[u8], bytes: &[u8]) -> Decoded<(u64, u64)> {
    let body: &[u8; 16] = open(key, bytes)?.try_into().map_err(|_| "wrong length")?;
    Ok((be_u64(&body[..8]), be_u64(&body[8..])))
}

/// Encodes the members of a shard. Fails if there are too many.
pub fn encode_conf_state(key: &[u8], conf_state: &ConfState) -> Result<Vec<u8>, &'static str> {
    let lists = [&conf_state.voters, &conf_state.learners, &conf_state.voters_outgoing, &conf_state.learners_next];
    let mut out = start(64);
    out.put_u8(u8::from(conf_state.auto_leave));
    for ids in lists {
        if ids.len() > CONF_MEMBERS_MAX {
            return Err("the configuration has too many members");
        }
        out.put_u16(ids.len() as u16);
        ids.iter().for_each(|id| out.put_u64(*id));
    }
    Ok(seal(key, out))
}

pub fn decode_conf_state(key: &[u8], bytes: &[u8]) -> Decoded<ConfState> {
    let mut rest = open(key, bytes)?;
    let auto_leave = match take(&mut rest, 1)? {
        [0] => false,
        [1] => true,
        _ => return Err("auto_leave is neither 0 nor 1"),
    };
    let mut list = || -> Decoded<Vec<u64>> {
        let number = take(&mut rest, 2)?;
        let number = usize::from(u16::from_be_bytes([number[0], number[1]]));
        Ok(take(&mut rest, number * 8)?.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect())
    };
    let conf_state = ConfState {
        voters: list()?,
        learners: list()?,
        voters_outgoing: list()?,
        learners_next: list()?,
        auto_leave,
        ..ConfState::default()
    };
    if rest.is_empty() { Ok(conf_state) } else { Err("the configuration has unexpected trailing bytes") }
}

fn start(body_bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEAD_BYTES + body_bytes);
    out.put_u8(VERSION);
    out.put_u32(0);
    out
}

fn seal(key: &[u8], mut out: Vec<u8>) -> Vec<u8> {
    let crc = crc32c::crc32c_append(crc32c::crc32c(key), &out[HEAD_BYTES..]);
    out[1..HEAD_BYTES].copy_from_slice(&crc.to_be_bytes());
    out
}

fn open<'a>(key: &[u8], bytes: &'a [u8]) -> Decoded<&'a [u8]> {
    let Some((head, body)) = bytes.split_at_checked(HEAD_BYTES) else {
        return Err("too short");
    };
    if head[0] != VERSION {
        return Err("unknown version");
    }
    if crc32c::crc32c_append(crc32c::crc32c(key), body) != be_u32(&head[1..]) {
        return Err("wrong checksum");
    }
    Ok(body)
}

fn take<'a>(rest: &mut &'a [u8], bytes: usize) -> Decoded<&'a [u8]> {
    let Some((taken, left)) = rest.split_at_checked(bytes) else {
        return Err("too short");
    };
    *rest = left;
    Ok(taken)
}
