//! Options of the commands about clusters that are large or grow.

use super::{Lifecycle, body_bytes, duration, positive};
use clap::{Args, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Axis {
    /// Number of shards
    Shards,
    /// Jobs submitted before the first is leased
    Queued,
    /// Queues that the jobs are spread over
    Queues,
    /// Number of idle worker sessions, each with its own connections
    Sessions,
    /// Size of each job's body, in bytes
    Body,
}

/// The name of a value on the command line.
pub fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

impl Axis {
    pub fn sizes(self) -> Vec<u64> {
        match self {
            Axis::Shards => vec![1, 2, 4, 8, 16, 32, 64],
            Axis::Queued => vec![1_000, 10_000, 100_000, 1_000_000],
            Axis::Queues => vec![1, 10, 100, 1_000, 10_000],
            Axis::Sessions => vec![1, 10, 100, 1_000, 5_000],
            Axis::Body => vec![64, 256, 1_024, 4_096, 16_384, 65_536],
        }
    }

    pub fn name(self) -> String {
        name_of(&self)
    }
}

#[derive(Clone, Debug, Args)]
pub struct Tasks {
    /// Number of tasks in the small cluster
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(100..))]
    pub first: u64,
    /// Number of tasks in the large cluster
    #[arg(long, default_value_t = 1_000_000)]
    pub tasks: u64,
    /// Number of users who own the tasks
    #[arg(long, default_value_t = 1_400, value_parser = clap::value_parser!(u64).range(1..))]
    pub users: u64,
    /// Number of concurrent clients that submit the tasks before the measurement
    #[arg(long, default_value_t = 48, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub callers: u32,
    /// Number of calls of each kind to measure on each cluster
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    pub samples: u32,
}

#[derive(Clone, Debug, Args)]
pub struct Growth {
    /// Parameter to increase
    #[arg(long, value_enum)]
    pub axis: Axis,
    /// Parameter values to test, in ascending order
    #[arg(long, value_delimiter = ',', value_name = "N")]
    pub sizes: Vec<u64>,
    #[command(flatten)]
    pub load: Lifecycle,
}

#[derive(Clone, Debug, Args)]
pub struct Shares {
    /// Number of shares; each gets a random target
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub shares: u32,
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub users: u32,
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub queues: u32,
    /// Number of jobs that run at once
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(10..))]
    pub slots: u32,
    /// Mean run time of a job, in seconds
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub run_s: u32,
    /// Take the run times from a trace (Standard Workload Format, plain or gzip), scaled to the specified mean run time
    #[arg(long, value_name = "FILE.swf[.gz]")]
    pub trace: Option<PathBuf>,
    /// How long to measure before changing a target, in seconds
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..))]
    pub seconds: u32,
    /// Write an SVG chart of each share's core usage and target
    #[arg(long, value_name = "FILE")]
    pub picture: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub struct Maintenance {
    /// Number of jobs in the cluster
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub jobs: u32,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 256, value_parser = body_bytes)]
    pub body: usize,
    /// User requests per second throughout the test
    #[arg(long, default_value_t = 200.0, value_parser = positive)]
    pub rate: f64,
    /// Measure only the restart and the replacement, and compare them with a cluster that has this many shards
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=4_095))]
    pub other_shards: Option<u16>,
}

#[derive(Clone, Debug, Args)]
pub struct Plans {
    /// Number of tasks; each has ten jobs and depends on another task
    #[arg(long, default_value_t = 100_000)]
    pub tasks: u32,
    /// Number of jobs in the large task
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub large: u32,
    /// Number of jobs that are waiting when their queue is closed
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub waiting: u32,
    /// How long CPU time is measured
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    pub seconds: u32,
}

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
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    #[arg(conflicts_with = "workload")]
    pub queues: u32,
    /// Maximum number of submissions in flight; later ones start late, but are timed from when they were due
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub submitters: u32,
    /// Number of worker sessions; with fewer than --submitters, workers never catch up after a stall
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
    #[arg(long, value_name = "T", value_parser = duration, requires = "workload", conflicts_with_all = ["day", "budget"])]
    pub kill_every: Option<Duration>,
    /// Fail if a cost per job exceeds its limit in this file
    #[arg(long, value_name = "FILE", requires = "workload")]
    pub budget: Option<std::path::PathBuf>,
}

impl Soak {
    pub fn describe(&self) -> String {
        let day = self.day.map(|day| format!(", a day every {day:?}")).unwrap_or_default();
        format!(
            "{} jobs/s of {} bytes in batches of {} for {} minutes{day}",
            self.rate, self.body, self.batch, self.minutes
        )
    }
}

#[derive(Clone, Debug, Args)]
pub struct Against {
    /// The other version's moso-node
    #[arg(value_name = "PROGRAM")]
    pub node: std::path::PathBuf,
    /// Number of shards in the other version's cluster; by default the same as --shards
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=4_095))]
    pub other_shards: Option<u16>,
    /// Number of rounds; each round runs the load twice on each cluster
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(2..))]
    pub rounds: u32,
    #[command(flatten)]
    pub load: Lifecycle,
}

#[derive(Clone, Debug, Args)]
pub struct Counts {
    /// Jobs per submission and per lease request
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub batch: u32,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 1024, value_parser = super::body_bytes)]
    pub body: usize,
    /// Submissions per second in the busy period; by default 23, or 13 with batches of 10 or more
    #[arg(long, value_parser = super::positive)]
    pub rate: Option<f64>,
    /// Duration of each of the two measurement periods (quiet and busy)
    #[arg(long, default_value = "20s", value_parser = super::duration)]
    pub period: std::time::Duration,
    /// In the busy period, submit this many jobs before the first is leased, however long that takes
    #[arg(long, value_name = "JOBS", value_parser = clap::value_parser!(u32).range(10_000..))]
    pub waiting: Option<u32>,
    /// Fail if a per-job count exceeds its limit in this file
    #[arg(long, value_name = "FILE")]
    pub budget: Option<std::path::PathBuf>,
    /// Keep callgrind's files: node-N.2 is the quiet period, node-N.3 the busy one
    #[arg(long, value_name = "DIR")]
    pub profiles: Option<std::path::PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub struct Rest {
    /// Cluster sizes to measure, in nodes
    #[arg(long, value_delimiter = ',', default_value = "3,27")]
    pub sizes: Vec<u32>,
    /// How long to measure each cluster, once its replicas have stopped moving
    #[arg(long, default_value = "15s", value_parser = super::duration)]
    pub period: std::time::Duration,
}
