//! What a command asks of the driver.

use crate::cluster::days::Days;
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;

/// The number of readings in a long run, which bounds the size of its report.
const READINGS: u32 = 120;
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// A soak whose submissions end later than this part of its length has not had its rate.
pub const LATENESS_MAX: f64 = 0.02;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Check {
    Jobs,
    Answers,
    Recovery,
    History,
    Ageing,
    Growth,
}

#[derive(Clone)]
pub enum Goal {
    /// Only measure. A missed rate is reported, but does not fail the run.
    Measure,
    /// Find out whether jobs start within this time.
    Capacity(Duration),
    /// Find out whether jobs become more expensive.
    Ageing,
    /// Let days pass quickly, and watch memory and disk use.
    Growth(Arc<Days>),
}

#[derive(Clone)]
pub struct Plan {
    pub command: &'static str,
    pub goal: Goal,
    /// Problems of other checks are ignored.
    pub checks: Vec<Check>,
    /// No submission is due after this time.
    pub length: Duration,
    /// The first part of that time, which is not measured.
    pub warmup: Duration,
    /// Submissions leave within microseconds of their time, which costs a thread's wake-up for each.
    pub is_exact: bool,
    /// Whether the servers are read during the load, which costs them some CPU time.
    pub takes_readings: bool,
    /// How often a node is killed.
    pub kill_every: Option<Duration>,
    /// How often a line of progress is printed.
    pub print_every: Option<Duration>,
}

impl Plan {
    /// A measurement that lasts until its jobs are through.
    pub fn new(command: &'static str) -> Plan {
        Plan {
            command,
            goal: Goal::Measure,
            checks: vec![Check::Jobs],
            length: Duration::MAX,
            warmup: Duration::ZERO,
            is_exact: false,
            takes_readings: true,
            kill_every: None,
            print_every: None,
        }
    }

    pub fn days(&self) -> Option<&Days> {
        if let Goal::Growth(days) = &self.goal { Some(days) } else { None }
    }

    pub fn is_soak(&self) -> bool {
        matches!(self.goal, Goal::Ageing | Goal::Growth(_))
    }

    pub fn reading_interval(&self) -> Duration {
        let even = if self.length == Duration::MAX { INTERVAL_MIN } else { self.length / READINGS };
        even.min(self.print_every.unwrap_or(Duration::MAX)).max(INTERVAL_MIN)
    }

    /// For how long after the end a late submission is still sent.
    pub fn lateness_max(&self) -> Duration {
        match self.goal {
            Goal::Measure => Duration::MAX,
            Goal::Capacity(latency_limit) => latency_limit,
            Goal::Ageing | Goal::Growth(_) => self.length.mul_f64(LATENESS_MAX).max(Duration::from_secs(1)),
        }
    }
}
