//! Makes a worker that cannot start jobs ask for them one at a time, with pauses, so that it does not churn through a
//! queue that other workers could serve. The time is always an argument.

use std::time::{Duration, Instant};

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A job that has not come back within this time counts as started.
const TRIAL_MAX: Duration = Duration::from_secs(1);
/// The pause shrinks faster than it grows, because the trouble may concern only some of the jobs.
const RECOVERY: u32 = 4;

#[derive(Default)]
pub(super) struct Restraint {
    pause: Duration,
    until: Option<Instant>,
    /// Whether a job has come back since the last ones were leased.
    has_failed: bool,
}

impl Restraint {
    /// When the worker may ask for one job. `None`: it may ask for any number at once.
    pub fn until(&self) -> Option<Instant> {
        self.until
    }

    pub fn not_started(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.has_failed, true) {
            self.pause = (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        }
        self.until = Some(now + self.pause);
    }

    pub fn leased(&mut self, now: Instant) {
        if !std::mem::take(&mut self.has_failed) {
            self.pause /= RECOVERY;
        }
        self.until = (self.pause >= PAUSE_MIN).then(|| now + self.pause.min(TRIAL_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_while_jobs_cannot_start_and_end_soon_after_they_can() {
        let (mut restraint, now) = (Restraint::default(), Instant::now());
        let mut round = |returned: usize| {
            restraint.leased(now);
            (0..returned).for_each(|_| restraint.not_started(now));
            restraint.until().map_or(0, |until| (until - now).as_millis())
        };
        assert_eq!([0, 64, 1, 1, 1, 1, 1, 1, 1].map(&mut round), [0, 100, 200, 400, 800, 1_600, 3_200, 6_400, 10_000]);
        assert_eq!([0; 5].map(round), [1_000, 1_000, 625, 156, 0]);
    }
}
