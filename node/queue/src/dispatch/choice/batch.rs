//! Divides a request for several jobs among shares and users.
//!
//! Each gets as many jobs as it would if the jobs of all shards were in a single line.

use super::order::{Candidate, Draw, TOLERANCE_MS, horizon_ms};
use crate::dispatch::hints::ClassHint;
use crate::dispatch::query::Turn;
use crate::dispatch::share::ShareOrder;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// A large budget is handed out in about this many portions, to bound the work.
const PORTIONS: u64 = 64;

#[derive(Clone, Copy)]
pub(super) struct Budget {
    pub jobs: u64,
    pub cores: u64,
    /// How many of the jobs the worker can take. A busy node looks ahead by more.
    pub asked: u64,
    /// How many of the jobs may start in any order.
    pub window: u64,
}

/// The turns in one shard. The number of ready jobs in each candidate is the number that it is expected to give.
pub(super) type Turns = Vec<(Candidate, Turn)>;

/// The candidates of one rank and claimant, by due time, and the number of jobs allotted to them.
struct Contender<'a> {
    siblings: &'a [&'a Candidate],
    ready: u64,
    jobs: u64,
    /// If its share has jobs of a higher priority: what those leave of the request for all contenders of its rank.
    leftover: Option<u64>,
}

impl Contender<'_> {
    fn first(&self) -> &Candidate {
        self.siblings[0]
    }

    /// The load including the allotted jobs. The bits of non-negative floats have the same order as their values.
    fn load(&self) -> u64 {
        let Candidate { standing, hint, .. } = self.first();
        standing.load_with(f64::from(hint.size.cost) * self.jobs as f64).to_bits()
    }
}

/// A turn for `jobs` jobs, which ends before the tasks that must wait for one of the `others`.
pub(super) fn turn<'a>(of: &Candidate, jobs: u64, others: impl Iterator<Item = &'a Candidate>, draw: Draw) -> Turn {
    let due = others.filter(|other| other.is_sibling(of) && !other.is_same(of)).map(|other| other.hint.due_ms);
    let next_ms = match draw.spread {
        1 => due.min(),
        spread => due.collect::<BinaryHeap<_>>().into_sorted_vec().get(spread - 1).copied(),
    };
    let until_ms = next_ms.unwrap_or(u64::MAX).saturating_add(TOLERANCE_MS);
    // A busy node may choose a task that is not the oldest.
    let horizon_ms = if draw.window > 0 { of.hint.due_ms.saturating_add(TOLERANCE_MS) } else { 0 };
    Turn {
        class: of.hint.class,
        priority: of.hint.priority,
        jobs: jobs.try_into().unwrap_or(u32::MAX),
        until_ms,
        horizon_ms,
    }
}

/// The turns in the shard of the `chosen` candidate, beginning with its own, and those in other shards that are within
/// the window. The pool must have only listed classes.
pub(super) fn divide(
    chosen: &Candidate,
    mut pool: Vec<&Candidate>,
    mut budget: Budget,
    order: &ShareOrder,
    draw: Draw,
) -> (Turns, BTreeMap<u16, Turns>) {
    let whole = budget.jobs;
    pool.sort_by_key(|of| (of.rank, of.hint.claimant, !of.is_same(chosen), of.hint.due_ms));
    let ready = |siblings: &[&Candidate]| siblings.iter().map(|of| of.hint.ready).fold(0, u64::saturating_add);
    let groups = pool.chunk_by(|a, b| a.is_sibling(b));
    let mut all: Vec<_> =
        groups.map(|siblings| Contender { siblings, ready: ready(siblings), jobs: 0, leftover: None }).collect();
    let precedence = |of: &Contender<'_>| (of.first().rank != chosen.rank, !of.first().is_same(chosen));
    all.sort_by(|a, b| precedence(a).cmp(&precedence(b)).then_with(|| a.first().compare(b.first())));
    keep_priorities(&mut all, budget.asked);
    if !draw.by_age && all.iter().any(|other| other.first().hint.claimant.share != chosen.hint.claimant.share) {
        let more = budget.jobs;
        for share in all.chunk_by_mut(|a, b| a.first().hint.claimant.share == b.first().hint.claimant.share) {
            allot(share, order.room(share[0].first().hint.claimant.share, more), &mut budget);
        }
    }
    allot(&mut all, u64::MAX, &mut budget);

    let (mut turns, mut elsewhere) = (Turns::new(), BTreeMap::<u16, Turns>::new());
    for Contender { siblings, ready, jobs, leftover } in all {
        let mut left = jobs.max(turns.is_empty().into());
        if left == 0 {
            continue;
        }
        let window = left.saturating_mul(budget.window) / (whole - budget.jobs).max(1);
        let horizon_ms = if budget.window > 0 { horizon_ms(siblings, window) } else { 0 };
        // What is left of the budget goes to jobs that have arrived since the hints were sent.
        let spare = if leftover.is_none() { budget.jobs } else { 0 };
        // Tasks that start in the same batch need not wait for each other.
        let others = || siblings.iter().copied().filter(|other| jobs < ready || other.shard != chosen.shard);
        for own in siblings.iter().filter(|own| own.shard == chosen.shard) {
            let mut part = turn(own, left.min(own.hint.ready) + spare, others(), draw);
            part.horizon_ms = if turns.is_empty() { part.horizon_ms.max(horizon_ms) } else { horizon_ms };
            let due = own.hint.due_by(part.until_ms.max(part.horizon_ms));
            let expected = if budget.window > 0 { due } else { own.hint.ready }.min(left);
            if left > 0 && due > 0 {
                left -= expected;
                turns.push((expecting(own, expected), part));
            }
        }
        for other in siblings.iter().filter(|other| budget.window > 0 && other.shard != chosen.shard) {
            let expected = other.hint.due_by(horizon_ms).min(left);
            if expected == 0 {
                break;
            }
            left -= expected;
            let part = Turn { until_ms: 0, horizon_ms, ..turn(other, expected, std::iter::empty(), draw) };
            elsewhere.entry(other.shard).or_default().push((expecting(other, expected), part));
        }
    }
    (turns, elsewhere)
}

fn expecting(candidate: &Candidate, ready: u64) -> Candidate {
    Candidate { hint: ClassHint { ready, ..candidate.hint }, ..*candidate }
}

/// Looking ahead must not let a job pass one of its share that has a higher priority.
fn keep_priorities(contenders: &mut [Contender<'_>], asked: u64) {
    let mut leftovers = BTreeMap::new();
    for equals in contenders.chunk_by_mut(|a, b| a.first().rank == b.first().rank) {
        let share = equals[0].first().hint.claimant.share;
        let leftover = leftovers.get(&share).copied();
        equals.iter_mut().for_each(|contender| contender.leftover = leftover);
        leftovers.insert(share, equals.iter().map(|of| of.ready).fold(leftover.unwrap_or(asked), u64::saturating_sub));
    }
}

/// Allots jobs that cost up to `room`, rank by rank, each time to the contender with the lowest load.
fn allot(contenders: &mut [Contender<'_>], mut room: u64, budget: &mut Budget) {
    for equals in contenders.chunk_by_mut(|a, b| a.first().rank == b.first().rank) {
        let mut most =
            equals.iter().map(|of| of.jobs).fold(equals[0].leftover.unwrap_or(u64::MAX), u64::saturating_sub);
        let portion =
            if equals.len() == 1 { u64::MAX } else { budget.jobs.min(budget.cores).min(most).div_ceil(PORTIONS) };
        let mut heap: BinaryHeap<_> = equals.iter().enumerate().map(|(at, of)| Reverse((of.load(), at))).collect();
        while let Some(Reverse((_, at))) = heap.pop().filter(|_| budget.jobs > 0 && room > 0) {
            let contender = &mut equals[at];
            let size = contender.first().hint.size;
            let (cores, cost) = (u64::from(size.needs.cores.max(1)), u64::from(size.cost.max(1)));
            let limits = [contender.ready - contender.jobs, budget.jobs, budget.cores / cores, room.div_ceil(cost)];
            let jobs = limits.into_iter().fold(portion.min(most), u64::min);
            most -= jobs;
            contender.jobs += jobs;
            budget.cores -= jobs * cores;
            budget.jobs = (budget.jobs - jobs).min(budget.cores);
            room = room.saturating_sub(jobs * cost);
            heap.extend((jobs > 0).then(|| Reverse((contender.load(), at))));
        }
    }
}
