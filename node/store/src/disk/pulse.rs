//! Measures how long the current write to the log has been in progress. The time is always an argument.

use std::sync::atomic::{AtomicU64, Ordering};

/// A write that has hung for this long, ms, is not expected to complete, and the process must end.
pub const HOPELESS_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Answers,
    /// A write hangs: other nodes should lead.
    Stuck,
    /// A write has hung for a minute: the process must end.
    Hopeless,
}

/// The log's current write. One thread writes, and any thread may check.
pub struct Pulse {
    stuck_ms: u64,
    /// Start of the write; 0: none is in progress.
    since: AtomicU64,
}

impl Pulse {
    /// `stuck_ms`: duration after which a write counts as hanging.
    pub fn new(stuck_ms: u64) -> Self {
        Pulse { stuck_ms, since: AtomicU64::new(0) }
    }

    /// A write and its sync begin. `now_ms` must not be 0.
    pub fn begin(&self, now_ms: u64) {
        self.since.store(now_ms.max(1), Ordering::Relaxed);
    }

    /// The disk responded, whether the write is complete or not.
    pub fn end(&self) {
        self.since.store(0, Ordering::Relaxed);
    }

    pub fn verdict(&self, now_ms: u64) -> Verdict {
        match self.since.load(Ordering::Relaxed) {
            0 => Verdict::Answers,
            since if now_ms.saturating_sub(since) >= HOPELESS_MS => Verdict::Hopeless,
            since if now_ms.saturating_sub(since) >= self.stuck_ms => Verdict::Stuck,
            _ => Verdict::Answers,
        }
    }

    /// How long the write has been hanging, ms; 0: it is not.
    pub fn stuck_for(&self, now_ms: u64) -> u64 {
        match self.since.load(Ordering::Relaxed) {
            0 => 0,
            since => now_ms.saturating_sub(since).saturating_sub(self.stuck_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_that_lasts_is_stuck() {
        let pulse = Pulse::new(3_000);
        assert_eq!(pulse.verdict(1_000_000), Verdict::Answers);
        pulse.begin(1_000);
        assert_eq!([1_000, 3_999, 4_000, 60_999, 61_000].map(|now| pulse.verdict(now)), {
            use Verdict::*;
            [Answers, Answers, Stuck, Stuck, Hopeless]
        });
        assert_eq!([3_000, 4_000, 6_500].map(|now| pulse.stuck_for(now)), [0, 0, 2_500]);
        // The checking thread's clock may be behind.
        assert_eq!(pulse.verdict(900), Verdict::Answers);
        pulse.end();
        assert_eq!((pulse.verdict(90_000), pulse.stuck_for(90_000)), (Verdict::Answers, 0));
        pulse.begin(90_000);
        assert_eq!(pulse.verdict(90_001), Verdict::Answers);
    }
}
