//! Options of the commands about clusters that are large or grow.

use super::{Lifecycle, body_bytes, duration, positive};
use clap::{Args, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Axis {
    /// Shards of the cluster
    Shards,
    /// Jobs submitted before the first is leased
    Queued,
    /// Queues that the jobs are spread over
    Queues,
    /// Idle worker sessions, each with connections of its own
    Sessions,
    /// Bytes of a job's body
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
    /// Tasks of the small cluster
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(100..))]
    pub first: u64,
    /// Tasks of the large cluster
    #[arg(long, default_value_t = 1_000_000)]
    pub tasks: u64,
    /// Owners of the tasks
    #[arg(long, default_value_t = 1_400, value_parser = clap::value_parser!(u64).range(1..))]
    pub users: u64,
    /// Callers that submit at the same time, before the measurement
    #[arg(long, default_value_t = 48, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub callers: u32,
    /// Calls of each kind to each cluster
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    pub samples: u32,
}

#[derive(Clone, Debug, Args)]
pub struct Growth {
    /// What grows
    #[arg(long, value_enum)]
    pub axis: Axis,
    /// Sizes, ascending
    #[arg(long, value_delimiter = ',', value_name = "N")]
    pub sizes: Vec<u64>,
    #[command(flatten)]
    pub load: Lifecycle,
}

#[derive(Clone, Debug, Args)]
pub struct Shares {
    /// Shares with random targets
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub shares: u32,
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub users: u32,
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub queues: u32,
    /// Jobs that run at once
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(10..))]
    pub slots: u32,
    /// Mean run time of a job, s
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub run_s: u32,
    /// Take the run times from a trace (Standard Workload Format, plain or gzip), scaled to this mean
    #[arg(long, value_name = "FILE.swf[.gz]")]
    pub trace: Option<PathBuf>,
    /// Length of the measurement before a target changes, s
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..))]
    pub seconds: u32,
    /// Draw the shares' cores and targets as SVG
    #[arg(long, value_name = "FILE")]
    pub picture: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub struct Maintenance {
    /// Jobs that the cluster holds
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub jobs: u32,
    /// Bytes of a job's body
    #[arg(long, default_value_t = 256, value_parser = body_bytes)]
    pub body: usize,
    /// Requests that users make per second throughout
    #[arg(long, default_value_t = 200.0, value_parser = positive)]
    pub rate: f64,
}

#[derive(Clone, Debug, Args)]
pub struct Plans {
    /// Tasks of ten jobs, each of which waits for another one
    #[arg(long, default_value_t = 100_000)]
    pub tasks: u32,
    /// Jobs of one large task
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub large: u32,
    /// Jobs that wait when their queue closes
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub waiting: u32,
    /// How long CPU time is measured
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    pub seconds: u32,
}

#[derive(Clone, Debug, Args)]
pub struct Soak {
    /// How long the load lasts
    #[arg(long, default_value_t = 60.0, value_parser = positive)]
    pub minutes: f64,
    /// Jobs a second
    #[arg(long, default_value_t = 20_000.0, value_parser = positive)]
    pub rate: f64,
    /// Jobs per submission (one task) and per lease request
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub batch: u32,
    /// Bytes of a job's body
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Queues the jobs are spread over
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub queues: u32,
    /// Maximum number of submissions in flight; later ones start late, but are timed from when they were due
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub submitters: u32,
    /// Worker sessions; with fewer than --submitters, the backlog of a stall is never worked off
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub workers: u32,
    /// Time between two lines of the report
    #[arg(long, default_value = "1m", value_parser = duration)]
    pub every: Duration,
    /// Real time in which a day passes on the nodes' clocks (needs libfaketime); ended jobs are kept for one such day
    #[arg(long, value_name = "T", value_parser = duration)]
    pub day: Option<Duration>,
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
    /// Shards of the other cluster; by default as many as of this one
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=4_095))]
    pub other_shards: Option<u16>,
    /// Rounds, in each of which both clusters get two runs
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
    /// Bytes of a job's body
    #[arg(long, default_value_t = 1024, value_parser = super::body_bytes)]
    pub body: usize,
    /// Submissions a second in the busy period; by default 23, or 13 with batches of 10 or more
    #[arg(long, value_parser = super::positive)]
    pub rate: Option<f64>,
    /// Length of each of the two periods that are counted
    #[arg(long, default_value = "20s", value_parser = super::duration)]
    pub period: std::time::Duration,
    /// In the busy period, submit this many jobs before the first is leased, however long that takes
    #[arg(long, value_name = "JOBS", value_parser = clap::value_parser!(u32).range(10_000..))]
    pub waiting: Option<u32>,
    /// Fail if a count for a job is above that in this file
    #[arg(long, value_name = "FILE")]
    pub budget: Option<std::path::PathBuf>,
    /// Keep callgrind's files: node-N.2 is the quiet period, node-N.3 the busy one
    #[arg(long, value_name = "DIR")]
    pub profiles: Option<std::path::PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub struct Rest {
    /// Nodes of each cluster
    #[arg(long, value_delimiter = ',', default_value = "3,27")]
    pub sizes: Vec<u32>,
    /// How long each cluster is measured, once its replicas stay where they are
    #[arg(long, default_value = "15s", value_parser = super::duration)]
    pub period: std::time::Duration,
}
