//! The command line.

mod fault_kind;
mod http;
mod peers;
mod placement;
mod sizes;
mod survive;

pub use fault_kind::FaultKind;
pub use http::{Pages, Panda};
#[cfg(any(test, feature = "peers"))]
pub use peers::Kind;
#[cfg(feature = "peers")]
pub use peers::Part;
pub use peers::{BareNode, Compare, Peer};
pub use placement::{BrokenSites, WideJobs};
pub use sizes::{Against, Axis, Counts, Growth, Maintenance, Plans, Rest, Shares, Soak, Tasks, name_of};
pub use survive::Survive;

use clap::{Args, Parser, Subcommand};
use moso_local::{LocalCluster, LocalOptions};
use serde::Serialize;
use std::path::PathBuf;
use std::time::Duration;

/// Generate load, measure, replay traces and inject faults against a moso cluster
#[derive(Debug, Parser)]
#[command(name = "moso-bench", version)]
pub struct Cli {
    #[command(flatten)]
    pub common: Common,
    #[command(subcommand)]
    pub command: Command,
}

/// Options of every command.
#[derive(Clone, Debug, Args)]
pub struct Common {
    /// Addresses of a running cluster (host:port,…); without it a cluster is started on this machine
    #[arg(long, global = true, value_delimiter = ',', value_name = "HOST:PORT")]
    pub connect: Vec<String>,
    /// Nodes of the started cluster (3); for `scale`, the sizes to compute
    #[arg(long, global = true, value_delimiter = ',', value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub nodes: Vec<u32>,
    /// Shards of the started cluster (6); for `scale`, the shard counts to compute
    #[arg(long, global = true, value_delimiter = ',', value_name = "N", value_parser = clap::value_parser!(u16).range(1..=4_095))]
    pub shards: Vec<u16>,
    /// Folder of the started cluster; a temporary one by default
    #[arg(long, global = true, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Start the cluster with TLS and tokens
    #[arg(long, global = true)]
    pub tls: bool,
    /// Certificate of the authority (PEM) of the cluster named with --connect
    #[arg(long, global = true, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// File with a token for the cluster named with --connect
    #[arg(long, global = true, value_name = "FILE", requires = "ca")]
    pub token_file: Option<PathBuf>,
    /// Leave the started cluster running at the end, until Ctrl-C
    #[arg(long, global = true)]
    pub keep: bool,
    /// Write the report as JSON
    #[arg(long, global = true, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Draw the jobs queued, running and ended over time
    #[arg(long, global = true, value_name = "FILE")]
    pub svg: Option<PathBuf>,
    /// Write all latency percentiles (text, HdrHistogram's format)
    #[arg(long, global = true, value_name = "FILE")]
    pub hdr: Option<PathBuf>,
    /// Seed of everything that is drawn at random
    #[arg(long, global = true, default_value_t = 1)]
    pub seed: u64,
    /// Threads of the load generator
    #[arg(long, global = true, default_value_t = 2)]
    pub threads: usize,
    /// Timeout: give up when no job has made progress for this long
    #[arg(long = "patience", value_name = "PATIENCE", global = true, default_value = "180s", value_parser = duration)]
    pub timeout: Duration,
    /// Wait before the nodes' counters are read: nodes report them to each other with a delay
    #[arg(long, global = true, default_value = "1500ms", value_parser = duration)]
    pub settle: Duration,
}

impl Common {
    /// The cluster of a command that cannot use a running one.
    pub fn own_cluster(&self, command: &str) -> anyhow::Result<LocalOptions> {
        anyhow::ensure!(self.connect.is_empty(), "{command} starts its own cluster and cannot be used with --connect");
        let (nodes, shards) = self.size()?;
        let (data, cluster) = (self.data.clone(), command.to_owned());
        Ok(LocalOptions { nodes, shards, data, cluster, ..LocalOptions::default() })
    }

    /// Like [`own_cluster`](Self::own_cluster), for a command that changes settings, clocks or queues with fixed names.
    pub fn dedicated_cluster(&self, name: &str) -> anyhow::Result<LocalOptions> {
        let found = self.data.as_deref().map(LocalCluster::name_in).transpose()?.flatten();
        if let Some(other) = found.filter(|found| found != name) {
            anyhow::bail!(
                "--data holds the cluster {other:?}, whose work this command could harm: use an empty directory"
            );
        }
        self.own_cluster(name)
    }

    pub fn size(&self) -> anyhow::Result<(u32, u16)> {
        let (nodes, shards) = (self.nodes.as_slice(), self.shards.as_slice());
        anyhow::ensure!(
            nodes.len() <= 1 && shards.len() <= 1,
            "only `scale` takes several values for --nodes and --shards"
        );
        Ok((nodes.first().copied().unwrap_or(3), shards.first().copied().unwrap_or(6)))
    }
}

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Measure throughput: pass jobs through submit, lease and finish as fast as possible
    Lifecycle(Lifecycle),
    /// Hold leased jobs with heartbeats and measure what they cost
    Running(Running),
    /// Kill a node while 200,000 jobs are running, and check that each of them runs once and finishes
    Survive(Survive),
    /// Submit at a fixed rate and measure how long each step takes
    Latency(Latency),
    /// Replay a trace of a real grid, or a workload that resembles one
    Replay(Replay),
    /// Inject faults into a cluster under load, and check everything its clients were told
    Chaos(Chaos),
    /// Repeat the life cycle while shards, queues, sessions, bodies or the backlog grow
    Growth(Growth),
    /// Compare the CPU time of a job with that of another version, on two clusters that get short runs in turns
    #[command(mut_arg("jobs", |jobs| jobs.default_value("4000").help("Jobs of each run")))]
    Against(Against),
    /// Count the instructions, system calls, allocations, messages and bytes that a job costs the nodes (needs valgrind)
    Counts(Counts),
    /// Measure the CPU time of a node while nothing happens, in clusters of several sizes
    Rest(Rest),
    /// Time maintenance (restarts, replacing a node, backup, restore) of a cluster with many jobs, and what its users
    /// notice
    #[command(name = "upkeep")]
    Maintenance(Maintenance),
    /// Keep up the same load for an hour: memory, disk use and latency must not grow
    Soak(Soak),
    /// Offer many times the load a cluster can carry while workers hold jobs: no lease may be lost
    Overload(Overload),
    /// Compute how far a cluster can grow and what bounds it, from the costs of single steps
    Scale(Box<Scale>),
    /// Run the same life cycle on another server, for comparison
    Peer(Peer),
    /// Compare moso with other servers, which it starts itself and loads in turns
    Compare(Compare),
    /// A node of the bare replicated log that `compare` starts
    #[command(hide = true)]
    BareNode(BareNode),
    /// Measure the cost of tasks that depend on each other, and how soon jobs leave a queue that closes
    Plans(Plans),
    /// Replay a trace whose jobs may run anywhere while some sites fail every job, and measure what that wastes
    BrokenSites(BrokenSites),
    /// Measure how many cores are used, and how long jobs wait, if some need many cores and the others one
    WideJobs(WideJobs),
    /// Measure fair share: whether each share of a full grid gets its target, and how soon a new target takes effect
    Shares(Shares),
    /// Play PanDA's pilots: get a job, report it running, report it finished, one HTTP request each
    Panda(Panda),
    /// Time the calls about tasks while the cluster knows few of them, and again when it knows many
    Tasks(Tasks),
    /// Time the pages of a running `moso web`, and find out what their readers cost the nodes
    Pages(Pages),
}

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
    /// Worker sessions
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

#[derive(Clone, Debug, Args)]
pub struct Chaos {
    /// How long faults are injected, min; a fault under way is brought to its end
    #[arg(long, default_value_t = 10.0, value_parser = positive)]
    pub minutes: f64,
    /// Number of faults to inject, however long that takes; replaces --minutes
    #[arg(long)]
    pub faults: Option<u32>,
    /// Kinds of faults; by default all that this machine has the tools for
    #[arg(long, value_enum, value_delimiter = ',', value_name = "KIND")]
    pub kinds: Vec<FaultKind>,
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
    /// Minimum number of operations answered per second, averaged over the times between faults
    #[arg(long, default_value_t = 50.0, value_parser = not_negative)]
    pub min_rate: f64,
    /// Time within which the cluster must recover from a fault, and all jobs must end after the last one
    #[arg(long, default_value = "120s", value_parser = duration)]
    pub bound: Duration,
    /// Submissions in flight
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
    /// Zones over which the nodes are spread; by default each has its own
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub zones: Option<u32>,
    /// Time of a round trip between zones
    #[arg(long, default_value = "0s", value_parser = humantime::parse_duration, requires = "zones")]
    pub zone_delay: Duration,
    /// Time of a round trip between workers and nodes
    #[arg(long, default_value = "0s", value_parser = humantime::parse_duration)]
    pub worker_delay: Duration,
    /// Time within which all shards must serve again after the loss of a zone
    #[arg(long, default_value = "5s", value_parser = duration)]
    pub failover_max: Duration,
    /// Add up to three nodes before each fault, until there are this many
    #[arg(long, value_name = "NODES", conflicts_with = "zones", value_parser = clap::value_parser!(u32).range(2..=99))]
    pub grow_to: Option<u32>,
}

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

/// Reads `250ms`, `20s`, `1.5m` or `2h`; a plain number is seconds.
fn duration(text: &str) -> Result<Duration, String> {
    let zero = if text.starts_with('.') { "0" } else { "" };
    let unit = if text.ends_with(|c: char| c.is_ascii_digit()) { "s" } else { "" };
    let read = humantime::parse_duration(&format!("{zero}{text}{unit}"));
    read.map_err(|error| format!("not a duration such as 250ms, 20s, 5m or 2h: {error}"))
}

fn positive(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(number) if number > 0.0 && number.is_finite() => Ok(number),
        _ => Err("must be a number above 0".to_owned()),
    }
}

fn not_negative(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(number) if number >= 0.0 && number.is_finite() => Ok(number),
        _ => Err("must be a number of at least 0".to_owned()),
    }
}

/// A body must have room for the generator's mark.
pub const BODY_BYTES_MIN: usize = 24;

fn body_bytes(text: &str) -> Result<usize, String> {
    let (min, max) = (BODY_BYTES_MIN, 1024 * 1024);
    match text.parse::<usize>() {
        Ok(bytes) if (min..=max).contains(&bytes) => Ok(bytes),
        _ => Err(format!("must be {min} to {max} bytes")),
    }
}

/// Reads a command line without the name of the program.
#[cfg(test)]
pub fn parse(args: &str) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(["moso-bench"].into_iter().chain(args.split_whitespace()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("1.5m"), Ok(Duration::from_secs(90)));
        assert_eq!(duration("7"), Ok(Duration::from_secs(7)));
        assert_eq!(duration(".5"), Ok(Duration::from_millis(500)));
        for bad in ["", "s", "5x", "1e400s", "-1s"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_command_line_is_consistent() {
        use clap::CommandFactory;
        Cli::command().debug_assert();
        let cli = parse("replay --nodes 5 --kill-every=20s").expect("global options may follow the command");
        assert_eq!(cli.common.size().expect("one size"), (5, 6));
        assert!(matches!(cli.command, Command::Replay(r) if r.kill_every.is_some()));
    }

    #[test]
    fn only_scale_takes_several_sizes() {
        let several = parse("scale --nodes 10,100 --shards 64").expect("several sizes").common;
        assert_eq!((several.nodes.as_slice(), several.shards.as_slice()), ([10, 100].as_slice(), [64].as_slice()));
        assert!(several.size().is_err());
        assert_eq!(parse("running").expect("the defaults").common.size().expect("one size"), (3, 6));
        assert!(parse("scale --shards 4096").is_err());
        assert!(parse("scale --running=-1").is_err());
    }

    #[test]
    fn small_batches_get_more_streams() {
        let lifecycle = |args: &str| match parse(args).map(|cli| cli.command) {
            Ok(Command::Lifecycle(lifecycle)) => lifecycle,
            other => panic!("{other:?}"),
        };
        let one = lifecycle("lifecycle --batch 1");
        assert_eq!(one.parallel(one.workers), 64);
        let many = lifecycle("lifecycle --workers 3");
        assert_eq!((many.parallel(many.submitters), many.parallel(many.workers)), (16, 3));
        assert_eq!(many.warmup_jobs(), 20_000);
    }

    #[test]
    fn another_server_takes_the_load_of_a_life_cycle() {
        let cli = parse("peer --kind nats --url nats://localhost:4222 --replicas 3 --jobs 10 --batch 1 --json r.json");
        let Ok(Cli { command: Command::Peer(peer), common }) = cli else { panic!("{cli:?}") };
        assert_eq!((peer.kind, peer.replicas, peer.replace), (Kind::Nats, 3, false));
        assert_eq!((peer.load.jobs, peer.load.batch, peer.load.body, peer.load.queues), (10, 1, 1024, 8));
        assert!(common.json.is_some());
        for kind in ["postgres", "rabbitmq", "redis"] {
            assert!(parse(&format!("peer --kind {kind} --url x")).is_ok(), "{kind}");
        }
        for bad in ["peer --kind kafka --url x", "peer --kind redis", "peer --url x", "peer --kind nats --replicas 0"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
