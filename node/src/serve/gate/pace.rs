//! Backpressure. While the threads that serve calls are behind, connections take turns to read, and each tick grants
//! only as many turns as keep the run queue short. Connections of workers that hold jobs need no turn. So a heartbeat
//! waits a few ms at most, whatever else arrives, and other callers still get a reply, even if it only says when to
//! retry.

use super::Gate;
use moso_base::clock::Clock;
use moso_base::process::{slowdown, thread_cpu_us};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::ThreadId;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// How often turns are given while the node is behind.
const TICK: Duration = Duration::from_millis(2);
/// Interval between checks whether the node is behind. The second one applies while the node is idle.
const LOOK: Duration = Duration::from_millis(10);
const IDLE_LOOK: Duration = Duration::from_millis(100);
/// A node that works less than this between two checks is idle.
const IDLE_US: u64 = 1_500;
/// The node is behind if it works longer than this between two ticks. A heartbeat may wait that long at each of its
/// steps.
const BEHIND_US: u64 = 8_000;
/// Minimum and maximum turns in a tick. The minimum is a few ms of work, and the maximum always exceeds [`BEHIND_US`].
const TURNS: (usize, usize) = (8, 512);
/// The node has caught up after this many ticks with less than half of [`BEHIND_US`]: half a second.
const CALM_TICKS: u32 = 250;

pub struct Pace {
    behind: AtomicBool,
    turns: Arc<Semaphore>,
    /// How often the node fell behind.
    falls: AtomicU64,
}

impl Default for Pace {
    fn default() -> Self {
        Pace { behind: AtomicBool::new(false), turns: Arc::new(Semaphore::new(0)), falls: AtomicU64::new(0) }
    }
}

impl Pace {
    pub fn is_behind(&self) -> bool {
        self.behind.load(Relaxed)
    }

    /// Waits for a turn if the node is behind.
    pub async fn turn(&self) {
        if self.is_behind()
            && let Ok(turn) = self.turns.acquire().await
        {
            turn.forget();
        }
    }

    pub(super) fn turns(&self) -> Arc<Semaphore> {
        self.turns.clone()
    }

    #[cfg(test)]
    pub(super) fn begin_turns(&self) {
        self.give(true, 0);
    }

    /// How often the node fell behind since the start.
    pub fn falls(&self) -> u64 {
        self.falls.load(Relaxed)
    }

    /// Sets the number of turns. Unused turns do not accumulate.
    fn give(&self, behind: bool, turns: usize) {
        if behind && !self.behind.swap(behind, Relaxed) {
            self.falls.fetch_add(1, Relaxed);
        }
        self.behind.store(behind, Relaxed);
        let spare = self.turns.available_permits();
        match turns.checked_sub(spare) {
            Some(more) => self.turns.add_permits(more),
            None => drop(self.turns.forget_permits(spare - turns)),
        }
    }
}

/// Finds the number of turns in a tick.
#[derive(Debug)]
struct Quota {
    turns: usize,
    behind: bool,
    calm: u32,
}

impl Quota {
    fn new() -> Self {
        Quota { turns: TURNS.1, behind: false, calm: 0 }
    }

    /// `work_us`: work since the last tick.
    fn after(&mut self, work_us: u64) {
        let (min, max) = TURNS;
        if work_us > BEHIND_US {
            // At first it is unknown how much work a turn is.
            self.turns = if self.behind { (self.turns / 2).max(min) } else { max / 8 };
            (self.behind, self.calm) = (true, 0);
        } else {
            self.turns = (self.turns + self.turns / 8 + 1).min(max);
            self.calm = if work_us < BEHIND_US / 2 { self.calm + 1 } else { 0 };
            self.behind &= self.calm < CALM_TICKS;
        }
    }
}

/// Measures how much the current thread works. If the task has moved to another thread, the task's own delay is used
/// instead.
struct Work {
    thread: ThreadId,
    cpu_us: u64,
    due: Instant,
}

impl Work {
    fn begin(due: Instant) -> Work {
        Work { thread: std::thread::current().id(), cpu_us: thread_cpu_us(), due }
    }

    fn done_us(&self) -> u64 {
        match self.thread == std::thread::current().id() {
            // Sleeping in between uses next to no CPU time.
            true => thread_cpu_us().saturating_sub(self.cpu_us),
            false => self.due.elapsed().as_micros() as u64,
        }
    }
}

/// Gives turns until it is dropped. Must run on the runtime that serves calls. `taken`: submissions accepted so far.
pub async fn run(gate: Arc<Gate>, clock: Clock, taken: impl Fn() -> u64 + Send) {
    let (mut quota, mut second) = (Quota::new(), Instant::now());
    let mut is_idle = false;
    loop {
        let tick = match (quota.behind, is_idle) {
            (true, _) => TICK,
            (false, true) => IDLE_LOOK,
            (false, false) => LOOK,
        };
        let due = if tick == IDLE_LOOK { clock.beat_after(tick).into_std() } else { Instant::now() + tick };
        let (work, length) = (Work::begin(due), due.saturating_duration_since(Instant::now()));
        tokio::time::sleep_until(due.into()).await;
        let mut work_us = work.done_us() / slowdown();
        if tick == IDLE_LOOK {
            // Scale the work down to the usual interval.
            work_us /= (length.max(IDLE_LOOK).as_millis() / LOOK.as_millis()) as u64;
        }
        is_idle = work_us < IDLE_US;
        quota.after(work_us);
        gate.pace.give(quota.behind, quota.turns);
        if second.elapsed() >= Duration::from_secs(1) {
            second = Instant::now();
            gate.refusals.second(taken());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_follow_the_work() {
        let mut quota = Quota::new();
        // Each turn is 100 µs of work, beside 2 ms of other work.
        let work = |quota: &mut Quota| quota.after(2_000 + 100 * quota.turns as u64);
        work(&mut quota);
        assert!(quota.behind);
        let mut turns = Vec::new();
        for _ in 0..100 {
            work(&mut quota);
            turns.push(quota.turns);
        }
        let mean = turns[50..].iter().sum::<usize>() / 50;
        assert!((30..=70).contains(&mean), "{turns:?}");
        assert!(quota.behind, "there is still enough to do");
        (0..CALM_TICKS).for_each(|_| quota.after(100));
        assert!(!quota.behind);
    }

    #[test]
    fn some_turns_are_given_under_any_load() {
        let mut quota = Quota::new();
        (0..1_000).for_each(|_| quota.after(1_000_000));
        assert_eq!((quota.turns, quota.behind), (TURNS.0, true));
    }

    #[tokio::test]
    async fn turns_are_taken_in_order_and_do_not_pile_up() {
        let pace = Pace::default();
        pace.turn().await;
        pace.give(true, 3);
        for _ in 0..3 {
            pace.turn().await;
        }
        assert!(futures::FutureExt::now_or_never(pace.turn()).is_none());
        pace.give(true, 3);
        pace.give(true, 2);
        assert_eq!(pace.turns.available_permits(), 2);
        pace.give(false, 2);
        pace.turn().await;
        assert_eq!(pace.falls(), 1);
    }
}
