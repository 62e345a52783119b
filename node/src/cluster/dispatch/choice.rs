//! Chooses the shard that a lease request asks.
//!
//! Of the shards with work, one whose best job has the best share and priority is asked. For fair share, every second
//! request prefers a shard with a waiting user who runs far fewer jobs than the waiting users of other shards. Among
//! equals, a shard led here saves a hop for lease and result, so it is preferred unless another one drawn at random has
//! far more jobs. Some requests go to any shard, so that none is passed over forever.

use parking_lot::Mutex;
use rand::Rng;
use rand::seq::IteratorRandom;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// One in this many choices is a uniform draw among the best shards. Otherwise a shard with few jobs on another node
/// would starve as long as those led here have work.
const EVEN_ONE_IN: u64 = 16;
/// A busy node draws uniformly less often, but at least once in this many choices.
const EVEN_ONE_IN_MAX: u64 = 128;
/// Window for measuring demand, ms. A difference between shards that workers consume within it is not worth a hop.
const WINDOW_MS: u64 = 250;

/// A shard that may have work.
#[derive(Clone, Copy)]
pub struct Candidate {
    pub shard: u16,
    pub leader: u32,
    pub ready: u64,
    /// See [`crate::model::hints::rank_of`].
    pub rank: i32,
    /// See [`Turn::size`](crate::model::hints::Turn::size); 0: new, or as in the other shards.
    pub size: u8,
}

/// The shards among which a request chooses.
#[derive(Clone, Copy, PartialEq)]
pub enum Draw {
    /// The shards whose best job comes first.
    Best,
    /// All shards, for a request that takes jobs by age alone.
    ByAge,
    /// All shards, with equal probability.
    Any,
}

/// Jobs that this node's workers took from each queue: the number of a window, the jobs in it, and those in the one
/// before.
#[derive(Default)]
pub struct Demand(Mutex<BTreeMap<u32, (u64, u64, u64)>>);

impl Demand {
    pub fn note(&self, queue: u32, jobs: usize, now_ms: u64) {
        let mut queues = self.0.lock();
        let counts = queues.entry(queue).or_default();
        let (window, now, before) = Self::at(*counts, now_ms);
        *counts = (window, now + jobs as u64, before);
    }

    /// Jobs in the last whole window.
    pub fn recent(&self, queue: u32, now_ms: u64) -> u64 {
        self.0.lock().get(&queue).map_or(0, |counts| Self::at(*counts, now_ms).2)
    }

    fn at((window, now, before): (u64, u64, u64), now_ms: u64) -> (u64, u64, u64) {
        match (now_ms / WINDOW_MS).saturating_sub(window) {
            0 => (window, now, before),
            1 => (window + 1, 0, now),
            passed => (window + passed, 0, 0),
        }
    }
}

/// Merges candidates that have the same shard.
pub fn merge(candidates: &mut Vec<Candidate>) {
    candidates.sort_unstable_by_key(|candidate| candidate.shard);
    candidates.dedup_by(|next, first| {
        let same = next.shard == first.shard;
        if same {
            let order = |candidate: &Candidate| (candidate.rank, Reverse(candidate.size));
            let better = if order(next) > order(first) { *next } else { *first };
            *first = Candidate { ready: first.ready + next.ready, ..better };
        }
        same
    });
}

/// Removes and returns a candidate. `slack` is the queue's [`Demand::recent`].
pub fn choose(candidates: &mut Vec<Candidate>, node: u32, draw: Draw, slack: u64) -> Option<Candidate> {
    let mut rng = rand::rng();
    // Apply fair share only to half of the choices, or other users would starve beside one with many short jobs.
    let by_turn = rng.random_ratio(1, 2);
    let order = |c: &Candidate| (c.rank, Reverse(if by_turn { c.size } else { 0 }));
    let top = candidates.iter().map(order).max()?;
    // A busy node soon finds the old jobs of equal shards, because they pile up.
    let any = match draw {
        Draw::Best => false,
        Draw::ByAge => slack < EVEN_ONE_IN || candidates.iter().any(|c| order(c) != top),
        Draw::Any => true,
    };
    let even = rng.random_range(0..(EVEN_ONE_IN + slack).min(EVEN_ONE_IN_MAX)) == 0;
    let mut draw = |eligible: &dyn Fn(&Candidate) -> bool| {
        let eligible = candidates.iter().enumerate().filter(|(_, c)| eligible(c));
        eligible.map(|(at, c)| (at, c.ready)).choose(&mut rng)
    };
    let best = |c: &Candidate| any || order(c) == top;
    if any || even {
        return draw(&best).map(|(at, _)| candidates.swap_remove(at));
    }
    let here = draw(&|c| best(c) && c.leader == node);
    let other = [draw(&best), draw(&best)].into_iter().flatten().max_by_key(|&(_, ready)| ready);
    let chosen = match (here, other) {
        (Some(here), Some(other)) if other.1 <= here.1.saturating_mul(2).saturating_add(slack) => Some(here),
        (_, other) => other,
    };
    chosen.map(|(at, _)| candidates.swap_remove(at))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidates() -> Vec<Candidate> {
        let of = |(shard, leader, ready, rank)| Candidate { shard, leader, ready, rank, size: 0 };
        [(1, 1, 10, 5), (2, 2, 100, 5), (3, 3, 1_000, 1), (4, 3, 1, 0)].map(of).into()
    }

    #[test]
    fn the_highest_priority_is_asked_first() {
        for _ in 0..100 {
            let mut left = candidates();
            let mut next = || choose(&mut left, 1, Draw::Best, 0).map(|c| c.shard);
            let first = [next(), next()];
            assert!(first == [Some(1), Some(2)] || first == [Some(2), Some(1)], "{first:?}");
            assert_eq!([next(), next(), next()], [Some(3), Some(4), None]);
        }
    }

    #[test]
    fn a_shard_led_here_is_asked_unless_another_has_much_more() {
        let of = |shard, leader, ready| Candidate { shard, leader, ready, rank: 0, size: 0 };
        let first = |other| {
            let chosen =
                || choose(&mut vec![of(1, 1, 10), of(2, 2, other), of(3, 2, other)], 1, Draw::Best, 0).unwrap().shard;
            (0..1_000).filter(|_| chosen() == 1).count()
        };
        // 958 on average: the other shards have their turn, or they would starve while this one is never empty.
        assert!((900..1_000).contains(&first(1)), "{}", first(1));
        assert!((900..1_000).contains(&first(20)), "{}", first(20));
        // Only when nothing else is drawn.
        assert!((1..300).contains(&first(21)), "{}", first(21));
    }

    /// Leases by one node until ten jobs of a shard that another node leads are taken, beside 63 shards full of work.
    fn leases_until_ten(size: u8) -> usize {
        let of = |shard: u16| Candidate { shard, leader: 1 + u32::from(shard % 3), ready: 10_000, rank: 0, size };
        let (mut left, mut leases) = (10, 0);
        while left > 0 {
            let mut all: Vec<_> = (1..=63).map(of).collect();
            all.push(Candidate { shard: 64, leader: 2, ready: left, rank: 0, size: 0 });
            left -= u64::from(choose(&mut all, 1, Draw::Best, 0).unwrap().shard == 64);
            leases += 1;
        }
        leases
    }

    #[test]
    fn a_user_with_few_jobs_has_a_turn_beside_one_with_jobs_in_all_shards() {
        let leases = leases_until_ten(10);
        println!("{leases} leases; without hints of turns {}", leases_until_ten(0));
        assert!(leases < 80, "{leases}");
    }

    #[test]
    fn every_shard_is_asked_at_times() {
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..1_000 {
            seen.insert(choose(&mut candidates(), 1, Draw::Any, 0).unwrap().shard);
        }
        assert_eq!(seen.len(), 4, "a shard whose jobs have low priorities would starve behind jobs that fit nobody");
    }

    #[test]
    fn a_busy_node_asks_its_own_shards_but_no_other_starves() {
        let of = |shard, leader, ready, rank| Candidate { shard, leader, ready, rank, size: 0 };
        let elsewhere = |other: Candidate, draw| {
            let chosen = || choose(&mut vec![of(1, 1, 10, 0), other], 1, draw, 100).unwrap().shard;
            (0..20_000).filter(|_| chosen() == 2).count()
        };
        for draw in [Draw::Best, Draw::ByAge] {
            // 86 on average.
            assert!((1..200).contains(&elsewhere(of(2, 2, 120, 0), draw)));
            assert!(elsewhere(of(2, 2, 121, 0), draw) > 10_000, "more than the workers here take soon");
        }
        assert_eq!(elsewhere(of(2, 2, 1, 1), Draw::Best), 20_000, "priority comes first");
        assert!(elsewhere(of(2, 2, 1, -1), Draw::ByAge) > 9_000, "age does not go by priority");
    }

    #[test]
    fn demand_is_that_of_the_last_whole_window() {
        let demand = Demand::default();
        demand.note(7, 100, 0);
        demand.note(7, 20, WINDOW_MS - 1);
        assert_eq!(demand.recent(7, WINDOW_MS - 1), 0, "one burst is no steady demand");
        demand.note(7, 5, WINDOW_MS);
        assert_eq!([1, 2, 3].map(|windows| demand.recent(7, windows * WINDOW_MS)), [120, 5, 0]);
        assert_eq!(demand.recent(8, WINDOW_MS), 0);
    }
}
