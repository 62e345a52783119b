//! Decides when a [home](moso_proto::homes) splits, moves or joins another.
//!
//! The fewer shards share the work, the more jobs share a log entry. So there is one home until its thread is busy, its
//! shard is much larger than others, or a disk fills up.

mod work;

pub use work::Sample;

use super::MetaView;
use crate::base::limits::CLASSES_MAX;
use moso_proto::homes::{Homes, QUEUE_BITS, Range};
use moso_proto::object::ShardTable;
use moso_proto::setting;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use work::Work;

/// A home gives work away once its thread is this busy in two looks in a row, in thousandths.
const HOT: u32 = 700;
/// From here on, how busy a thread is no longer tells how much it lacks.
const FULL: u32 = 900;
/// The thread that takes work must be less busy by this much. A smaller difference would not pay for the move.
const GAP: u32 = 200;
/// That difference times the number of looks for which it has lasted. Each move disturbs the load for a moment, so a
/// small difference must last long enough to be more than that.
const GAP_LOOKS: u32 = 1_400;
/// While a thread is full, such a difference counts only after this many looks without a move. Before that, it is more
/// likely to come from the uneven shares of other threads.
const SETTLED_LOOKS: usize = 10;
/// A thread that had to give work away for being busier than others gets no even share for this many looks. Its machine
/// may be slower, or its jobs more expensive.
const SPARED_LOOKS: u32 = 600;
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

#[derive(Default)]
pub struct Planner {
    epoch: u64,
    /// How busy each thread was in the looks since the last move, the latest first.
    history: BTreeMap<Thread, Vec<u32>>,
    work: Work,
    /// The threads that get no even share, and for how many more looks.
    spared: BTreeMap<Thread, u32>,
}

impl Planner {
    /// Looks at the cluster, about once a second. Returns the ranges to move, in order, with their new homes.
    pub fn look(&mut self, view: &MetaView, led: &[Led], samples: Vec<Sample>) -> Vec<(Range, u16)> {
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
        self.work.add(samples);
        self.spared.retain(|_, looks| std::mem::replace(looks, looks.saturating_sub(1)) > 0);
        if homes.handover.is_some() {
            return Vec::new();
        }
        Look::new(view, led, self).plan()
    }
}

struct Look<'a> {
    homes: &'a Homes,
    table: &'a ShardTable,
    /// The shards that are homes.
    used: BTreeSet<u16>,
    led: &'a [Led],
    /// Estimated only if a home may have to be divided.
    samples: LazyCell<Vec<Sample>, Box<dyn FnOnce() -> Vec<Sample> + 'a>>,
    history: &'a BTreeMap<Thread, Vec<u32>>,
    spared: &'a mut BTreeMap<Thread, u32>,
    jobs_max: u64,
    backlog_step: u64,
    least_live: u64,
    least_jobs: u64,
    /// The threads that have got work in this plan.
    chosen: BTreeSet<Thread>,
}

impl<'a> Look<'a> {
    fn new(view: &'a MetaView, led: &'a [Led], planner: &'a mut Planner) -> Self {
        let Planner { history, work, spared, .. } = planner;
        let (homes, jobs_max) = (view.homes(), view.setting(&setting::SHARD_JOBS_MAX));
        let least = |of: fn(&Led) -> u64| led.iter().filter(|led| !led.lacks_space).map(of).min().unwrap_or(0);
        Look {
            homes,
            table: view.shards(),
            used: homes.shards_in(Range::ALL),
            led,
            samples: LazyCell::new(Box::new(|| work.estimate())),
            history,
            spared,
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
        let mut moves: Vec<_> = homes.iter().flat_map(|home| self.vacate(home)).collect();
        if moves.is_empty() {
            moves = self.balance(&homes);
        }
        if moves.is_empty() { self.join(&homes).unwrap_or_default() } else { moves }
    }

    /// Evens out the threads' work, then the nodes' copies of it, and last how busy the threads are.
    fn balance(&mut self, homes: &[Led]) -> Vec<(Range, u16)> {
        let hot: Vec<(&Led, u32)> = homes.iter().filter_map(|home| Some((home, self.heat(home)?))).collect();
        let looks = |(home, _): &(&Led, u32)| &self.history[&home.thread];
        let is_full = hot.iter().map(looks).any(|looks| looks.iter().take(SETTLED_LOOKS).any(|busy| *busy >= FULL));
        let is_settled = hot.iter().map(looks).any(|looks| looks.len() >= SETTLED_LOOKS);
        let mut moves = Vec::new();
        if is_full {
            moves.extend(hot.iter().filter_map(|(home, _)| self.share(home)));
            if moves.is_empty() {
                moves = self.spread_copies(homes);
            }
        }
        if moves.is_empty() && (is_settled || !is_full) {
            moves.extend(hot.iter().filter_map(|(home, heat)| self.relieve(home, *heat)));
        }
        moves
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
            && let Some(half) = self.part(home.shard, self.work_of(home.shard) / 2)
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

    /// How busy a home's thread has been in both of the last looks, if that is enough to give work away.
    fn heat(&self, home: &Led) -> Option<u32> {
        self.history.get(&home.thread)?.get(..2)?.iter().copied().min().filter(|busy| *busy >= HOT)
    }

    fn may_help(&self, home: &Led, other: &Led) -> bool {
        other.has_idle_cores && self.burden(other) <= self.burden(home)
    }

    /// The estimated work of each thread's homes.
    fn work_by_thread(&self) -> BTreeMap<Thread, u64> {
        let mut threads = BTreeMap::new();
        self.led.iter().for_each(|led| *threads.entry(led.thread).or_default() += self.work_of(led.shard));
        threads
    }

    fn work_of(&self, shard: u16) -> u64 {
        self.ranges_of(shard).flat_map(|range| self.samples_in(range)).map(|(_, work)| work).sum()
    }

    fn samples_in(&self, range: Range) -> &[Sample] {
        let from = &self.samples[self.samples.partition_point(|(position, _)| *position < range.first)..];
        &from[..from.partition_point(|(position, _)| *position <= range.last)]
    }

    /// Moves what a hot thread has beyond an even share of the work to one of the threads that have least.
    ///
    /// How busy they are would understate the difference. A full thread cannot show how much it lacks, and the others
    /// are busy with copying its log and forwarding its jobs.
    fn share(&mut self, home: &Led) -> Option<(Range, u16)> {
        let work = self.work_by_thread();
        let (own, even) = (work[&home.thread], work.values().sum::<u64>() / work.len() as u64);
        let is_open = |look: &Self, led: &Led| look.may_help(home, led) && !look.spared.contains_key(&led.thread);
        let least = self.led.iter().filter(|led| is_open(self, led)).map(|led| work[&led.thread]).min()?;
        if even == 0 || own <= even + even / 8 || own <= least + even / 4 || self.chosen.contains(&home.thread) {
            return None;
        }
        let to = self.target(|look, led| {
            let (own, others) = (&look.history[&home.thread], &look.history[&led.thread]);
            let looks = own.iter().zip(others);
            let is_less_busy = looks.map(|(own, others)| i64::from(*own) - i64::from(*others)).sum::<i64>() > 0;
            // A node that has missed a look has lost its samples, and only seems to get little.
            let has_least = work[&led.thread] <= least + even / 8 && others.len() >= own.len().min(work::LOOKS_MAX);
            is_open(look, led) && is_less_busy && has_least && !look.chosen.contains(&led.thread)
        })?;
        let (half, lack) = ((own - work[&to.thread]) / 2, even.saturating_sub(work[&to.thread]));
        // Whole shares can be divided again without leaving small ranges.
        let moved = if half >= even { (half + even / 4) / even * even } else { half.max(lack).min(own - even) };
        self.chosen.insert(home.thread);
        Some((self.part(home.shard, moved.min(self.work_of(home.shard) / 2))?, to.shard))
    }

    /// Whether a shard is led by the node to which its leadership returns.
    fn is_preferred(&self, led: &Led) -> bool {
        self.table.replicas.get(usize::from(led.shard) - 1).and_then(|nodes| nodes.first()) == Some(&led.thread.0)
    }

    fn followers(&self, shard: u16) -> &'a [u32] {
        self.table.replicas.get(usize::from(shard) - 1).and_then(|nodes| nodes.get(1..)).unwrap_or_default()
    }

    /// Moves homes to other shards of their threads whose followers copy less work. Nodes have equally many replicas,
    /// but one of them may follow far more of the few shards that are homes.
    fn spread_copies(&self, homes: &[Led]) -> Vec<(Range, u16)> {
        let (mut copied, mut moves) = (BTreeMap::<u32, u64>::new(), Vec::new());
        // A home whose node has missed the look has lost its samples.
        if homes.len() < self.used.len() {
            return moves;
        }
        let mean = homes.iter().map(|home| self.work_of(home.shard)).sum::<u64>() / homes.len() as u64;
        for &shard in &self.used {
            self.followers(shard).iter().for_each(|node| *copied.entry(*node).or_default() += self.work_of(shard));
        }
        for home in homes {
            let work = self.work_of(home.shard);
            self.followers(home.shard).iter().for_each(|node| *copied.entry(*node).or_default() -= work);
            let crowd = |shard| self.followers(shard).iter().filter_map(|node| copied.get(node)).sum::<u64>();
            let is_alike = |led: &&Led| {
                let is_safe = self.followers(led.shard).len() >= self.followers(home.shard).len();
                let stays = self.is_preferred(home) && self.is_preferred(led) && led.thread == home.thread;
                stays && is_safe && !self.used.contains(&led.shard) && self.burden(led) <= self.burden(home)
            };
            let best = self.led.iter().filter(is_alike).map(|led| led.shard).min_by_key(|shard| crowd(*shard));
            // A small home must not follow the noise of large ones.
            let better = best.filter(|best| work > 0 && crowd(*best) + work.max(mean) / 2 < crowd(home.shard));
            moves.extend(better.iter().flat_map(|to| self.ranges_of(home.shard).map(|range| (range, *to))));
            let followers = self.followers(better.unwrap_or(home.shard));
            followers.iter().for_each(|node| *copied.entry(*node).or_default() += work);
        }
        moves
    }

    /// Gives as much of a hot home's work to another thread as makes both equally busy.
    fn relieve(&mut self, home: &Led, heat: u32) -> Option<(Range, u16)> {
        let to = self.target(|look, led| {
            look.may_help(home, led) && look.gap(home, led).is_some() && !look.chosen.contains(&led.thread)
        })?;
        let moved = self.work_of(home.shard) / u64::from(2 * heat) * u64::from(self.gap(home, &to)?);
        // Jobs differ in cost, so a move can overshoot. Work goes back in small steps, or it would do so forever.
        let part = self.part(home.shard, if self.spared.contains_key(&to.thread) { moved / 4 } else { moved })?;
        self.spared.insert(home.thread, SPARED_LOOKS);
        Some((part, to.shard))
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

    /// The end of one of a shard's ranges that brings about this much of its work. Queues stay whole if possible.
    fn part(&self, shard: u16, wanted: u64) -> Option<Range> {
        let (total, mut best) = (self.work_of(shard), None);
        for range in self.ranges_of(shard) {
            let (mut moved, mut from_end) = (0, self.samples_in(range).iter().rev().peekable());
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
