//! Decides when a worker leaves a node that does not confirm its heartbeats. The time is always an argument.

use std::time::{Duration, Instant};

/// A node gets this fraction of the lease. Heartbeats are at most half a lease apart, so the worker has moved before
/// three quarters of it have passed. With a lease of less than 30 s, [`SILENCE_MIN`] can delay that.
const LEASE_PART: u32 = 6;
const PATIENCE_MAX: Duration = Duration::from_secs(30);
/// A node waits five seconds for a shard's leader. Leaving sooner would discard the answers of a slow cluster.
const SILENCE_MIN: Duration = Duration::from_secs(6);
/// How many heartbeats a node gets within its time.
const TRIES: u32 = 3;

#[derive(Default)]
pub(super) struct Doubt {
    /// When the first heartbeat that is not confirmed was sent to this node.
    since: Option<Instant>,
    awaits_answer: bool,
    patience: Duration,
    /// The nodes left since the last confirmation. The more there are, the less likely another is to help.
    moves: u32,
}

impl Doubt {
    /// Notes a heartbeat whose shortest lease lasts for `ttl`.
    pub fn sent(&mut self, ttl: Duration, now: Instant) {
        self.since.get_or_insert(now);
        self.awaits_answer = true;
        self.patience = (ttl / LEASE_PART).saturating_mul(self.moves.max(1)).min(PATIENCE_MAX);
    }

    /// Notes an answer that leaves some leases unconfirmed, and returns the pause before the next heartbeat.
    pub fn unknown(&mut self) -> Duration {
        self.awaits_answer = false;
        self.patience / TRIES
    }

    /// Notes that the worker has a new stream.
    pub fn moved(&mut self) {
        self.moves = self.moves.saturating_add(self.since.take().is_some().into());
    }

    pub fn leave_at(&self) -> Option<Instant> {
        Some(self.since? + if self.awaits_answer { self.patience.max(SILENCE_MIN) } else { self.patience })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_other_nodes_are_tried_quickly_and_further_ones_slowly() {
        let (mut doubt, now, s) = (Doubt::default(), Instant::now(), Duration::from_secs);
        for patience in [10, 10, 20, 30, 30] {
            assert_eq!(doubt.leave_at(), None);
            doubt.sent(s(60), now);
            doubt.sent(s(60), now + s(3));
            assert_eq!(doubt.leave_at(), Some(now + s(patience)));
            doubt.moved();
        }
    }

    #[test]
    fn a_slow_answer_is_awaited_even_if_the_lease_is_short() {
        let (mut doubt, now, s) = (Doubt::default(), Instant::now(), Duration::from_secs);
        doubt.sent(s(18), now);
        assert_eq!(doubt.leave_at(), Some(now + SILENCE_MIN));
        assert_eq!(doubt.unknown(), s(1));
        assert_eq!(doubt.leave_at(), Some(now + s(3)));
    }
}
