//! Raft messages, the log's commands and entries, and the records of a shard's state.

use super::reached::{reached, result};
use crate::samples;
use bytes::Bytes;
use moso_proto::ShardId;
use moso_queue::machine::check;
use moso_queue::records::command::{Command, EntryBuilder, read_entry};
use moso_queue::{Effects, Machine};

pub(super) const KINDS: [&str; 29] = [
    "job",
    "task",
    "class",
    "dependencies",
    "shard",
    "ended_job",
    "ended_task",
    "submission",
    "workflow",
    "notices",
    "blob",
    "attempt",
    "checked",
    "setbacks",
    "failed_starts",
    "schedule",
    "remade",
    "slice",
    "retention",
    "input_file",
    "job_slice",
    "pending_outputs",
    "index_group",
    "index_entry",
    "index_total",
    "merge_group",
    "ended_rest",
    "home",
    "claim",
];

/// Reads the bytes as the sample `name`. Each value has one encoding.
pub(super) fn read(name: &str, bytes: &[u8]) {
    let Some(value) = result(samples::read(name, bytes)) else { return };
    reached(name);
    if let Some(again) = value.bytes {
        assert_eq!(again, bytes, "{name} has two encodings");
    }
}

pub(super) fn wire(data: &[u8]) {
    for name in ["raft/message", "raft/conf_state"] {
        read(name, data);
    }
}

/// One command: it is the same after it was written and read again.
pub(super) fn command(data: &[u8]) {
    let Some(command) = result(Command::decode(Bytes::copy_from_slice(data))) else { return };
    let again = Command::decode(command.to_bytes().into());
    assert_eq!(again.as_ref(), Ok(&command), "a command comes back changed");
    reached(data[0]);
}

/// One entry: it has one encoding.
pub(super) fn entry(data: &[u8]) {
    let Some((time_ms, commands)) = result(read_entry(Bytes::copy_from_slice(data))) else { return };
    let mut builder = EntryBuilder::default();
    commands.iter().for_each(|command| builder.push(command));
    assert_eq!(builder.commands(), commands.len());
    assert_eq!(builder.finish(time_ms), data, "an entry has two encodings");
    let (mut machine, mut replies) = (Machine::new(ShardId(1)), Vec::new());
    let applied = result(machine.apply(Bytes::copy_from_slice(data), &mut Effects::default(), &mut replies));
    assert!(applied.is_none() || replies.len() == commands.len(), "each command has a reply");
    assert_eq!(check::check(&machine), Ok(()));
}

/// One record, of the kind that the first byte chooses.
pub(super) fn record(data: &[u8]) {
    let Some((&kind, bytes)) = data.split_first() else { return };
    if let Some(kind) = KINDS.get(usize::from(kind)) {
        read(&format!("record/{kind}"), bytes);
    }
}
