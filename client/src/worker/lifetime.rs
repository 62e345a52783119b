//! When a worker ends by itself. The time is always an argument.

use crate::limits::LEASE_WAIT_MAX;
use std::time::{Duration, Instant};

/// A request for jobs waits for at most this part of the time that is left.
const WAIT_PART: u32 = 20;

/// Why a [`Worker`](crate::Worker) ends without its handle having been used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Leaving {
    /// It has had no job for its [idle time-out](crate::Worker::idle_timeout).
    Idle,
    /// Its [time](crate::Worker::ends_at) is over. It gives its jobs back.
    TimeIsUp,
    /// It has [not reached the cluster](crate::Worker::cut_off_timeout).
    CutOff,
    /// Somebody has [asked it](crate::Client::drain_workers) to end after its running jobs.
    Drained,
    /// Somebody has [asked it](crate::Client::stop_workers) to give its jobs back.
    Stopped,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lifetime {
    pub ends_at: Option<Instant>,
    pub idle_timeout: Option<Duration>,
    pub cut_off_timeout: Option<Duration>,
    /// Whether the cut-off timeout waits for `grace_end`.
    pub waits_for_grace: bool,
    /// When the grace period of the worker's jobs and results ends. `None`: it has none.
    pub grace_end: Option<Instant>,
    idle_since: Option<Instant>,
    cut_off_since: Option<Instant>,
}

impl Lifetime {
    /// `is_cut_off`: the worker has no node, unconfirmed leases, or results that are not acknowledged.
    pub fn note(&mut self, is_idle: bool, is_cut_off: bool, now: Instant) {
        self.idle_since = is_idle.then(|| self.idle_since.unwrap_or(now));
        self.cut_off_since = is_cut_off.then(|| self.cut_off_since.unwrap_or(now));
    }

    /// The cluster has recorded a result.
    pub fn is_heard(&mut self) {
        self.cut_off_since = None;
    }

    /// When the worker leaves if nothing changes, and why.
    pub fn next(&self) -> Option<(Instant, Leaving)> {
        let after = |since: Option<Instant>, time: Option<Duration>| since?.checked_add(time?);
        let cut_off = after(self.cut_off_since, self.cut_off_timeout);
        let grace_end = self.grace_end.filter(|_| self.waits_for_grace);
        let all = [
            (self.ends_at, Leaving::TimeIsUp),
            (after(self.idle_since, self.idle_timeout), Leaving::Idle),
            (cut_off.and(cut_off.max(grace_end)), Leaving::CutOff),
        ];
        all.into_iter().filter_map(|(at, why)| Some((at?, why))).min_by_key(|(at, _)| *at)
    }

    /// A reason to leave that has come. Each is returned once.
    pub fn take_due(&mut self, now: Instant) -> Option<Leaving> {
        let (_, why) = self.next().filter(|(at, _)| *at <= now)?;
        match why {
            Leaving::TimeIsUp => self.ends_at = None,
            Leaving::Idle => self.idle_timeout = None,
            _ => self.cut_off_timeout = None,
        }
        Some(why)
    }

    /// Whole seconds until the end.
    pub fn left_s(&self, now: Instant) -> Option<u32> {
        self.ends_at.map(|end| u32::try_from(end.saturating_duration_since(now).as_secs()).unwrap_or(u32::MAX))
    }

    /// How long a request may wait for jobs, and how many seconds are still left after that.
    pub fn request(&self, now: Instant) -> (Duration, Option<u32>) {
        let left = self.ends_at.map_or(Duration::MAX, |end| end.saturating_duration_since(now));
        let wait = (left / WAIT_PART).clamp(Duration::from_secs(1), LEASE_WAIT_MAX);
        // 0 would mean "not limited".
        (wait, self.left_s(now + wait).map(|left| left.max(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_or_an_answer_starts_the_wait_anew() {
        let (start, s) = (Instant::now(), Duration::from_secs);
        let (idle_timeout, cut_off_timeout) = (Some(s(10)), Some(s(30)));
        let mut life = Lifetime { ends_at: Some(start + s(100)), idle_timeout, cut_off_timeout, ..Lifetime::default() };
        life.note(true, false, start);
        life.note(true, false, start + s(5));
        assert_eq!(life.next(), Some((start + s(10), Leaving::Idle)));
        life.note(false, true, start + s(9));
        assert_eq!(life.take_due(start + s(38)), None);
        life.is_heard();
        life.note(false, true, start + s(38));
        let due = [60, 68, 69, 100, 101].map(|at| life.take_due(start + s(at)));
        assert_eq!(due, [None, Some(Leaving::CutOff), None, Some(Leaving::TimeIsUp), None]);
    }

    #[test]
    fn only_a_patient_cut_off_timeout_waits_for_the_grace_period() {
        let (now, s) = (Instant::now(), Duration::from_secs);
        for (waits_for_grace, grace, expected) in [(true, Some(900), 900), (true, None, 300), (false, Some(900), 300)] {
            let (cut_off_timeout, grace_end) = (Some(s(300)), grace.map(|grace| now + s(grace)));
            let mut life = Lifetime { cut_off_timeout, waits_for_grace, grace_end, ..Lifetime::default() };
            assert_eq!(life.next(), None);
            life.note(false, true, now);
            assert_eq!(life.next(), Some((now + s(expected), Leaving::CutOff)));
        }
    }

    #[test]
    fn a_request_offers_the_time_that_is_left_after_its_wait() {
        let (now, s) = (Instant::now(), Duration::from_secs);
        let with = |left| Lifetime { ends_at: Some(now + s(left)), ..Lifetime::default() }.request(now);
        assert_eq!([with(3_600), with(100), with(0)], [(s(30), Some(3_570)), (s(5), Some(95)), (s(1), Some(1))]);
        assert_eq!(Lifetime::default().request(now), (LEASE_WAIT_MAX, None));
    }
}
