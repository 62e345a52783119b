//! Counts refusals by reason, and says when refused callers should retry.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

/// Minimum and maximum time before a retry, ms.
const RETRY_MS: (u64, u64) = (250, 10_000);

/// Why a connection or a call was refused or ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// Too many connections to the port.
    Connections,
    /// Too many connections from one address.
    Address,
    /// The connection began no call in time.
    Silent,
    /// The connection made no call for a long time.
    Idle,
    SlowReader,
    SlowRequest,
    /// The memory for calls is in use.
    Memory,
    /// Too many submissions are in progress.
    Submissions,
}

impl Reason {
    pub const ALL: [Reason; 8] = [
        Reason::Connections,
        Reason::Address,
        Reason::Silent,
        Reason::Idle,
        Reason::SlowReader,
        Reason::SlowRequest,
        Reason::Memory,
        Reason::Submissions,
    ];

    /// The name in the metrics.
    pub fn name(self) -> &'static str {
        match self {
            Reason::Connections => "connections",
            Reason::Address => "connections_of_address",
            Reason::Silent => "silent",
            Reason::Idle => "idle",
            Reason::SlowReader => "slow_reader",
            Reason::SlowRequest => "slow_request",
            Reason::Memory => "memory",
            Reason::Submissions => "submissions",
        }
    }

    /// The message for the caller.
    pub fn text(self) -> &'static str {
        match self {
            Reason::Connections => "too many connections to this node: try again later, or use another node",
            Reason::Address => "too many connections from your address: reuse existing connections",
            Reason::Silent => "the connection timed out before its first request",
            Reason::Idle => "the connection was idle for too long",
            Reason::SlowReader => "the client did not read the response in time",
            Reason::SlowRequest => "the request did not arrive in time",
            Reason::Memory => "this node has no memory left for requests: try again later",
            Reason::Submissions => "too many submissions in progress on this node: try again later",
        }
    }
}

pub struct Refusals {
    counts: [AtomicU64; Reason::ALL.len()],
    retry_ms: AtomicU32,
    /// Refused and accepted submissions at the end of the last second.
    before: [AtomicU64; 2],
}

impl Default for Refusals {
    fn default() -> Self {
        Refusals { counts: Default::default(), retry_ms: AtomicU32::new(RETRY_MS.0 as u32), before: Default::default() }
    }
}

impl Refusals {
    pub fn count(&self, reason: Reason) {
        self.counts[reason as usize].fetch_add(1, Relaxed);
    }

    /// Refusals since the start.
    pub fn counted(&self, reason: Reason) -> u64 {
        self.counts[reason as usize].load(Relaxed)
    }

    /// When a caller that is refused now should retry, ms.
    pub fn retry_after_ms(&self) -> u32 {
        self.retry_ms.load(Relaxed)
    }

    /// Called every second to update the time before a retry: refused divided by accepted submissions, in seconds. That
    /// is how long the node needs for those that it refused in the last second.
    pub fn second(&self, taken: u64) {
        let refused = self.counted(Reason::Submissions) + self.counted(Reason::Memory);
        let [refused_before, taken_before] = &self.before;
        let refused_now = refused - refused_before.swap(refused, Relaxed);
        let taken_now = taken.saturating_sub(taken_before.swap(taken, Relaxed));
        let ms = (refused_now * 1_000 / taken_now.max(1)).clamp(RETRY_MS.0, RETRY_MS.1);
        self.retry_ms.store(ms as u32, Relaxed);
    }

    /// Writes the counters to the metrics.
    pub fn publish(&self) {
        for reason in Reason::ALL {
            metrics::counter!("moso_refused_total", "reason" => reason.name()).absolute(self.counted(reason));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_refusals_mean_later_retries() {
        let refusals = Refusals::default();
        assert_eq!(refusals.retry_after_ms(), 250);
        (0..900).for_each(|_| refusals.count(Reason::Submissions));
        refusals.second(300);
        assert_eq!(refusals.retry_after_ms(), 3_000);
        (0..900).for_each(|_| refusals.count(Reason::Submissions));
        refusals.second(300);
        assert_eq!(refusals.retry_after_ms(), 10_000, "nothing was accepted");
        refusals.second(600);
        assert_eq!(refusals.retry_after_ms(), 250, "nothing was refused");
    }

    #[test]
    fn each_reason_has_its_own_counter() {
        let refusals = Refusals::default();
        for (position, reason) in Reason::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, position);
            refusals.count(reason);
        }
        assert!(Reason::ALL.iter().all(|&reason| refusals.counted(reason) == 1));
    }
}
