//! Which finished jobs each job of a later step reads.
//!
//! The finished jobs of a step are numbered in the order in which they finished, so each batch is a range, whatever
//! has failed in between. Every output is in exactly one batch.

use crate::records::ranges::Ranges;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Maximum number of short batches before the last. Each retry or extension may cause one.
const SHORT_MAX: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Batches {
    /// Finished jobs in a full batch; 0: every job reads all that are taken.
    pub size: u32,
    /// Finished jobs that are in a batch.
    pub taken: u32,
    /// For each job that follows a short batch or a change of the size: its position, where its own batch begins, and
    /// the size before it.
    starts: Vec<(u32, u32, u32)>,
}

impl Batches {
    pub fn new(size: u32) -> Self {
        Batches { size, ..Batches::default() }
    }

    /// The batch of the job at this position.
    pub fn of(&self, position: u32) -> Range<u32> {
        if self.size == 0 {
            return 0..self.taken;
        }
        let later = self.starts.partition_point(|&(first, ..)| first <= position);
        let (end, size) = self.starts.get(later).map_or((self.taken, self.size), |&(_, start, size)| (start, size));
        let start = self.start(position, size).min(end);
        start..start.saturating_add(size).min(end)
    }

    /// The positions of those of a step's `jobs` that read any of these outputs. If each job reads all, only the last
    /// one counts, because its output has replaced those of the others.
    pub(crate) fn readers(&self, outputs: &Ranges, jobs: u32) -> Ranges {
        let taken = outputs.iter().filter(|range| jobs > 0 && range.start < self.taken);
        taken.map(|range| self.reader(range.start, jobs)..self.reader(range.end - 1, jobs) + 1).collect()
    }

    /// The last of the `jobs` whose batch begins at or before this output.
    fn reader(&self, output: u32, jobs: u32) -> u32 {
        let (mut low, mut high) = (0, jobs);
        while high - low > 1 {
            let middle = low.midpoint(high);
            if self.of(middle).start <= output {
                low = middle;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Where the batch of this position begins if those since the last short one are full.
    fn start(&self, position: u32, size: u32) -> u32 {
        let (first, start, _) =
            self.starts.iter().rfind(|&&(first, ..)| first <= position).copied().unwrap_or_default();
        start.saturating_add((position - first).saturating_mul(size))
    }

    /// Gives the batches from this position on another size, unless each job reads all.
    pub(crate) fn resize(&mut self, position: u32, size: u32) {
        if self.size > 0 && size > 0 && size != self.size {
            self.starts.push((position, self.taken, std::mem::replace(&mut self.size, size)));
        }
    }

    /// Makes up to `spare` new batches of the `finished` jobs, for the jobs from `position` on, and returns their
    /// number. A short one is made only if these are the `last` finished jobs.
    pub(crate) fn take(&mut self, position: u32, finished: u32, last: bool, spare: u32) -> u32 {
        let new = finished.saturating_sub(self.taken);
        let size = if self.size == 0 { u32::MAX } else { self.size };
        let count = if last { new.div_ceil(size) } else { new / size }.min(spare);
        if count == 0 {
            return 0;
        }
        if self.size > 0 && self.start(position, size) != self.taken {
            self.starts.push((position, self.taken, size));
        }
        self.taken += new.min(count.saturating_mul(size));
        count
    }

    pub(crate) fn is_full(&self) -> bool {
        self.starts.len() >= SHORT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_finished_job_is_in_one_batch() {
        let (mut batches, mut jobs) = (Batches::new(3), 0);
        for (finished, last, spare) in [(2, false, 9), (7, false, 9), (7, true, 9), (9, true, 9), (20, true, 2)] {
            jobs += batches.take(jobs, finished, last, spare);
        }
        let all: Vec<_> = (0..=jobs).map(|position| batches.of(position)).collect();
        assert_eq!(all, [0..3, 3..6, 6..7, 7..9, 9..12, 12..15, 15..15]);
        let readers = batches.readers(&[2..4, 8..9, 15..17].into_iter().collect(), jobs);
        assert_eq!(readers.iter().collect::<Vec<_>>(), [0..2, 3..4]);
    }

    #[test]
    fn a_new_size_leaves_earlier_batches_as_they_are() {
        let mut batches = Batches::new(3);
        assert_eq!(batches.take(0, 5, true, 9), 2);
        batches.resize(2, 9);
        batches.resize(2, 2);
        assert_eq!(batches.take(2, 10, true, 9), 3);
        assert_eq!([0, 1, 2, 3, 4].map(|position| batches.of(position)), [0..3, 3..5, 5..7, 7..9, 9..10]);
    }

    #[test]
    fn without_a_size_each_job_reads_all() {
        let mut batches = Batches::new(0);
        assert_eq!(
            [(5, false), (5, true), (5, true), (8, true)].map(|(n, last)| batches.take(0, n, last, 9)),
            [0, 1, 0, 1]
        );
        assert_eq!((batches.of(0), batches.of(1)), (0..8, 0..8));
        assert_eq!(batches.readers(&Ranges::from(0..1), 2), Ranges::from(1..2));
    }
}
