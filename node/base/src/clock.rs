//! The only reader of time in a node.
//!
//! A system clock can be hours off, so a node's wall time advances with its monotonic clock, and is set to what most
//! nodes of the cluster agree on. How shards get over a time that is wrong nevertheless: [`moso_queue::records::time`].

use moso_queue::meta::limits::DAY_MS;
use nix::time::{ClockId, clock_gettime};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Differences up to this are ignored, ms: they come from the time that messages take, and following them would move
/// the clock back and forth.
const NOISE_MS: i64 = 50;
/// Differences up to this are drift, ms, and are corrected in steps. Larger ones are corrected at once.
const DRIFT_MS: i64 = 500;
/// Size of a step, ms. With a step on every beat, this keeps up with a clock that runs 1.5 % too fast or slow.
const STEP_MS: i64 = 5;

/// A clock that differs by more is named as wrong, ms. A report of its time may take a second to be read.
pub const OFF_MS: u64 = 2_000;

/// Interval between beats, ms: the default tick of Raft.
const BEAT_MS: u64 = 100;
/// Interval between beats while the node is idle, ms: the default interval between Raft's heartbeats.
pub const IDLE_BEAT_MS: u64 = 300;
/// A node is idle when its replicas have had no work for this long, ms.
const IDLE_AFTER_MS: u64 = 1_000;

/// Where monotonic times begin, ms, so that subtracting an age cannot underflow.
pub const MONO_START_MS: u64 = 1_000_000;

/// Rounds a deadline down by less than [`IDLE_BEAT_MS`], to a time that other timers share. The periodic checks of
/// thousands of connections then wake their thread a few times a second, instead of once for each connection.
pub fn coalesce(deadline: tokio::time::Instant) -> tokio::time::Instant {
    static ORIGIN: OnceLock<tokio::time::Instant> = OnceLock::new();
    let elapsed = deadline.saturating_duration_since(*ORIGIN.get_or_init(tokio::time::Instant::now));
    deadline - Duration::from_nanos((elapsed.as_nanos() % u128::from(IDLE_BEAT_MS * 1_000_000)) as u64)
}

/// The day of a Unix time in ms, by which the archive files its records.
pub fn day_of(time_ms: u64) -> u16 {
    u16::try_from(time_ms / DAY_MS).unwrap_or(u16::MAX)
}

/// A Unix time in ms, for people.
pub fn date(time_ms: u64) -> String {
    // The format ends with the year 9999.
    let time = UNIX_EPOCH + Duration::from_secs((time_ms / 1_000).min(253_402_300_799));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// By how much a clock is ahead, for people, such as `2h 5m behind`.
pub fn off_text(ahead_ms: i64) -> String {
    let size = humantime::format_duration(Duration::from_secs((ahead_ms.unsigned_abs() + 500) / 1_000)).to_string();
    let size: Vec<&str> = size.split(' ').take(2).collect();
    format!("{} {}", size.join(" "), if ahead_ms < 0 { "behind" } else { "ahead" })
}

/// Monotonic and wall clock. Clones share the same time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start_us: u64,
    /// Unix time at the start, ms.
    base_ms: &'static AtomicI64,
    /// When a replica last had work, ms since the start.
    worked_ms: &'static AtomicU64,
}

/// What the methods of [`Clock`] with these names return at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    pub mono_us: u64,
    pub mono_ms: u64,
    pub wall_ms: u64,
    pub is_idle: bool,
}

impl Default for Clock {
    /// Create only one in a process: it is never freed.
    fn default() -> Self {
        let start_us = uptime_us();
        Clock {
            start_us,
            base_ms: Box::leak(Box::new(AtomicI64::new(system_ms()))),
            worked_ms: Box::leak(Box::default()),
        }
    }
}

impl Clock {
    fn elapsed_ms(&self) -> u64 {
        self.mono_us() / 1_000
    }

    /// All times at once, for the price of one.
    pub fn read(&self) -> Reading {
        let mono_us = self.mono_us();
        let ms = mono_us / 1_000;
        Reading {
            mono_us,
            mono_ms: MONO_START_MS + ms,
            wall_ms: u64::try_from(self.base_ms() + ms as i64).unwrap_or(0),
            is_idle: ms >= self.worked_ms.load(Ordering::Relaxed) + IDLE_AFTER_MS,
        }
    }

    /// Milliseconds since the node started, plus [`MONO_START_MS`].
    pub fn mono_ms(&self) -> u64 {
        MONO_START_MS + self.elapsed_ms()
    }

    /// Time left until [`Clock::mono_ms`] reaches this value.
    pub fn until(&self, mono_ms: u64) -> Duration {
        Duration::from_millis(mono_ms.saturating_sub(MONO_START_MS))
            .saturating_sub(Duration::from_micros(self.mono_us()))
    }

    /// The beat nearest to `time` from now. Periodic tasks sleep until beats, so that an idle node wakes once for all
    /// of them.
    pub fn beat_after(&self, time: Duration) -> tokio::time::Instant {
        let beat_ms = if self.is_idle() { IDLE_BEAT_MS } else { BEAT_MS };
        let wanted_ms = self.mono_ms() + (time.as_millis() as u64).max(beat_ms);
        tokio::time::Instant::now() + self.until((wanted_ms + beat_ms / 2) / beat_ms * beat_ms)
    }

    /// Records work, so that the node does not count as idle.
    pub fn note_work(&self, mono_ms: u64) {
        self.worked_ms.store(mono_ms - MONO_START_MS, Ordering::Relaxed);
    }

    pub fn is_idle(&self) -> bool {
        self.read().is_idle
    }

    pub fn mono_us(&self) -> u64 {
        uptime_us().saturating_sub(self.start_us)
    }

    /// Unix time in ms, as agreed in the cluster. Use it only for records, and to compare with times given by users.
    pub fn wall_ms(&self) -> u64 {
        self.read().wall_ms
    }

    /// Unix time at this clock's start as agreed in the cluster, ms.
    pub fn base_ms(&self) -> i64 {
        self.base_ms.load(Ordering::Relaxed)
    }

    /// How far this node's system clock is ahead of the agreed time, ms.
    pub fn system_ahead_ms(&self) -> i64 {
        self.system_base_ms() - self.base_ms()
    }

    /// Unix time at this clock's start according to the system clock, ms. It jumps when the system clock is set.
    pub fn system_base_ms(&self) -> i64 {
        system_ms() - self.elapsed_ms() as i64
    }

    /// Unix time at this clock's start, if it is now `wall_ms` on another node.
    pub fn base_of_ms(&self, wall_ms: u64) -> i64 {
        i64::try_from(wall_ms).unwrap_or(i64::MAX) - self.elapsed_ms() as i64
    }

    /// Sets the wall time by the median of the nodes' system clocks, including this node's own. Returns how far this
    /// node's system clock is off, ms.
    pub fn agree(&self, bases_ms: Vec<i64>) -> i64 {
        self.base_ms.store(agreed(self.base_ms(), bases_ms), Ordering::Relaxed);
        self.system_ahead_ms()
    }
}

/// The new base of a clock whose base is `now`. Of two medians the nearer one counts: with only two nodes it is unknown
/// which one is wrong, so it is best to change nothing.
fn agreed(now: i64, mut bases: Vec<i64>) -> i64 {
    bases.sort_unstable();
    let middle = bases.len() / 2;
    let median = match bases.get(middle.saturating_sub(1 - bases.len() % 2)..=middle) {
        Some(&[low, high]) if now.abs_diff(low) <= now.abs_diff(high) => low,
        Some([.., median]) => *median,
        _ => return now,
    };
    match median - now {
        noise if noise.abs() <= NOISE_MS => now,
        drift if drift.abs() <= DRIFT_MS => now + drift.clamp(-STEP_MS, STEP_MS),
        _ => median,
    }
}

/// Time since the machine was started. Unlike `Instant`, it includes the time for which the machine was suspended, in
/// which other nodes may have taken over.
fn uptime_us() -> u64 {
    let time = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("Linux has this clock");
    time.tv_sec() as u64 * 1_000_000 + time.tv_nsec() as u64 / 1_000
}

fn system_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    #[test]
    fn one_wrong_clock_of_three_is_outvoted() {
        assert_eq!(agreed(1_000, vec![1_000 + HOUR, 1_000, 1_001]), 1_000);
        assert_eq!(agreed(1_000, vec![1_000 - HOUR, 1_000, 999]), 1_000);
        // The wrong one corrects itself.
        assert_eq!(agreed(HOUR, vec![HOUR, 3, 5]), 5);
    }

    #[test]
    fn of_two_clocks_the_nearer_counts() {
        assert_eq!(agreed(1_000, vec![1_000 + HOUR, 1_000]), 1_000);
        assert_eq!(agreed(1_000, vec![1_000 - HOUR, 1_002]), 1_000);
    }

    #[test]
    fn a_clock_alone_follows_its_system() {
        assert_eq!(agreed(1_000, vec![1_000 + HOUR]), 1_000 + HOUR);
        assert_eq!(agreed(1_000, vec![]), 1_000);
    }

    #[test]
    fn drift_is_followed_bit_by_bit() {
        assert_eq!(agreed(1_000, vec![1_400]), 1_005);
        assert_eq!(agreed(1_000, vec![600]), 995);
        assert_eq!(agreed(1_000, vec![1_002]), 1_000, "noise");
    }

    #[test]
    fn coalesced_deadlines_are_few_and_never_late() {
        let start = tokio::time::Instant::now() + Duration::from_secs(86_400);
        let mut distinct = std::collections::BTreeSet::new();
        for deadline in (0..=3 * IDLE_BEAT_MS).map(|ms| start + Duration::from_millis(ms)) {
            let rounded = coalesce(deadline);
            assert!(rounded <= deadline && deadline - rounded < Duration::from_millis(IDLE_BEAT_MS));
            distinct.insert(rounded);
        }
        assert_eq!(distinct.len(), 4);
    }

    #[test]
    fn copies_are_the_same_clock() {
        let clock = Clock::default();
        let copy = clock;
        let off = clock.agree(vec![clock.system_base_ms() + HOUR]);
        assert!((off + HOUR).abs() < 1_000, "{off}");
        assert!(copy.wall_ms() as i64 - system_ms() > HOUR - 1_000);
    }
}
