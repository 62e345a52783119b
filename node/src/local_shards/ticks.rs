//! When a reactor ticks. An idle node wakes only as often as its leaders send heartbeats, and accounts for the skipped
//! ticks afterwards. Times are monotonic, ms.
//!
//! Periodic tasks wake together every 100 ms, and a leader's quorum probes share its heartbeats. After a second without
//! entries the node wakes only every 300 ms. Requests are served at once, but a start time or an expiry may be noticed
//! that late.

use crate::shared_state::inbox::Bell;
use moso_base::clock::{Clock, IDLE_BEAT_MS};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use tokio::task::unconstrained;
use tokio::time::{Sleep, sleep};

pub struct Ticks {
    pub tick_ms: u64,
    /// Ticks from one wake-up to the next while the node is idle.
    stride: u64,
    next_ms: u64,
    /// Number of upcoming ticks that need no wake-up.
    passive: u64,
}

impl Ticks {
    pub fn new(tick_ms: u64, heartbeat_ticks: u32, election_ticks: u32) -> Ticks {
        // A pause of a quarter of the election timeout would count as a stall.
        let stride = u64::from(heartbeat_ticks.min(election_ticks / 6)).min(IDLE_BEAT_MS / tick_ms).max(1);
        Ticks { tick_ms, stride, next_ms: 0, passive: 0 }
    }

    pub fn wake_ms(&self) -> u64 {
        self.next_ms + self.passive * self.tick_ms
    }

    /// Ticks that passed while the reactor slept. The caller must count them before it reads messages: afterwards they
    /// would shorten the time for which a follower has just promised to vote for no other replica.
    pub fn take_slept(&mut self, now_ms: u64, is_idle: bool) -> u64 {
        let slept = ((now_ms + self.tick_ms).saturating_sub(self.next_ms) / self.tick_ms).min(self.passive);
        self.next_ms += slept * self.tick_ms;
        self.passive = if is_idle { self.passive - slept } else { 0 };
        slept
    }

    /// Work has come, so every tick needs a wake-up again.
    pub fn end_rest(&mut self) {
        self.passive = 0;
    }

    /// Whether to tick now. Ticks that were missed in a stall are dropped: several in a row would start elections while
    /// the leader's messages are still unread.
    pub fn take_due(&mut self, now_ms: u64, is_idle: bool) -> bool {
        if now_ms < self.wake_ms() {
            return false;
        }
        // Drifts towards the beats of the clock, slowly enough for the leases of leaders.
        self.next_ms = now_ms + self.tick_ms - (now_ms % self.tick_ms).min(self.tick_ms / 25);
        self.passive = if is_idle { self.stride - 1 - now_ms / self.tick_ms % self.stride } else { 0 };
        true
    }
}

/// A reactor's timer, for one task. It stays set from one sleep to the next, which mostly ends at the same time.
pub struct Alarm {
    clock: Clock,
    timer: Pin<Box<Sleep>>,
    at_ms: u64,
}

impl Alarm {
    pub fn new(clock: Clock) -> Alarm {
        Alarm { clock, timer: Box::pin(sleep(Duration::ZERO)), at_ms: 0 }
    }

    /// Waits for this time or the bell. `false`: there was no need to wait.
    pub async fn sleep(&mut self, until_ms: u64, bell: &Bell) -> bool {
        if std::mem::replace(&mut self.at_ms, until_ms) != until_ms || self.timer.is_elapsed() {
            // A timer that is reset to a later time still wakes the thread at the earlier one.
            self.timer.set(sleep(self.clock.until(until_ms)));
            // One poll registers the task, unless the runtime puts the poll off.
            let _ = poll_fn(|context| Poll::Ready(Pin::new(&mut unconstrained(&mut self.timer)).poll(context))).await;
        }
        let mut has_slept = false;
        poll_fn(|context| {
            if bell.has_news() || bell.listen(context.waker()) || self.timer.is_elapsed() {
                return Poll::Ready(has_slept);
            }
            has_slept = true;
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(ticks: &mut Ticks, now_ms: u64, is_idle: bool) -> u64 {
        ticks.take_slept(now_ms, is_idle) + u64::from(ticks.take_due(now_ms, is_idle))
    }

    #[test]
    fn a_rest_saves_wake_ups_but_raft_counts_the_same_time() {
        let (mut ticks, mut counted, mut timers) = (Ticks::new(100, 3, 20), 0, 0);
        for now_ms in 0..30_000 {
            let (timer, message) = (now_ms == ticks.wake_ms(), now_ms % 137 == 0);
            if timer || message {
                timers += u64::from(timer);
                counted += count(&mut ticks, now_ms, true);
                assert_eq!(counted, now_ms / 100 + 1, "at {now_ms}");
            }
        }
        assert_eq!(timers, 100);
    }

    #[test]
    fn work_ends_a_rest_and_a_stall_is_not_made_up_for() {
        let mut ticks = Ticks::new(100, 3, 20);
        count(&mut ticks, 0, true);
        assert_eq!((count(&mut ticks, 9_000, true), ticks.wake_ms()), (3, 9_300));
        assert_eq!((count(&mut ticks, 9_150, false), ticks.wake_ms()), (1, 9_200));
    }

    #[test]
    fn short_timeouts_and_long_ticks_leave_no_time_to_rest() {
        for mut ticks in [Ticks::new(100, 1, 20), Ticks::new(100, 3, 10), Ticks::new(1_000, 3, 20)] {
            count(&mut ticks, 0, true);
            assert_eq!(ticks.wake_ms(), ticks.tick_ms);
        }
    }
}
