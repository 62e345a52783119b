//! Options of the commands that put load on a cluster.

use super::{body_bytes, duration, positive, queues};
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Lifecycle {
    /// Number of jobs to measure, besides those of the warm-up and the backlog
    #[arg(long, default_value_t = 500_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub jobs: u64,
    /// Jobs per submission (one task) and per lease request
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub batch: u32,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Number of queues to spread the jobs over
    #[arg(long, default_value_t = 8, value_parser = queues())]
    pub queues: u32,
    /// Number of concurrent submissions; the default depends on the batch size
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub submitters: Option<u32>,
    /// Number of workers; the default depends on the batch size, and there is at least one per ten queues
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub workers: Option<u32>,
    /// Submit this many additional jobs first, and keep as many waiting until the last submission
    #[arg(long, default_value_t = 0, value_name = "JOBS")]
    pub backlog: u32,
    /// Selects the default: jobs run in the client crate's workers
    #[arg(long, hide = true)]
    shipped_workers: bool,
    /// Number of warm-up jobs, which are not measured; by default a tenth of --jobs, at most 20,000
    #[arg(long)]
    pub warmup: Option<u64>,
    /// Submissions per second; by default as fast as the cluster accepts them
    #[arg(long, value_parser = positive)]
    pub rate: Option<f64>,
}

impl Lifecycle {
    /// The load with the defaults of all other options.
    pub fn standard(jobs: u64, batch: u32, backlog: u32) -> Lifecycle {
        let (submitters, workers, warmup, rate) = Default::default();
        Lifecycle {
            jobs,
            batch,
            body: 1024,
            queues: 8,
            submitters,
            workers,
            backlog,
            shipped_workers: true,
            warmup,
            rate,
        }
    }

    /// Submitters or workers for a batch: about 1,600 jobs in flight, which hides one commit, on 16 to 64 streams.
    pub fn parallel(&self, asked: Option<u32>) -> u32 {
        asked.unwrap_or((1_600 / self.batch).clamp(16, 64))
    }
}

fn heartbeat(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_hours(6);
    Some(duration(text)?).filter(|time| allowed.contains(time)).ok_or_else(|| "must be 1s to 6h".to_owned())
}

#[derive(Clone, Debug, Args)]
pub struct Running {
    /// Number of jobs to keep running
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub jobs: u32,
    /// Heartbeat interval of each job
    #[arg(long, default_value = "60s", value_parser = heartbeat)]
    pub heartbeat: Duration,
    /// How long to keep the jobs running, in seconds; less than --heartbeat overstates the cost of heartbeats
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    pub seconds: u64,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Number of queues to spread the jobs over
    #[arg(long, default_value_t = 8, value_parser = queues())]
    pub queues: u32,
    /// Number of workers, each with its own client; at least one per 100,000 jobs
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..))]
    pub workers: u32,
    /// Number of additional jobs to process in another queue during the test
    #[arg(long, default_value_t = 50_000)]
    pub through: u32,
    /// Afterwards, kill the leader of a queue's home, then all nodes at once, and measure how long the queue pauses
    /// and how long it takes to confirm all leases
    #[arg(long)]
    pub failover: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Latency {
    /// Submissions per second
    #[arg(long, default_value_t = 200.0, value_parser = positive)]
    pub rate: f64,
    /// Duration of the measurement, in seconds
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..))]
    pub seconds: u32,
    /// Warm-up time before the measurement, in seconds
    #[arg(long, default_value_t = 3)]
    pub warmup: u32,
    /// Jobs per submission
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub batch: u32,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Number of queues to spread the jobs over
    #[arg(long, default_value_t = 8, value_parser = queues())]
    pub queues: u32,
    /// Maximum number of submissions in flight; later ones start late, but are timed from when they were due
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..))]
    pub submitters: u32,
    /// Number of workers that wait for jobs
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
    /// Kill one node after another at this interval, and restart it 2 s later
    #[arg(long, value_parser = duration)]
    pub kill_every: Option<Duration>,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 256, value_parser = body_bytes)]
    pub body: usize,
    /// Maximum number of submissions in flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub submitters: u32,
    /// Number of workers; each serves a subset of the sites
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..))]
    pub workers: u32,
}
