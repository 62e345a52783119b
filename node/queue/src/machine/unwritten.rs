//! Changes that are not in the store yet.
//!
//! Writing them late loses nothing, because they are in the log. And what is created and deleted between two writes is
//! never written at all. That is the case for most jobs of a busy queue: only their archive records are stored.

use crate::machine::bodies::Bodies;
use crate::machine::{Machine, MetaRecord};
use crate::records::class::ClassId;
use crate::records::effect::{Change, Effects};
use crate::records::retention::HistoryMark;
use crate::records::rows::Row;
use crate::records::time::Position;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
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
    /// Keeps these bodies for longer: see [`Unwritten::hold_bodies`].
    held_bodies: Option<Arc<Bodies>>,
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
    keyed: Vec<Row>,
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
            held_bodies: None,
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
        rows.keyed.append(&mut effects.rows);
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

    /// A body that may not be in the store yet.
    pub fn body(&self, seq: u64) -> Option<Bytes> {
        self.bodies.get(seq).or_else(|| self.bodies_on_their_way.upgrade()?.get(seq))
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

    /// Whether any row with one of these keys may differ from the stored one.
    pub fn changes_rows(&self, keys: &Range<Vec<u8>>) -> bool {
        self.rows.keyed.iter().any(|row| match row {
            Row::Put(key, _) | Row::Delete(key) => keys.contains(key),
            Row::DeleteRange(deleted) => deleted.start < keys.end && keys.start < deleted.end,
        })
    }

    /// Keeps the bodies of the changes that were just detached until the next write, if far more jobs have ended than
    /// were left waiting. These few are about to be leased, and each would otherwise cost a read from the disk.
    pub fn hold_bodies(&mut self, changes: &Changes) {
        let are_few = changes.bodies.iter().nth(changes.ended_jobs().len() / 2).is_none();
        self.held_bodies = are_few.then(|| changes.bodies.clone());
    }

    /// Frees the bodies that [`Unwritten::hold_bodies`] has kept.
    pub fn release_bodies(&mut self) {
        drop(self.held_bodies.take());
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
        let Unwritten { jobs, tasks, classes, bodies, mut rows, stored_below, .. } =
            std::mem::replace(self, Unwritten::new(machine));
        let bodies = Arc::new(bodies);
        self.bodies_on_their_way = Arc::downgrade(&bodies);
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
        self.jobs.records.len() + self.tasks.records.len() + ended + self.rows.keyed.len()
    }

    /// About how large the records are with their keys.
    pub fn bytes(&self) -> usize {
        let ended = self.rows.archived().into_iter().flatten().map(|(.., record)| record);
        let large: usize = ended.chain(self.bodies.iter().map(|(_, body)| body)).map(Bytes::len).sum();
        let keyed: usize = self.rows.keyed.iter().map(Row::bytes).sum();
        large + keyed + self.jobs.bytes.len() + self.tasks.bytes.len() + 64 * self.count()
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
        rows.keyed.iter().for_each(|row| put(Record::Row(row)));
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

    #[test]
    fn written_bodies_are_held_only_while_most_jobs_end() {
        let machine = Machine::new(moso_proto::ShardId(1));
        for (ended, is_held) in [(0, false), (1, false), (2, true)] {
            let (mut unwritten, mut effects) = (Unwritten::new(&machine), Effects::default());
            effects.bodies.push((9, Bytes::from_static(b"body")));
            effects.ended_jobs.extend((0..ended).map(|seq| (seq, 0, Bytes::new())));
            unwritten.take(&mut effects);
            let changes = unwritten.detach(&machine);
            unwritten.hold_bodies(&changes);
            drop(changes);
            assert_eq!(unwritten.body(9).is_some(), is_held);
            unwritten.release_bodies();
            assert_eq!(unwritten.body(9), None);
        }
    }
}
