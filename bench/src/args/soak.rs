//! Options of `soak`.

use super::{body_bytes, duration, positive, queues};
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Soak {
    #[command(flatten)]
    pub mixed: super::WorkloadArgs,
    /// How long the load lasts
    #[arg(long, default_value_t = 60.0, value_parser = positive)]
    pub minutes: f64,
    /// Jobs per second; with --workload, the default is 500
    #[arg(long, default_value_t = 20_000.0, value_parser = positive)]
    #[arg(default_value_if("workload", clap::builder::ArgPredicate::IsPresent, "500"))]
    pub rate: f64,
    /// Jobs per submission (one task) and per lease request
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub batch: u32,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Number of queues to spread the jobs over
    #[arg(long, default_value_t = 8, value_parser = queues())]
    pub queues: u32,
    /// Maximum number of submissions in flight; later ones start late, but are timed from when they were due
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub submitters: u32,
    /// Number of workers; with fewer than --submitters, workers never catch up after a stall
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub workers: u32,
    /// Time between two lines of the report
    #[arg(long, default_value = "1m", value_parser = duration)]
    pub every: Duration,
    /// Speed up the nodes' clocks so that a day takes this long (needs libfaketime); ended jobs are kept for one
    /// simulated day
    #[arg(long, value_name = "T", value_parser = duration)]
    pub day: Option<Duration>,
    /// Kill one node after another at this interval, and restart it 2 s later
    #[arg(long, value_name = "T", value_parser = duration, conflicts_with_all = ["day", "budget"])]
    pub kill_every: Option<Duration>,
    /// Fail if a cost per job exceeds its limit in this file
    #[arg(long, value_name = "FILE")]
    pub budget: Option<PathBuf>,
}
