//! Options of `capacity`.

use super::{WorkloadArgs, body_bytes, duration, positive};
use clap::{ArgGroup, Args, value_parser};
use std::time::Duration;

/// Longer than any job runs, and short enough for arithmetic on clocks.
const DURATION_MAX: Duration = Duration::from_secs(365 * 86_400);

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("searches").args(["search", "workload"]).multiple(true))]
pub struct Capacity {
    #[command(flatten)]
    pub mixed: WorkloadArgs,
    /// Jobs submitted per second; with --search, the first rate to try
    #[arg(long, default_value_t = 1_000.0, value_parser = positive)]
    pub rate: f64,
    /// Run time of each job, such as 50ms or 2h; it may be longer than the test
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = bounded_duration)]
    pub job_duration: Duration,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Jobs per submission
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=10_000))]
    pub batch: u32,
    /// Number of jobs that wait in another queue throughout the test
    #[arg(long, default_value_t = 0)]
    pub backlog: u32,
    /// Number of workers, each with its own connections
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u32).range(1..=100_000))]
    pub workers: u32,
    /// Jobs that each worker runs at once; by default, enough for the rate
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    pub slots: Option<u32>,
    /// Maximum number of concurrent submissions
    #[arg(long, default_value_t = 512, value_parser = value_parser!(u32).range(1..=100_000))]
    pub submitters: u32,
    /// Maximum time from when a job is due to be submitted until it starts in a worker
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = bounded_duration)]
    pub latency_limit: Duration,
    /// Percentage of the jobs that must start within the latency limit
    #[arg(long, default_value_t = 99.0, value_parser = percentile)]
    pub percentile: f64,
    /// How long to measure each rate, in seconds
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    pub seconds: u32,
    /// How long to apply each rate before measuring, in seconds
    #[arg(long, default_value_t = 3)]
    pub warmup: u32,
    /// Search for the highest rate that passes, as --workload always does; this overloads the cluster at times
    #[arg(long)]
    pub search: bool,
    /// Maximum number of rates that the search tries
    #[arg(long, default_value_t = 12, requires = "searches", value_parser = value_parser!(u32).range(1..))]
    pub trials: u32,
}

impl Capacity {
    pub fn searches(&self) -> bool {
        self.search || self.mixed.workload.is_some()
    }
}

fn bounded_duration(text: &str) -> Result<Duration, String> {
    Some(duration(text)?).filter(|time| *time <= DURATION_MAX).ok_or_else(|| "must be at most 365 days".to_owned())
}

/// Reads `99.9`, `99.9%` or `p99.9`.
fn percentile(text: &str) -> Result<f64, String> {
    match text.trim_start_matches(['p', 'P']).trim_end_matches('%').trim().parse::<f64>() {
        // A value such as 0.99 is meant as a fraction, and would let almost any run pass.
        Ok(percent) if percent > 1.0 && percent <= 100.0 => Ok(percent),
        _ => Err("must be a percentage above 1 and at most 100, such as 99.9".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_a_percentage() {
        assert_eq!(["99.9", "p95", "100%"].map(percentile), [Ok(99.9), Ok(95.0), Ok(100.0)]);
        for bad in ["0.99", "101", "NaN", ""] {
            assert!(percentile(bad).is_err(), "{bad}");
        }
    }
}
