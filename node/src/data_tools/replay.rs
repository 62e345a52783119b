//! Applies the log to a replica's state in memory.

use crate::local_shards::machine::load_machine;
use moso_base::error::{Error, Result, damaged_record};
use moso_queue::meta::MetaMachine;
use moso_queue::{Effects, Machine};
use moso_store::{Applied, SegmentLog, StateStore};
use raft::eraftpb::{Entry, EntryType};

/// Bytes of entries read at a time.
const READ_BYTES: u64 = 8 << 20;

/// The state machine of a data shard or of the meta group.
pub enum AnyMachine {
    Shard(Box<Machine>),
    Meta(Box<MetaMachine>),
}

impl AnyMachine {
    pub fn load(shard: u16, store: &StateStore) -> Result<AnyMachine> {
        Ok(match shard {
            0 => AnyMachine::Meta(Box::new(MetaMachine::load(store.records()?.into_iter())?)),
            _ => AnyMachine::Shard(Box::new(load_machine(shard, store)?)),
        })
    }

    /// A fingerprint of the state, equal on all replicas with the same applied index.
    pub fn digest(&self) -> u64 {
        match self {
            AnyMachine::Shard(machine) => machine.digest(),
            AnyMachine::Meta(machine) => machine.encode_records().into_iter().fold(0, |sum: u64, (key, value)| {
                let (key, value) = (crc32c::crc32c(&key), crc32c::crc32c(&value));
                sum.wrapping_add(moso_queue::base::hash::mix(u64::from(key) << 32 | u64::from(value)))
            }),
        }
    }

    pub fn apply(&mut self, shard: u16, entry: &Entry) -> Result<()> {
        if entry.get_entry_type() != EntryType::EntryNormal || entry.data.is_empty() {
            return Ok(());
        }
        match self {
            AnyMachine::Shard(machine) => machine
                .apply(entry.data.clone(), &mut Effects::default(), &mut Vec::new())
                .map_err(|error| damaged_record(shard, entry.index, &error)),
            AnyMachine::Meta(machine) => {
                let short = || Error::damaged(shard, "log entry", entry.index, "the meta group log entry is too short");
                let (time, command) = entry.data.split_first_chunk::<8>().ok_or_else(short)?;
                machine.apply(u64::from_le_bytes(*time), command)?;
                Ok(())
            }
        }
    }

    /// Applies the log from after `from` up to `to`. The log must contain `to` with its term. Then all earlier entries
    /// are committed, and the other replica has applied the same ones.
    ///
    /// # Errors
    /// `Damaged`, `Read`; `Contract` if entries are missing.
    pub fn apply_log(&mut self, shard: u16, log: &SegmentLog, from: u64, to: u64) -> Result<()> {
        let mut next = from + 1;
        while next <= to {
            for entry in log.entries(shard, next, to + 1, READ_BYTES)? {
                self.apply(shard, &entry)?;
                next = entry.index + 1;
            }
        }
        Ok(())
    }
}

/// Whether the log has all entries from after `from` up to `to`, and the one at `to` has the right term.
pub fn reaches(log: &SegmentLog, shard: u16, from: Applied, to: Applied) -> bool {
    let held = log.load(shard);
    held.truncated.0 <= from.index
        && to.index <= held.last_index
        && log.term(shard, to.index).is_ok_and(|term| term == to.term)
}
