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
    /// Jobs of the built-in workload, or the number of jobs read from the trace
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub jobs: Option<u32>,
    /// How many times faster than recorded
    #[arg(long, default_value_t = 5_000.0, value_parser = positive)]
    pub speedup: f64,
    /// One of this many sites fails every job at once, until two thirds of the trace have passed
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(2..))]
    pub one_in: u32,
    /// Seconds between two probes of an excluded site
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    pub probe_every_s: u64,
}

#[derive(Clone, Debug, Args)]
pub struct WideJobs {
    /// Workers, each a machine of its own
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub workers: u32,
    /// Cores of a worker
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(2..=1_024))]
    pub cores: u32,
    /// Cores of a wide job; the others have one
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(2..=1_024))]
    pub wide: u32,
    /// The part of the work that wide jobs ask for, in percent of core time
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..100))]
    pub wide_percent: u32,
    /// Mean run time of a job; each runs between half and one and a half times as long
    #[arg(long, default_value = "2s", value_parser = duration)]
    pub run: Duration,
    /// Jobs that wait at any time, for each worker
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub waiting: u32,
    /// How long to measure, after a quarter of that time to settle
    #[arg(long, default_value_t = 120.0, value_parser = positive)]
    pub seconds: f64,
}
