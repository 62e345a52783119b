//! Options of `typed` and `failures`.

use super::{Lifecycle, body_bytes, duration, not_negative};
use clap::{Args, value_parser};
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Typed {
    /// Batch sizes to measure: 1 uses `enqueue`, and larger sizes use `enqueue_all`
    #[arg(long, value_delimiter = ',', default_value = "1,100", value_parser = value_parser!(u32).range(1..=1_000))]
    pub batch: Vec<u32>,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Number of runs of each API for each batch size
    #[arg(long, default_value_t = 6, value_parser = value_parser!(u32).range(1..))]
    pub rounds: u32,
    /// Approximate duration of each run
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = duration)]
    pub run: Duration,
    /// Percentage of the rate of `lifecycle` that the typed API must reach
    #[arg(long, default_value_t = 90.0, value_parser = not_negative)]
    pub target: f64,
}

impl Typed {
    /// The load of one run, with the default queues and concurrency of `lifecycle`.
    pub fn load(&self, batch: u32, jobs: u32) -> Lifecycle {
        let body = self.body;
        Lifecycle {
            jobs,
            batch,
            body,
            queues: 8,
            submitters: None,
            workers: None,
            phases: false,
            backlog: 0,
            shipped_workers: false,
            warmup: None,
            rate: None,
        }
    }
}

#[derive(Clone, Debug, Args)]
pub struct Failures {
    /// Number of jobs that fail. The first measurement follows as many successful ones
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1..))]
    pub failed: u64,
    /// Number of successful jobs before the second measurement
    #[arg(long, default_value_t = 3_000_000)]
    pub jobs: u64,
    /// How many times as long a read may take in the second measurement
    #[arg(long, default_value_t = 2.0, value_parser = not_negative)]
    pub slowdown: f64,
}
