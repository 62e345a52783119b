//! Options of `scale`.

use super::{body_bytes, duration, not_negative, positive};
use clap::Args;
use serde::Serialize;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args, Serialize)]
pub struct Scale {
    /// Number of running jobs
    #[arg(long, default_value_t = 10_000_000.0, value_parser = not_negative)]
    pub running: f64,
    /// Number of queued jobs, spread over shards and queues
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
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Interval of each worker's heartbeats
    #[arg(long, default_value = "60s", value_parser = duration)]
    pub heartbeat: Duration,
    /// Worker sessions; the running jobs are spread over them
    #[arg(long, default_value_t = 10_000.0, value_parser = positive)]
    pub workers: f64,
    /// Number of idle workers
    #[arg(long, default_value_t = 0.0, value_parser = not_negative)]
    pub idle_workers: f64,
    /// Number of queues
    #[arg(long, default_value_t = 170.0, value_parser = positive)]
    pub queues: f64,
    /// Users with running jobs
    #[arg(long, default_value_t = 1_400.0, value_parser = not_negative)]
    pub users: f64,
    /// Replicas per shard
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=5))]
    pub replicas: u32,
    /// Cores per node
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=512))]
    pub cores: u32,
    /// Memory per node, in GB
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
    /// Number of batches in flight at the peak rate; by default as many as the shards need
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub in_flight: Option<u32>,
    /// Model a design in which each node sends its scheduling hints to at most this many nodes
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub hint_receivers: u32,
    /// Model a design in which each node waits at least this long between scheduling hints
    #[arg(long, default_value = "2ms", value_parser = duration)]
    pub hint_spacing: Duration,
    /// Model a design in which each node spreads the shards it leads evenly over its reactor threads
    #[arg(long)]
    pub spread_reactors: bool,
    /// JSON file with the costs of individual operations; omitted costs keep their defaults
    #[arg(long, value_name = "FILE")]
    pub costs: Option<PathBuf>,
    /// Measure the costs on a small local cluster, print them in the format of --costs, and exit
    #[arg(long)]
    pub calibrate: bool,
}
