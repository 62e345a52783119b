//! Options of `survive`.

use super::{duration, program};
use clap::{Args, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Survive {
    /// Number of workers, each with its own client
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub workers: u32,
    /// Jobs that each worker runs at once
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub slots: u32,
    /// Duration of each node or link fault, and of the resource usage measurement (a lease lasts 60 s)
    #[arg(long, default_value = "15s", value_parser = duration)]
    pub hold: Duration,
    /// Faults to inject while the jobs run; they are applied in the order listed below
    #[arg(long, value_enum, value_delimiter = ',', default_value = "kill", value_name = "FAULT")]
    pub faults: Vec<Disruption>,
    /// How long all nodes stay down during the `outage` fault
    #[arg(long, default_value = "5m", value_parser = duration)]
    pub outage: Duration,
    /// Start the cluster with this moso-node of the same feature level, and first upgrade it node by node while the jobs run
    #[arg(long, value_name = "PROGRAM", value_parser = program)]
    pub upgrade_from: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Disruption {
    /// Leave the nodes alone, and measure resource usage
    None,
    /// Kill the node with the most workers
    Kill,
    /// Suspend the node with the most workers (SIGSTOP)
    Hang,
    /// Limit each node to a tenth of a core; meanwhile suspend one, and kill 1 % of the workers
    Starve,
    /// Disconnect the node with the most workers from all other nodes
    Partition,
    /// Disconnect the node with the most workers from one other node
    Link,
    /// Flood the nodes with submissions; they must answer heartbeats, and stay within their memory
    Overload,
    /// Add a node, then remove the node with the most workers using `moso cluster remove-node`
    RemoveNode,
    /// Kill all nodes
    Outage,
    /// Restart the nodes one at a time, wait for the workers to rebalance, and measure resource usage
    Restart,
}
