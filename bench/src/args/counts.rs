//! Options of `counts`.

use super::{body_bytes, duration, positive};
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Counts {
    /// Jobs per submission and per lease request
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub batch: u32,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Submissions per second in the busy period; by default 23, or 13 with batches of 10 or more
    #[arg(long, value_parser = positive)]
    pub rate: Option<f64>,
    /// Duration of each of the two measurement periods (quiet and busy)
    #[arg(long, default_value = "20s", value_parser = duration)]
    pub period: Duration,
    /// In the busy period, submit this many jobs before the first is leased, however long that takes
    #[arg(long, value_name = "JOBS", value_parser = clap::value_parser!(u32).range(10_000..))]
    pub waiting: Option<u32>,
    /// Fail if a per-job count exceeds its limit in this file
    #[arg(long, value_name = "FILE")]
    pub budget: Option<PathBuf>,
    /// Keep callgrind's files: node-N.2 is the quiet period, node-N.3 the busy one
    #[arg(long, value_name = "DIR")]
    pub profiles: Option<PathBuf>,
}
