//! Whether a load kept to its schedule and, if not, whether the generator or the server held it back.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// A rate is missed below this fraction. The margin allows for a slow reply at the end of a short run.
const ACHIEVED_MIN: f64 = 0.95;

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
    first_due: Duration,
    last_due: Duration,
    last_done: Duration,
    fastest: Duration,
    /// Time during which a call was due and its sender was free.
    delayed: Duration,
    /// Time spent waiting for replies.
    waited: Duration,
}

impl Pacing {
    /// The times are those at which a call was due, could have been sent, was sent, and was answered.
    pub fn record(&self, [due, ready, sent, done]: [Duration; 4]) {
        let mut totals = self.0.lock();
        if totals.calls == 0 {
            (totals.first_due, totals.fastest) = (due, Duration::MAX);
        }
        totals.calls += 1;
        totals.first_due = totals.first_due.min(due);
        totals.last_due = totals.last_due.max(due);
        totals.last_done = totals.last_done.max(done);
        totals.fastest = totals.fastest.min(done.saturating_sub(due));
        totals.delayed += sent.saturating_sub(due.max(ready));
        totals.waited += done.saturating_sub(sent);
    }

    /// `None` unless submissions were due at two different times. A busy generator reads replies late, which looks like
    /// a slow server.
    pub fn rate(&self, is_generator_busy: bool) -> Option<Rate> {
        let totals = self.0.lock();
        let planned = Some(totals.last_due - totals.first_due).filter(|time| !time.is_zero())?;
        // A constant latency does not lower the rate.
        let took = totals.last_done.saturating_sub(totals.first_due + totals.fastest).max(planned);
        let [asked_per_s, achieved_per_s] = [planned, took].map(|time| (totals.calls - 1) as f64 / time.as_secs_f64());
        let missed = achieved_per_s < ACHIEVED_MIN * asked_per_s;
        let generator_limited = missed && (is_generator_busy || totals.delayed > totals.waited);
        Some(Rate { asked_per_s, achieved_per_s, missed, generator_limited })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One sender with a call due each second, which takes `own_ms` to send and `reply_ms` to be answered.
    fn paced(own_ms: u64, reply_ms: u64) -> Pacing {
        let (pacing, mut ready) = (Pacing::default(), Duration::ZERO);
        for due in (0..100).map(Duration::from_secs) {
            let sent = due.max(ready) + Duration::from_millis(own_ms);
            let done = sent + Duration::from_millis(reply_ms);
            pacing.record([due, std::mem::replace(&mut ready, done), sent, done]);
        }
        pacing
    }

    #[test]
    fn a_missed_rate_is_attributed_to_the_slow_side() {
        let rate = |achieved_per_s, missed, generator_limited| {
            Some(Rate { asked_per_s: 1.0, achieved_per_s, missed, generator_limited })
        };
        assert_eq!(Pacing::default().rate(false), None);
        assert_eq!(paced(500, 400).rate(true), rate(1.0, false, false));
        assert_eq!(paced(1_900, 100).rate(false), rate(0.5, true, true));
        assert_eq!(paced(100, 1_900).rate(false), rate(0.5, true, false));
        assert_eq!(paced(100, 1_900).rate(true), rate(0.5, true, true));
    }
}
