//! Passes the jobs that end in the shards led here to the history. It cannot look them up later at a steady cost: the
//! archive is not in the order of ends.

use bytes::Bytes;
use moso_base::clock::day_of;
use moso_queue::records::job::EndedJob;
use moso_queue::records::retention::HistoryMark;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Maximum bytes of records that wait here: some 100,000 jobs. Of further ones only their place in the archive is kept.
const BYTES_MAX: usize = 32 << 20;
/// A round of the history that takes longer than this counts as hanging.
const ROUND_MAX: Duration = Duration::from_secs(60);

/// Ranges of job numbers in the archive, by day and shard.
pub type Places = BTreeMap<(u16, u16), Range<u64>>;

/// Widens a day's and shard's range, so that it has these numbers.
pub fn include(places: &mut Places, day_and_shard: (u16, u16), seqs: Range<u64>) {
    let place = places.entry(day_and_shard).or_insert(seqs.clone());
    *place = place.start.min(seqs.start)..place.end.max(seqs.end);
}

/// Shard, number and the position in [`Taken::bytes`] of each record.
type Records = Vec<(u16, u64, Range<usize>)>;

/// A kind of record from which the history makes rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The records that jobs had before they were retried.
    EarlierEnds,
    Attempts,
    Jobs,
    /// Array jobs that ended without a record, under the number of their array.
    Rests,
}

impl Source {
    pub const ALL: [Source; 4] = [Source::EarlierEnds, Source::Attempts, Source::Jobs, Source::Rests];
}

#[derive(Default)]
pub struct Taken {
    /// For each source.
    pub records: [Records; 4],
    /// Copies, because a record may hold on to a far larger buffer.
    pub bytes: Vec<u8>,
    /// The size of the records that equal the one before them, and share its position. They count towards the limit,
    /// because each becomes a row.
    shared_bytes: usize,
    /// Where the records are for which there was no room.
    pub missed: Places,
    /// Shards that this node has begun to lead, so that their earlier ends were not passed on.
    pub begun: BTreeSet<u16>,
    /// For each shard, up to where all ends have been passed on.
    pub marks: BTreeMap<u16, HistoryMark>,
    /// Somebody waits for these jobs to be written.
    pub is_urgent: bool,
}

impl Taken {
    fn size(&self) -> usize {
        self.bytes.len() + self.shared_bytes
    }
}

#[derive(Default)]
struct Waiting {
    has_history: bool,
    /// The shards that have been led here without a break since they were noted as begun.
    followed: BTreeSet<u16>,
    /// The marks of the others, which count once they are noted too.
    early_marks: BTreeMap<u16, HistoryMark>,
    /// What the history has not taken yet, and when the first of that arrived.
    next: Taken,
    next_since: Option<Instant>,
    /// The same time for what it has taken, but not written.
    taken_since: Option<Instant>,
}

#[derive(Default)]
pub struct Ends {
    waiting: Mutex<Waiting>,
    /// Wakes the history if somebody waits for it, and before records are left out, which would cost more to read later.
    pub write_due: Notify,
    /// Wakes the history when this node begins to lead a shard. Jobs that end before the shard's archive has been read
    /// are processed twice.
    pub leads_more: Notify,
    /// The days from whose files the rows of retried jobs must be removed, and what wakes the merger for that.
    pub retried_days: Mutex<BTreeSet<u16>>,
    pub removal_due: Notify,
    /// Whether the history's last write has failed.
    pub fails: AtomicBool,
    /// Since when each round of the history has succeeded but left jobs for the next, and when the last one ended.
    overworked: Mutex<Option<(Instant, Instant)>>,
}

impl Ends {
    pub fn enable(&self) {
        self.waiting.lock().has_history = true;
    }

    /// This node begins to serve a shard as its leader.
    pub fn begin(&self, shard: u16) {
        let mut waiting = self.waiting.lock();
        waiting.next.begun.insert(shard);
        waiting.followed.insert(shard);
        let early = waiting.early_marks.remove_entry(&shard);
        waiting.next.marks.extend(early);
        waiting.next_since.get_or_insert_with(Instant::now);
        self.leads_more.notify_one();
    }

    pub fn is_enabled(&self) -> bool {
        self.waiting.lock().has_history
    }

    /// The role of this node's replica changes, so some of the shard's ends may not be passed on.
    pub fn interrupt(&self, shard: u16) {
        self.waiting.lock().followed.remove(&shard);
    }

    /// Call this after the ends up to the mark have been added.
    pub fn add_mark(&self, shard: u16, mark: HistoryMark) {
        let Waiting { followed, next, early_marks, .. } = &mut *self.waiting.lock();
        if followed.contains(&shard) { &mut next.marks } else { early_marks }.insert(shard, mark);
    }

    /// Asks for a write without the usual delay. Returns `false` if it is not worth waiting for one.
    pub fn hurry(&self) -> bool {
        self.waiting.lock().next.is_urgent = true;
        self.write_due.notify_one();
        !self.fails.load(Ordering::Relaxed)
    }

    /// Takes records with their numbers and times. Does nothing before [`enable`](Self::enable), and so on a node without
    /// a history.
    pub fn add(&self, source: Source, shard: u16, ended: &[(u64, u64, Bytes)]) {
        if ended.is_empty() {
            return;
        }
        let Waiting { has_history: true, next: taken, next_since, .. } = &mut *self.waiting.lock() else { return };
        next_since.get_or_insert_with(Instant::now);
        let size_before = taken.size();
        let mut previous: Range<usize> = 0..0;
        // Empty records belong to jobs that are rerun.
        for (seq, time_ms, record) in ended.iter().filter(|(.., record)| !record.is_empty()) {
            // The history writes no values, and only the records of jobs have them.
            let shorter = if source == Source::Jobs { EndedJob::without_value(record) } else { None };
            let record = shorter.as_ref().unwrap_or(record);
            let place = taken.bytes.len()..taken.bytes.len() + record.len();
            if place.end + taken.shared_bytes <= BYTES_MAX {
                if taken.bytes[previous.clone()] == record[..] {
                    taken.shared_bytes += record.len();
                } else {
                    taken.bytes.extend_from_slice(record);
                    previous = place;
                }
                taken.records[source as usize].push((shard, *seq, previous.clone()));
            } else {
                include(&mut taken.missed, (day_of(*time_ms), shard), *seq..seq + 1);
            }
        }
        if (size_before..taken.size()).contains(&(BYTES_MAX / 2)) {
            self.write_due.notify_one();
        }
    }

    /// What has happened since the last call.
    pub fn take(&self) -> Taken {
        let mut waiting = self.waiting.lock();
        waiting.taken_since = waiting.taken_since.or(waiting.next_since.take());
        std::mem::take(&mut waiting.next)
    }

    /// Records whether the history's files have everything that it has taken.
    pub fn set_written(&self, is_written: bool) {
        let since = &mut self.waiting.lock().taken_since;
        *since = (!is_written).then(|| since.unwrap_or_else(Instant::now));
    }

    /// Records the end of a round of the history.
    pub fn end_round(&self, has_more: bool) {
        let (now, so_far) = (Instant::now(), self.overworked_for().unwrap_or_default());
        *self.overworked.lock() = (has_more && !self.fails.load(Ordering::Relaxed)).then(|| (now - so_far, now));
    }

    /// For how long the history has been working without catching up. One that fails or hangs is not working.
    pub fn overworked_for(&self) -> Option<Duration> {
        self.overworked.lock().filter(|(_, last)| last.elapsed() < ROUND_MAX).map(|(since, _)| since.elapsed())
    }

    /// For how long the history may have lacked a job. This keeps growing while a write hangs.
    pub fn lag(&self) -> Duration {
        let waiting = self.waiting.lock();
        waiting.taken_since.or(waiting.next_since).map_or(Duration::ZERO, |since| since.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use moso_queue::meta::limits::DAY_MS;

    #[tokio::test(start_paused = true)]
    async fn the_lag_is_the_age_of_the_oldest_unwritten_job() {
        let ends = Ends::default();
        ends.enable();
        for seq in [1, 2, 3] {
            ends.take();
            ends.set_written(seq == 1);
            ends.add(Source::Jobs, 3, &[(seq, 0, "a".into())]);
            tokio::time::advance(Duration::from_secs(10)).await;
        }
        assert_eq!(ends.lag().as_secs(), 30);
        ends.set_written(true);
        assert_eq!(ends.lag().as_secs(), 10, "the last job has not been taken");
        ends.take();
        ends.set_written(true);
        assert_eq!(ends.lag(), Duration::ZERO);
    }

    #[test]
    fn the_history_is_woken_once_before_the_buffer_is_full() {
        let (ends, third) = (Ends::default(), Bytes::from(vec![1; BYTES_MAX / 3]));
        ends.enable();
        let wakes = [1, 2, 3, 4].map(|seq| {
            ends.add(Source::Jobs, 3, &[(seq, 0, third.clone())]);
            ends.write_due.notified().now_or_never().is_some()
        });
        assert_eq!(wakes, [false, true, false, false]);
    }

    #[test]
    fn equal_records_of_one_shard_share_a_copy() {
        let ends = Ends::default();
        ends.enable();
        ends.add(Source::Jobs, 3, &[(1, 0, "ab".into()), (2, 0, "ab".into()), (3, 0, "ac".into())]);
        ends.add(Source::Jobs, 4, &[(1, 0, "ac".into())]);
        let taken = ends.take();
        assert_eq!(taken.records[Source::Jobs as usize], [(3, 1, 0..2), (3, 2, 0..2), (3, 3, 2..4), (4, 1, 4..6)]);
        assert_eq!(taken.bytes, b"abacac");
    }

    #[test]
    fn jobs_without_room_leave_their_place() {
        let (ends, half) = (Ends::default(), Bytes::from(vec![1; BYTES_MAX / 2]));
        ends.begin(3);
        ends.add(Source::Jobs, 3, &[(1, 0, half.clone())]);
        let first = ends.take();
        assert!(first.records[Source::Jobs as usize].is_empty() && first.begun == [3].into());

        ends.enable();
        let ended = [(5, 0), (6, 0), (9, 0), (7, 0), (8, DAY_MS)].map(|(seq, time)| (seq, time, half.clone()));
        ends.add(Source::Jobs, 3, &[(4, 0, Bytes::new())]);
        ends.add(Source::Jobs, 3, &ended);
        let taken = ends.take();
        assert_eq!(taken.records[Source::Jobs as usize], [(3, 5, 0..half.len()), (3, 6, 0..half.len())]);
        assert_eq!(taken.missed, [((0, 3), 7..10), ((1, 3), 8..9)].into());
    }
}
