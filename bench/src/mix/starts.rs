//! Measures how late jobs start, for `capacity`.

use super::plan::{Goal, Plan};
use crate::harness::counter::Counter;
use crate::harness::measure::histogram::{Latencies, Step, Times};
use std::ops::Range;
use std::time::Duration;

/// All times count from the beginning of the load.
#[derive(Default)]
pub struct Starts {
    /// Only what is due in this period is measured.
    period: Range<Duration>,
    limit: Duration,
    pub due: Counter,
    pub in_time: Counter,
    pub latencies: Latencies,
    /// The latencies of starts in each half of the period.
    pub halves: [Times; 2],
}

impl Starts {
    pub fn new(plan: &Plan) -> Starts {
        match plan.goal {
            Goal::Capacity { warmup, latency_limit } => {
                Starts { period: warmup..plan.length, limit: latency_limit, ..Starts::default() }
            }
            _ => Starts { period: Duration::ZERO..plan.length, ..Starts::default() },
        }
    }

    pub fn expect(&self, due: Duration) {
        self.due.add(self.period.contains(&due).into());
    }

    pub fn submitted(&self, due: Duration, now: Duration) {
        if self.period.contains(&due) {
            self.latencies.of(Step::Submit).record(now.saturating_sub(due));
        }
    }

    pub fn started(&self, due: Duration, now: Duration) {
        if self.period.contains(&due) {
            let latency = now.saturating_sub(due);
            self.latencies.of(Step::Dispatch).record(latency);
            self.halves[usize::from(due * 2 >= self.period.start + self.period.end)].record(latency);
            self.in_time.add((latency <= self.limit).into());
        }
    }
}
