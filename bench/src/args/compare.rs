//! Options of `compare`.

use super::program;
use clap::{Args, ValueEnum, value_parser};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Compare {
    /// Number of rounds; each system is measured once per round
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=100))]
    pub rounds: u32,
    /// How long the load lasts in each round, in seconds; shorter rounds end before the first flush or compaction
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    /// End each round after this many jobs instead; `batches` has eight times as many, and `commands` a fifth
    #[arg(long, conflicts_with = "seconds", value_parser = value_parser!(u32).range(1..=100_000_000))]
    pub jobs: Option<u32>,
    /// Also measure another build of moso-node; repeat the option for more
    #[arg(long = "program", value_name = "PROGRAM", value_parser = program)]
    pub programs: Vec<PathBuf>,
    /// Only measure the systems whose names contain one of these strings, such as production,bullmq
    #[arg(long, value_delimiter = ',')]
    pub only: Vec<String>,
    /// Only produce these tables
    #[arg(long, value_enum, value_delimiter = ',', ignore_case = true)]
    pub tables: Vec<Part>,
    /// Measure `single` and `batches` behind this many waiting jobs
    #[arg(long, default_value_t = 0, value_name = "JOBS")]
    pub backlog: u32,
    /// Change properties of the service workload, such as unique=0,awaited=0
    #[arg(long, value_name = "NAME=VALUE", value_delimiter = ',')]
    pub mix: Vec<String>,
}

impl Compare {
    pub fn has(&self, table: Part) -> bool {
        self.tables.is_empty() || self.tables.contains(&table)
    }

    pub fn length(&self) -> Duration {
        self.jobs.map_or(Duration::from_secs(self.seconds.into()), |_| Duration::MAX)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub enum Part {
    /// The background jobs of a web service, on moso and BullMQ
    Service,
    /// One job per call, on moso, Redis, Valkey and NATS
    Single,
    /// The same with batches of 100
    Batches,
    /// 10,000 commands that do nothing, run by `moso worker` and by HyperQueue
    Commands,
}
