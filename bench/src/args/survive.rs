//! Options of `survive`.

use super::duration;
use clap::Args;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Survive {
    /// Workers, each with a client of its own
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub workers: u32,
    /// Jobs that each worker runs at once
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub slots: u32,
    /// How long the jobs keep running after the cluster has recovered; a lease lasts 60 s
    #[arg(long, default_value = "15s", value_parser = duration)]
    pub hold: Duration,
}
