//! A Raft entry, which is a batch of commands.
//!
//! ```text
//! entry    format u8 | time ms u64 | { length u32 | command }*
//! ```

use crate::base::codec::{Get, Put};
use crate::base::error::Error;
use crate::base::limits::ENTRY_COMMANDS_MAX;
use crate::records::command::Command;
use bytes::Bytes;

const FORMAT: u8 = 1;

pub struct EntryBuilder {
    bytes: Vec<u8>,
    commands: usize,
}

const ENTRY_HEAD: usize = 9;

impl Default for EntryBuilder {
    fn default() -> Self {
        EntryBuilder::with_capacity(ENTRY_HEAD)
    }
}

impl EntryBuilder {
    pub fn with_capacity(capacity: usize) -> Self {
        let mut bytes = Vec::with_capacity(capacity);
        bytes.resize(ENTRY_HEAD, 0);
        EntryBuilder { bytes, commands: 0 }
    }

    pub fn push(&mut self, command: &[u8]) {
        debug_assert!(self.commands < ENTRY_COMMANDS_MAX);
        if self.bytes.capacity() - self.bytes.len() < command.len() + 4 {
            // With room for small commands, which would otherwise move a large one.
            self.bytes.reserve(command.len() + command.len() / 8 + 4);
        }
        self.bytes.put_bytes(command);
        self.commands += 1;
    }

    pub fn push_command(&mut self, command: &Command) {
        let at = self.bytes.len();
        self.bytes.put_u32(0);
        command.encode(&mut self.bytes);
        let len = (self.bytes.len() - at - 4) as u32;
        self.bytes[at..at + 4].copy_from_slice(&len.to_le_bytes());
        self.commands += 1;
    }

    /// Size so far, bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn commands(&self) -> usize {
        self.commands
    }

    pub fn is_empty(&self) -> bool {
        self.commands == 0
    }

    /// Returns the entry, with the leader's time, and empties the builder.
    pub fn finish(&mut self, time_ms: u64) -> Bytes {
        self.bytes[0] = FORMAT;
        self.bytes[1..ENTRY_HEAD].copy_from_slice(&time_ms.to_le_bytes());
        let mut bytes = std::mem::take(self).bytes;
        // Caches count only the length.
        if bytes.capacity() > 2 * bytes.len() {
            bytes.shrink_to_fit();
        }
        bytes.into()
    }
}

/// Returns an entry's time and its encoded commands.
pub fn read_entry(entry: Bytes) -> Result<(u64, Vec<Bytes>), Error> {
    let mut get = Get::new(entry, "log entry");
    let format = get.u8()?;
    if format != FORMAT {
        return Err(Error::NewerFormat { what: "log entry", found: format, known: FORMAT });
    }
    let time_ms = get.u64()?;
    let mut commands = Vec::with_capacity(4);
    while get.left() > 0 {
        commands.push(get.bytes()?);
    }
    Ok((time_ms, commands))
}
