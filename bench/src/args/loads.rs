//! Options of the commands that put load on a cluster.

use super::{body_bytes, duration, positive};
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Lifecycle {
    /// Total number of jobs
    #[arg(long, default_value_t = 500_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub jobs: u32,
    /// Jobs per submission (one task) and per lease request
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub batch: u32,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Number of queues to spread the jobs over
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub queues: u32,
    /// Number of concurrent submissions; the default depends on the batch size
    #[arg(long)]
    pub submitters: Option<u32>,
    /// Number of worker sessions; the default depends on the batch size, with at least one per ten queues
    #[arg(long)]
    pub workers: Option<u32>,
    /// Submit all jobs before the first is leased
    #[arg(long)]
    pub phases: bool,
    /// Submit this many additional jobs first, and keep as many waiting until the last submission
    #[arg(long, default_value_t = 0, value_name = "JOBS", conflicts_with_all = ["phases", "rate"])]
    pub backlog: u32,
    /// Run the jobs in the client crate's `Worker`s, each with its own client, instead of in bare sessions
    #[arg(long)]
    pub shipped_workers: bool,
    /// Number of warm-up jobs, which are not measured; by default a tenth of --jobs, at most 20,000
    #[arg(long)]
    pub warmup: Option<u32>,
    /// Submissions per second; by default as fast as the cluster accepts them
    #[arg(long, value_parser = positive)]
    pub rate: Option<f64>,
}

/// Maximum number of queues that one worker session serves.
pub const QUEUES_SERVED: u32 = 10;

impl Lifecycle {
    /// Submitters or workers for a batch: about 1,600 jobs in flight, which hides one commit, on 16 to 64 streams.
    pub fn parallel(&self, asked: Option<u32>) -> u32 {
        asked.unwrap_or((1_600 / self.batch).clamp(16, 64)).max(1)
    }

    /// Enough sessions for all queues: each serves a maximum of ten, like a pilot that serves one or a few.
    pub fn sessions(&self) -> u32 {
        self.parallel(self.workers).max(self.queues.div_ceil(QUEUES_SERVED))
    }

    pub fn total_jobs(&self) -> u32 {
        self.jobs.saturating_add(self.backlog)
    }

    pub fn warmup_load(&self) -> Lifecycle {
        Lifecycle { jobs: self.warmup_jobs(), phases: false, backlog: 0, ..self.clone() }
    }

    pub fn warmup_jobs(&self) -> u32 {
        self.warmup.unwrap_or((self.jobs / 10).min(20_000))
    }

    pub fn describe(&self) -> String {
        format!(
            "{} jobs of {} bytes, batches of {}, {} queues, {} submitters, {} workers, {}",
            self.jobs,
            self.body,
            self.batch,
            self.queues,
            self.parallel(self.submitters),
            self.sessions(),
            match self.backlog {
                0 if self.phases => "submitted before leased".to_owned(),
                0 => "overlapped".to_owned(),
                jobs => format!("behind a backlog of {jobs}"),
            }
        )
    }
}

#[derive(Clone, Debug, Args)]
pub struct Overload {
    /// Number of connections that generate the load
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(50..=200_000))]
    pub connections: u32,
    /// Duration of the load, in seconds
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    pub seconds: u64,
    /// Load to generate, as a multiple of the cluster's capacity
    #[arg(long, default_value_t = 10.0, value_parser = positive)]
    pub factor: f64,
    /// How long to measure the cluster's capacity before overloading it
    #[arg(long, default_value = "5s", value_parser = duration)]
    pub calibrate: Duration,
    /// Number of jobs kept running throughout the test
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub held: u32,
    /// Number of workers for the running jobs
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    pub workers: u32,
    /// Lease duration of the running jobs; workers send ten heartbeats in this time
    #[arg(long, default_value = "15s", value_parser = duration)]
    pub lease: Duration,
    /// Jobs per submission
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub batch: u32,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 256, value_parser = body_bytes)]
    pub body: usize,
    /// Maximum time for the cluster to recover after the load ends
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub recover: Duration,
    /// Consider the cluster recovered once all nodes accept submissions, however slowly (useful on a busy machine)
    #[arg(long)]
    pub any_speed: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Running {
    /// Number of jobs to keep running
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub jobs: u32,
    /// Heartbeat interval of each job
    #[arg(long, default_value = "60s", value_parser = duration)]
    pub heartbeat: Duration,
    /// Send heartbeats as fast as they are answered
    #[arg(long)]
    pub flood: bool,
    /// How long to keep the jobs running, in seconds
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    pub seconds: u64,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Number of queues to spread the jobs over
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub queues: u32,
    /// Number of workers, each with its own client; at least one per 100,000 jobs
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..))]
    pub workers: u32,
    /// Number of additional jobs to process in another queue during the test
    #[arg(long, default_value_t = 50_000)]
    pub through: u32,
    /// Afterwards, kill the node that leads the most shards, then all nodes at once, and measure how long it takes to
    /// confirm all leases
    #[arg(long)]
    pub failover: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Latency {
    /// Submissions per second
    #[arg(long, default_value_t = 200.0, value_parser = positive)]
    pub rate: f64,
    /// Duration of the measurement, in seconds
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    pub seconds: u64,
    /// Warm-up time before the measurement, in seconds
    #[arg(long, default_value_t = 3)]
    pub warmup: u64,
    /// Jobs per submission
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub batch: u32,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Number of queues to spread the jobs over
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub queues: u32,
    /// Maximum number of submissions in flight; later ones start late, but are timed from when they were due
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..))]
    pub submitters: u32,
    /// Worker sessions that wait for work
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub workers: u32,
}

#[derive(Clone, Debug, Args)]
pub struct Replay {
    /// Trace in the Standard Workload Format, plain or gzip; a built-in workload by default
    #[arg(long, value_name = "FILE.swf[.gz]")]
    pub trace: Option<PathBuf>,
    /// Number of jobs to generate, or to read from the trace
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub jobs: Option<u32>,
    /// Replay the trace this many times faster than real time
    #[arg(long, default_value_t = 10_000.0, value_parser = positive)]
    pub speedup: f64,
    /// Submit each job of the trace this many times
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub amplify: u32,
    /// Kill a random node at this interval during the replay, and restart it 2 s later (not with --connect)
    #[arg(long, value_parser = duration)]
    pub kill_every: Option<Duration>,
    /// Compare wait times when each job is bound to one site and when it may run at any site. Replays the trace twice,
    /// with shuffled sites that have little spare capacity; half of them are closed for the first day
    #[arg(long, conflicts_with_all = ["kill_every", "workers"])]
    pub choice: bool,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 256, value_parser = body_bytes)]
    pub body: usize,
    /// Maximum number of submissions in flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub submitters: u32,
    /// Number of worker sessions; each serves a subset of the sites
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..))]
    pub workers: u32,
}
