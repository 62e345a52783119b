//! Options of `chaos`.

use super::{FaultKind, duration, not_negative, positive};
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Chaos {
    /// How long to inject faults, in minutes; a fault in progress is allowed to finish
    #[arg(long, default_value_t = 10.0, value_parser = positive)]
    pub minutes: f64,
    /// Number of faults to inject, however long that takes; replaces --minutes
    #[arg(long)]
    pub faults: Option<u32>,
    /// Kinds of faults to inject; by default all that the installed tools support
    #[arg(long, value_enum, value_delimiter = ',', value_name = "KIND")]
    pub kinds: Vec<FaultKind>,
    /// Also damage disks and replace nodes, check `moso doctor` at each fault, and restore a backup at the end
    #[arg(long, conflicts_with_all = ["zones", "grow_to", "check"])]
    pub repairs: bool,
    /// Instead of injecting random faults, crash a joining node before every Nth directory operation
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000),
          conflicts_with_all = ["repairs", "kinds", "faults", "minutes", "history", "check", "zones", "grow_to"])]
    pub sweep: Option<u32>,
    /// Instead of injecting random faults, fill and drain disks of these sizes, one per node (in memory; requires root)
    #[arg(long, value_name = "MIB", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(64..=1 << 20),
          conflicts_with_all = ["repairs", "kinds", "faults", "sweep", "history", "check", "zones", "grow_to"])]
    pub small_disks: Vec<u64>,
    /// Start the sweep at this step, for example to repeat a step that failed
    #[arg(long, value_name = "STEP", requires = "sweep", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub sweep_from: Option<u32>,
    /// When simulating a power loss, ignore syncs of paths that match this pattern (such as '*/log/*'), to verify that
    /// the checks fail
    #[arg(long, value_name = "PATTERN")]
    pub ignore_syncs: Option<String>,
    /// Write the history, one event per line as JSON
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Only check a history written earlier
    #[arg(long, value_name = "FILE", conflicts_with_all = ["history", "kinds", "faults"])]
    pub check: Option<PathBuf>,
    /// Mean pause before each fault
    #[arg(long, default_value = "6s", value_parser = duration)]
    pub calm: Duration,
    /// Maximum duration of a fault
    #[arg(long, default_value = "60s", value_parser = duration)]
    pub hold_max: Duration,
    /// Minimum average number of operations per second between faults
    #[arg(long, default_value_t = 50.0, value_parser = not_negative)]
    pub min_rate: f64,
    /// Timeout for recovery from each fault, and for all jobs to end after the last fault
    #[arg(long, default_value = "120s", value_parser = duration)]
    pub bound: Duration,
    /// Number of concurrent submissions
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    pub submitters: u32,
    /// Worker sessions
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..))]
    pub workers: u32,
    /// Jobs kept ready for workers
    #[arg(long, default_value_t = 300)]
    pub backlog: u64,
    /// Maximum run time of a job
    #[arg(long, default_value = "30s", value_parser = duration)]
    pub job_max: Duration,
    /// Number of zones to spread the nodes over; by default one zone per node
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub zones: Option<u32>,
    /// Round-trip time between zones
    #[arg(long, default_value = "0s", value_parser = humantime::parse_duration, requires = "zones")]
    pub zone_delay: Duration,
    /// Round-trip time between workers and nodes
    #[arg(long, default_value = "0s", value_parser = humantime::parse_duration)]
    pub worker_delay: Duration,
    /// Maximum time for all shards to become available after the loss of a zone
    #[arg(long, default_value = "5s", value_parser = duration)]
    pub failover_max: Duration,
    /// Add up to three nodes before each fault, until there are this many
    #[arg(long, value_name = "NODES", conflicts_with = "zones", value_parser = clap::value_parser!(u32).range(2..=99))]
    pub grow_to: Option<u32>,
}
