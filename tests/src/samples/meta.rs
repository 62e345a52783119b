//! Commands and records of the meta group.

use super::{Value, unknown};
use moso_queue::meta::{MetaCommand, MetaMachine, MetaView};

/// Writes records into one file: two bytes for the length of a key, the key, four bytes for that of the value, the
/// value.
fn join_records(records: &[(Vec<u8>, Vec<u8>)]) -> Vec<u8> {
    let mut out = Vec::new();
    for (key, value) in records {
        out.extend((key.len() as u16).to_le_bytes());
        out.extend(key);
        out.extend((value.len() as u32).to_le_bytes());
        out.extend(value);
    }
    out
}

/// Reads the records of such a file up to the first incomplete one.
pub(crate) fn split_records(mut bytes: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    fn part<'a>(bytes: &mut &'a [u8], width: usize) -> Option<&'a [u8]> {
        let (length, rest) = bytes.split_at_checked(width)?;
        let length = length.iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
        let (part, rest) = rest.split_at_checked(length)?;
        *bytes = rest;
        Some(part)
    }
    let mut records = Vec::new();
    while let Some(key) = part(&mut bytes, 2) {
        let Some(value) = part(&mut bytes, 4) else { break };
        records.push((key.to_vec(), value.to_vec()));
    }
    records
}

pub(super) fn read(what: &str, bytes: &[u8]) -> Result<Value, String> {
    match what {
        "command" => {
            let command = MetaCommand::decode(bytes).map_err(|error| error.to_string())?;
            Ok(Value::new(&command, command.encode()))
        }
        "records" => {
            let records = split_records(bytes);
            let machine = MetaMachine::load(records.into_iter()).map_err(|error| error.to_string())?;
            let view = MetaView::new(&machine).map_err(|error| error.to_string())?;
            let again = join_records(&machine.encode_records());
            Ok(Value::new(&(machine, view), again))
        }
        _ => Err(unknown(what)),
    }
}
