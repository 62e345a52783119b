//! Stored values, and segments of the log.

use super::{Value, unknown};
use bytes::Bytes;
use moso_store::log::format::{BATCH_HEAD_BYTES, HEAD_BYTES, Head, Item};
use moso_store::{LogOptions, SegmentLog, keys, value};
use std::path::Path;

/// The shard of the entries in the samples.
const SHARD: u16 = 7;

pub(super) fn read_value(what: &str, bytes: &[u8]) -> Result<Value, String> {
    let copy = Bytes::copy_from_slice(bytes);
    Ok(match what {
        "entry" => {
            // The checksum covers the index, which is one of these two.
            let read = |index| value::decode_entry(&value::entry_key(SHARD, index), index, copy.clone());
            let entry = read(1_001).or_else(|_| read(1_002))?;
            let mut again = Vec::new();
            // A normal entry with a context can be read, but is never written.
            let written = value::encode_entry(&value::entry_key(SHARD, entry.index), &entry, &mut again);
            Value { bytes: written.ok().map(|()| again), ..Value::read_only(&entry) }
        }
        "position" => {
            let (index, term) = value::decode_position(&keys::APPLIED, bytes)?;
            Value::new(&(index, term), value::encode_position(&keys::APPLIED, index, term))
        }
        "conf_state" => {
            let state = value::decode_conf_state(&keys::CONF_STATE, bytes)?;
            Value::new(&state, value::encode_conf_state(&keys::CONF_STATE, &state)?)
        }
        _ => return Err(unknown(what)),
    })
}

/// Opens a log with only this segment.
pub(super) fn read_segment(bytes: &[u8]) -> Result<Value, String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    write_folder(dir.path(), &[bytes.to_vec()]).map_err(|error| error.to_string())?;
    let read = || -> moso_base::error::Result<Value> {
        let log = SegmentLog::open(dir.path(), &LogOptions { segment_bytes: 64 << 10 })?;
        let mut text = String::new();
        for shard in 0..=16 {
            let state = log.load(shard);
            if state != Default::default() && state.last_index > 0 {
                let entries = match state.first_index > state.last_index {
                    true => Vec::new(),
                    false => log.entries(shard, state.first_index, state.last_index + 1, u64::MAX)?,
                };
                text += &format!("shard {shard}: {state:#?}\n{entries:#?}\n");
            }
        }
        Ok(Value { text, bytes: write_again(bytes) })
    };
    read().map_err(|error| error.to_string().replace(&dir.path().display().to_string(), "DIR"))
}

/// Writes every batch of a segment again, item by item.
fn write_again(segment: &[u8]) -> Option<Vec<u8>> {
    let (head, mut at) = (Head::decode(segment)?, HEAD_BYTES);
    let mut file = head.encode();
    while let Some((mut items, next)) = head.batch(segment, at) {
        let mut batch = vec![0; BATCH_HEAD_BYTES];
        while !items.is_empty() {
            let (shard, item) = Item::decode(&mut items)?;
            item.encode(shard, &mut batch);
        }
        head.seal(at, &mut batch);
        file.extend(batch);
        at = next;
    }
    Some(file)
}

/// Writes the segments of a log into a folder.
///
/// # Errors
/// If a file cannot be written.
pub fn write_folder(dir: &Path, files: &[Vec<u8>]) -> std::io::Result<()> {
    files.iter().enumerate().try_for_each(|(slot, file)| std::fs::write(dir.join(format!("{slot:06}.seg")), file))
}
