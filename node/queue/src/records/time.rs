//! A shard's time, and the jumps that it has made.
//!
//! The time follows the leader's clock, which may be wrong. Nobody can tell a clock that jumps ahead from a cluster that
//! was down, so neither counts as time that has passed: ages are measured in the time that the shard has run. When a
//! clock is corrected, the shard's time is set back, and a new *era* begins.

use crate::base::limits::{DAY_MS, ERAS_KEPT, JUMP_MS, LEAPS_MAX};
use crate::records::rows::{self, Stored};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Bits of a time in ms, as in submission ids. They last until the year 10889.
const TIME_BITS: u32 = 48;
const TIME_MAX: u64 = (1 << TIME_BITS) - 1;
/// Marks a [`Position`] whose era is not known yet.
const ANY_ERA: u64 = 1 << 63;
const ERA_MAX: u16 = u16::MAX >> 1;

/// The jumps of a shard's time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Jumps {
    /// The times that were skipped, ascending. None is in the future.
    leaps: Vec<Range<u64>>,
    /// How often the time was set back.
    era: u16,
    /// From and to which time it was set back when the newest eras began, the oldest first.
    set_backs: Vec<(u64, u64)>,
    /// Submissions with older ids may have been forgotten before the time was set back.
    pub(crate) forgotten_ms: u64,
}

impl Jumps {
    pub(crate) const NONE: &Jumps = &Jumps { leaps: Vec::new(), era: 0, set_backs: Vec::new(), forgotten_ms: 0 };

    pub fn leaps(&self) -> &[Range<u64>] {
        &self.leaps
    }

    /// How often the time was set back.
    pub fn era(&self) -> u16 {
        self.era
    }

    /// The time to which it was last set back; 0: it never was.
    pub fn era_start_ms(&self) -> u64 {
        self.set_backs.last().map_or(0, |(_, to_ms)| *to_ms)
    }

    /// How long the shard has run between two times, ms.
    pub fn passed_ms(&self, since_ms: u64, now_ms: u64) -> u64 {
        let skipped = self.leaps.iter().map(|leap| leap.end.min(now_ms).saturating_sub(leap.start.max(since_ms)));
        now_ms.saturating_sub(since_ms).saturating_sub(skipped.fold(0, u64::saturating_add))
    }

    /// The time since which the shard has run for `span_ms`.
    pub fn before_ms(&self, now_ms: u64, span_ms: u64) -> u64 {
        let skip = |time_ms: u64, leap: &Range<u64>| match time_ms < leap.end {
            true => time_ms.saturating_sub(leap.end.saturating_sub(leap.start)),
            false => time_ms,
        };
        self.leaps.iter().rev().fold(now_ms.saturating_sub(span_ms), skip)
    }

    /// Moves an earlier time forward by the long leaps since then, so that they count for no job's waiting or run time.
    /// Shorter ones may be downtime, which a job outlasts.
    pub(crate) fn caught_up_ms(&self, time_ms: u64) -> u64 {
        let long = self.leaps.iter().filter(|leap| leap.end.saturating_sub(leap.start) > DAY_MS);
        // 0 means "never" in records.
        let since = long.filter(|_| time_ms > 0).map(|leap| leap.end.saturating_sub(leap.start.max(time_ms)));
        since.fold(time_ms, u64::saturating_add)
    }

    /// When to act on a date. If it was skipped, that is when it would have come without the leap, but at most
    /// `doubt_ms` after the leap: a clock that is not corrected by then is believed.
    pub fn due_ms(&self, date_ms: u64, doubt_ms: u64) -> u64 {
        self.leaps.iter().fold(date_ms, |date_ms, leap| match leap.start < date_ms && date_ms <= leap.end {
            true => leap.end.saturating_add((date_ms - leap.start).min(doubt_ms)),
            false => date_ms,
        })
    }

    /// The era and time from which to read what has ended since `position`.
    pub fn resolve(&self, position: Position) -> Position {
        let time_ms = position.time_ms();
        if position.0 & ANY_ERA == 0 {
            // A restore may have undone eras.
            return Position::new(position.era().min(self.era), time_ms);
        }
        let began_ms = |&(from_ms, to_ms): &(u64, u64)| {
            // If the time has leapt back to where it was, the clock was wrong when the era began.
            let undoes = |leap: &Range<u64>| (to_ms..from_ms).contains(&leap.start) && from_ms <= leap.end;
            if self.leaps.iter().any(undoes) { from_ms } else { to_ms }
        };
        let later = self.set_backs.iter().rev().take_while(|set_back| began_ms(set_back) > time_ms).count();
        Position::new(self.era.saturating_sub(later as u16), time_ms)
    }

    pub(crate) fn leap(&mut self, skipped: Range<u64>) {
        self.leaps.push(skipped);
        self.leaps.drain(..self.leaps.len().saturating_sub(LEAPS_MAX));
    }

    /// What a time becomes if the shard's is set back: one that would be in the future keeps its distance from now.
    pub(crate) fn moved_ms(&self, time_ms: u64, from_ms: u64, to_ms: u64) -> u64 {
        match time_ms.checked_sub(from_ms) {
            _ if time_ms <= to_ms => time_ms,
            Some(ahead_ms) => to_ms + ahead_ms,
            // 0 means "never" in records.
            None => to_ms.saturating_sub(self.passed_ms(time_ms, from_ms)).max(to_ms.min(1)),
        }
    }

    pub(crate) fn set_back(&mut self, from_ms: u64, to_ms: u64) {
        let left = self.leaps.iter().map(|leap| leap.start..self.moved_ms(leap.end, from_ms, to_ms));
        self.leaps = left.filter(|leap| leap.end.saturating_sub(leap.start) > JUMP_MS).collect();
        self.era = ERA_MAX.min(self.era.saturating_add(1));
        self.set_backs.push((from_ms, to_ms));
        self.set_backs.drain(..self.set_backs.len().saturating_sub(ERAS_KEPT));
    }
}

impl Stored for Jumps {
    type Key = ();
    const WHAT: &'static str = "record of clock jumps";

    fn key(&self) {}

    fn row((): &()) -> Vec<u8> {
        vec![rows::JUMPS]
    }
}

/// A place in the order in which jobs and tasks end: an era and a time. Unlike the time, it never falls. In the first era,
/// it is the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(pub u64);

impl Position {
    pub fn new(era: u16, time_ms: u64) -> Position {
        Position(u64::from(era) << TIME_BITS | time_ms.min(TIME_MAX))
    }

    /// A time for which [`Jumps::resolve`] must find the era.
    pub fn at(time_ms: u64) -> Position {
        Position(ANY_ERA | time_ms.min(TIME_MAX))
    }

    pub fn era(self) -> u16 {
        (self.0 >> TIME_BITS) as u16 & ERA_MAX
    }

    pub fn time_ms(self) -> u64 {
        self.0 & TIME_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    /// It ran until hour 10, from 100 to 102, and from 200 on.
    fn jumps() -> Jumps {
        Jumps { leaps: vec![10 * HOUR..100 * HOUR, 102 * HOUR..200 * HOUR], ..Jumps::default() }
    }

    #[test]
    fn skipped_time_does_not_count() {
        for (since, passed) in [(201, 0), (200, 1), (101, 2), (9, 4), (0, 13)] {
            assert_eq!(jumps().passed_ms(since * HOUR, 201 * HOUR), passed * HOUR);
            assert_eq!(jumps().before_ms(201 * HOUR, passed * HOUR), since * HOUR);
        }
        assert_eq!(jumps().passed_ms(50 * HOUR, 201 * HOUR), 3 * HOUR);
        assert_eq!(jumps().before_ms(201 * HOUR, 14 * HOUR), 0);
    }

    #[test]
    fn a_skipped_date_comes_after_a_while() {
        for (date, due) in [(10 * HOUR, 10 * HOUR), (10 * HOUR + 5, 100 * HOUR + 5), (50 * HOUR, 101 * HOUR)] {
            assert_eq!(jumps().due_ms(date, HOUR), due);
        }
        assert_eq!(jumps().due_ms(50 * HOUR, 3 * HOUR), 201 * HOUR);
    }

    #[test]
    fn only_long_leaps_are_taken_out_of_a_jobs_times() {
        let mut jumps = jumps();
        jumps.leap(201 * HOUR..203 * HOUR);
        for (time, moved) in [(0, 0), (9, 197), (50, 198), (101, 199), (200, 200)] {
            assert_eq!(jumps.caught_up_ms(time * HOUR), moved * HOUR);
        }
    }

    #[test]
    fn after_a_clock_was_behind_earlier_times_are_in_the_era_before() {
        let mut jumps = Jumps::default();
        jumps.set_back(100 * HOUR, 10 * HOUR);
        jumps.leap(11 * HOUR..101 * HOUR);
        assert_eq!(jumps.resolve(Position::at(99 * HOUR)), Position(99 * HOUR));
        assert_eq!(jumps.resolve(Position::at(102 * HOUR)), Position::new(1, 102 * HOUR));
    }

    #[test]
    fn setting_back_undoes_leaps() {
        let (mut all, mut part) = (jumps(), jumps());
        all.set_back(201 * HOUR, 13 * HOUR);
        part.set_back(201 * HOUR, 53 * HOUR);
        assert_eq!((all.leaps(), all.era()), (&[][..], 1));
        assert_eq!(part.leaps(), std::slice::from_ref(&(10 * HOUR..50 * HOUR)));
        assert_eq!(all.resolve(Position::at(14 * HOUR)), Position::new(1, 14 * HOUR));
        assert_eq!(all.resolve(Position::at(12 * HOUR)), Position(12 * HOUR));
        assert_eq!(all.resolve(Position(200 * HOUR)), Position(200 * HOUR));
        assert_eq!(all.resolve(Position::new(9, 5)), Position::new(1, 5));
    }
}
