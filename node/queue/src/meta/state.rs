//! The meta group's replicated state and its records: objects, their numbers, their history and the audit log.
//!
//! The fields are private to this module, and each method that changes one marks its record for writing. So no command
//! can make a change that a restart would lose.

use super::audit::{AuditEntry, AuditEvent, AuditLog, Kept};
use super::{MetaError, Object, limits};
use crate::base::hash::fingerprint;
use moso_proto::object::kind;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::{BTreeMap, VecDeque};

const RECORD_VERSION: u8 = 1;
/// First byte of a record's key.
mod tag {
    pub const COUNTERS: u8 = b'c';
    pub const OBJECT: u8 = b'o';
    pub const CHANGE: u8 = b'h';
    pub const AUDIT: u8 = b'a';
}

/// Key and value of a changed record; `None`: it was deleted.
pub type DirtyRecord = (Vec<u8>, Option<Vec<u8>>);

/// State that must outlive the objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Counters {
    /// Empty until the bootstrap.
    pub cluster: String,
    pub version: u64,
    pub queue: u32,
    pub share: u32,
    pub user: u32,
    /// Numbers of removed nodes, which are never reused.
    pub gone_nodes: Vec<u32>,
}

pub(super) type Key = (String, String);

/// The state machine: a pure function of the applied commands, their order and their times.
///
/// Invariants: versions rise by one with each change; numbers are never reused; the history has each object's last
/// change, unless [`limits::HISTORY_BYTES_MAX`] was exceeded; replicas that have applied the same commands have the
/// same records. The last one includes the messages of refusals, which are written to the audit log: never change them.
#[derive(Debug, Default)]
pub struct MetaMachine {
    counters: Counters,
    objects: BTreeMap<Key, Object>,
    objects_bytes: usize,
    /// Changes of all objects by version.
    history: BTreeMap<u64, Object>,
    history_bytes: usize,
    /// For each object, also deleted ones: its versions in `history`, ascending.
    versions: BTreeMap<Key, VecDeque<u64>>,
    audit: AuditLog,
    dirty: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// Objects of the latest changes, newest last. Not part of the state.
    recent: VecDeque<Key>,
}

impl MetaMachine {
    /// An empty state, before the first command.
    pub fn new() -> Self {
        Self::default()
    }

    /// Restores the state from all records that [`Self::take_dirty`] has returned and that were not deleted since, in
    /// any order.
    ///
    /// # Errors
    /// [`MetaError::Record`] for an invalid record.
    pub fn load(records: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> Result<MetaMachine, MetaError> {
        let mut machine = MetaMachine::new();
        let mut audit: Vec<AuditEntry> = Vec::new();
        for (key, value) in records {
            match key.first() {
                Some(&tag::COUNTERS) => machine.counters = decode_record(&key, &value)?,
                Some(&tag::OBJECT) => {
                    let object: Object = decode_record(&key, &value)?;
                    machine.objects_bytes += object.json.len();
                    machine.objects.insert(key_of(&object), object);
                }
                Some(&tag::CHANGE) => {
                    let change: Object = decode_record(&key, &value)?;
                    machine.history_bytes += change_bytes(&change);
                    machine.history.insert(change.version, change);
                }
                Some(&tag::AUDIT) => audit.push(decode_record(&key, &value)?),
                _ => return Err(record_error(&key, "unknown key")),
            }
        }
        machine.audit = AuditLog::load(audit);
        for (version, change) in &machine.history {
            let versions = machine.versions.entry(key_of(change)).or_default();
            versions.push_back(*version);
        }
        Ok(machine)
    }

    /// Records that changed since the last call, by key; `None`: deleted. Store them in the same batch as the applied
    /// index.
    pub fn take_dirty(&mut self) -> Vec<DirtyRecord> {
        std::mem::take(&mut self.dirty).into_iter().collect()
    }

    /// All records, for a snapshot.
    pub fn encode_records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut records = vec![(vec![tag::COUNTERS], encode_record(&self.counters))];
        let object = |o: &Object| (object_key(&o.kind, &o.name), encode_record(o));
        records.extend(self.objects.values().map(object));
        let change = |c: &Object| (change_key(c.version), encode_record(c));
        records.extend(self.history.values().map(change));
        records.extend(self.audit.iter().map(|entry| (audit_key(entry.seq), encode_record(entry))));
        records
    }

    /// Name of the cluster; empty before the bootstrap.
    pub fn cluster(&self) -> &str {
        &self.counters.cluster
    }

    /// Number of changes so far, and so the version of the last one.
    pub fn version(&self) -> u64 {
        self.counters.version
    }

    pub fn get(&self, kind: &str, name: &str) -> Option<&Object> {
        self.objects.get(&(kind.to_owned(), name.to_owned()))
    }

    pub fn list<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a Object> {
        let first = (kind.to_owned(), String::new());
        let of_kind = move |entry: &(&Key, &Object)| entry.0.0 == kind;
        self.objects.range(first..).take_while(of_kind).map(|(_, object)| object)
    }

    pub fn live(&self) -> impl Iterator<Item = &Object> {
        self.objects.values()
    }

    /// Kind and name of each object that changed after `version`, possibly more than once. `None`: that is too long
    /// ago.
    pub fn changes_since(&self, version: u64) -> Option<impl Iterator<Item = (&str, &str)>> {
        let changes = usize::try_from(self.counters.version.checked_sub(version)?).ok()?;
        let known = self.recent.len().checked_sub(changes)?;
        Some(self.recent.iter().skip(known).map(|(kind, name)| (kind.as_str(), name.as_str())))
    }

    /// The latest changes of an object, newest first, at most [`limits::HISTORY_CHANGES_MAX`]. Deletions have an empty
    /// JSON.
    pub fn history(&self, kind: &str, name: &str) -> Vec<&Object> {
        let key = (kind.to_owned(), name.to_owned());
        let versions = self.versions.get(&key).into_iter().flatten().rev();
        versions.filter_map(|v| self.history.get(v)).collect()
    }

    /// The audit log, newest entries first.
    pub fn audit(&self) -> impl Iterator<Item = &AuditEntry> {
        self.audit.iter().rev()
    }

    /// A fingerprint of the state, equal on all replicas with the same applied index.
    pub fn digest(&self) -> u64 {
        let add =
            |sum: u64, (key, value): (Vec<u8>, Vec<u8>)| sum.wrapping_add(fingerprint(fingerprint(0, &key), &value));
        self.encode_records().into_iter().fold(0, add)
    }

    /// Number of live objects.
    pub fn objects(&self) -> u64 {
        self.objects.len() as u64
    }

    /// Size of the JSON of all live objects, bytes.
    pub(super) fn objects_bytes(&self) -> usize {
        self.objects_bytes
    }

    pub(super) fn object(&self, key: &Key) -> Option<&Object> {
        self.objects.get(key)
    }

    /// Time of the newest change in the history, Unix ms; 0: there is none.
    pub(super) fn last_change_ms(&self) -> u64 {
        self.history.values().next_back().map_or(0, |change| change.time_ms)
    }

    pub(super) fn counters(&self) -> &Counters {
        &self.counters
    }

    pub(super) fn edit_counters<T>(&mut self, edit: impl FnOnce(&mut Counters) -> T) -> T {
        let result = edit(&mut self.counters);
        self.dirty.insert(vec![tag::COUNTERS], Some(encode_record(&self.counters)));
        result
    }

    /// Adds an entry to the audit log. Returns its number.
    pub(super) fn push_audit(&mut self, time_ms: u64, event: AuditEvent, kept: Kept) -> u64 {
        let (entry, dropped) = self.audit.add(time_ms, event, kept);
        self.dirty.insert(audit_key(entry.seq), Some(encode_record(&entry)));
        for seq in dropped {
            self.dirty.insert(audit_key(seq), None);
        }
        entry.seq
    }

    /// Makes a change, which must be valid. An empty `json` deletes the object.
    pub(super) fn record(&mut self, time_ms: u64, key: Key, json: String, author: String, id: u32) -> Object {
        self.edit_counters(|counters| counters.version += 1);
        let object = Object {
            kind: key.0.clone(),
            name: key.1.clone(),
            version: self.counters.version,
            json,
            author,
            time_ms,
            id,
        };
        let value = (!object.json.is_empty()).then(|| encode_record(&object));
        self.dirty.insert(object_key(&key.0, &key.1), value);
        self.objects_bytes += object.json.len();
        let old = if object.json.is_empty() {
            self.objects.remove(&key)
        } else {
            self.objects.insert(key.clone(), object.clone())
        };
        self.objects_bytes -= old.map_or(0, |o| o.json.len());
        if self.recent.len() >= limits::RECENT_CHANGES_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(key.clone());
        // PanDA's programs change these all the time, which would push people's changes out of the history.
        if !kind::PANDA.contains(&object.kind.as_str()) {
            self.remember(key, object.clone());
        }
        object
    }

    fn remember(&mut self, key: Key, change: Object) {
        let bytes = encode_record(&change);
        self.dirty.insert(change_key(change.version), Some(bytes));
        self.history_bytes += change_bytes(&change);
        let versions = self.versions.entry(key).or_default();
        versions.push_back(change.version);
        let oldest = (versions.len() > limits::HISTORY_CHANGES_MAX).then(|| versions.front().copied()).flatten();
        self.history.insert(change.version, change);
        if let Some(version) = oldest {
            self.forget(version);
        }
        while self.history_bytes > limits::HISTORY_BYTES_MAX {
            let (&version, _) = self.history.first_key_value().expect("bytes are counted");
            self.forget(version);
        }
    }

    /// Drops an object's oldest change.
    fn forget(&mut self, version: u64) {
        let change = self.history.remove(&version).expect("the change is kept");
        self.history_bytes -= change_bytes(&change);
        self.dirty.insert(change_key(version), None);
        let key = key_of(&change);
        let versions = self.versions.get_mut(&key).expect("it has a change");
        let oldest = versions.pop_front();
        debug_assert_eq!(oldest, Some(version));
        if versions.is_empty() {
            self.versions.remove(&key);
        }
    }
}

fn key_of(object: &Object) -> Key {
    (object.kind.clone(), object.name.clone())
}

fn change_bytes(change: &Object) -> usize {
    let strings = [&change.kind, &change.name, &change.json, &change.author];
    limits::CHANGE_BYTES + strings.iter().map(|s| s.len()).sum::<usize>()
}

/// `o`, the kind, a zero byte, and the name. Neither contains zero bytes.
fn object_key(kind: &str, name: &str) -> Vec<u8> {
    [&[tag::OBJECT], kind.as_bytes(), &[0], name.as_bytes()].concat()
}

/// `h`, then the version, big endian.
fn change_key(version: u64) -> Vec<u8> {
    [&[tag::CHANGE][..], &version.to_be_bytes()].concat()
}

/// `a`, then the entry's number, big endian.
fn audit_key(seq: u64) -> Vec<u8> {
    [&[tag::AUDIT][..], &seq.to_be_bytes()].concat()
}

fn encode_record(record: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(&(RECORD_VERSION, record)).expect("a record of strings and numbers encodes into memory")
}

fn decode_record<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, MetaError> {
    match value.split_first() {
        Some((&RECORD_VERSION, rest)) => postcard::from_bytes(rest).map_err(|e| record_error(key, &e.to_string())),
        Some((version, _)) => Err(record_error(key, &format!("version {version}"))),
        None => Err(record_error(key, "empty")),
    }
}

fn record_error(key: &[u8], error: &str) -> MetaError {
    MetaError::Record { key: key.iter().map(|byte| format!("{byte:02x}")).collect(), error: error.to_owned() }
}
