//! Keeps a worker from taking back the jobs that it could not start.
//!
//! Such a worker is always idle. Without a pause, it would get each returned job before a busy worker that can run it,
//! and the job's wait would grow with every return. Returned jobs have a class of their own, so the worker keeps taking
//! the first attempts of the same user, and all jobs of other users.

use super::usage::OwnerHash;
use crate::records::class::ClassKey;
use std::collections::BTreeMap;

/// The first pause, ms. It doubles each time that the worker returns a job after it.
const PAUSE_MS_MIN: u64 = 500;
/// The longest pause, ms. It also delays the user's other retries at this worker.
const PAUSE_MS_MAX: u64 = 8_000;
/// A pause is forgotten this long after its end, ms. A returned job is ready again within that time.
const KEEP_MS: u64 = 2 * crate::base::limits::RETURN_WAIT_MS_MAX;
/// Maximum number of pauses. Further workers do not pause.
const PAUSES_MAX: usize = 100_000;

struct Pause {
    until_ms: u64,
    length_ms: u64,
}

/// The pauses of workers in the shards that one node leads. All times are monotonic.
#[derive(Default)]
pub struct Returns {
    /// By session, owner and handler.
    pauses: BTreeMap<(u64, OwnerHash, OwnerHash), Pause>,
}

fn key(session: u64, class: &ClassKey) -> (u64, OwnerHash, OwnerHash) {
    (session, OwnerHash::of(&class.owner), OwnerHash::of(&class.handler()))
}

impl Returns {
    /// Notes that a worker could not start a job of this class.
    pub fn note(&mut self, session: u64, class: &ClassKey, now_ms: u64) {
        let key = key(session, class);
        let length_ms = match self.pauses.get(&key) {
            // The jobs of one lease come back one by one, and count once.
            Some(pause) if now_ms < pause.until_ms => return,
            Some(pause) => (2 * pause.length_ms).min(PAUSE_MS_MAX),
            None if self.pauses.len() >= PAUSES_MAX => return,
            None => PAUSE_MS_MIN,
        };
        self.pauses.insert(key, Pause { until_ms: now_ms + length_ms, length_ms });
    }

    /// Whether a worker must leave the jobs of this class to others.
    pub fn is_paused(&self, session: u64, class: &ClassKey, now_ms: u64) -> bool {
        class.avoid != 0
            && !self.pauses.is_empty()
            && self.pauses.get(&key(session, class)).is_some_and(|pause| now_ms < pause.until_ms)
    }

    pub fn tidy(&mut self, now_ms: u64) {
        self.pauses.retain(|_, pause| now_ms < pause.until_ms + KEEP_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(owner: &str, avoid: u32) -> ClassKey {
        ClassKey { queue: 1, owner: owner.into(), avoid, ..ClassKey::default() }
    }

    #[test]
    fn only_the_returned_jobs_of_that_user_wait_and_only_at_that_worker() {
        let mut returns = Returns::default();
        returns.note(7, &class("ann", 0), 0);
        assert!(returns.is_paused(7, &class("ann", 1), 1));
        assert!(!returns.is_paused(8, &class("ann", 1), 1));
        assert!(!returns.is_paused(7, &class("ann", 0), 1));
        assert!(!returns.is_paused(7, &class("bob", 1), 1));
        assert!(!returns.is_paused(7, &ClassKey { body_type: "resize".into(), ..class("ann", 1) }, 1));
    }

    #[test]
    fn the_pause_doubles_once_for_each_lease_and_is_then_forgotten() {
        let (mut returns, class, mut now_ms) = (Returns::default(), class("ann", 1), 0);
        let mut pause_after = |idle_ms: u64| {
            now_ms += idle_ms;
            returns.tidy(now_ms);
            (0..64).for_each(|_| returns.note(7, &class, now_ms));
            let length_ms = (0..).find(|ms| !returns.is_paused(7, &class, now_ms + ms)).unwrap();
            now_ms += length_ms;
            length_ms
        };
        let pauses = [0, 0, 0, 0, 0, KEEP_MS - 1, KEEP_MS].map(&mut pause_after);
        assert_eq!(pauses, [500, 1_000, 2_000, 4_000, 8_000, 8_000, 500]);
    }
}
