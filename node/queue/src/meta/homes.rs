//! Decides when a [home](moso_proto::homes) splits, moves or joins another.
//!
//! The fewer shards share the work, the more jobs share a log entry. So there is one home until its thread is busy, its
//! shard is much larger than others, or a disk fills up.

use super::MetaView;
use crate::base::limits::CLASSES_MAX;
use moso_proto::homes::{Homes, QUEUE_BITS, Range};
use moso_proto::setting;
use std::collections::{BTreeMap, BTreeSet};

/// A home gives work away once its thread is this busy in two looks in a row, in thousandths.
const HOT: u32 = 700;
/// The thread that takes it must be less busy by this much. A smaller difference would not pay for the move.
const GAP: u32 = 200;
/// That difference times the number of looks for which it has lasted. Each move disturbs the load for a moment, so a
/// small difference must last long enough to be more than that.
const GAP_LOOKS: u32 = 1_400;
/// Two homes join if their threads have together been less busy than this. It is far below [`HOT`], so they stay joined.
const QUIET: u32 = 400;
/// Number of looks for which they must have been, and for which nothing else must have moved.
pub const QUIET_LOOKS: u32 = 60;
/// A shard with this many more live jobs than another gives way to it, because large shards are slow to fail over.
const BACKLOG_STEP: u64 = 1_000_000;
/// The same for all its jobs so far, so that no archive becomes too large to move, and all disks are used.
const ARCHIVE_STEP: u64 = 50_000_000;

/// A node, and one of its reactors.
pub type Thread = (u32, usize);

/// A usable shard that has a leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct Led {
    pub shard: u16,
    pub thread: Thread,
    /// How much of its capacity the thread has used since the last look, in thousandths.
    pub busy: u32,
    /// Whether its machine has idle cores. If not, a further home only takes them from the others.
    pub has_idle_cores: bool,
    /// Whether a node with one of its replicas is short of disk space.
    pub lacks_space: bool,
    pub live: u64,
    pub ended: u64,
    pub classes: u32,
}

/// The position of a recent submission, and how much work it stands for.
pub type Sample = (u32, u64);

#[derive(Default)]
pub struct Planner {
    epoch: u64,
    /// How busy each thread was in the looks since the last move, the latest first.
    history: BTreeMap<Thread, Vec<u32>>,
}

impl Planner {
    /// Looks at the cluster, about once a second. Returns the ranges to move, in order, with their new homes.
    pub fn look(&mut self, view: &MetaView, led: &[Led], mut samples: Vec<Sample>) -> Vec<(Range, u16)> {
        let homes = view.homes();
        if std::mem::replace(&mut self.epoch, homes.epoch) != homes.epoch {
            self.history.clear();
        }
        let now: BTreeMap<Thread, u32> = led.iter().map(|led| (led.thread, led.busy)).collect();
        self.history.retain(|thread, _| now.contains_key(thread));
        for (thread, busy) in now {
            let history = self.history.entry(thread).or_default();
            history.insert(0, busy);
            history.truncate(QUIET_LOOKS as usize);
        }
        if homes.handover.is_some() {
            return Vec::new();
        }
        samples.sort_unstable();
        Look::new(view, led, &samples, &self.history).plan()
    }
}

struct Look<'a> {
    homes: &'a Homes,
    /// The shards that are homes.
    used: BTreeSet<u16>,
    led: &'a [Led],
    samples: &'a [Sample],
    history: &'a BTreeMap<Thread, Vec<u32>>,
    jobs_max: u64,
    backlog_step: u64,
    least_live: u64,
    least_jobs: u64,
    /// The threads that have got work in this plan.
    chosen: BTreeSet<Thread>,
}

impl<'a> Look<'a> {
    fn new(view: &'a MetaView, led: &'a [Led], samples: &'a [Sample], history: &'a BTreeMap<Thread, Vec<u32>>) -> Self {
        let (homes, jobs_max) = (view.homes(), view.setting(&setting::SHARD_JOBS_MAX));
        let least = |of: fn(&Led) -> u64| led.iter().filter(|led| !led.lacks_space).map(of).min().unwrap_or(0);
        Look {
            homes,
            used: homes.shards_in(Range::ALL),
            led,
            samples,
            history,
            jobs_max,
            backlog_step: (jobs_max / 4).clamp(1, BACKLOG_STEP),
            least_live: least(|led| led.live),
            least_jobs: least(|led| led.live + led.ended),
            chosen: BTreeSet::new(),
        }
    }

    fn plan(mut self) -> Vec<(Range, u16)> {
        let mut homes: Vec<Led> = self.led.iter().filter(|led| self.used.contains(&led.shard)).copied().collect();
        homes.sort_by_key(|home| std::cmp::Reverse(home.busy));
        let mut moves = Vec::new();
        for home in &homes {
            let away = self.vacate(home);
            moves.extend(if away.is_empty() { self.relieve(home).into_iter().collect() } else { away });
        }
        if moves.is_empty() { self.join(&homes).unwrap_or_default() } else { moves }
    }

    /// The reasons to avoid a shard, the most important first.
    fn burden(&self, led: &Led) -> (bool, bool, u64, u64) {
        let backlog = led.live.saturating_sub(self.least_live) / self.backlog_step;
        let archive = (led.live + led.ended).saturating_sub(self.least_jobs) / ARCHIVE_STEP;
        let is_full = led.live >= self.jobs_max || led.classes as usize >= CLASSES_MAX / 2;
        (led.lacks_space, is_full, backlog, archive)
    }

    /// Chooses a shard for more work. A second home on a thread would double its entries, so an existing one comes first.
    fn target(&mut self, is_allowed: impl Fn(&Self, &Led) -> bool) -> Option<Led> {
        let rank = |led: &&Led| {
            let (is_chosen, is_new) = (self.chosen.contains(&led.thread), !self.used.contains(&led.shard));
            (self.burden(led), is_chosen, led.busy / 100, is_new, led.live + led.ended, led.shard)
        };
        let best = *self.led.iter().filter(|led| is_allowed(self, led)).min_by_key(rank)?;
        self.chosen.insert(best.thread);
        Some(best)
    }

    fn ranges_of(&self, shard: u16) -> impl Iterator<Item = Range> + use<'a> {
        self.homes.iter().filter(move |(_, own)| *own == shard).map(|(range, _)| range)
    }

    /// How many homes the backlog needs. A home must know the keys of all live tasks in its ranges.
    fn needed_homes(&self) -> usize {
        (self.led.iter().map(|led| led.live).sum::<u64>() / self.backlog_step) as usize + 1
    }

    /// Moves everything away from a home, if another shard has less of a burden.
    fn vacate(&mut self, home: &Led) -> Vec<(Range, u16)> {
        let is_better = |look: &Self, led: &Led| look.burden(led) < look.burden(home);
        let Some(first) = self.target(is_better) else { return Vec::new() };
        let mut moves: Vec<_> = self.ranges_of(home.shard).map(|range| (range, first.shard)).collect();
        if self.used.len() < self.needed_homes()
            && let Some(half) = self.part(home.shard, 500)
            && let Some(second) = self.target(|look, led| led.shard != first.shard && is_better(look, led))
        {
            // The half goes first, so that its keys are copied only once.
            moves.retain_mut(|(range, _)| {
                let stays = *range != half;
                range.last = if stays && range.last == half.last { half.first - 1 } else { range.last };
                stays
            });
            moves.insert(0, (half, second.shard));
        }
        moves
    }

    /// Gives as much of a busy home's work to another thread as makes both equally busy.
    fn relieve(&mut self, home: &Led) -> Option<(Range, u16)> {
        let lasting = *self.history.get(&home.thread)?.get(..2)?.iter().min()?;
        if lasting < HOT {
            return None;
        }
        let has_room = |look: &Self, led: &Led| {
            let is_free = led.has_idle_cores && look.gap(home, led).is_some() && !look.chosen.contains(&led.thread);
            is_free && look.burden(led) <= look.burden(home)
        };
        let to = self.target(has_room)?;
        Some((self.part(home.shard, u64::from(self.gap(home, &to)? * 500 / lasting))?, to.shard))
    }

    /// How much less busy another thread has been than the home's in each of the last looks, if that justifies a move.
    fn gap(&self, home: &Led, other: &Led) -> Option<u32> {
        let looks = self.history.get(&home.thread)?.iter().zip(self.history.get(&other.thread)?);
        let least = looks.scan(u32::MAX, |least, (own, others)| {
            *least = own.saturating_sub(*others).min(*least);
            Some(*least)
        });
        least.take_while(|gap| *gap >= GAP).zip(1..).find(|(gap, looks)| gap * looks >= GAP_LOOKS).map(|(gap, _)| gap)
    }

    /// The end of one of a shard's ranges that brings about this many thousandths of its work. Queues stay whole if possible.
    fn part(&self, shard: u16, permille: u64) -> Option<Range> {
        let samples = |range: Range| self.samples.iter().filter(move |(position, _)| range.contains(*position));
        let work = |range: Range| samples(range).map(|(_, work)| work).sum::<u64>();
        let total: u64 = self.ranges_of(shard).map(work).sum();
        let wanted = total * permille / 1_000;
        let mut best = None;
        for range in self.ranges_of(shard) {
            let (mut moved, mut from_end) = (0, samples(range).rev().peekable());
            while let Some(&(position, work)) = from_end.next() {
                moved += work;
                let (first, splits_queue) = match from_end.peek() {
                    None => (range.first, false),
                    Some((before, _)) if *before == position => continue,
                    Some((before, _)) if before >> QUEUE_BITS == position >> QUEUE_BITS => (position, true),
                    Some(_) => (position >> QUEUE_BITS << QUEUE_BITS, false),
                };
                let error = moved.abs_diff(wanted) + if splits_queue { wanted * 2 / 5 } else { 0 };
                if moved < total && error < wanted && best.is_none_or(|(least, _)| error < least) {
                    best = Some((error, Range { first, ..range }));
                }
            }
        }
        best.map(|(_, range)| range)
    }

    /// Joins the two quietest homes.
    fn join(&self, homes: &[Led]) -> Option<Vec<(Range, u16)>> {
        let peak = |home: &Led| self.history.get(&home.thread)?.get(..QUIET_LOOKS as usize)?.iter().max().copied();
        let mut quiet: Vec<(u32, &Led)> = homes.iter().filter_map(|home| Some((peak(home)?, home))).collect();
        quiet.sort_by_key(|(peak, home)| (*peak, home.shard));
        let [(first_peak, first), (second_peak, second), ..] = quiet[..] else { return None };
        let together = if first.thread == second.thread { first_peak } else { first_peak + second_peak };
        let (from, to) = if self.burden(second) <= self.burden(first) { (first, second) } else { (second, first) };
        (together < QUIET && self.used.len() > self.needed_homes())
            .then(|| self.ranges_of(from.shard).map(|range| (range, to.shard)).collect())
    }
}

#[cfg(test)]
mod tests;
