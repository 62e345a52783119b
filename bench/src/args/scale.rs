//! Options of `scale`.

use super::{body_bytes, duration, not_negative, positive};
use clap::Args;
use serde::Serialize;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args, Serialize)]
pub struct Scale {
    /// Jobs held by workers
    #[arg(long, default_value_t = 10_000_000.0, value_parser = not_negative)]
    pub running: f64,
    /// Jobs that wait, spread over shards and queues
    #[arg(long, default_value_t = 1_000_000.0, value_parser = not_negative)]
    pub queued: f64,
    /// Jobs per day
    #[arg(long, default_value_t = 1_500_000.0, value_parser = positive)]
    pub jobs_per_day: f64,
    /// Jobs per second, instead of --jobs-per-day
    #[arg(long, value_parser = positive, conflicts_with = "jobs_per_day")]
    pub rate: Option<f64>,
    /// Jobs per submission, lease request and report
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub batch: u32,
    /// Bytes of a job's body
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Interval of each worker's heartbeats
    #[arg(long, default_value = "60s", value_parser = duration)]
    pub heartbeat: Duration,
    /// Worker sessions; the running jobs are spread over them
    #[arg(long, default_value_t = 10_000.0, value_parser = positive)]
    pub workers: f64,
    /// Workers that wait for work
    #[arg(long, default_value_t = 0.0, value_parser = not_negative)]
    pub idle_workers: f64,
    /// Queues
    #[arg(long, default_value_t = 170.0, value_parser = positive)]
    pub queues: f64,
    /// Users with running jobs
    #[arg(long, default_value_t = 1_400.0, value_parser = not_negative)]
    pub users: f64,
    /// Replicas of a shard
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=5))]
    pub replicas: u32,
    /// Cores of a node
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=512))]
    pub cores: u32,
    /// Memory of a node, GB
    #[arg(long, default_value_t = 64.0, value_parser = positive)]
    pub memory_gb: f64,
    /// Bandwidth of a node's disk, MB/s
    #[arg(long, default_value_t = 1_000.0, value_parser = positive)]
    pub disk_mb: f64,
    /// Bandwidth of a node's network in each direction, Gbit/s
    #[arg(long, default_value_t = 10.0, value_parser = positive)]
    pub line_gbit: f64,
    /// Network latency between nodes, one way, µs
    #[arg(long, default_value_t = 100.0, value_parser = not_negative)]
    pub latency_us: f64,
    /// All nodes and the load generator share the cores of one machine
    #[arg(long)]
    pub one_machine: bool,
    /// Batches under way at the highest rate; by default as many as the shards need
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub in_flight: Option<u32>,
    /// Maximum number of nodes that each node sends its hints to, to model a change of design
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub hint_receivers: u32,
    /// Minimum time between two hints of a node, to model a change of design
    #[arg(long, default_value = "2ms", value_parser = duration)]
    pub hint_spacing: Duration,
    /// Spread the shards that a node leads evenly over its reactors, to model a change of design
    #[arg(long)]
    pub spread_reactors: bool,
    /// Costs of single steps as JSON; those that the file does not name keep their defaults
    #[arg(long, value_name = "FILE")]
    pub costs: Option<PathBuf>,
    /// Measure the costs with a small cluster on this machine, print them as a costs file, and end
    #[arg(long)]
    pub calibrate: bool,
    /// Has no effect: nothing is simulated
    #[arg(long, hide = true)]
    pub no_simulation: bool,
}
