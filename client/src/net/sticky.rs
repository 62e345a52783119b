//! Keeps submissions on one shard for a moment, so that they share frames and log entries.

use rand::seq::IndexedRandom as _;
use std::time::{Duration, Instant};

/// About as long as a commit takes under load.
const STAY: Duration = Duration::from_millis(5);
/// More jobs gain little from sharing an entry, and are better spread over the nodes.
const STAY_JOBS: u64 = 100;

#[derive(Default)]
pub(super) struct Sticky {
    chosen: Option<(u16, Instant)>,
    jobs: u64,
}

impl Sticky {
    pub fn shard(&mut self, open: &[u16], now: Instant) -> Option<u16> {
        let stays =
            |(shard, since): (u16, Instant)| now < since + STAY && self.jobs < STAY_JOBS && open.contains(&shard);
        if !self.chosen.is_some_and(stays) {
            *self = Sticky { chosen: open.choose(&mut rand::rng()).map(|shard| (*shard, now)), jobs: 0 };
        }
        self.chosen.map(|(shard, _)| shard)
    }

    pub fn add(&mut self, jobs: u64) {
        self.jobs += jobs;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn only_small_submissions_in_quick_succession_share_a_shard() {
        let shards_used = |pause: Duration, jobs| {
            let (mut sticky, start) = (Sticky::default(), Instant::now());
            let submit = |nth| sticky.shard(&[1, 2, 3], start + pause * nth).inspect(|_| sticky.add(jobs));
            (0..100).map(submit).collect::<BTreeSet<_>>().len()
        };
        assert_eq!([shards_used(STAY / 200, 1), shards_used(STAY, 1), shards_used(STAY / 200, STAY_JOBS)], [1, 3, 3]);
    }

    #[test]
    fn a_closed_shard_is_left_at_once() {
        let (mut sticky, now) = (Sticky::default(), Instant::now());
        assert_eq!([&[1][..], &[2], &[]].map(|open| sticky.shard(open, now)), [Some(1), Some(2), None]);
    }
}
