//! Limits a read by bytes as well as by rows, because one record may have hundreds of KiB.

use std::ops::Deref;

/// A read ends with the record that reaches this size. The most rows that may be read fit if they have 1.6 KiB each.
pub(super) const PORTION_BYTES: usize = 16 << 20;

/// The rows of one read. They may be fewer than were asked for although more follow: see [`is_full`](Self::is_full).
#[derive(Debug)]
pub struct Portion<T> {
    rows: Vec<T>,
    limit: usize,
    bytes: usize,
}

impl<T> Portion<T> {
    pub(super) fn new(limit: usize) -> Self {
        Portion { rows: Vec::new(), limit: crate::rocks::rows(limit), bytes: 0 }
    }

    /// Adds a row of this size. Returns whether there is room for another.
    pub(super) fn push(&mut self, row: T, bytes: usize) -> bool {
        self.rows.push(row);
        self.bytes += bytes;
        !self.is_full()
    }

    /// Whether a limit has ended the read, so that more rows may follow.
    pub fn is_full(&self) -> bool {
        self.rows.len() >= self.limit || self.bytes >= PORTION_BYTES
    }

    /// The row after which the next read begins. `None`: no more follow.
    pub fn continues_after(&self) -> Option<&T> {
        self.rows.last().filter(|_| self.is_full())
    }
}

impl<T> Deref for Portion<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.rows
    }
}

impl<T> IntoIterator for Portion<T> {
    type Item = T;
    type IntoIter = std::vec::IntoIter<T>;

    fn into_iter(self) -> Self::IntoIter {
        self.rows.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::EndedKind;
    use crate::state::{Applied, StateStore};
    use crate::{SharedOptions, SharedRocks};
    use bytes::Bytes;
    use moso_proto::JobState;
    use moso_queue::records::job::{EndedJob, Report, Value};
    use moso_queue::{ClassId, ClassKey, Job};
    use rocksdb::WriteBatch;

    /// Their records fill more than one portion.
    const JOBS: u64 = 300;

    /// A store with failed jobs from number 1 on, which have large values.
    fn archive(dir: &std::path::Path) -> StateStore {
        let store = StateStore::open(dir, 1, &SharedRocks::new(&SharedOptions::default()).unwrap()).unwrap();
        let ended = EndedJob {
            job: Job::new(1, 0, ClassId(0), JobState::Failed, 9),
            key: ClassKey::default().into(),
            created_ms: 5,
            ended_ms: 9,
            worker: "w".into(),
            report: Report { value: Some(Value::Bytes(vec![7; 64 << 10].into())), ..Report::default() },
            step: None,
        };
        let (mut record, mut batch) = (Vec::new(), store.writer());
        ended.encode(&mut record);
        (1..=JOBS).for_each(|seq| batch.put_ended_job(0, seq, &record));
        store.commit(batch, Applied { index: 1, term: 1 }, Some(&Default::default())).unwrap();
        store.flush().unwrap();
        store
    }

    #[test]
    fn scans_of_large_records_are_limited_and_complete() {
        let dir = tempfile::tempdir().unwrap();
        let store = archive(dir.path());
        for scan in [StateStore::scan_ended, StateStore::newest_ended] {
            let first = scan(&store, EndedKind::Job, None, 1_000).unwrap();
            assert!(first[1..].iter().map(|row| row.2.len()).sum::<usize>() < PORTION_BYTES);
            let rest = scan(&store, EndedKind::Job, first.continues_after().map(|row| (row.0, row.1)), 1_000).unwrap();
            assert!(rest.continues_after().is_none());
            let mut seqs: Vec<u64> = first.into_iter().chain(rest).map(|row| row.1).collect();
            seqs.sort_unstable();
            assert_eq!(seqs, Vec::from_iter(1..=JOBS));
        }
    }

    #[test]
    fn windows_and_deletions_hold_no_values() {
        let dir = tempfile::tempdir().unwrap();
        let store = archive(dir.path());
        let is_short = |record: &Bytes| record.len() < 1_000;
        let window = store.shortened_within(1..JOBS + 1, 0..=0).unwrap();
        assert_eq!(window.iter().filter(|(_, record)| is_short(record)).count() as u64, JOBS);
        let deleted = (1..=JOBS).map(|seq| (0, EndedKind::Job, seq)).collect();
        let old = store.unpack(&deleted, &mut WriteBatch::default()).unwrap();
        assert_eq!(old.into_values().filter(is_short).count() as u64, JOBS);
    }

    #[test]
    fn indexing_and_thinning_reach_the_last_of_many_large_records() {
        let dir = tempfile::tempdir().unwrap();
        let store = archive(dir.path());
        let mut writes = WriteBatch::default();
        store.update_indexes(Vec::new(), Default::default(), false, &mut writes).unwrap();
        store.write(writes).unwrap();
        while store.index_more().unwrap() {}
        assert_eq!(store.unsuccessful_groups(|_| true).unwrap()[0].1.entries, JOBS);

        store.drop_ended_before(1, std::slice::from_ref(&(2..JOBS))).unwrap();
        assert!(store.shortened_within(1..JOBS + 1, 0..=0).unwrap().iter().map(|row| row.0).eq(2..JOBS));
    }
}
