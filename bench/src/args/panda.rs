//! Options of `panda`.

use super::duration;
use clap::Args;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Panda {
    /// Addresses of the PanDA ports of the running cluster
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT")]
    pub fronts: Vec<String>,
    /// Number of jobs for the pilots to fetch and finish
    #[arg(long, default_value_t = 60_000)]
    pub jobs: u32,
    /// Number of pilots that run jobs, each on a persistent connection
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub pilots: u32,
    /// Use the protocol of pilot 3.11 and earlier: gzipped JSON requests, form-encoded replies
    #[arg(long)]
    pub old: bool,
    /// Number of additional jobs that stay queued
    #[arg(long, default_value_t = 0)]
    pub backlog: u32,
    /// Number of pilots that poll an empty queue, on a new connection each time
    #[arg(long, default_value_t = 0)]
    pub idle_pilots: u32,
    /// Polling interval of idle pilots; real pilots poll every 60 to 180 s
    #[arg(long, default_value = "120s", value_parser = duration)]
    pub idle_every: Duration,
    /// Number of jobs kept running throughout the test
    #[arg(long, default_value_t = 0)]
    pub running: u32,
    /// Heartbeat interval of each running job
    #[arg(long, default_value = "30m", value_parser = duration)]
    pub heartbeat: Duration,
    /// Duration of the measurement if --jobs is 0, in seconds
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    pub seconds: u64,
}
