//! After nodes were killed, every holder asks the leaders to confirm each of its leases, as fast as they answer.

use crate::harness::counter::Counter;
use crate::harness::workers::worker::heartbeat;
use moso_client::v1::Heartbeat;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

const HEARTBEAT_JOBS: usize = 1_000;
/// A heartbeat without a reply for this long was lost with its stream.
const LOST_US: u64 = 1_000_000;
/// Pause before leases whose leader did not answer are asked about again.
const RETRY_US: u64 = 20_000;

/// Starts checks on all holders, and counts those that have passed.
#[derive(Clone, Debug)]
pub struct Checks {
    start: watch::Sender<u32>,
    started: watch::Receiver<u32>,
    /// Holders that have passed, over all checks.
    pub passed: Arc<Counter>,
}

impl Checks {
    pub fn new() -> Checks {
        let (start, started) = watch::channel(0);
        Checks { start, started, passed: Arc::default() }
    }

    pub fn start(&self) {
        self.start.send_modify(|number| *number += 1);
    }

    pub async fn next(&mut self) {
        // The sender lives as long as `self`.
        let _ = self.started.changed().await;
    }
}

#[derive(Debug, Default)]
pub struct LeaseCheck {
    open: bool,
    /// Jobs and attempts that no leader has confirmed yet.
    todo: BTreeMap<u64, u32>,
    asked: Option<Asked>,
    not_before_us: u64,
}

#[derive(Debug)]
struct Asked {
    seq: u64,
    at_us: u64,
    jobs: Vec<(u64, u32)>,
}

impl LeaseCheck {
    pub fn start(&mut self, held: impl Iterator<Item = (u64, u32)>) {
        *self = LeaseCheck { open: true, todo: held.collect(), ..LeaseCheck::default() };
    }

    pub fn is_open(&self) -> bool {
        self.open
    }

    /// The next heartbeat if it is due, sent under the number `seq`. One is under way at a time.
    pub fn heartbeat(&mut self, seq: u64, now_us: u64) -> Option<Heartbeat> {
        if let Some(asked) = self.asked.take_if(|asked| now_us > asked.at_us + LOST_US) {
            self.todo.extend(asked.jobs);
        }
        if !self.open || self.asked.is_some() || now_us < self.not_before_us {
            return None;
        }
        let count = HEARTBEAT_JOBS.min(self.todo.len());
        let jobs: Vec<(u64, u32)> = std::iter::from_fn(|| self.todo.pop_first()).take(count).collect();
        let heartbeat = Heartbeat { seq, ..heartbeat(jobs.iter().copied()) };
        self.asked = Some(Asked { seq, at_us: now_us, jobs });
        Some(heartbeat)
    }

    /// Takes the reply to a heartbeat; `unknown` are the jobs whose leader did not answer. `true`: the check is passed.
    pub fn answered(&mut self, seq: u64, unknown: &[u64]) -> bool {
        let Some(asked) = self.asked.take_if(|asked| asked.seq == seq) else { return false };
        if !unknown.is_empty() {
            self.not_before_us = asked.at_us + RETRY_US;
            self.todo.extend(asked.jobs.into_iter().filter(|job| unknown.contains(&job.0)));
        }
        let passed = self.open && self.todo.is_empty();
        self.open &= !passed;
        passed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_lease_is_asked_about_until_a_leader_confirms_it() {
        let mut check = LeaseCheck::default();
        assert!(check.heartbeat(1, 0).is_none());
        check.start((1..=1_500).map(|job| (job, 1)));
        assert_eq!(check.heartbeat(7, 10).unwrap().jobs.len(), 1_000);
        assert!(check.heartbeat(8, 20).is_none(), "one at a time");
        assert!(!check.answered(6, &[]), "the reply to another heartbeat");
        assert!(!check.answered(7, &[3, 4]));
        assert!(check.heartbeat(8, 30).is_none(), "not again at once");
        assert_eq!(check.heartbeat(8, RETRY_US + 10).unwrap().jobs.len(), 502);
        // Its stream broke.
        assert!(check.heartbeat(9, RETRY_US + LOST_US).is_none());
        let again = check.heartbeat(9, RETRY_US + LOST_US + 11).unwrap();
        assert_eq!((again.jobs[0], again.jobs.len()), (3, 502));
        assert!(check.answered(9, &[]));
        assert!(check.heartbeat(10, u64::MAX).is_none() && !check.answered(9, &[]));
    }

    #[test]
    fn a_holder_of_nothing_passes_too() {
        let mut check = LeaseCheck::default();
        check.start(std::iter::empty());
        assert!(check.heartbeat(1, 1).is_some());
        assert!(check.answered(1, &[]));
    }
}
