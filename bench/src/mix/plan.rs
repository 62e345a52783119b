//! What one run of a workload is to do.

use crate::args::Mix;
use std::time::Duration;

/// The number of readings in a long run, which bounds the size of its report.
const READINGS: u32 = 120;
const INTERVAL_MIN: Duration = Duration::from_millis(250);
pub const OPERATOR_INTERVAL: Duration = Duration::from_secs(5);
/// Concurrent submissions when jobs are submitted as fast as possible.
pub const PEAK_CONCURRENCY: usize = 256;
/// The peak rate is taken once all jobs are submitted and this many have ended. The last ones only wait for their delays.
pub const PEAK_PERCENT: u64 = 90;

#[derive(Clone, Debug)]
pub struct Plan {
    pub mix: Mix,
    pub seed: u64,
    /// Jobs per second.
    pub rate: f64,
    pub length: Duration,
    pub goal: Goal,
    /// How often a node is killed.
    pub kill_every: Option<Duration>,
    /// How often to print a line of progress.
    pub print_every: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Goal {
    /// Go through the incidents on real clocks.
    Soak,
    /// Let days of this length pass, and watch memory and disk use.
    Growth { day: Duration },
    /// Find out whether jobs start in time.
    Capacity { warmup: Duration, latency_limit: Duration },
    /// Submit this many jobs as fast as the cluster accepts them, whatever the rate and length.
    #[cfg_attr(not(feature = "peers"), allow(dead_code))]
    Peak { jobs: u64 },
}

impl Plan {
    #[cfg(test)]
    pub fn standard(workload: crate::args::Workload) -> Plan {
        let mix = Mix::new(workload, &[]).unwrap();
        Plan {
            mix,
            seed: 1,
            rate: 500.0,
            length: Duration::from_mins(10),
            goal: Goal::Soak,
            kill_every: None,
            print_every: None,
        }
    }

    pub fn day(&self) -> Option<Duration> {
        if let Goal::Growth { day } = self.goal { Some(day) } else { None }
    }

    pub fn reading_interval(&self) -> Duration {
        match self.goal {
            Goal::Soak | Goal::Growth { .. } => {
                (self.length / READINGS).min(self.print_every.unwrap_or(Duration::MAX)).max(INTERVAL_MIN)
            }
            Goal::Capacity { .. } | Goal::Peak { .. } => OPERATOR_INTERVAL,
        }
    }

    /// Even a short soak needs several of the operator's rounds in each quarter.
    pub fn operator_interval(&self) -> Duration {
        if self.goal == Goal::Soak {
            (self.length / 20).clamp(INTERVAL_MIN, OPERATOR_INTERVAL)
        } else {
            OPERATOR_INTERVAL
        }
    }

    /// When the two incidents begin. Both are in the third quarter, between the quarters that are compared.
    pub fn incident_starts(&self) -> [Duration; 2] {
        [0.5, 0.63].map(|part| self.length.mul_f64(part))
    }

    pub fn incident_length(&self) -> Duration {
        (self.length / 20).min(Duration::from_mins(3))
    }

    /// The quarter of the run, from 0, to which a time belongs.
    pub fn quarter(&self, at: Duration) -> Option<usize> {
        (at < self.length).then(|| (4.0 * at.div_duration_f64(self.length)) as usize)
    }
}
