//! Enforces the caps on running jobs and their cores, of a queue, a user or a group, across all shards.
//!
//! A shard leases only as many jobs as its quota allows, and the quotas of all shards together never exceed the cap. A
//! shard without free quota collects what others do not use: it reads the quotas of all
//! others, which give up half of what is free, and takes the rest of the cap. Each collection has a ticket. A shard
//! that has seen a newer one refuses older ones, so of two collections at the same time at most one succeeds.
//!
//! None of this is stored. A new leader has a quota for just the jobs that are leased, and no more until it collects.
//! It does not know which jobs have started recently, so after a change of leaders slightly more jobs may start in a
//! minute than a limit allows.

mod turns;

use crate::dispatch::caps::{Capped, QuotaCall, ShardQuota, Ticket};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use turns::Turns;

/// Minimum time between two counts of leased jobs for one cap, ms: a count examines all classes.
const COUNT_MS: u64 = 10;
/// How long a ticket shuts out older ones, ms. It has a clock's time, which may have been set back since. The order only
/// lets one of several collections succeed: that no two do follows from each finding its own ticket at the end.
const TICKET_MS: u64 = 5_000;
const MINUTE_MS: u64 = 60_000;

#[derive(Default)]
pub struct ShardQuotas {
    quotas: BTreeMap<Capped, Kept>,
    /// Older tickets may have been refused by the previous leader.
    since: Ticket,
    /// When this replica became the leader, monotonic ms.
    since_ms: u64,
}

#[derive(Default)]
struct Kept {
    /// The quota: maximum jobs that may be leased here. It was granted under `cap`, and is void once the cap changes.
    /// Under a cap on cores, this and the next fields count cores.
    size: u64,
    cap: u64,
    /// Jobs leased at the last count, and all taken since.
    used: u64,
    /// Jobs taken whose leases are not in the log yet.
    proposed: u64,
    counted_ms: u64,
    ticket: Ticket,
    ticket_ms: u64,
    /// Jobs taken in the last minute, with the time. Only for caps on starts.
    started: VecDeque<(u64, u64)>,
    /// Only for caps on cores.
    turns: Turns,
}

impl Kept {
    /// Jobs taken in the last minute.
    fn started(&mut self, now_ms: u64) -> u64 {
        while self.started.front().is_some_and(|(at_ms, _)| at_ms + MINUTE_MS <= now_ms) {
            self.started.pop_front();
        }
        self.started.iter().map(|(_, jobs)| jobs).sum()
    }

    fn count(&mut self, cap: u64, leased: u64, now_ms: u64) {
        (self.used, self.counted_ms) = (leased + self.proposed, now_ms);
        if self.cap != cap {
            self.size = self.used;
        }
    }

    fn free(&self) -> u64 {
        self.size.saturating_sub(self.used)
    }
}

impl ShardQuotas {
    /// Resets all quotas, because this replica has become the leader.
    pub fn begin(&mut self, wall_ms: u64, now_ms: u64) {
        *self = ShardQuotas { quotas: BTreeMap::new(), since: (wall_ms, 0), since_ms: now_ms };
    }

    /// How many more jobs may be leased. `leased` counts the jobs that are leased now.
    pub fn free(&mut self, capped: &Capped, cap: u64, now_ms: u64, leased: impl FnOnce() -> u64) -> u64 {
        let kept = self.quotas.entry(capped.clone()).or_default();
        if kept.cap != cap {
            return 0;
        }
        if kept.free() == 0 && now_ms >= kept.counted_ms + COUNT_MS {
            let used = if matches!(capped, Capped::Starts(_)) { kept.started(now_ms) } else { leased() };
            kept.count(cap, used, now_ms);
        }
        kept.free()
    }

    /// Like [`free`](Self::free), for jobs with this many cores under a cap on cores. `count` also returns the widths of
    /// the jobs that are ready.
    pub fn free_of_width(
        &mut self,
        (capped, cap): (&Capped, u64),
        cores: u32,
        now_ms: u64,
        count: impl FnOnce() -> (u64, BTreeSet<u32>),
    ) -> u64 {
        let wall_ms = self.wall_ms(now_ms);
        let kept = self.quotas.entry(capped.clone()).or_default();
        if kept.cap != cap {
            return 0;
        }
        let jobs = |kept: &Kept| {
            let for_others = kept.turns.kept_from(kept.turns.wait_of(cores, wall_ms), wall_ms);
            kept.free().saturating_sub(for_others) / u64::from(cores)
        };
        if jobs(kept) == 0 && now_ms >= kept.counted_ms + COUNT_MS {
            let (leased, ready) = count();
            kept.count(cap, leased, now_ms);
            kept.turns.retain(|cores| u64::from(cores) <= cap && ready.contains(&cores));
        }
        jobs(kept)
    }

    /// Notes that a cap has refused jobs with this many cores. Returns what they are short of.
    pub fn refused(&mut self, (capped, cap): (&Capped, u64), cores: u32, now_ms: u64) -> Capped {
        let (Capped::Cores(name) | Capped::Gpus(name)) = capped else { return capped.clone() };
        let wall_ms = self.wall_ms(now_ms);
        let turns = &mut self.quotas.entry(capped.clone()).or_default().turns;
        // Jobs that can never run must not hold up the others.
        if u64::from(cores) <= cap {
            turns.refused(cores, wall_ms);
        }
        let waiting = if matches!(capped, Capped::Gpus(_)) { Capped::WaitingForGpus } else { Capped::Waiting };
        waiting(name.clone(), turns.wait_of(cores, wall_ms))
    }

    /// Unix time that does not jump while this replica leads, ms.
    fn wall_ms(&self, now_ms: u64) -> u64 {
        self.since.0.saturating_add(now_ms.saturating_sub(self.since_ms))
    }

    /// Charges jobs whose lease is about to be proposed. Each takes `cost` of the cap.
    pub fn take(&mut self, capped: &Capped, jobs: u64, cost: u64, now_ms: u64) {
        let kept = self.quotas.entry(capped.clone()).or_default();
        kept.used += jobs * cost;
        match capped {
            Capped::Starts(_) => kept.started.push_back((now_ms, jobs)),
            _ => kept.proposed += jobs * cost,
        }
        kept.turns.leased(cost as u32, jobs);
    }

    /// Reports that the proposed lease of these jobs was applied or has failed.
    pub fn settled(&mut self, taken: &[(Capped, u64)]) {
        for (capped, jobs) in taken {
            if let Some(kept) = self.quotas.get_mut(capped) {
                kept.proposed = kept.proposed.saturating_sub(*jobs);
            }
        }
    }

    /// Takes part in a collection. `ready`: the widths of the jobs that are ready. `None`: a newer one has begun.
    pub fn collect(
        &mut self,
        call: &QuotaCall,
        now_ms: u64,
        (leased, ready): (u64, BTreeSet<u32>),
    ) -> Option<ShardQuota> {
        let ((capped, wait), wall_ms) = (call.capped.split(), self.wall_ms(now_ms));
        let kept = self.quotas.entry(capped).or_default();
        let shuts_out = |(ticket, at_ms): (Ticket, u64)| call.ticket < ticket && now_ms < at_ms + TICKET_MS;
        if [(kept.ticket, kept.ticket_ms), (self.since, self.since_ms)].into_iter().any(shuts_out) {
            return None;
        }
        let used = if matches!(call.capped, Capped::Starts(_)) { kept.started(now_ms) } else { leased };
        kept.count(call.cap, used, now_ms);
        kept.turns.retain(|cores| u64::from(cores) <= call.cap && ready.contains(&cores));
        let (yields, needed) = wait.map_or((false, 0), |wait| (kept.turns.heard(wait), wait.cores.into()));
        match call.size {
            Some(_) if call.ticket != kept.ticket => return None,
            Some(size) => (kept.size, kept.cap) = (size, call.cap),
            None if yields => kept.size = 0,
            None => kept.size -= kept.free().div_ceil(2).max(kept.free().min(needed)),
        }
        (kept.ticket, kept.ticket_ms) = (call.ticket, now_ms);
        let for_others = wait.map_or(0, |wait| kept.turns.kept_from(wait, wall_ms));
        Some(ShardQuota { size: kept.size.max(kept.used + for_others), free: kept.free().saturating_sub(for_others) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    const CAP: u64 = 7;

    #[derive(Default)]
    struct Shard {
        quotas: ShardQuotas,
        leased: u64,
    }

    /// A quota collection. Its steps arrive one at a time, and some are lost.
    struct Collection {
        ticket: Ticket,
        shard: usize,
        left: Vec<usize>,
        taken: u64,
    }

    #[test]
    fn tickets_of_a_clock_that_was_ahead_do_not_last() {
        let call = |ms| QuotaCall { capped: capped(), cap: CAP, ticket: (ms, 1), size: None };
        let mut quotas = ShardQuotas::default();
        quotas.begin(u64::MAX - 1, 0);
        assert!(quotas.collect(&call(u64::MAX), 0, (0, BTreeSet::new())).is_some());
        assert!(quotas.collect(&call(1), TICKET_MS - 1, (0, BTreeSet::new())).is_none());
        assert!(quotas.collect(&call(1), TICKET_MS, (0, BTreeSet::new())).is_some());
    }

    fn capped() -> Capped {
        Capped::User("ann".into())
    }

    impl Collection {
        /// `false`: it has ended.
        fn step(&mut self, shards: &mut [Shard], now_ms: u64) -> bool {
            let at = self.left.pop();
            let size = at.is_none().then(|| CAP.saturating_sub(self.taken));
            let call = QuotaCall { capped: capped(), cap: CAP, ticket: self.ticket, size };
            let shard = &mut shards[at.unwrap_or(self.shard)];
            let quota = shard.quotas.collect(&call, now_ms, (shard.leased, BTreeSet::new()));
            self.taken += quota.filter(|_| at != Some(self.shard)).map_or(0, |quota| quota.size);
            at.is_some() && quota.is_some()
        }
    }

    #[test]
    fn collections_at_the_same_time_never_exceed_the_cap_and_all_of_it_is_used() {
        for seed in 0..300 {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut shards: Vec<Shard> = (0..4).map(|_| Shard::default()).collect();
            let (mut running, mut most): (Vec<Collection>, u64) = (Vec::new(), 0);
            for now_ms in 1..3_000 {
                let at = rng.random_range(0..shards.len());
                let shard = &mut shards[at];
                match rng.random_range(0..10) {
                    0 if running.len() < 3 => {
                        // The shard itself sees the ticket first.
                        let mut left: Vec<usize> = (0..4).filter(|other| *other != at).collect();
                        left.push(at);
                        running.push(Collection { ticket: (now_ms, at as u32), shard: at, left, taken: 0 });
                    }
                    1 if shard.leased > 0 => shard.leased -= 1,
                    2 if now_ms % 50 == 0 => shard.quotas.begin(now_ms, now_ms),
                    3..5 if shard.quotas.free(&capped(), CAP, now_ms, || shard.leased) > 0 => {
                        shard.quotas.take(&capped(), 1, 1, now_ms);
                        shard.quotas.settled(&[(capped(), 1)]);
                        shard.leased += 1;
                    }
                    _ if !running.is_empty() => {
                        let at = rng.random_range(0..running.len());
                        if rng.random_ratio(1, 50) || !running[at].step(&mut shards, now_ms) {
                            running.swap_remove(at);
                        }
                    }
                    _ => {}
                }
                let all: u64 = shards.iter().map(|shard| shard.leased).sum();
                assert!(all <= CAP, "seed {seed}: {all} jobs are leased");
                most = most.max(all);
            }
            assert_eq!(most, CAP, "seed {seed}");
        }
    }

    /// Runs endless jobs of these widths under a cap of 10 cores, each width in its shard. Returns the cores that each has
    /// got in all.
    fn compete(widths: &[(usize, u32)], seed: u64) -> Vec<u64> {
        let (capped, cap, mut rng) = (Capped::Cores("ann".into()), 10, StdRng::seed_from_u64(seed));
        let mut shards: Vec<ShardQuotas> = (0..3).map(|_| ShardQuotas::default()).collect();
        // Shard, cores and end.
        let mut running: Vec<(usize, u64, u64)> = Vec::new();
        let mut got = vec![0; widths.len()];
        for now_ms in (20..200_000).step_by(20) {
            running.retain(|(.., end_ms)| *end_ms > now_ms);
            let count = |at: usize| {
                let ready = widths.iter().filter(|(shard, _)| *shard == at).map(|(_, cores)| *cores);
                (running.iter().filter(|job| job.0 == at).map(|job| job.1).sum(), ready.collect())
            };
            let asked = rng.random_range(0..widths.len());
            let (at, cores) = widths[asked];
            if shards[at].free_of_width((&capped, cap), cores, now_ms, || count(at)) == 0 {
                let short = shards[at].refused((&capped, cap), cores, now_ms);
                if u64::from(cores) > cap {
                    continue;
                }
                let mut call = QuotaCall { capped: short, cap, ticket: (now_ms, 1), size: None };
                let sizes: Vec<u64> =
                    (0..3).map(|n| shards[n].collect(&call, now_ms, count(n)).unwrap().size).collect();
                call.size = Some(cap.saturating_sub(sizes.iter().sum::<u64>() - sizes[at]));
                if shards[at].collect(&call, now_ms, count(at)).unwrap().free < cores.into() {
                    continue;
                }
            }
            shards[at].take(&capped, 1, cores.into(), now_ms);
            shards[at].settled(&[(capped.clone(), cores.into())]);
            running.push((at, cores.into(), now_ms + rng.random_range(1_000..2_000)));
            got[asked] += u64::from(cores);
            assert!(running.iter().map(|job| job.1).sum::<u64>() <= cap, "{widths:?} {seed}");
        }
        got
    }

    #[test]
    fn neither_wide_nor_narrow_jobs_starve_under_a_cap_on_cores() {
        // Expected: the cap allows 10 cores for 200 s, which are about 1,330 cores of jobs of 1.5 s.
        for widths in [&[(0, 1), (0, 8)][..], &[(0, 1), (1, 8)], &[(0, 1), (1, 1), (2, 10)], &[(0, 8), (1, 7), (2, 1)]]
        {
            for seed in 0..5 {
                let got = compete(widths, seed);
                assert!(got.iter().all(|cores| *cores > 100), "{widths:?} {seed}: {got:?}");
                assert!(got.iter().sum::<u64>() > 800, "{widths:?} {seed}: {got:?}");
            }
        }
        let got = compete(&[(0, 1), (0, 11)], 0);
        assert!(got[0] > 1_200 && got[1] == 0, "{got:?}");
    }

    #[test]
    fn no_more_jobs_start_in_a_minute_than_a_limit_allows() {
        let (starts, mut quotas) = (Capped::Starts("limit:db".into()), ShardQuotas::default());
        for size in [None, Some(3)] {
            let call = QuotaCall { capped: starts.clone(), cap: 3, ticket: (1, 1), size };
            quotas.collect(&call, 0, (99, BTreeSet::new())).unwrap();
        }
        let started = (1..200_000).step_by(1_000).filter(|&now_ms| {
            let free = quotas.free(&starts, 3, now_ms, || 0) > 0;
            if free {
                quotas.take(&starts, 1, 1, now_ms);
                quotas.settled(&[(starts.clone(), 1)]);
            }
            free
        });
        let started: Vec<u64> = started.map(|ms| ms / 1_000).collect();
        assert_eq!(started, [0, 1, 2, 60, 61, 62, 120, 121, 122, 180, 181, 182]);
    }

    #[test]
    fn a_quota_ends_with_the_cap_under_which_it_was_granted() {
        let mut quotas = ShardQuotas::default();
        let lend = |quotas: &mut ShardQuotas, cap| {
            for size in [None, Some(cap)] {
                let call = QuotaCall { capped: capped(), cap, ticket: (cap, 1), size };
                quotas.collect(&call, 0, (3, BTreeSet::new())).unwrap();
            }
        };
        assert_eq!(quotas.free(&capped(), 5, 0, || 3), 0);
        lend(&mut quotas, 5);
        assert_eq!(quotas.free(&capped(), 5, 0, || 3), 2);
        assert_eq!(quotas.free(&capped(), 9, 0, || 1), 0);
        lend(&mut quotas, 9);
        assert_eq!(quotas.free(&capped(), 9, 0, || 3), 6);
    }
}
