//! Options of the commands that call HTTP ports.

use super::duration;
use clap::Args;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Pages {
    /// The address that `moso web` prints, with its key
    pub address: String,
    /// Concurrent readers, each of a page that refreshes itself
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub readers: u32,
    /// Length of each of the two measurements, with and without readers, s
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    pub seconds: u64,
}

#[derive(Clone, Debug, Args)]
pub struct Panda {
    /// Addresses of the PanDA ports of the cluster named with --connect
    #[arg(long = "fronts", value_delimiter = ',', value_name = "HOST:PORT")]
    pub panda_addresses: Vec<String>,
    /// Jobs to run through the cycle
    #[arg(long, default_value_t = 60_000)]
    pub jobs: u32,
    /// Pilots that run cycles, each on a connection that stays open
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub pilots: u32,
    /// Use the protocol of pilots up to 3.11: gzipped JSON in, a form out
    #[arg(long)]
    pub old: bool,
    /// Further jobs that stay in the queue
    #[arg(long, default_value_t = 0)]
    pub backlog: u32,
    /// Pilots that ask an empty queue, on a new connection each time
    #[arg(long, default_value_t = 0)]
    pub idle_pilots: u32,
    /// How often each idle pilot asks; real ones ask every 60 to 180 s
    #[arg(long, default_value = "120s", value_parser = duration)]
    pub idle_every: Duration,
    /// Jobs that run throughout
    #[arg(long, default_value_t = 0)]
    pub running: u32,
    /// Heartbeat interval of each running job
    #[arg(long, default_value = "30m", value_parser = duration)]
    pub heartbeat: Duration,
    /// Length of the measurement without --jobs, s
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    pub seconds: u64,
}
