//! The command line.

mod capacity;
mod chaos;
mod common;
mod compare;
mod counts;
mod effect;
mod fault_kind;
mod help;
mod invocation;
mod loads;
mod mix;
mod panda;
mod read;
mod runs;
mod scale_out;
mod soak;
mod survive;

pub use capacity::Capacity;
pub use chaos::Chaos;
pub use common::{Common, Plant};
pub use compare::{Compare, Part};
pub use counts::Counts;
pub use fault_kind::FaultKind;
pub use invocation::Invocation;
pub use loads::{Latency, Lifecycle, Replay, Running};
pub use mix::{Mix, Workload, WorkloadArgs};
pub use panda::Panda;
pub use runs::{Cleanup, Merge};
pub use scale_out::ScaleOut;
pub use soak::Soak;
pub use survive::{Disruption, Survive};

use clap::builder::RangedI64ValueParser;
use clap::{Parser, Subcommand, ValueEnum};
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
    /// Measure how the highest rate grows with the number of nodes, when each node has the same CPU budget
    ScaleOut(ScaleOut),
    /// Count the nodes' instructions, system calls, allocations, messages and bytes per job (needs valgrind)
    Counts(Counts),
    /// Run a constant load or a realistic workload for an hour, and check that costs, memory and disk use do not grow
    Soak(Soak),
    /// Start moso, other builds of it and other systems, and measure each in turn
    Compare(Compare),
    /// Simulate PanDA pilots: get a job, report it running, report it finished, with one HTTP request each
    Panda(Panda),
    /// Combine the JSON reports of several load generators
    Merge(Merge),
    /// List or remove the queues and jobs that killed runs left on a cluster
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

/// The name of a value on the command line.
pub fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

fn program(text: &str) -> Result<PathBuf, String> {
    std::path::absolute(text)
        .ok()
        .filter(|path| path.is_file())
        .ok_or_else(|| "must be the path of a moso-node".to_owned())
}

/// The cluster counts the jobs of at most 10,000 queues at once, and may have others.
fn queues() -> RangedI64ValueParser<u32> {
    (1..=5_000).into()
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
        assert_eq!(cli.common.nodes, Some(5));
        assert!(matches!(cli.command, Command::Replay(r) if r.kill_every.is_some()));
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
    }
}
