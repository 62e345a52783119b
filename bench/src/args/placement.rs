//! Options of the commands about where jobs run.

use super::{duration, positive};
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct BrokenSites {
    /// Trace in the Standard Workload Format, plain or gzip; a built-in workload by default
    #[arg(long, value_name = "FILE.swf[.gz]")]
    pub trace: Option<PathBuf>,
    /// Number of jobs to generate, or to read from the trace
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub jobs: Option<u32>,
    /// Replay the trace this many times faster than real time
    #[arg(long, default_value_t = 5_000.0, value_parser = positive)]
    pub speedup: f64,
    /// Make one in this many sites fail every job immediately, for the first two thirds of the trace
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(2..))]
    pub one_in: u32,
    /// Seconds between two probes of an excluded site
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    pub probe_every_s: u64,
}

#[derive(Clone, Debug, Args)]
pub struct WideJobs {
    /// Number of workers, each simulating one machine
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub workers: u32,
    /// Cores per worker
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(2..=1_024))]
    pub cores: u32,
    /// Cores per wide job; all other jobs use one core
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(2..=1_024))]
    pub wide: u32,
    /// Percentage of the total core time requested by wide jobs
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..100))]
    pub wide_percent: u32,
    /// Mean run time of a job; run times vary from 50 % to 150 % of this value
    #[arg(long, default_value = "2s", value_parser = duration)]
    pub run: Duration,
    /// Number of jobs kept queued per worker
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub waiting: u32,
    /// How long to measure, in seconds; the warm-up adds a quarter of this time
    #[arg(long, default_value_t = 120.0, value_parser = positive)]
    pub seconds: f64,
}
