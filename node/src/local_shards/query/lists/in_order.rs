//! Lists the live and ended jobs of given tasks in a single pass. A job keeps its position when it ends or is retried, so
//! it is neither repeated nor skipped.

use super::of_task::Position;
use super::pages::live_page;
use crate::local_shards::calls::{From, Page};
use crate::local_shards::query::archive::array_of;
use crate::local_shards::query::{ShardQuery, peek};
use moso_proto::v1::JobView;
use moso_queue::Fault;
use moso_queue::leader::select::Filter;
use std::collections::BTreeMap;

impl ShardQuery<'_> {
    pub(super) async fn jobs_in_order(
        &self,
        filter: Filter,
        at: Position,
        limit: usize,
    ) -> Result<Page<JobView>, Fault> {
        let Some(&task) = filter.tasks.get(usize::from(at.0)) else { return Ok(Page::default()) };
        let start = task + (at.1 >> 32) + 1 + u64::from(at.1 as u32);
        let position = move |step: u64, index: u32| (at.0, (step - task) << 32 | u64::from(index));
        let place = move |job: JobView| (position(array_of(&job), job.index), job);
        let mut reads = Reads::default();
        // A job that is retried between the reads of memory and disk is in neither, so a retry causes a second pass.
        for _ in 0..2 {
            let (of_task, meta) = (Filter { tasks: vec![task], ..filter.clone() }, self.meta.clone());
            let live = peek(self.local, self.shard, move |s| {
                let page = live_page(s.machine, &of_task, start, limit, &meta);
                let next = match page.next {
                    Some(From::Live(seq)) => {
                        s.machine.records_of(task).find_map(|step| Some(position(step.seq, step.position(seq)?)))
                    }
                    _ => None,
                };
                (page.items, next, s.machine.rounds())
            });
            let (live, next, rounds) = live.await?;
            reads.add(live.into_iter().map(place), next);
            let ended = self.ended_of_tasks(filter.clone(), Some(at), limit).await?;
            let next = if let Some(From::Ended(next)) = ended.next { next } else { None };
            reads.add(ended.items.into_iter().map(place), next);
            if peek(self.local, self.shard, |s| s.machine.rounds()).await? == rounds {
                break;
            }
        }
        Ok(reads.into_page(limit))
    }
}

/// The union of several reads that started at the same position. The latest view of a job wins.
#[derive(Default)]
struct Reads {
    jobs: BTreeMap<Position, JobView>,
    /// The first position that some read did not reach.
    next: Option<Position>,
}

impl Reads {
    fn add(&mut self, jobs: impl Iterator<Item = (Position, JobView)>, next: Option<Position>) {
        self.jobs.extend(jobs);
        self.next = self.next.into_iter().chain(next).min();
    }

    fn into_page(self, limit: usize) -> Page<JobView> {
        let next = self.next.into_iter().chain(self.jobs.keys().nth(limit).copied()).min();
        let covered = self.jobs.into_iter().take_while(|(at, _)| next.is_none_or(|next| *at < next));
        Page { items: covered.map(|(_, job)| job).collect(), next: next.map(|(nth, at)| From::InTask(nth, at)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn jobs_that_end_or_are_retried_while_paging_are_listed_once() {
        for seed in 0..100 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let (mut listed, mut next) = (Vec::new(), Some(From::InTask(0, 0)));
            while let Some(From::InTask(_, start)) = next {
                // Each job ends before, between or after the two reads, whatever its state was on the previous page.
                let ends: Vec<u8> = (0..50).map(|_| rng.random_range(0..3)).collect();
                let (mut reads, limit) = (Reads::default(), rng.random_range(1..10_usize));
                for unseen in [0, 2] {
                    let found: Vec<u64> = (start..50).filter(|&job| ends[job as usize] != unseen).collect();
                    let count = rng.random_range(1..=limit);
                    let jobs = found.iter().map(|&job_id| ((0, job_id), JobView { job_id, ..JobView::default() }));
                    reads.add(jobs.take(count), found.get(count).map(|&job| (0, job)));
                }
                let page = reads.into_page(limit);
                assert!(page.items.len() <= limit);
                listed.extend(page.items.iter().map(|job| job.job_id));
                next = page.next;
            }
            assert_eq!(listed, Vec::from_iter(0..50_u64), "seed {seed}");
        }
    }
}
