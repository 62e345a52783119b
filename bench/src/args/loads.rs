//! Options of the commands that put load on a cluster.

use super::{body_bytes, duration, positive};
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Lifecycle {
    /// Jobs in all
    #[arg(long, default_value_t = 500_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub jobs: u32,
    /// Jobs per submission (one task) and per lease request
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub batch: u32,
    /// Bytes of a job's body
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Queues the jobs are spread over
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub queues: u32,
    /// Submissions in flight; chosen by the batch size by default
    #[arg(long)]
    pub submitters: Option<u32>,
    /// Worker sessions; chosen by the batch size by default, at least one for ten queues
    #[arg(long)]
    pub workers: Option<u32>,
    /// Submit all jobs before the first is leased
    #[arg(long)]
    pub phases: bool,
    /// Jobs run first and not measured; by default a tenth, at most 20,000
    #[arg(long)]
    pub warmup: Option<u32>,
    /// Submissions a second; by default as many as are acknowledged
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
            if self.phases { "submitted before leased" } else { "overlapped" }
        )
    }
}

#[derive(Clone, Debug, Args)]
pub struct Overload {
    /// Connections that make the load
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(50..=200_000))]
    pub connections: u32,
    /// Length of the load, s
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    pub seconds: u64,
    /// Offered load, as a multiple of what the cluster carries
    #[arg(long, default_value_t = 10.0, value_parser = positive)]
    pub factor: f64,
    /// How long the carried load is measured first
    #[arg(long, default_value = "5s", value_parser = duration)]
    pub calibrate: Duration,
    /// Jobs held by workers throughout
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub held: u32,
    /// Workers that hold these jobs
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    pub workers: u32,
    /// Lease time of the held jobs; workers send a heartbeat every tenth of it
    #[arg(long, default_value = "15s", value_parser = duration)]
    pub lease: Duration,
    /// Jobs per submission
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub batch: u32,
    /// Bytes of a job's body
    #[arg(long, default_value_t = 256, value_parser = body_bytes)]
    pub body: usize,
    /// Time after the load within which the cluster must be back to normal
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub recover: Duration,
    /// Count the cluster as back to normal once all nodes accept submissions, at any speed: for a machine with other
    /// load
    #[arg(long)]
    pub any_speed: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Running {
    /// Jobs held
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub jobs: u32,
    /// Heartbeat interval of each job
    #[arg(long, default_value = "60s", value_parser = duration)]
    pub heartbeat: Duration,
    /// Send heartbeats as fast as they are answered
    #[arg(long)]
    pub flood: bool,
    /// How long the jobs are held
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    pub seconds: u64,
    /// Bytes of a job's body
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Queues the jobs are spread over
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub queues: u32,
    /// Workers, each with a client of its own; at least one for every 100,000 jobs
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..))]
    pub workers: u32,
    /// Jobs that pass through another queue while the others are held
    #[arg(long, default_value_t = 50_000)]
    pub through: u32,
    /// Afterwards, kill the node that leads most shards, and later all nodes at once, and time until all leases are
    /// confirmed
    #[arg(long)]
    pub failover: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Latency {
    /// Submissions a second
    #[arg(long, default_value_t = 200.0, value_parser = positive)]
    pub rate: f64,
    /// Length of the measurement, s
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    pub seconds: u64,
    /// Time before the measurement that is not counted, s
    #[arg(long, default_value_t = 3)]
    pub warmup: u64,
    /// Jobs per submission
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub batch: u32,
    /// Bytes of a job's body
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Queues the jobs are spread over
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
    /// Jobs of the built-in workload, or the number of jobs read from the trace
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub jobs: Option<u32>,
    /// How many times faster than recorded
    #[arg(long, default_value_t = 10_000.0, value_parser = positive)]
    pub speedup: f64,
    /// Submit each job of the trace this many times
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub amplify: u32,
    /// Kill a random node this often while the trace lasts, and restart it 2 s later (only with a started cluster)
    #[arg(long, value_parser = duration)]
    pub kill_every: Option<Duration>,
    /// Compare how long jobs wait if each is bound to one site, and if each may run at any site. Replays the trace
    /// twice with shuffled sites that have little spare room, half of them closed for the first day
    #[arg(long, conflicts_with_all = ["kill_every", "workers"])]
    pub choice: bool,
    /// Bytes of a job's body
    #[arg(long, default_value_t = 256, value_parser = body_bytes)]
    pub body: usize,
    /// Maximum number of submissions in flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub submitters: u32,
    /// Worker sessions; each serves some sites
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..))]
    pub workers: u32,
}
