//! The operator's objects as a [`Machine`]: the state of the meta group. Changes are rare, so each has its own entry:
//!
//! ```text
//! entry    time ms u64 LE | encoded MetaCommand
//! ```

use crate::machine::{Entry, Machine};
use bytes::Bytes;
use moso_proto::level::LEVEL;
use moso_queue::meta::{MetaCommand, MetaMachine, MetaReply};
use std::collections::BTreeMap;

/// Bytes of the time before the command.
const HEAD: usize = 8;

/// The objects, and records that are not in the store yet.
pub struct Objects {
    objects: MetaMachine,
    unwritten: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Objects {
    pub fn new(objects: MetaMachine) -> Self {
        Objects { objects, unwritten: BTreeMap::new() }
    }
}

/// Whether an entry was applied or the state was replaced.
#[derive(Default)]
pub struct Changed(pub bool);

/// A placeholder for the time, and one command.
pub struct MetaEntry(Vec<u8>);

impl Default for MetaEntry {
    fn default() -> Self {
        MetaEntry(vec![0; HEAD])
    }
}

impl Entry for MetaEntry {
    fn has_room(&self, _bytes: usize) -> bool {
        self.0.len() == HEAD
    }

    fn push(&mut self, command: &[u8]) {
        self.0.extend_from_slice(command);
    }

    fn bytes(&self) -> usize {
        self.0.len()
    }

    fn finish(mut self, time_ms: u64) -> Bytes {
        self.0[..HEAD].copy_from_slice(&time_ms.to_le_bytes());
        self.0.into()
    }
}

impl Machine for Objects {
    type State = MetaMachine;
    type Entry = MetaEntry;
    type Reply = MetaReply;
    type Events = Changed;
    /// Records by key; `None` deletes a record.
    type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

    fn state(&self) -> &MetaMachine {
        &self.objects
    }

    fn level(&self) -> u32 {
        // The command that founds a cluster also records its level, and all others are refused until then.
        if self.objects.cluster().is_empty() { LEVEL } else { self.objects.level() }
    }

    fn level_command(level: u32) -> Vec<u8> {
        MetaCommand::Level(level).encode()
    }

    fn replace(&mut self, state: MetaMachine) {
        *self = Objects::new(state);
    }

    fn apply(
        &mut self,
        entry: Bytes,
        _now_ms: u64,
        changed: &mut Changed,
        replies: &mut Vec<MetaReply>,
    ) -> Result<(), String> {
        let (time, command) = entry.split_first_chunk::<HEAD>().ok_or("a metadata log entry is too short")?;
        let reply = self.objects.apply(u64::from_le_bytes(*time), command).map_err(|error| error.to_string())?;
        self.unwritten.extend(self.objects.take_dirty());
        replies.push(reply);
        changed.0 = true;
        Ok(())
    }

    fn take_changes(&mut self, _log_bytes: usize) -> Self::Changes {
        std::mem::take(&mut self.unwritten)
    }
}
