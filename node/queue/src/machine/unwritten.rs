//! Changes that are not in the store yet.
//!
//! Writing them late loses nothing, because they are in the log. And what is created and deleted between two writes is
//! never written at all. That is the case for most jobs of a busy queue: only their archive records are stored.

use crate::machine::bodies::{Bodies, HeldBodies, Written};
use crate::machine::{Machine, MetaRecord};
use crate::records::class::ClassId;
use crate::records::effect::{Change, Effects};
use crate::records::retention::HistoryMark;
use crate::records::rows::Row;
use crate::records::time::Position;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::sync::{Arc, Weak};

/// A record to write; `None`: to delete.
#[derive(Debug)]
pub enum Record<'a> {
    Job(u64, Option<&'a [u8]>),
    Task(u64, Option<&'a [u8]>),
    Class(ClassId, Option<&'a [u8]>),
    /// A body of a job or array, or a task's dependencies.
    Body(u64, Option<&'a Bytes>),
    /// A row of the status log, and its position in this write.
    Change(u32, &'a Change),
    /// An attempt that has ended: number of its job, end time, record.
    Attempt(u64, u64, &'a [u8]),
    /// The record that a job had before it ran again: number, end time, record.
    EarlierEnd(u64, u64, &'a [u8]),
    /// Array jobs that have ended without a record: number of the array, end time, record.
    EndedRest(u64, u64, &'a [u8]),
    /// A body to keep although its job or array has ended: number, end time.
    Kept(u64, u64),
    /// An ended job: number, end time, record. An empty record deletes the stored one, with what was kept of the job.
    EndedJob(u64, u64, &'a [u8]),
    /// The same for tasks.
    EndedTask(u64, u64, &'a [u8]),
    /// A submission to remember: id, record.
    Submission(&'a [u8; 16], &'a [u8; 16]),
    /// Stored submissions with smaller ids are forgotten.
    SubmissionsBelow(&'a [u8; 16]),
    /// The same for this id and larger ones.
    SubmissionsFrom(&'a [u8; 16]),
    /// A change of rows. Later ones may undo it.
    Row(&'a Row),
}

/// Changes since the last write. The records of live jobs and tasks are encoded when they are written.
pub struct Unwritten {
    /// Changed jobs and tasks below `stored_below`. May contain duplicates.
    jobs: Vec<u64>,
    tasks: Vec<u64>,
    classes: Vec<ClassId>,
    bodies: Bodies,
    /// The bodies of the last write, until the store has them.
    bodies_on_their_way: Weak<Bodies>,
    held: HeldBodies,
    rows: Rows,
    /// Jobs and tasks from this number on were created after the last write, so the store does not know them.
    stored_below: u64,
    /// Live jobs and tasks at the last write.
    stored: usize,
}

/// Changes that do not depend on the machine's later state.
#[derive(Default)]
struct Rows {
    bodies_dropped: Vec<u64>,
    bodies_kept: Vec<(u64, u64)>,
    changes: Vec<Change>,
    attempts: Vec<(u64, u64, Bytes)>,
    earlier_ends: Vec<(u64, u64, Bytes)>,
    ended_rests: Vec<(u64, u64, Bytes)>,
    ended_jobs: Vec<(u64, u64, Bytes)>,
    ended_tasks: Vec<(u64, u64, Bytes)>,
    indexed_tasks: BTreeSet<u64>,
    erased: BTreeMap<u64, u64>,
    submissions: Vec<([u8; 16], [u8; 16])>,
    submissions_below: Option<[u8; 16]>,
    submissions_from: Option<[u8; 16]>,
    /// The lengths of `ended_jobs` and `ended_tasks` whenever an era began.
    eras: Vec<(usize, usize)>,
    keyed: RowChanges,
}

/// The net effect of changes of [rows](crate::records::rows). It is sorted, because reads look up rows on the reactor,
/// and a million may be unwritten.
#[derive(Default)]
pub struct RowChanges {
    /// Start and end of the deleted ranges, which do not overlap.
    deleted: BTreeMap<Vec<u8>, Vec<u8>>,
    /// These are newer than any deleted range that contains them. `None`: the row is deleted.
    rows: BTreeMap<Vec<u8>, Option<Bytes>>,
}

impl RowChanges {
    fn add(&mut self, row: Row) {
        match row {
            Row::Put(key, value) => drop(self.rows.insert(key, Some(value))),
            Row::Delete(key) => drop(self.rows.insert(key, None)),
            Row::DeleteRange(keys) if keys.is_empty() => {}
            Row::DeleteRange(mut keys) => {
                self.rows.extract_if(keys.clone(), |_, _| true).for_each(drop);
                let overlapping: Vec<_> = self.deleted_among(&keys).collect();
                for other in overlapping {
                    self.deleted.remove(&other.start);
                    keys = keys.start.min(other.start)..keys.end.max(other.end);
                }
                self.deleted.insert(keys.start, keys.end);
            }
        }
    }

    fn deleted_among(&self, keys: &Range<Vec<u8>>) -> impl Iterator<Item = Range<Vec<u8>>> {
        let before_end = self.deleted.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(&keys.end[..])));
        before_end.rev().take_while(move |(_, end)| **end > keys.start).map(|(start, end)| start.clone()..end.clone())
    }

    pub fn is_empty(&self) -> bool {
        self.deleted.is_empty() && self.rows.is_empty()
    }

    /// The latest value of a row. `None`: it is unchanged; `Some(None)`: it is deleted.
    pub fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let range = self.deleted.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        self.rows.get(key).cloned().or(range.filter(|(_, end)| key < end.as_slice()).map(|_| None))
    }

    /// At most this many stored rows with these keys are deleted. A read with a limit must take as many more.
    pub fn deleted_max(&self, keys: &Range<Vec<u8>>) -> usize {
        match self.deleted_among(keys).next() {
            Some(_) => usize::MAX,
            None => self.rows.range(keys.clone()).filter(|(_, value)| value.is_none()).count(),
        }
    }

    /// Applies the changes of the rows with these keys to stored ones.
    pub fn applied_to(&self, keys: &Range<Vec<u8>>, stored: Vec<(Vec<u8>, Bytes)>) -> BTreeMap<Vec<u8>, Bytes> {
        let new = self.rows.range(keys.clone()).filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
        stored.into_iter().filter(|(key, _)| self.get(key).is_none()).chain(new).collect()
    }

    /// The changes, in an order in which they can be written.
    fn iter(&self) -> impl Iterator<Item = Row> {
        let ranges = self.deleted.iter().map(|(start, end)| Row::DeleteRange(start.clone()..end.clone()));
        ranges.chain(self.rows.iter().map(|(key, value)| match value {
            Some(value) => Row::Put(key.clone(), value.clone()),
            None => Row::Delete(key.clone()),
        }))
    }

    fn count(&self) -> usize {
        self.deleted.len() + self.rows.len()
    }

    /// Approximate size.
    fn bytes(&self) -> usize {
        let rows = self.rows.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Bytes::len));
        rows.chain(self.deleted.iter().map(|(start, end)| start.len() + end.len())).sum()
    }
}

impl Rows {
    /// The records that are stored under the day on which they ended.
    fn archived(&self) -> [&Vec<(u64, u64, Bytes)>; 5] {
        [&self.ended_jobs, &self.ended_tasks, &self.attempts, &self.earlier_ends, &self.ended_rests]
    }
}

impl Unwritten {
    /// For a machine that was just loaded, so that there are no changes.
    pub fn new(machine: &Machine) -> Self {
        Unwritten {
            jobs: Vec::new(),
            tasks: Vec::new(),
            classes: Vec::new(),
            bodies: Bodies::default(),
            bodies_on_their_way: Weak::new(),
            held: HeldBodies::default(),
            rows: Rows::default(),
            stored_below: machine.next_seq(),
            stored: machine.jobs.len() + machine.tasks.len(),
        }
    }

    /// Takes what must be written from the effects of an entry.
    pub fn take(&mut self, effects: &mut Effects) {
        let is_stored = |seq: &u64| *seq < self.stored_below;
        self.jobs.extend(effects.jobs.drain(..).filter(is_stored));
        self.tasks.extend(effects.tasks.drain(..).filter(is_stored));
        self.classes.append(&mut effects.classes);
        let (changed, kept) =
            (effects.bodies.iter().map(|(seq, _)| *seq), effects.bodies_kept.iter().map(|(seq, _)| *seq));
        self.held.remove(changed.chain(kept).chain(effects.bodies_dropped.iter().copied()));
        self.bodies.insert(effects.bodies.drain(..));
        self.bodies.remove(&effects.bodies_dropped);
        let rows = &mut self.rows;
        rows.bodies_dropped.extend(effects.bodies_dropped.drain(..).filter(is_stored));
        rows.bodies_kept.append(&mut effects.bodies_kept);
        rows.changes.append(&mut effects.changes);
        rows.attempts.append(&mut effects.attempts);
        rows.earlier_ends.append(&mut effects.earlier_ends);
        rows.ended_rests.append(&mut effects.ended_rests);
        if effects.jump.is_some_and(|jump| jump.to_ms < jump.from_ms) {
            rows.eras.push((rows.ended_jobs.len(), rows.ended_tasks.len()));
        }
        rows.ended_jobs.append(&mut effects.ended_jobs);
        rows.ended_tasks.append(&mut effects.ended_tasks);
        rows.indexed_tasks.extend(effects.indexed_tasks.drain(..));
        if !effects.erased.is_empty() {
            rows.erased.extend(effects.erased.drain(..));
            rows.changes.retain(|change| !rows.erased.contains_key(&change.seq));
            rows.attempts.retain(|(seq, ..)| !rows.erased.contains_key(seq));
            rows.earlier_ends.retain(|(seq, ..)| !rows.erased.contains_key(seq));
            rows.ended_rests.retain(|(seq, ..)| !rows.erased.contains_key(seq));
            rows.bodies_kept.retain(|(seq, _)| !rows.erased.contains_key(seq));
        }
        effects.rows.drain(..).for_each(|row| rows.keyed.add(row));
        rows.submissions.append(&mut effects.submissions);
        // After a jump of the time, a later entry may add ids to a range that is forgotten here.
        if let Some(below) = effects.submissions_below.take() {
            rows.submissions.retain(|(id, _)| *id >= below);
            rows.submissions_below = rows.submissions_below.max(Some(below));
        }
        if let Some(from) = effects.submissions_from.take() {
            rows.submissions.retain(|(id, _)| *id < from);
            rows.submissions_from = Some(rows.submissions_from.map_or(from, |earlier| earlier.min(from)));
        }
    }

    /// A body that may not be in the store yet, or that is [held](Unwritten::hold_bodies).
    pub fn body(&self, seq: u64) -> Option<Bytes> {
        let on_its_way = || self.bodies_on_their_way.upgrade()?.get(seq);
        self.bodies.get(seq).or_else(on_its_way).or_else(|| self.held.bodies.get(seq))
    }

    /// Whether a stored body is to be deleted. [`Unwritten::body`] may still return it.
    pub fn drops_body(&self, seq: u64) -> bool {
        self.bodies.get(seq).is_none() && self.rows.bodies_dropped.contains(&seq)
    }

    /// As [`Changes::ended_jobs`]. The last record of a job counts, and an empty one says that it was started again.
    pub fn ended_jobs(&self) -> &[(u64, u64, Bytes)] {
        &self.rows.ended_jobs
    }

    /// The same for tasks.
    pub fn ended_tasks(&self) -> &[(u64, u64, Bytes)] {
        &self.rows.ended_tasks
    }

    /// As [`Changes::attempts`].
    pub fn attempts(&self) -> &[(u64, u64, Bytes)] {
        &self.rows.attempts
    }

    /// New rows of the status log.
    pub fn status_log(&self) -> &[Change] {
        &self.rows.changes
    }

    /// A copy of the changes of the rows with these keys.
    pub fn rows(&self, wanted: impl IntoIterator<Item = Range<Vec<u8>>>) -> RowChanges {
        let (all, mut copy) = (&self.rows.keyed, RowChanges::default());
        for keys in wanted.into_iter().filter(|keys| !keys.is_empty()) {
            copy.deleted.extend(all.deleted_among(&keys).map(|deleted| (deleted.start, deleted.end)));
            copy.rows.extend(all.rows.range(keys).map(|(key, value)| (key.clone(), value.clone())));
        }
        copy
    }

    /// Keeps bodies of the changes that were just detached in memory, if their jobs are about to be leased. The changes come
    /// from `log_bytes` of entries, and `bytes_max` limits those of earlier writes.
    pub fn hold_bodies(&mut self, machine: &Machine, changes: &Changes, log_bytes: usize, bytes_max: usize) {
        let (seqs, ended_jobs) = (changes.new_from..machine.next_seq(), changes.ended_jobs().len());
        let written = Written { bodies: &changes.bodies, seqs, log_bytes, ended_jobs, live_jobs: machine.jobs.len() };
        self.held.add(written, bytes_max);
        self.held.remove(changes.rows.bodies_kept.iter().map(|(seq, _)| *seq));
    }

    /// Frees the bodies that [`Unwritten::hold_bodies`] has kept.
    pub fn release_bodies(&mut self) {
        self.held = HeldBodies::default();
    }

    /// About how many records [`Unwritten::detach`] would encode.
    pub fn to_encode(&self, machine: &Machine) -> usize {
        self.jobs.len() + self.tasks.len() + (machine.jobs.len() + machine.tasks.len()).saturating_sub(self.stored)
    }

    /// Records that wait for the archive.
    pub fn ended(&self) -> usize {
        self.rows.archived().map(Vec::len).iter().sum()
    }

    /// Takes all changes up to the machine's current state. The caller must keep the changes until they are stored, and
    /// must not detach again before that.
    pub fn detach(&mut self, machine: &Machine) -> Changes {
        let Unwritten { jobs, tasks, classes, bodies, held, mut rows, stored_below, .. } =
            std::mem::replace(self, Unwritten::new(machine));
        let bodies = Arc::new(bodies);
        (self.bodies_on_their_way, self.held) = (Arc::downgrade(&bodies), held);
        rows.bodies_kept.retain(|&(seq, _)| machine.job(seq).is_none() && machine.task(seq).is_none());
        let jobs = unique(jobs).chain(machine.jobs().from(stored_below).map(|job| job.seq));
        let tasks = unique(tasks).chain(machine.tasks_from(stored_below).map(|task| task.seq));
        let classes = unique(classes.into_iter().map(|class| u64::from(class.0)).collect());
        Changes {
            meta: machine.meta_record(),
            history_mark: machine.history_mark(),
            new_from: stored_below,
            era: machine.jumps().era(),
            jobs: Encoded::new(jobs, |seq, out| machine.encode_job(seq, out)),
            tasks: Encoded::new(tasks, |seq, out| machine.encode_task(seq, out)),
            classes: Encoded::new(classes, |id, out| machine.encode_class(ClassId(id as u32), out)),
            bodies,
            rows,
        }
    }
}

/// One write. It does not refer to the machine, so another thread can make it.
pub struct Changes {
    pub meta: MetaRecord,
    pub history_mark: HistoryMark,
    /// The store has never had a job with this number or a higher one.
    pub new_from: u64,
    /// The era at the end of the changes.
    era: u16,
    jobs: Encoded,
    tasks: Encoded,
    classes: Encoded,
    bodies: Arc<Bodies>,
    rows: Rows,
}

impl Changes {
    /// Jobs that ended: number, end time, record.
    pub fn ended_jobs(&self) -> &[(u64, u64, Bytes)] {
        &self.rows.ended_jobs
    }

    /// The same for tasks.
    pub fn ended_tasks(&self) -> &[(u64, u64, Bytes)] {
        &self.rows.ended_tasks
    }

    /// The same for the attempts that have a record of their own.
    pub fn attempts(&self) -> &[(u64, u64, Bytes)] {
        &self.rows.attempts
    }

    /// See [`Effects::earlier_ends`].
    pub fn earlier_ends(&self) -> &[(u64, u64, Bytes)] {
        &self.rows.earlier_ends
    }

    /// See [`Effects::ended_rests`].
    pub fn ended_rests(&self) -> &[(u64, u64, Bytes)] {
        &self.rows.ended_rests
    }

    /// See [`Effects::indexed_tasks`].
    pub fn indexed_tasks(&self) -> &BTreeSet<u64> {
        &self.rows.indexed_tasks
    }

    /// See [`Effects::erased`].
    pub fn erased(&self) -> &BTreeMap<u64, u64> {
        &self.rows.erased
    }

    /// The size of a body that this write adds.
    pub fn body_bytes(&self, seq: u64) -> Option<usize> {
        self.bodies.get(seq).map(|body| body.len())
    }

    /// Positions and numbers of the tasks or jobs that ended, in that order.
    pub fn order(&self, tasks: bool) -> Vec<(Position, u64)> {
        let ended = if tasks { self.ended_tasks() } else { self.ended_jobs() };
        let era_of = |at: usize| {
            let later = self.rows.eras.iter().filter(|start| at < if tasks { start.1 } else { start.0 });
            self.era.saturating_sub(later.count() as u16)
        };
        // Empty records belong to jobs or tasks that are rerun.
        let ends = ended.iter().enumerate().filter(|(_, (.., record))| !record.is_empty());
        ends.map(|(at, &(seq, time_ms, _))| (Position::new(era_of(at), time_ms), seq)).collect()
    }

    /// Number of live and ended jobs and tasks, and of rows.
    pub fn count(&self) -> usize {
        let ended: usize = self.rows.archived().map(Vec::len).iter().sum();
        self.jobs.records.len() + self.tasks.records.len() + ended + self.rows.keyed.count()
    }

    /// About how large the records are with their keys.
    pub fn bytes(&self) -> usize {
        let ended = self.rows.archived().into_iter().flatten().map(|(.., record)| record);
        let large: usize = ended.chain(self.bodies.iter().map(|(_, body)| body)).map(Bytes::len).sum();
        large + self.rows.keyed.bytes() + self.jobs.bytes.len() + self.tasks.bytes.len() + 64 * self.count()
    }

    /// Calls `put` for each record that differs between store and machine, once.
    pub fn records(&self, mut put: impl FnMut(Record<'_>)) {
        self.jobs.iter().for_each(|(seq, record)| put(Record::Job(seq, record)));
        self.tasks.iter().for_each(|(seq, record)| put(Record::Task(seq, record)));
        self.classes.iter().for_each(|(id, record)| put(Record::Class(ClassId(id as u32), record)));
        let rows = &self.rows;
        // In this order, because a job whose body was deleted may run again.
        unique(rows.bodies_dropped.clone()).for_each(|seq| put(Record::Body(seq, None)));
        self.bodies.iter().for_each(|(seq, body)| put(Record::Body(seq, Some(body))));
        rows.changes.iter().zip(0..).for_each(|(change, n)| put(Record::Change(n, change)));
        rows.attempts.iter().for_each(|(seq, time, record)| put(Record::Attempt(*seq, *time, record)));
        rows.earlier_ends.iter().for_each(|(seq, time, record)| put(Record::EarlierEnd(*seq, *time, record)));
        rows.ended_rests.iter().for_each(|(seq, time, record)| put(Record::EndedRest(*seq, *time, record)));
        rows.ended_jobs.iter().for_each(|(seq, time, record)| put(Record::EndedJob(*seq, *time, record)));
        rows.ended_tasks.iter().for_each(|(seq, time, record)| put(Record::EndedTask(*seq, *time, record)));
        rows.bodies_kept.iter().for_each(|&(seq, time)| put(Record::Kept(seq, time)));
        rows.submissions_below.iter().for_each(|id| put(Record::SubmissionsBelow(id)));
        rows.submissions_from.iter().for_each(|id| put(Record::SubmissionsFrom(id)));
        rows.submissions.iter().for_each(|(id, record)| put(Record::Submission(id, record)));
        rows.keyed.iter().for_each(|row| put(Record::Row(&row)));
    }
}

/// Records by number, in one buffer.
struct Encoded {
    bytes: Vec<u8>,
    /// `None`: the record is deleted.
    records: Vec<(u64, Option<Range<usize>>)>,
}

impl Encoded {
    /// `encode` appends a record, or returns `false` if there is none.
    fn new(numbers: impl Iterator<Item = u64>, encode: impl Fn(u64, &mut Vec<u8>) -> bool) -> Encoded {
        let mut bytes = Vec::new();
        let record = |number| {
            let start = bytes.len();
            (number, encode(number, &mut bytes).then_some(start..bytes.len()))
        };
        Encoded { records: numbers.map(record).collect(), bytes }
    }

    fn iter(&self) -> impl Iterator<Item = (u64, Option<&[u8]>)> {
        self.records.iter().map(|(number, place)| (*number, place.clone().map(|place| &self.bytes[place])))
    }
}

fn unique(mut numbers: Vec<u64>) -> impl Iterator<Item = u64> {
    numbers.sort_unstable();
    numbers.dedup();
    numbers.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::hash::mix;

    type Stored = BTreeMap<Vec<u8>, Bytes>;

    fn write(stored: &mut Stored, row: &Row) {
        match row {
            Row::Put(key, value) => drop(stored.insert(key.clone(), value.clone())),
            Row::Delete(key) => drop(stored.remove(key)),
            Row::DeleteRange(keys) => stored.retain(|key, _| !keys.contains(key)),
        }
    }

    #[test]
    fn rows_are_read_and_written_as_if_each_change_was_stored_at_once() {
        let machine = Machine::new(moso_proto::ShardId(1));
        for seed in 0..200_u64 {
            let mut stored: Stored = (0..16_u8).step_by(2).map(|key| (vec![key], Bytes::from_static(b"old"))).collect();
            let (mut expected, mut effects) = (stored.clone(), Effects::default());
            let mut unwritten = Unwritten::new(&machine);
            for step in 0..12_u8 {
                let [kind, key, length, ..] = mix(seed * 100 + u64::from(step)).to_le_bytes();
                let keys = vec![key % 16]..vec![key % 16 + length % 5];
                let row = match kind % 4 {
                    0 => Row::DeleteRange(keys),
                    1 => Row::Delete(keys.start),
                    _ => Row::Put(keys.start, Bytes::from(vec![step])),
                };
                write(&mut expected, &row);
                effects.rows.push(row);
                unwritten.take(&mut effects);
            }
            for first in 0..16_u8 {
                let keys = vec![first]..vec![first + 6];
                let changes = unwritten.rows([keys.clone()]);
                let row = changes.get(&keys.start).unwrap_or_else(|| stored.get(&keys.start).cloned());
                assert_eq!(row.as_ref(), expected.get(&keys.start), "seed {seed}");
                let read = stored.range(keys.clone()).take(changes.deleted_max(&keys).saturating_add(2));
                let merged = changes.applied_to(&keys, read.map(|(key, value)| (key.clone(), value.clone())).collect());
                assert!(merged.iter().take(2).eq(expected.range(keys).take(2)), "seed {seed}");
            }
            unwritten.detach(&machine).records(|record| {
                if let Record::Row(row) = record {
                    write(&mut stored, row);
                }
            });
            assert_eq!(stored, expected, "seed {seed}");
        }
    }

    #[test]
    fn a_stored_body_is_dropped_until_its_job_runs_again() {
        let mut unwritten = Unwritten::new(&Machine::new(moso_proto::ShardId(1)));
        unwritten.stored_below = 10;
        let mut effects = Effects::default();
        effects.bodies_dropped.push(9);
        unwritten.take(&mut effects);
        assert!(unwritten.drops_body(9) && !unwritten.drops_body(8));
        effects.bodies.push((9, Bytes::from_static(b"body")));
        unwritten.take(&mut effects);
        assert!(!unwritten.drops_body(9));
    }

    #[test]
    fn a_held_body_is_forgotten_when_it_changes_or_its_job_ends() {
        let changes: [(fn(&mut Effects), _); 4] = [
            (|_| {}, Some("old")),
            (|effects| effects.bodies.push((9, "new".into())), None),
            (|effects| effects.bodies_dropped.push(9), None),
            (|effects| effects.bodies_kept.push((9, 0)), None),
        ];
        for (change, expected) in changes {
            let mut machine = Machine::new(moso_proto::ShardId(1));
            let (mut unwritten, mut effects) = (Unwritten::new(&machine), Effects::default());
            machine.next_seq = 10;
            effects.bodies.push((9, "old".into()));
            effects.ended_jobs.push((2, 0, Bytes::new()));
            unwritten.take(&mut effects);
            let written = unwritten.detach(&machine);
            unwritten.hold_bodies(&machine, &written, 1, 1);
            change(&mut effects);
            unwritten.take(&mut effects);
            drop(unwritten.detach(&machine));
            assert_eq!(unwritten.body(9), expected.map(Bytes::from));
            unwritten.release_bodies();
            assert_eq!(unwritten.body(9), None);
        }
    }
}
