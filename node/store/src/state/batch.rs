//! A batch of writes for one commit.

use super::bodies::{Edit, Edits};
use super::days::Days;

use super::series::{SeriesEdits, SeriesMap};
use crate::keys::{self, EndedKind};
use rocksdb::{AsColumnFamilyRef, ColumnFamily, WriteBatch};
use std::collections::BTreeSet;
use std::ops::Range;

/// Minimum number of consecutive records that are deleted as one range. Fewer are not worth it, because ranges slow
/// down reads.
const RANGE_MIN: u64 = 32;

/// Day, kind and number.
pub(super) type ArchiveKey = (u16, EndedKind, u64);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Table {
    Jobs,
    Bodies,
}

/// Writes that take effect together.
pub struct StateBatch<'a> {
    pub(super) writes: WriteBatch,
    pub(super) submissions: super::submissions::SubmissionEdits,
    /// Records of the archive that this batch deletes.
    pub(super) deleted: BTreeSet<ArchiveKey>,
    pub(super) days: Days,
    pub(super) deletions: super::garbage::Deletions,
    /// `None`: the batch does not come from a shard's machine.
    pub(super) indexed: Option<Vec<RecordChange>>,
    /// The numbers whose status log and attempts are deleted, each with its first day.
    pub(super) erased: Vec<(u64, u16)>,
    /// Deletions that are not in `writes` yet, because the next one may continue them.
    pub(super) run: Option<(Table, Range<u64>)>,
    pub(super) edits: Edits<'a>,
    pub(super) series: SeriesEdits<'a>,
    pub(super) hot: &'a ColumnFamily,
    pub(super) body: &'a ColumnFamily,
    pub(super) hist: &'a ColumnFamily,
    pub(super) arch: &'a ColumnFamily,
}

impl StateBatch<'_> {
    pub fn len(&self) -> usize {
        let pending = self.edits.count() + self.series.count() + self.submissions.count();
        self.writes.len() + usize::from(self.run.is_some()) + pending
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn bytes(&self) -> usize {
        self.writes.size_in_bytes()
    }

    pub fn put_job(&mut self, seq: u64, bytes: &[u8]) {
        self.end_run();
        self.series.remove(seq);
        self.put(self.hot, &keys::seq_key(keys::PREFIX_JOB, seq), bytes);
    }

    /// Stores a job whose number is higher than any stored before. This batch must not change the job again.
    pub fn put_new_job(&mut self, seq: u64, record: &[u8]) {
        self.series.add(&mut self.writes, self.hot, seq, record);
    }

    /// Adds the rows of the changed series, and returns these. Call it after everything that sets a lower version.
    pub(super) fn finish_series(&mut self) -> SeriesMap {
        self.series.finish(&mut self.writes, self.hot)
    }

    pub fn delete_job(&mut self, seq: u64) {
        if !self.series.remove(seq) {
            self.delete(Table::Jobs, seq);
        }
    }

    pub fn put_task(&mut self, seq: u64, bytes: &[u8]) {
        self.put(self.hot, &keys::seq_key(keys::PREFIX_TASK, seq), bytes);
    }

    pub fn delete_task(&mut self, seq: u64) {
        self.writes.delete_cf(self.hot, keys::seq_key(keys::PREFIX_TASK, seq));
    }

    pub fn put_class(&mut self, id: u32, bytes: &[u8]) {
        self.put(self.hot, &keys::class_key(id), bytes);
    }

    pub fn delete_class(&mut self, id: u32) {
        self.writes.delete_cf(self.hot, keys::class_key(id));
    }

    pub fn put_dedup(&mut self, submission: &[u8; 16], record: &[u8; 16]) {
        self.submissions.put(submission, record);
    }

    /// Deletes all submissions with smaller ids, including those that this batch has so far.
    pub fn delete_dedup_below(&mut self, submission: &[u8; 16]) {
        self.submissions.delete_below(submission);
    }

    /// The same for this id and all larger ones.
    pub fn delete_dedup_from(&mut self, submission: &[u8; 16]) {
        self.submissions.delete_from(submission);
    }

    pub fn put_body(&mut self, seq: u64, bytes: &[u8]) {
        self.end_run();
        self.edits.record(seq, Edit::Inline);
        self.put(self.body, &keys::body_key(seq), bytes);
    }

    pub fn delete_body(&mut self, seq: u64) {
        if !self.edits.record(seq, Edit::Delete) {
            self.delete(Table::Bodies, seq);
        }
    }

    /// Stores a row of the status log under `day`: the `n`-th one of the log entry at `index`.
    pub fn put_history(&mut self, day: u16, seq: u64, index: u64, n: u32, bytes: &[u8]) {
        self.days.insert(day);
        self.put(self.hist, &keys::history_key(day, seq, index, n), bytes);
    }

    /// Stores which jobs or tasks ended at this time, by their numbers. Those of a later log entry follow.
    pub fn put_order(&mut self, day: u16, kind: EndedKind, time_ms: u64, index: u64, seqs: &[u8]) {
        self.days.insert(day);
        self.put(self.hist, &keys::order_key(day, kind, time_ms, index as u32), seqs);
    }

    pub fn put_ended_job(&mut self, day: u16, seq: u64, bytes: &[u8]) {
        self.put_ended(day, EndedKind::Job, seq, bytes);
    }

    pub fn put_ended_task(&mut self, day: u16, seq: u64, bytes: &[u8]) {
        self.put_ended(day, EndedKind::Task, seq, bytes);
    }

    /// Stores an ended job or task. An empty record deletes the stored one, for a rerun.
    pub(super) fn put_ended(&mut self, day: u16, kind: EndedKind, seq: u64, bytes: &[u8]) {
        let key = keys::ended_key(day, kind, seq);
        if bytes.is_empty() {
            self.deleted.insert((day, kind, seq));
            self.deletions.ended += 1;
            self.writes.delete_cf(self.arch, key);
            self.writes.delete_cf(self.hot, keys::kept_key(day, seq));
        } else {
            self.days.insert(day);
            self.put(self.arch, &key, bytes);
        }
    }

    /// Keeps the body of a job or array that ended on this day until it expires.
    pub fn keep_body(&mut self, day: u16, seq: u64) {
        self.put(self.hot, &keys::kept_key(day, seq), &[]);
    }

    /// Stores a small record of the machine.
    pub fn put_meta(&mut self, kind: u8, bytes: &[u8]) {
        self.put(self.hot, &keys::meta_key(kind), bytes);
    }

    pub(super) fn delete(&mut self, table: Table, seq: u64) {
        match table {
            Table::Jobs => self.deletions.jobs += 1,
            Table::Bodies => self.deletions.bodies += 1,
        }
        match &mut self.run {
            Some((of, seqs)) if *of == table && seqs.end == seq => seqs.end += 1,
            _ => {
                self.end_run();
                self.run = Some((table, seq..seq + 1));
            }
        }
    }

    pub(super) fn end_run(&mut self) {
        match self.run.take() {
            Some((Table::Jobs, seqs)) => self.delete_all(self.hot, seqs, |seq| keys::seq_key(keys::PREFIX_JOB, seq)),
            Some((Table::Bodies, seqs)) => self.delete_all(self.body, seqs, keys::body_key),
            None => {}
        }
    }

    fn delete_all<K: AsRef<[u8]>>(&mut self, family: &ColumnFamily, seqs: Range<u64>, key: impl Fn(u64) -> K) {
        match seqs.end - seqs.start >= RANGE_MIN {
            true => self.writes.delete_range_cf(family, key(seqs.start), key(seqs.end)),
            false => seqs.for_each(|seq| self.writes.delete_cf(family, key(seq))),
        }
    }

    fn put(&mut self, family: &impl AsColumnFamilyRef, key: &[u8], bytes: &[u8]) {
        self.writes.put_cf(family, key, bytes);
    }
}

/// A record that a batch adds to the archive, or deletes if it is empty.
pub(super) struct RecordChange {
    pub key: ArchiveKey,
    pub record: bytes::Bytes,
    /// The size of its body, if the same batch stores that.
    pub body_bytes: Option<usize>,
}
