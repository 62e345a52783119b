//! Options of the commands that load other servers.

use super::Lifecycle;
use clap::{Args, ValueEnum};
use std::path::PathBuf;

/// A server that is not a moso cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// PostgreSQL: a table, FOR UPDATE SKIP LOCKED
    Postgres,
    /// NATS JetStream: file-backed work-queue streams, pull consumers
    Nats,
    /// RabbitMQ: quorum queues, publisher confirms
    Rabbitmq,
    /// Redis: streams with consumer groups
    Redis,
    /// The minimal replicated log that `compare` starts, with no job logic
    Bare,
}

impl Kind {
    pub fn has_replicas(self) -> bool {
        matches!(self, Kind::Nats | Kind::Rabbitmq)
    }
}

/// The same load on other servers.
#[derive(Clone, Debug, Args)]
pub struct Compare {
    /// Number of rounds; each server is measured once per round
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub rounds: u32,
    /// Number of jobs per unbatched run; batched runs use eight times as many, and command runs a fifth as many
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u32).range(1_000..=100_000_000))]
    pub jobs: u32,
    /// Only measure servers whose name contains one of these strings, such as redis or 'moso three nodes'
    #[arg(long, value_delimiter = ',')]
    pub only: Vec<String>,
    /// Only produce these result tables
    #[arg(long, value_enum, value_delimiter = ',')]
    pub tables: Vec<Part>,
    /// Measure `single` and `batches` behind this many waiting jobs, and leave out the latency at half of the peak
    #[arg(long, default_value_t = 0, value_name = "JOBS")]
    pub backlog: u32,
    /// Change properties of the service workload, such as unique=0,awaited=0
    #[arg(long, value_name = "NAME=VALUE", value_delimiter = ',')]
    pub mix: Vec<String>,
}

impl Compare {
    pub fn has(&self, table: Part) -> bool {
        self.tables.is_empty() || self.tables.contains(&table)
    }

    pub fn has_peak_rates(&self) -> bool {
        self.has(Part::Single) || self.has(Part::Batches)
    }

    #[cfg(feature = "peers")]
    pub fn wants(&self, server: &str) -> bool {
        // Commas separate the values of `--only`, so a value cannot contain one.
        let server = server.to_lowercase().replace(',', "");
        self.only.is_empty() || self.only.iter().any(|name| server.contains(&name.to_lowercase()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub enum Part {
    /// One job per call
    Single,
    /// Throughput with batches of 100, and latency at half of the peak rate
    Batches,
    /// 100 jobs a second, and an idle cluster
    Quiet,
    /// The time of a single thread wake-up, message and disk sync
    Limits,
    /// Commands that do nothing, run by a worker
    Commands,
    /// Python functions that do nothing, in two worker processes
    Calls,
    /// The background jobs of a web service, on moso and BullMQ
    Service,
}

/// A node of the bare replicated log that `compare` starts.
#[derive(Clone, Debug, Args)]
pub struct BareNode {
    #[arg(long)]
    pub listen: String,
    /// Directory for the node's log
    #[arg(long)]
    pub file: PathBuf,
    /// Addresses of the followers; without them, this node is a follower
    #[arg(long, value_delimiter = ',')]
    pub followers: Vec<String>,
    /// Run as a leader with no followers
    #[arg(long, conflicts_with = "followers")]
    pub alone: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Peer {
    /// Kind of server
    #[arg(long, value_enum)]
    pub kind: Kind,
    /// Address: postgres://USER:PASSWORD@HOST:PORT/DB, nats://HOST:PORT, amqp://USER:PASSWORD@HOST:PORT or
    /// redis://HOST:PORT
    #[arg(long)]
    pub url: String,
    /// Replicas of a stream or queue (nats, rabbitmq)
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    pub replicas: u8,
    /// Wait until this many replicas have synced each step, with WAITAOF (redis)
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub synced_replicas: u8,
    /// Remove what an earlier run left on the server
    #[arg(long)]
    pub replace: bool,
    #[command(flatten)]
    pub load: Lifecycle,
}
