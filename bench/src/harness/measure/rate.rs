//! Whether a load kept to its schedule and, if not, whether the generator or the server held it back.

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A rate is missed below this fraction. The margin allows for a slow reply at the end of a short run.
const ACHIEVED_MIN: f64 = 0.95;
/// A generator that uses this fraction of its threads' time reads replies late, which looks like a slow server.
const BUSY: f64 = 0.85;
/// Reading the CPU time is a system call, so it is not done for every submission.
const CPU_INTERVAL_US: u64 = 100_000;

/// Rates are in submissions per second.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rate {
    pub asked_per_s: f64,
    pub achieved_per_s: f64,
    pub missed: bool,
    /// The rate was missed because of the generator, so the run does not show the server's limit.
    pub generator_limited: bool,
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} of {:.1} submissions/s", self.achieved_per_s, self.asked_per_s)?;
        f.write_str(match (self.missed, self.generator_limited) {
            (false, _) => "",
            (true, true) => ": MISSED; the generator was the limit (raise --threads, or run several generators)",
            (true, false) => ": MISSED; the generator had CPU to spare, and its submitters were waiting for replies",
        })
    }
}

/// Collects the times of scheduled submissions.
#[derive(Debug, Default)]
pub struct Pacing(Mutex<Totals>);

#[derive(Debug, Default)]
struct Totals {
    calls: u64,
    first_due_us: u64,
    last_due_us: u64,
    last_done_us: u64,
    fastest_us: u64,
    /// Time during which a call was due and its sender was free.
    delayed_us: u64,
    /// Time spent waiting for replies.
    waited_us: u64,
    /// The first and the latest reading: when it was taken, and the CPU time of this process.
    cpu: [(u64, u64); 2],
}

impl Pacing {
    /// `ready_us`: when the sender had finished its previous call.
    pub fn record(&self, due_us: u64, ready_us: u64, sent_us: u64, done_us: u64) {
        let mut totals = self.0.lock();
        if totals.calls == 0 {
            let cpu = [(done_us, own_cpu_us()); 2];
            *totals = Totals { first_due_us: due_us, fastest_us: u64::MAX, cpu, ..Totals::default() };
        } else if done_us >= totals.cpu[1].0 + CPU_INTERVAL_US {
            totals.cpu[1] = (done_us, own_cpu_us());
        }
        totals.calls += 1;
        totals.first_due_us = totals.first_due_us.min(due_us);
        totals.last_due_us = totals.last_due_us.max(due_us);
        totals.last_done_us = totals.last_done_us.max(done_us);
        totals.fastest_us = totals.fastest_us.min(done_us.saturating_sub(due_us));
        totals.delayed_us += sent_us.saturating_sub(due_us.max(ready_us));
        totals.waited_us += done_us.saturating_sub(sent_us);
    }

    /// `None` unless submissions were due at two different times.
    pub fn rate(&self) -> Option<Rate> {
        let totals = self.0.lock();
        let planned_us = Some(totals.last_due_us - totals.first_due_us).filter(|us| *us > 0)?;
        // A constant latency does not lower the rate.
        let took_us = totals.last_done_us.saturating_sub(totals.first_due_us + totals.fastest_us).max(planned_us);
        let per_s = |us: u64| (totals.calls - 1) as f64 * 1e6 / us as f64;
        Some(totals.judge(per_s(planned_us), per_s(took_us)))
    }

    /// For a load that ends at a fixed time, and therefore counts its rates itself.
    pub fn judge(&self, asked_per_s: f64, achieved_per_s: f64) -> Rate {
        self.0.lock().judge(asked_per_s, achieved_per_s)
    }
}

impl Totals {
    fn judge(&self, asked_per_s: f64, achieved_per_s: f64) -> Rate {
        let threads = tokio::runtime::Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        let cores = std::thread::available_parallelism().map_or(threads, |cores| threads.min(cores.get()));
        let [(from_us, before), (to_us, after)] = self.cpu;
        let is_busy = after.saturating_sub(before) as f64 > BUSY * (to_us - from_us) as f64 * cores as f64;
        let missed = achieved_per_s < ACHIEVED_MIN * asked_per_s;
        let generator_limited = missed && (is_busy || self.delayed_us > self.waited_us);
        Rate { asked_per_s, achieved_per_s, missed, generator_limited }
    }
}

pub fn own_cpu_us() -> u64 {
    getrusage(UsageWho::RUSAGE_SELF).map_or(0, |usage| {
        let used = usage.user_time() + usage.system_time();
        used.num_microseconds().unsigned_abs()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One sender with a call due each second, which takes `own_ms` to send and `reply_ms` to be answered.
    fn paced(own_ms: u64, reply_ms: u64) -> Pacing {
        let (pacing, mut ready_us) = (Pacing::default(), 0);
        for due_us in (0..100_u64).map(|call| call * 1_000_000) {
            let sent_us = due_us.max(ready_us) + own_ms * 1_000;
            pacing.record(due_us, ready_us, sent_us, sent_us + reply_ms * 1_000);
            ready_us = sent_us + reply_ms * 1_000;
        }
        pacing
    }

    #[test]
    fn a_missed_rate_is_attributed_to_the_slow_side() {
        let rate = |achieved_per_s, missed, generator_limited| {
            Some(Rate { asked_per_s: 1.0, achieved_per_s, missed, generator_limited })
        };
        assert_eq!(Pacing::default().rate(), None);
        assert_eq!(paced(500, 400).rate(), rate(1.0, false, false));
        assert_eq!(paced(1_900, 100).rate(), rate(0.5, true, true));
        let slow_replies = paced(100, 1_900);
        assert_eq!(slow_replies.rate(), rate(0.5, true, false));
        slow_replies.0.lock().cpu = [(0, 0), (100, 99)];
        assert_eq!(slow_replies.rate(), rate(0.5, true, true));
    }
}
