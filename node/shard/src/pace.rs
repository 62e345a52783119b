//! How long a node's log writes take, and what makes a node slow.
//!
//! Slowness is relative, so that a cluster whose disks are all slow still spreads its leaderships. A node is passed over
//! after one slow second, which costs nothing, but gives its leaderships away only if it is slow all the time. The gap
//! between the two keeps leaderships from moving back and forth.

use std::collections::VecDeque;

/// A pace covers the writes of this many seconds before the latest one.
const WINDOW_S: u64 = 10;
/// Fewer seconds with writes say nothing about how long a slowness lasts.
const SECONDS_MIN: usize = 3;
/// Durations are rounded down to a multiple of this, ms, so that healthy nodes always report the same.
const STEP_MS: u64 = 50;
/// A disk is slow if its writes take this long, ms, and this many times as long as those of another.
const SLOW: (u64, u64) = (200, 3);
/// The same for a disk that should lose its leaderships.
const TOO_SLOW: (u64, u64) = (400, 4);

/// The average duration of a node's log writes in its best and its worst recent second, ms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pace {
    /// 0 if the node has written too little lately.
    pub best_ms: u64,
    pub worst_ms: u64,
}

impl Pace {
    /// Whether this node should not be given leaderships that the other could take.
    pub fn is_slower_than(self, other: Pace) -> bool {
        self.worst_ms >= SLOW.0 && self.worst_ms / SLOW.1 > other.worst_ms
    }

    /// Whether this node should give its leaderships to the other.
    pub fn is_always_slower_than(self, other: Pace) -> bool {
        self.is_always_slow() && self.best_ms / TOO_SLOW.1 > other.worst_ms
    }

    /// Whether an operator should look at the disk.
    pub fn is_always_slow(self) -> bool {
        self.best_ms >= TOO_SLOW.0
    }
}

/// The writes that ended in one second.
#[derive(Debug)]
struct Second {
    number: u64,
    writes: u64,
    total_ms: u64,
}

/// Measures a node's [`Pace`]. Times are monotonic, ms.
#[derive(Debug, Default)]
pub struct WriteTimes {
    seconds: VecDeque<Second>,
    writing_since_ms: Option<u64>,
}

impl WriteTimes {
    /// A write with a sync begins.
    pub fn begin(&mut self, now_ms: u64) {
        self.writing_since_ms = Some(now_ms);
    }

    /// The write that began last, if any, is on disk.
    pub fn end(&mut self, now_ms: u64) {
        let Some(since_ms) = self.writing_since_ms.take() else { return };
        let (number, took_ms) = (now_ms / 1_000, now_ms.saturating_sub(since_ms));
        match self.seconds.back_mut().filter(|last| last.number == number) {
            Some(last) => (last.writes, last.total_ms) = (last.writes + 1, last.total_ms + took_ms),
            None => {
                self.seconds.retain(|second| second.number + WINDOW_S > number);
                self.seconds.push_back(Second { number, writes: 1, total_ms: took_ms });
            }
        }
    }

    /// For how long the current write has lasted; 0 if there is none.
    pub fn writing_ms(&self, now_ms: u64) -> u64 {
        self.writing_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms))
    }

    /// Only later writes clear a slow second, because time alone says nothing about a disk.
    pub fn pace(&self, now_ms: u64) -> Pace {
        let averages = || self.seconds.iter().map(|second| second.total_ms / second.writes);
        let is_recent = self.seconds.back().is_some_and(|last| last.number + WINDOW_S > now_ms / 1_000);
        let best_ms = averages().min().filter(|_| is_recent && self.seconds.len() >= SECONDS_MIN).unwrap_or(0);
        let worst_ms = averages().fold(self.writing_ms(now_ms), u64::max);
        Pace { best_ms: best_ms / STEP_MS * STEP_MS, worst_ms: worst_ms / STEP_MS * STEP_MS }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes once in each of these seconds. Returns the pace afterwards.
    fn write(times: &mut WriteTimes, seconds: std::ops::Range<u64>, ms: u64) -> (u64, u64) {
        for second in seconds.clone() {
            times.begin(second * 1_000);
            times.end(second * 1_000 + ms);
        }
        let pace = times.pace(seconds.end * 1_000);
        (pace.best_ms, pace.worst_ms)
    }

    #[test]
    fn slowness_shows_at_once_and_is_lasting_only_after_a_while() {
        let mut times = WriteTimes::default();
        assert_eq!(write(&mut times, 0..20, 7), (0, 0));
        assert_eq!(write(&mut times, 20..29, 720), (0, 700));
        assert_eq!(write(&mut times, 29..30, 720), (700, 700));
        assert_eq!(write(&mut times, 30..39, 7), (0, 700));
        assert_eq!(write(&mut times, 39..40, 7), (0, 0));
    }

    #[test]
    fn only_a_write_shows_that_an_idle_disk_has_recovered() {
        let mut times = WriteTimes::default();
        assert_eq!(write(&mut times, 0..5, 900), (900, 900));
        assert_eq!(times.pace(600_000), Pace { best_ms: 0, worst_ms: 900 });
        assert_eq!(write(&mut times, 600..601, 2), (0, 0));
    }

    #[test]
    fn a_write_counts_before_it_ends() {
        let mut times = WriteTimes::default();
        times.begin(1_000);
        assert_eq!(times.pace(2_500), Pace { best_ms: 0, worst_ms: 1_500 });
    }

    #[test]
    fn slowness_is_relative() {
        let [quick, usual, slow, slower] = [0, 150, 700, 1_500].map(|ms| Pace { best_ms: ms, worst_ms: ms });
        assert!(slow.is_slower_than(quick) && slow.is_always_slower_than(usual));
        assert!(!usual.is_slower_than(quick) && !slower.is_slower_than(slow));
        assert!(!Pace { best_ms: 0, ..slower }.is_always_slower_than(quick));
    }
}
