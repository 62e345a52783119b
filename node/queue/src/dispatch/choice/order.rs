//! Decides whose turn it is among the classes of all shards: by rank, then by user, then by task.

use super::ledger::{Doubt, Standing};
use crate::base::hash::mix;
use crate::dispatch::hints::ClassHint;
use std::cmp::Ordering;

/// Tasks whose due times differ by at most this much may start in any order, ms. This lets a busy node serve its
/// workers from the shards that it leads, and absorbs the delay of hints.
pub(in crate::dispatch) const TOLERANCE_MS: u64 = 1_000;
/// A task counts as overtaken once its owner was served a task that was due this much later, ms.
const OVERTAKEN_MS: u64 = 10_000;
/// One in this many choices among equal shards ignores where they are led, so that no remote shard is starved.
const EVEN_ONE_IN: u64 = 16;
/// A busy node does so less often, but at least once in this many choices.
const EVEN_ONE_IN_MAX: u64 = 128;
/// A busy node begins one in this many leases with the oldest task, although newer ones may start.
const OLDEST_ONE_IN: u64 = 3;

/// A source of random numbers that depends only on its seed.
#[derive(Clone, Debug)]
pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = mix(self.0);
        self.0 % bound.max(1)
    }

    pub fn one_of<T>(&mut self, mut items: impl Iterator<Item = T> + Clone) -> Option<T> {
        items.nth(self.below(items.clone().count() as u64) as usize)
    }
}

/// Ready jobs that a request may get: one class of a shard, or all its unlisted classes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub shard: u16,
    pub is_local: bool,
    pub rank: i32,
    /// If false, only the number of ready jobs in `hint` is known.
    pub is_listed: bool,
    pub hint: ClassHint,
    pub standing: Standing,
    pub doubt: Doubt,
    pub is_tried: bool,
}

impl Candidate {
    pub fn is_same(&self, other: &Candidate) -> bool {
        let identity = |of: &Candidate| (of.shard, of.is_listed, of.hint.class, of.hint.priority);
        identity(self) == identity(other)
    }

    /// Whether both have the same rank and claimant, so that only due times decide between them.
    pub fn is_sibling(&self, other: &Candidate) -> bool {
        (self.rank, self.is_listed, self.hint.claimant) == (other.rank, other.is_listed, other.hint.claimant)
    }

    /// Orders the best candidate first.
    pub fn compare(&self, other: &Candidate) -> Ordering {
        (other.rank.cmp(&self.rank))
            .then_with(|| self.standing.load.total_cmp(&other.standing.load))
            .then_with(|| self.standing.turn.total_cmp(&other.standing.turn))
            .then_with(|| self.hint.due_ms.cmp(&other.hint.due_ms))
    }
}

/// The circumstances of one choice.
#[derive(Clone, Copy)]
pub(super) struct Draw {
    /// Serve the rank that has the oldest task, instead of the highest rank. Within that rank the usual order holds,
    /// because otherwise the user with the oldest task would get more than their part.
    pub by_age: bool,
    /// The number of jobs that the node's workers have leased in the last moment.
    pub demand: u64,
    /// The number of tasks among which to choose at random, because concurrent requests keep taking the oldest.
    pub spread: usize,
    /// The number of jobs that are about to start anyway, and so may start in any order.
    pub window: u64,
}

/// The due time up to which these siblings have about this many jobs.
pub(super) fn horizon_ms(siblings: &[&Candidate], jobs: u64) -> u64 {
    let due_by = |time_ms| siblings.iter().map(|of| of.hint.due_by(time_ms)).fold(0, u64::saturating_add);
    if due_by(u64::MAX) <= jobs {
        return u64::MAX;
    }
    let first_ms = siblings.iter().map(|of| of.hint.due_ms).min().unwrap_or(0);
    let mut low = first_ms.saturating_add(TOLERANCE_MS);
    let mut high = siblings.iter().map(|of| of.hint.due_ms.saturating_add(of.hint.span_ms)).fold(low, u64::max);
    if due_by(low) > jobs {
        return low;
    }
    while high - low > (low - first_ms) / 16 + 1 {
        let middle = low.midpoint(high);
        *if due_by(middle) > jobs { &mut high } else { &mut low } = middle;
    }
    low
}

/// Whether the first `jobs` jobs, which are due by `horizon_ms`, are half again as far apart as all jobs on average. Many
/// between them have then started already.
fn has_stragglers(siblings: &[&Candidate], jobs: u64, horizon_ms: u64) -> bool {
    let hints = || siblings.iter().map(|of| &of.hint);
    let first_ms = hints().map(|hint| hint.due_ms).min().unwrap_or(0);
    let last_ms = hints().map(|hint| hint.due_ms.saturating_add(hint.span_ms)).fold(first_ms, u64::max);
    let gap_ms = |until_ms: u64, jobs: f64| (until_ms - first_ms) as f64 / jobs;
    gap_ms(horizon_ms.min(last_ms), jobs as f64) > 1.5 * gap_ms(last_ms, hints().map(|hint| hint.ready as f64).sum())
}

pub(super) fn choose<'a>(pool: &[&'a Candidate], draw: Draw, dice: &mut Dice) -> Option<&'a Candidate> {
    let all = || pool.iter().copied();
    let listed = || all().filter(|candidate| candidate.is_listed);
    let top = all().map(|candidate| candidate.rank).max()?;
    // Nothing is known about the owners and ages of unlisted jobs, so they take part by chance.
    let mut best = dice.one_of(all().filter(|candidate| draw.by_age || candidate.rank == top))?;
    if best.is_listed || listed().any(|other| other.rank == best.rank) && dice.below(EVEN_ONE_IN) > 0 {
        let rank = if draw.by_age { listed().min_by_key(|candidate| candidate.hint.submitted_ms)?.rank } else { top };
        // A task that fits only a few workers would starve while its owner's other tasks use up the owner's part.
        let is_overtaken =
            |of: &&Candidate| of.rank == rank && of.hint.due_ms.saturating_add(OVERTAKEN_MS) < of.standing.served_ms;
        if draw.by_age
            && let Some(overtaken) = listed().filter(is_overtaken).min_by_key(|of| of.hint.due_ms)
        {
            return Some(overtaken);
        }
        best = listed().filter(|candidate| candidate.rank == rank).min_by(|a, b| a.compare(b))?;
        if draw.spread > 1 {
            let mut siblings: Vec<_> = all().filter(|other| other.is_sibling(best)).collect();
            siblings.sort_by_key(|other| other.hint.due_ms);
            return dice.one_of(siblings.iter().copied().take(draw.spread));
        }
        // A preference for local shards would deprive started tasks in other shards of most of their turns.
        let is_started = best.hint.due_ms > best.hint.submitted_ms;
        if is_started || draw.demand == 0 {
            return Some(best);
        }
    }
    let mut equal: Vec<_> = all().filter(|other| other.is_sibling(best)).collect();
    let own = draw.window * equal.len() as u64 / pool.len() as u64;
    // Without regular turns, the oldest task could stay in the window while newer ones pass through it.
    let may_pass = own > 0 && !equal.iter().any(|other| other.hint.is_limited) && dice.below(OLDEST_ONE_IN) > 0;
    let horizon_ms =
        may_pass.then(|| horizon_ms(&equal, own)).filter(|horizon_ms| !has_stragglers(&equal, own, *horizon_ms));
    let until_ms = horizon_ms.unwrap_or(best.hint.due_ms.saturating_add(TOLERANCE_MS));
    equal.retain(|other| other.hint.due_ms <= until_ms);
    prefer_local(&equal, draw.demand, dice)
}

/// A shard that this node leads saves a network hop for the lease and for the result. It is chosen unless another one,
/// drawn at random, has many more jobs than the node's workers will take soon.
fn prefer_local<'a>(equal: &[&'a Candidate], demand: u64, dice: &mut Dice) -> Option<&'a Candidate> {
    let any = *dice.one_of(equal.iter())?;
    if dice.below((EVEN_ONE_IN + demand).min(EVEN_ONE_IN_MAX)) == 0 {
        return Some(any);
    }
    let larger = std::cmp::max_by_key(any, *dice.one_of(equal.iter())?, |candidate| candidate.hint.ready);
    let local = dice.one_of(equal.iter().copied().filter(|candidate| candidate.is_local));
    let is_enough = |local: &&Candidate| larger.hint.ready <= local.hint.ready.saturating_mul(2).saturating_add(demand);
    local.filter(is_enough).or(Some(larger))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 1,000 choices go to a remote shard, beside a local one with 10 jobs of rank 0 that are due at 5 s.
    fn remote_choices(rank: i32, ready: u64, due_ms: u64, by_age: bool) -> usize {
        let candidate = |is_local: bool, rank, ready, due_ms| Candidate {
            shard: is_local.into(),
            is_local,
            rank,
            is_listed: true,
            hint: ClassHint { ready, due_ms, submitted_ms: due_ms, ..ClassHint::default() },
            standing: Standing::default(),
            doubt: Doubt::None,
            is_tried: false,
        };
        let pool = [&candidate(true, 0, 10, 5_000), &candidate(false, rank, ready, due_ms)];
        let (draw, mut dice) = (Draw { by_age, demand: 20, spread: 1, window: 0 }, Dice(1));
        (0..1_000).filter(|_| !choose(&pool, draw, &mut dice).unwrap().is_local).count()
    }

    #[test]
    fn a_local_shard_is_preferred_only_among_equals() {
        assert!((1..40).contains(&remote_choices(0, 40, 4_000, false)));
        assert!(remote_choices(0, 41, 4_000, false) > 600, "it has many more jobs");
        assert_eq!(remote_choices(0, 1, 3_999, false), 1_000, "its task is older");
        assert_eq!(remote_choices(1, 1, 9_000, false), 1_000, "its priority is higher");
    }

    #[test]
    fn a_choice_by_age_ignores_the_rank() {
        assert_eq!([false, true].map(|by_age| remote_choices(-1, 1, 4_999, by_age)), [0, 1_000]);
    }
}
