//! The command line.

mod capacity;
mod chaos;
mod common;
mod effect;
mod fault_kind;
mod help;
mod http;
mod invocation;
mod loads;
mod mix;
mod peers;
mod placement;
mod runs;
mod scale;
mod scale_out;
mod sizes;
mod survive;
mod typed;

pub use capacity::Capacity;
pub use chaos::Chaos;
pub use common::Common;
pub use fault_kind::FaultKind;
pub use http::{Pages, Panda};
pub use invocation::Invocation;
pub use loads::{Latency, Lifecycle, Overload, QUEUES_SERVED, Replay, Running};
pub use mix::{Mix, Workload, WorkloadArgs};
pub use peers::{BareNode, Compare, Kind, Part, Peer};
pub use placement::{BrokenSites, WideJobs};
pub use runs::{Cleanup, Merge};
pub use scale::Scale;
pub use scale_out::ScaleOut;
pub use sizes::{Against, Axis, Counts, Growth, Maintenance, Plans, Rest, Shares, Soak, Tasks, name_of};
pub use survive::{Disruption, Survive};
pub use typed::{Failures, Typed};

use clap::{Parser, Subcommand};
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

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Test whether a cluster carries your load, or search for the highest rate that it carries
    Capacity(Capacity),
    /// Measure throughput: pass jobs through submit, lease and finish as fast as possible
    Lifecycle(Lifecycle),
    /// Keep jobs running with heartbeats, and measure the load on the nodes
    Running(Running),
    /// Kill or disrupt nodes while 200,000 jobs are running, and check that each of them runs once and finishes
    Survive(Survive),
    /// Run workers in a separate process (used by `survive`)
    #[command(hide = true)]
    WorkerHost,
    /// Submit at a fixed rate and measure how long each step takes
    Latency(Latency),
    /// Replay a trace of a real grid, or a workload that resembles one
    Replay(Replay),
    /// Inject faults into a cluster under load, and check all replies to clients for consistency
    Chaos(Chaos),
    /// Repeat `lifecycle` with more and more shards, queues, sessions or queued jobs, or with larger job bodies
    Growth(Growth),
    /// Measure how the highest rate grows with the number of nodes, when each node has the same CPU budget
    ScaleOut(ScaleOut),
    /// Compare CPU time per job with another version, by alternating short runs on two clusters
    #[command(mut_arg("jobs", |jobs| jobs.default_value("4000").help("Number of jobs per run")))]
    Against(Against),
    /// Compare the rate of the typed Rust API with that of `lifecycle`
    Typed(Typed),
    /// Measure how fast failed jobs are found behind millions of successful ones, and retry them while a node fails
    Failures(Failures),
    /// Count the nodes' instructions, system calls, allocations, messages and bytes per job (needs valgrind)
    Counts(Counts),
    /// Measure the CPU usage of idle nodes in clusters of several sizes
    Rest(Rest),
    /// Measure how long maintenance (restarts, node replacement, backup, restore) takes on a cluster with many jobs,
    /// and how it affects users
    #[command(name = "upkeep")]
    Maintenance(Maintenance),
    /// Run a constant load or a realistic workload for an hour, and check that memory, disk usage and latency do not grow
    Soak(Soak),
    /// Overload a cluster while jobs are running, and check that no lease is lost
    Overload(Overload),
    /// Estimate how far a cluster can scale and what limits it, from the costs of individual operations
    Scale(Box<Scale>),
    /// Run the `lifecycle` benchmark on a server other than moso, for comparison
    Peer(Peer),
    /// Start moso and other servers, and benchmark each in turn
    Compare(Compare),
    /// Run a node of a minimal replicated log (used by `compare`)
    #[command(hide = true)]
    BareNode(BareNode),
    /// Measure the cost of tasks that depend on each other, and how soon jobs leave a queue that closes
    Plans(Plans),
    /// Replay a trace while some sites fail every job, and measure the wasted attempts (jobs may run at any site)
    BrokenSites(BrokenSites),
    /// Measure core utilization and wait times with a mix of multi-core and single-core jobs
    WideJobs(WideJobs),
    /// Measure fair share: whether each share of a full grid gets its target, and how soon a new target takes effect
    Shares(Shares),
    /// Simulate PanDA pilots: get a job, report it running, report it finished, with one HTTP request each
    Panda(Panda),
    /// Compare the latency of task API calls on clusters with few and with many tasks
    Tasks(Tasks),
    /// Measure the page load times of a running `moso web`, and the load that its users put on the nodes
    Pages(Pages),
    /// Combine the JSON reports of several load generators
    Merge(Merge),
    /// List or remove the queues, shares and jobs that killed runs left on a cluster
    Cleanup(Cleanup),
}

impl Command {
    pub fn has_workload(&self) -> bool {
        match self {
            Command::Soak(Soak { mixed, .. }) | Command::Capacity(Capacity { mixed, .. }) => mixed.workload.is_some(),
            _ => false,
        }
    }
}

/// Reads `250ms`, `20s`, `1.5m` or `2h`; a plain number is seconds.
fn duration(text: &str) -> Result<Duration, String> {
    let zero = if text.starts_with('.') { "0" } else { "" };
    let unit = if text.ends_with(|c: char| c.is_ascii_digit()) { "s" } else { "" };
    let read = humantime::parse_duration(&format!("{zero}{text}{unit}"));
    read.map_err(|error| format!("expected a duration such as 250ms, 20s, 5m or 2h: {error}"))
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
    Cli::read(["moso-bench"].into_iter().chain(args.split_whitespace()))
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
