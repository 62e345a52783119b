//! Jobs that are leased before a slot is free, and how many of them a worker should have. The time is always an argument.

use crate::worker::job::Job;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// A worker prefetches as many jobs as have begun and ended within this time.
const WINDOW: Duration = Duration::from_millis(250);
/// A job that has not started after this time goes back, because another worker may be idle.
const WAIT_MAX: Duration = Duration::from_secs(1);

pub(super) struct Prefetch {
    most: usize,
    /// With their arrival times, the oldest first.
    jobs: VecDeque<(Job, Instant)>,
    /// When short jobs ended, the oldest first.
    ends: VecDeque<Instant>,
}

impl Prefetch {
    pub fn new(most: usize) -> Prefetch {
        Prefetch { most, jobs: VecDeque::new(), ends: VecDeque::new() }
    }

    pub fn len(&self) -> usize {
        self.jobs.len()
    }

    pub fn has_room(&self) -> bool {
        self.jobs.len() < self.most
    }

    /// How many jobs to ask for. None until half are used up, so that requests are few and large.
    pub fn wanted(&self) -> usize {
        if self.jobs.len() * 2 > self.ends.len() { 0 } else { self.ends.len() - self.jobs.len() }
    }

    pub fn ended(&mut self, took: Duration, now: Instant) {
        if took < WINDOW {
            self.ends.push_back(now);
        }
        self.forget(now);
    }

    pub fn forget(&mut self, now: Instant) {
        while self.ends.len() > self.most || self.ends.front().is_some_and(|end| *end + WINDOW < now) {
            self.ends.pop_front();
        }
    }

    /// The queues have no work, so the next jobs may be of any length.
    pub fn ran_dry(&mut self) {
        self.ends.clear();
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
