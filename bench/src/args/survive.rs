//! Options of `survive`.

use super::duration;
use clap::{Args, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Survive {
    /// Workers, each with a client of its own
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub workers: u32,
    /// Jobs that each worker runs at once
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub slots: u32,
    /// How long each fault of a node or link lasts, and how long costs are measured; a lease lasts 60 s
    #[arg(long, default_value = "15s", value_parser = duration)]
    pub hold: Duration,
    /// What happens while the jobs run, in the order of the list below
    #[arg(long, value_enum, value_delimiter = ',', default_value = "kill", value_name = "FAULT")]
    pub faults: Vec<Disruption>,
    /// How long all nodes are down in the fault `outage`
    #[arg(long, default_value = "5m", value_parser = duration)]
    pub outage: Duration,
    /// Start the cluster with this moso-node, and first upgrade it node by node under a full load of jobs
    #[arg(long, value_name = "PROGRAM")]
    pub upgrade_from: Option<PathBuf>,
    /// Run commands under `PROGRAM worker`, such as an older moso, instead of using the client crate's Worker
    #[arg(long, value_name = "PROGRAM")]
    pub worker_program: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Disruption {
    /// Kill the node with the most workers
    Kill,
    /// Halt it with SIGSTOP
    Hang,
    /// Cut it off from the other nodes
    Partition,
    /// Cut only its link to one other node
    Link,
    /// Add a node, and remove that one with `moso cluster remove-node`
    RemoveNode,
    /// Kill all nodes
    Outage,
    /// Restart one node after the other, wait until the workers have spread again, and measure what the jobs cost
    Restart,
}
