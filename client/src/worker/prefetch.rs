//! Jobs that are leased before a slot is free, and how many of them a worker should have. The time is always an
//! argument.

use crate::worker::job::Job;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// A job that has not started after this time goes back, because another worker may be idle.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// When a worker prefetches, and how much.
#[derive(Clone, Copy)]
pub(super) struct Rule {
    most: usize,
    /// The worker prefetches as many jobs as have begun and ended within this time.
    window: Duration,
    /// Minimum number of jobs in a row that must have succeeded that quickly.
    streak: u32,
}

impl Rule {
    /// Jobs that fail at once or have only one attempt, and short ones among long ones, make no streak.
    pub const CAUTIOUS: Rule = Rule { most: 64, window: Duration::from_millis(50), streak: 32 };

    pub fn up_to(most: usize) -> Rule {
        Rule { most, window: Duration::from_millis(250), streak: 0 }
    }
}

pub(super) struct Prefetch {
    rule: Rule,
    streak: u32,
    /// With their arrival times, the oldest first.
    jobs: VecDeque<(Job, Instant)>,
    /// When short jobs ended, the oldest first.
    ends: VecDeque<Instant>,
}

impl Prefetch {
    pub fn new(rule: Rule) -> Prefetch {
        Prefetch { rule, streak: 0, jobs: VecDeque::new(), ends: VecDeque::new() }
    }

    pub fn len(&self) -> usize {
        self.jobs.len()
    }

    pub fn has_room(&self) -> bool {
        self.jobs.len() < self.rule.most
    }

    /// How many jobs to ask for. None until half are used up, so that requests are few and large.
    pub fn wanted(&self) -> usize {
        let enough = self.streak < self.rule.streak || self.jobs.len() * 2 > self.ends.len();
        if enough { 0 } else { self.ends.len() - self.jobs.len() }
    }

    /// `safe`: the job succeeded, and would have run again if this worker had died with it.
    pub fn ended(&mut self, took: Duration, safe: bool, now: Instant) {
        let short = took < self.rule.window;
        if short {
            self.ends.push_back(now);
        }
        self.streak = if short && safe { self.streak.saturating_add(1) } else { 0 };
        self.forget(now);
    }

    pub fn forget(&mut self, now: Instant) {
        let Rule { most, window, .. } = self.rule;
        while self.ends.len() > most || self.ends.front().is_some_and(|end| *end + window < now) {
            self.ends.pop_front();
        }
    }

    /// The queues have no work, so the next jobs may be of any length.
    pub fn ran_dry(&mut self) {
        self.ends.clear();
        self.streak = 0;
    }

    pub fn push(&mut self, job: Job, now: Instant) {
        self.jobs.push_back((job, now));
    }

    pub fn pop_if(&mut self, wanted: impl FnOnce(&Job) -> bool) -> Option<Job> {
        self.jobs.pop_front_if(|(job, _)| wanted(job)).map(|(job, _)| job)
    }

    /// When the oldest job must go back.
    pub fn deadline(&self) -> Option<Instant> {
        self.jobs.front().map(|(_, arrived)| *arrived + WAIT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TINY: Duration = Duration::from_millis(2);

    #[test]
    fn a_cautious_worker_prefetches_only_within_a_run_of_tiny_successes() {
        let (mut prefetch, now) = (Prefetch::new(Rule::CAUTIOUS), Instant::now());
        let breaks: [&dyn Fn(&mut Prefetch); 3] = [
            &|prefetch| prefetch.ended(TINY, false, now),
            &|prefetch| prefetch.ended(Duration::from_millis(60), true, now),
            &Prefetch::ran_dry,
        ];
        for end_run in breaks {
            for _ in 0..Rule::CAUTIOUS.streak {
                assert_eq!(prefetch.wanted(), 0);
                prefetch.ended(TINY, true, now);
            }
            assert!((32..=64).contains(&prefetch.wanted()));
            end_run(&mut prefetch);
            assert_eq!(prefetch.wanted(), 0);
        }
    }

    #[test]
    fn a_worker_that_was_told_to_prefetch_begins_with_the_first_short_job() {
        let (mut prefetch, now) = (Prefetch::new(Rule::up_to(8)), Instant::now());
        prefetch.ended(Duration::from_millis(200), false, now);
        assert_eq!(prefetch.wanted(), 1);
        prefetch.forget(now + Duration::from_secs(1));
        assert_eq!(prefetch.wanted(), 0);
    }
}
