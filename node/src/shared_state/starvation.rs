//! Detects that the threads which receive heartbeats are too short of CPU to do so in time.
//!
//! Being busy is not enough: admission control keeps run queues short at any load. A probe waits in the same queues as a
//! connecting worker does.

use moso_base::clock::Clock;
use moso_base::process::slowdown;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::runtime::Handle;

const INTERVAL: Duration = Duration::from_millis(900);
/// A worker's handshakes and its first heartbeat pass through a run queue about this often.
const STEPS: usize = 8;
const SLOW_MS: u64 = 500;
/// The node counts as starved for this long after each slow probe, ms. The times add up, because workers that have been
/// turned away for long return slowly.
const HOLD_MS: u64 = 3_000;
const HOLD_MS_MAX: u64 = 30_000;

#[derive(Default)]
pub struct Starvation(Mutex<Probes>);

#[derive(Default)]
struct Probes {
    /// When the current probe becomes slow. It cannot report that itself while it does not run.
    slow_at_ms: Option<u64>,
    until_ms: u64,
}

impl Probes {
    fn is_starved(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms || self.slow_at_ms.is_some_and(|at_ms| now_ms >= at_ms)
    }

    fn end(&mut self, now_ms: u64) {
        if let Some(at_ms) = self.slow_at_ms.take().filter(|at_ms| now_ms >= *at_ms) {
            self.until_ms = now_ms + HOLD_MS_MAX.min(self.until_ms.saturating_sub(at_ms) + HOLD_MS);
        }
    }
}

impl Starvation {
    pub fn is_starved(&self, now_ms: u64) -> bool {
        self.0.lock().is_starved(now_ms)
    }

    /// Probes the current runtime, and that of the connections to other nodes. `turn` waits like a new connection.
    pub async fn watch<F: Future<Output = ()>>(&self, clock: Clock, peers: Handle, turn: impl Fn() -> F) {
        loop {
            let due = clock.beat_after(INTERVAL);
            let due_in = due.saturating_duration_since(tokio::time::Instant::now());
            self.0.lock().slow_at_ms = Some(clock.mono_ms() + due_in.as_millis() as u64 + SLOW_MS * slowdown());
            tokio::time::sleep_until(due).await;
            for _ in 0..STEPS {
                tokio::task::yield_now().await;
            }
            turn().await;
            let _ = peers.spawn(tokio::task::yield_now()).await;
            self.0.lock().end(clock.mono_ms());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hiccup_is_forgotten_quickly_and_a_long_shortage_slowly() {
        for (count, hold_ms) in [(1, HOLD_MS), (100, HOLD_MS_MAX)] {
            let (mut probes, mut now_ms) = (Probes::default(), 0);
            for _ in 0..count {
                probes.slow_at_ms = Some(now_ms + 1_400);
                now_ms += 9_000;
                assert!(probes.is_starved(now_ms));
                probes.end(now_ms);
            }
            assert!(probes.is_starved(now_ms + hold_ms - 1) && !probes.is_starved(now_ms + hold_ms));
        }
    }
}
