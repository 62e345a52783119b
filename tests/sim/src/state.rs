//! The state folders of a replica: the one in use, snapshots received from a leader that may replace it, and the
//! previous one, which is kept until the log has restarted after the snapshot.
//!
//! A folder behaves like RocksDB without a write-ahead log: each batch is atomic and includes its applied index, a
//! flush makes an exact prefix of the batches durable, and a crash reverts to the last flush.

use bytes::Bytes;
use moso_proto::ShardId;
use moso_queue::Machine;
use moso_queue::machine::MetaRecord;
use moso_queue::machine::unwritten::{Changes, Record};
use moso_queue::records::rows::{Row, loaded};
use moso_shard::core::Write;
use moso_shard::group::{Progress, Store};
use moso_shard::jobs::Jobs;
use moso_shard::{ConfState, Error, Position};
use std::collections::{BTreeMap, VecDeque};

/// Keys of the records, in the order in which a machine loads them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Class(u32),
    Task(u64),
    Job(u64),
    Known([u8; 16]),
    /// Only in a write: the submissions from this id on are forgotten.
    KnownFrom([u8; 16]),
    /// Bodies of live jobs and arrays.
    Body(u64),
    EndedJob(u64),
    /// Ended jobs and arrays whose bodies are kept.
    Kept(u64),
    Meta,
}

/// The rows whose keys the machine chooses.
pub type Keyed = BTreeMap<Vec<u8>, Bytes>;

#[derive(Clone, Default)]
pub struct Records {
    pub rows: BTreeMap<Key, Bytes>,
    pub keyed: Keyed,
    /// Newest entry included in the records above.
    pub applied: Position,
    /// The group's members at that entry.
    pub members: ConfState,
}

impl Records {
    /// Stores rows; `None` deletes one.
    pub fn write(&mut self, rows: impl IntoIterator<Item = (Key, Option<Bytes>)>) {
        for row in rows {
            match row {
                (key, Some(record)) => drop(self.rows.insert(key, record)),
                // Submissions are forgotten up to an id.
                (Key::Known(below), None) => self.rows.retain(|key, _| !matches!(key, Key::Known(id) if *id < below)),
                (Key::KnownFrom(from), None) => {
                    self.rows.retain(|key, _| !matches!(key, Key::Known(id) if *id >= from))
                }
                (key, None) => drop(self.rows.remove(&key)),
            }
        }
    }

    pub fn write_keyed(&mut self, rows: Vec<Row>) {
        for row in rows {
            match row {
                Row::Put(key, value) => drop(self.keyed.insert(key, value)),
                Row::Delete(key) => drop(self.keyed.remove(&key)),
                Row::DeleteRange(keys) => self.keyed.retain(|key, _| !keys.contains(key)),
            }
        }
    }

    /// Builds the machine from these records.
    ///
    /// # Errors
    /// A record refers to a missing one.
    pub fn load(&self, shard: u16) -> Result<Machine, moso_queue::Error> {
        let meta = self.rows.get(&Key::Meta).cloned().map(MetaRecord::decode);
        let mut machine = Machine::load(ShardId(shard), meta.transpose()?.unwrap_or_default());
        for (key, record) in &self.rows {
            match *key {
                Key::Class(id) => machine.load_class(id, record.clone())?,
                Key::Task(seq) => machine.load_task(seq, record.clone(), || self.rows.get(&Key::Body(seq)).cloned())?,
                Key::Job(seq) => machine.load_job(seq, record.clone())?,
                Key::Known(id) => machine.load_submission(id, record[..].try_into().expect("16 bytes")),
                Key::KnownFrom(_) | Key::Body(_) | Key::EndedJob(_) | Key::Kept(_) | Key::Meta => {}
            }
        }
        self.keyed.range(loaded()).try_for_each(|(key, value)| machine.load_row(key, value))?;
        Ok(machine)
    }
}

struct Batch {
    rows: Vec<(Key, Option<Bytes>)>,
    keyed: Vec<Row>,
    applied: Position,
    members: Option<ConfState>,
}

pub struct Folder {
    number: u64,
    /// False for a truncated snapshot.
    whole: bool,
    pub durable: Records,
    batches: VecDeque<Batch>,
}

impl Folder {
    /// Makes all batches up to this applied index durable. Returns the durable applied index.
    pub fn flush(&mut self, upto: u64) -> u64 {
        let count = self.batches.partition_point(|batch| batch.applied.index <= upto);
        self.flush_oldest(count);
        self.durable.applied.index
    }

    pub fn flush_oldest(&mut self, count: usize) {
        for batch in self.batches.drain(..count) {
            self.durable.write(batch.rows);
            self.durable.write_keyed(batch.keyed);
            self.durable.applied = batch.applied;
            if let Some(members) = batch.members {
                self.durable.members = members;
            }
        }
    }

    /// Number of batches that are not durable.
    pub fn batches(&self) -> usize {
        self.batches.len()
    }

    /// Applied index of the newest batch.
    pub fn applied(&self) -> u64 {
        self.batches.back().map_or(self.durable.applied, |batch| batch.applied).index
    }
}

/// The state folders of a replica. They survive crashes, but which one is in use does not.
pub struct Folders {
    folders: Vec<Folder>,
    pub used: u64,
    next: u64,
    /// Writes fail.
    pub full: bool,
    /// Writes end only if the group waits for them.
    pub slow: bool,
    /// The write in progress.
    pub write: Option<Write<Jobs>>,
}

impl Folders {
    pub fn new(state: Records) -> Folders {
        let mut folders = Folders { folders: Vec::new(), used: 0, next: 0, full: false, slow: false, write: None };
        folders.receive(state, true);
        folders
    }

    /// The folder in use.
    pub fn store(&mut self) -> &mut Folder {
        let used = self.used;
        self.folders.iter_mut().find(|folder| folder.number == used).expect("the folder in use is there")
    }

    /// Stores a received snapshot, replacing any truncated one. Returns its folder's number.
    pub fn receive(&mut self, durable: Records, whole: bool) -> u64 {
        self.folders.retain(|folder| folder.whole);
        let number = self.next;
        self.next += 1;
        self.folders.push(Folder { number, whole, durable, batches: VecDeque::new() });
        number
    }

    pub fn has(&self, number: u64) -> bool {
        self.folders.iter().any(|folder| folder.number == number)
    }

    /// Drops what was not flushed.
    pub fn crash(&mut self) {
        self.write = None;
        self.folders.iter_mut().for_each(|folder| folder.batches.clear());
    }

    /// After a start: chooses, of the complete folders that reach the log's truncation point, the one with the lowest
    /// applied index, and removes the others. Returns `false` if there is none.
    pub fn recover(&mut self, truncated: u64) -> bool {
        let reaches = self.folders.iter().filter(|folder| folder.whole && folder.applied() >= truncated);
        let Some(number) = reaches.min_by_key(|folder| folder.applied()).map(|folder| folder.number) else {
            return false;
        };
        self.used = number;
        self.folders.retain(|folder| folder.number == number);
        true
    }

    pub fn len(&self) -> usize {
        self.folders.len()
    }
}

impl Store<Jobs> for Folders {
    type Snapshot = u64;
    type Error = Error;

    fn write(&mut self, write: Write<Jobs>) {
        assert!(self.write.replace(write).is_none(), "a write began before the last one was done");
    }

    fn progress(&mut self, wait: bool) -> Result<Progress, Error> {
        let ends = !self.full && (wait || !self.slow);
        if let Some(Write { changes, at, members, .. }) = self.write.take_if(|_| ends) {
            let (rows, keyed) = rows(&changes);
            self.store().batches.push_back(Batch { rows, keyed, applied: at, members });
        }
        Ok(match self.write {
            None => Progress::Done,
            Some(_) if self.full => Progress::Stalled,
            Some(_) => Progress::Writing,
        })
    }

    fn switch(&mut self, snapshot: u64) -> u64 {
        self.write = None;
        std::mem::replace(&mut self.used, snapshot)
    }

    fn remove(&mut self, snapshot: u64) {
        let used = self.used;
        self.folders.retain(|folder| folder.number != snapshot || folder.number == used);
    }
}

/// The records that the node's reactor writes, without the status log and the archive of tasks.
pub fn rows(changes: &Changes) -> (Vec<(Key, Option<Bytes>)>, Vec<Row>) {
    let mut keyed = Vec::new();
    let mut rows = vec![(Key::Meta, Some(changes.meta.encode().into()))];
    let copy = Bytes::copy_from_slice;
    changes.records(|record| {
        if let Record::EndedJob(seq, _, []) | Record::EndedTask(seq, _, []) = record {
            rows.push((Key::Kept(seq), None));
        }
        rows.push(match record {
            Record::Job(seq, record) => (Key::Job(seq), record.map(copy)),
            Record::Task(seq, record) => (Key::Task(seq), record.map(copy)),
            Record::Class(id, record) => (Key::Class(id.0), record.map(copy)),
            Record::Body(seq, body) => (Key::Body(seq), body.cloned()),
            // The job runs again.
            Record::EndedJob(seq, _, []) => (Key::EndedJob(seq), None),
            Record::EndedJob(seq, _, record) => (Key::EndedJob(seq), Some(copy(record))),
            Record::Kept(seq, _) => (Key::Kept(seq), Some(Bytes::new())),
            Record::Submission(id, record) => (Key::Known(*id), Some(copy(record))),
            Record::SubmissionsBelow(id) => (Key::Known(*id), None),
            Record::SubmissionsFrom(id) => (Key::KnownFrom(*id), None),
            Record::Row(row) => return keyed.push(row.clone()),
            Record::Change(..)
            | Record::Attempt(..)
            | Record::EarlierEnd(..)
            | Record::EndedRest(..)
            | Record::EndedTask(..) => return,
        });
    });
    (rows, keyed)
}
