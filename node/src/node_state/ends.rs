//! Passes the jobs that end in the shards led here to the history. It cannot look them up later at a steady cost: the
//! archive is not in the order of ends, and loses an end when the job runs again.

use crate::model::clock::day_of;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::AtomicBool;

/// Maximum bytes of records that wait here: some 100,000 jobs. Of further ones only their place in the archive is kept.
const BYTES_MAX: usize = 32 << 20;

/// Ranges of job numbers in the archive, by day and shard.
pub type Places = BTreeMap<(u16, u16), Range<u64>>;

/// Widens a day's and shard's range, so that it has these numbers.
pub fn include(places: &mut Places, day_and_shard: (u16, u16), seqs: Range<u64>) {
    let place = places.entry(day_and_shard).or_insert(seqs.clone());
    *place = place.start.min(seqs.start)..place.end.max(seqs.end);
}

/// Shard, number and the position in [`Taken::bytes`] of each record.
type Records = Vec<(u16, u64, Range<usize>)>;

#[derive(Default)]
pub struct Taken {
    pub jobs: Records,
    /// The same for attempts.
    pub attempts: Records,
    /// Copies, because a record may hold on to a far larger buffer.
    pub bytes: Vec<u8>,
    /// The size of the records that equal the one before them, and share its position. They count towards the limit,
    /// because each becomes a row.
    shared_bytes: usize,
    /// Where the jobs and attempts are for which there was no room.
    pub missed: Places,
    /// Shards that this node has begun to lead, so that their earlier ends were not passed on.
    pub begun: BTreeSet<u16>,
}

#[derive(Default)]
pub struct Ends {
    /// Whether a history takes them, and those that it has not taken yet.
    waiting: Mutex<(bool, Taken)>,
    /// Whether the history's last write has failed.
    pub fails: AtomicBool,
}

impl Ends {
    /// This node begins to serve a shard as its leader.
    pub fn begin(&self, shard: u16) {
        self.waiting.lock().1.begun.insert(shard);
    }

    /// Takes the number, time and record of each job. Does nothing until the first [`take`](Self::take), and so on a
    /// node without a history.
    pub fn add(&self, shard: u16, ended: &[(u64, u64, Bytes)]) {
        self.add_to(|taken| &mut taken.jobs, shard, ended);
    }

    /// The same for attempts.
    pub fn add_attempts(&self, shard: u16, ended: &[(u64, u64, Bytes)]) {
        if !ended.is_empty() {
            self.add_to(|taken| &mut taken.attempts, shard, ended);
        }
    }

    fn add_to(&self, list: fn(&mut Taken) -> &mut Records, shard: u16, ended: &[(u64, u64, Bytes)]) {
        let (true, taken) = &mut *self.waiting.lock() else { return };
        let mut previous: Range<usize> = 0..0;
        // Empty records belong to jobs that are rerun.
        for (seq, time_ms, record) in ended.iter().filter(|(.., record)| !record.is_empty()) {
            let place = taken.bytes.len()..taken.bytes.len() + record.len();
            if place.end + taken.shared_bytes <= BYTES_MAX {
                if taken.bytes[previous.clone()] == record[..] {
                    taken.shared_bytes += record.len();
                } else {
                    taken.bytes.extend_from_slice(record);
                    previous = place;
                }
                list(taken).push((shard, *seq, previous.clone()));
            } else {
                include(&mut taken.missed, (day_of(*time_ms), shard), *seq..seq + 1);
            }
        }
    }

    /// What has happened since the last call.
    pub fn take(&self) -> Taken {
        std::mem::replace(&mut *self.waiting.lock(), (true, Taken::default())).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_queue::meta::limits::DAY_MS;

    #[test]
    fn equal_records_of_one_shard_share_a_copy() {
        let ends = Ends::default();
        ends.take();
        ends.add(3, &[(1, 0, "ab".into()), (2, 0, "ab".into()), (3, 0, "ac".into())]);
        ends.add(4, &[(1, 0, "ac".into())]);
        let taken = ends.take();
        assert_eq!(taken.jobs, [(3, 1, 0..2), (3, 2, 0..2), (3, 3, 2..4), (4, 1, 4..6)]);
        assert_eq!(taken.bytes, b"abacac");
    }

    #[test]
    fn jobs_without_room_leave_their_place() {
        let (ends, half) = (Ends::default(), Bytes::from(vec![1; BYTES_MAX / 2]));
        ends.begin(3);
        ends.add(3, &[(1, 0, half.clone())]);
        let first = ends.take();
        assert!(first.jobs.is_empty() && first.begun == [3].into());

        let ended = [(5, 0), (6, 0), (9, 0), (7, 0), (8, DAY_MS)].map(|(seq, time)| (seq, time, half.clone()));
        ends.add(3, &[(4, 0, Bytes::new())]);
        ends.add(3, &ended);
        let taken = ends.take();
        assert_eq!(taken.jobs, [(3, 5, 0..half.len()), (3, 6, 0..half.len())]);
        assert_eq!(taken.missed, [((0, 3), 7..10), ((1, 3), 8..9)].into());
    }
}
