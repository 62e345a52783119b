//! Selects the jobs or tasks that were created last, and tells when the rest of the archive has no newer ones.

use crate::local_shards::calls::View;
use moso_queue::meta::limits::DAY_MS;
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

pub(super) struct NewestPart<V> {
    /// How many items are wanted.
    pub size: usize,
    /// A limit on the work has ended the search.
    pub stopped_early: bool,
    /// How often the shard's time was set back. If it ever was, numbers and days say nothing about creation times.
    era: u16,
    items: Vec<V>,
    live_ids: BTreeSet<u64>,
    /// The `size` latest creation times among the items.
    times: BinaryHeap<Reverse<u64>>,
}

impl<V: View> NewestPart<V> {
    pub fn new(size: usize, era: u16, live: Vec<V>) -> Self {
        let times = live.iter().map(|item| Reverse(item.created_ms())).collect();
        NewestPart { size, stopped_early: false, era, live_ids: live.iter().map(V::id).collect(), items: live, times }
    }

    /// Whether an archived item is in the part already, because it ended after the live ones were read.
    pub fn was_live(&self, item: &V) -> bool {
        self.live_ids.contains(&item.id())
    }

    /// Adds the next item of the archive, in descending order of day and number. Returns whether the part is complete.
    pub fn add_ended(&mut self, day: u16, item: V) -> bool {
        // Each remaining record either has a lower number, or ended before this day.
        let rest_ms = item.created_ms().max(u64::from(day) * DAY_MS);
        self.times.push(Reverse(item.created_ms()));
        self.items.push(item);
        while self.times.len() > self.size {
            self.times.pop();
        }
        self.era == 0 && self.times.len() == self.size && self.times.peek().is_none_or(|oldest| oldest.0 >= rest_ms)
    }

    /// Adds archived items in any order. No more may follow.
    pub fn add_all(&mut self, mut items: Vec<V>) {
        items.retain(|item| !self.was_live(item));
        self.items.extend(items);
    }

    /// The items, newest first. Those of the same age keep the order in which they were added.
    pub fn into_items(mut self) -> Vec<V> {
        self.items.sort_by_cached_key(|item| Reverse(item.created_ms()));
        self.items.truncate(self.size);
        self.items
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_base::clock::day_of;
    use moso_proto::v1::JobView;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn stopping_early_finds_the_same_newest_jobs() {
        for seed in 0..300_u64 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let (size, era, run_ms) = (rng.random_range(1..20_usize), u16::from(seed >= 200), seed % 3 * DAY_MS);
            let (mut live, mut ended) = (Vec::<JobView>::new(), Vec::<JobView>::new());
            for job_id in 0..100_u64 {
                let tick: u64 = if era == 0 { job_id / 3 } else { rng.random_range(0..30) };
                let created_ms = tick * DAY_MS / 8;
                let ended_ms = rng.random_range(created_ms..=created_ms + run_ms);
                let list = if rng.random_bool(0.1) { &mut live } else { &mut ended };
                list.push(JobView { job_id, created_ms, ended_ms, ..JobView::default() });
            }
            ended.sort_by_key(|job| Reverse((day_of(job.ended_ms), job.job_id)));
            let mut expected: Vec<JobView> = live.iter().chain(&ended).cloned().collect();
            expected.sort_by_key(|job| Reverse(job.created_ms));
            expected.truncate(size);

            let mut part = NewestPart::new(size, era, live);
            let last = ended.into_iter().position(|job| part.add_ended(day_of(job.ended_ms), job));
            assert_eq!(part.into_items(), expected, "seed {seed}");
            if era == 0 && run_ms == 0 {
                assert!(last.is_some_and(|last| last < size), "seed {seed}: read up to {last:?} for {size} jobs");
            }
        }
    }
}
