//! Options of `scale-out`.

use super::{body_bytes, positive, program};
use clap::{Args, value_parser};
use std::path::PathBuf;

/// The kernel's smallest quota is 1 ms per period, and a node needs some CPU to keep its leaderships.
const CORES_MIN: f64 = 0.04;

#[derive(Clone, Debug, Args)]
pub struct ScaleOut {
    /// Cluster sizes to measure, in nodes (default: 3,6,12, or 3,27 with --rate)
    #[arg(long, value_delimiter = ',', value_name = "N", value_parser = value_parser!(u32).range(3..=99))]
    sizes: Vec<u32>,
    /// CPU budget of each node, in cores or as a percentage of a core
    #[arg(long, value_name = "CORES", default_value = "0.08", value_parser = cores)]
    cpu: f64,
    /// Submit this many jobs per second and node, without a CPU budget, and compare the cost per job
    #[arg(long, conflicts_with = "cpu", value_parser = positive)]
    pub rate: Option<f64>,
    /// The moso-node to measure; repeat the option to compare builds (default: the one next to moso-bench)
    #[arg(long = "program", value_name = "PROGRAM", value_parser = program)]
    pub programs: Vec<PathBuf>,
    /// Number of rounds; each measures every size once, on a new cluster
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    pub rounds: u32,
    /// How long to measure each cluster, in seconds
    #[arg(long, default_value_t = 15, value_parser = value_parser!(u32).range(1..))]
    pub seconds: u32,
    /// How long to apply the load before measuring, in seconds, after the queue's homes have stopped moving
    #[arg(long, default_value_t = 5)]
    pub warmup: u32,
    /// Jobs per submission, and slots per worker
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=10_000))]
    pub batch: u32,
    /// Percentage of the submissions that have a unique key
    #[arg(long, value_name = "PERCENT", default_value_t = 30, value_parser = value_parser!(u32).range(0..=100))]
    pub unique: u32,
    /// Size of each job's body, in bytes
    #[arg(long, default_value_t = 1024, value_parser = body_bytes)]
    pub body: usize,
    /// Concurrent submissions per node
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u32).range(1..=1_000))]
    pub submitters: u32,
    /// Workers per node, each with its own client
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u32).range(1..=1_000))]
    pub workers: u32,
}

impl ScaleOut {
    /// The cluster sizes in ascending order.
    pub fn sizes(&self) -> Vec<u32> {
        let mut sizes = match (self.sizes.as_slice(), self.rate) {
            ([], None) => vec![3, 6, 12],
            ([], Some(_)) => vec![3, 27],
            (given, _) => given.to_vec(),
        };
        sizes.sort_unstable();
        sizes.dedup();
        sizes
    }

    /// The cores that each node may use, if they are limited.
    pub fn budget(&self) -> Option<f64> {
        self.rate.is_none().then_some(self.cpu)
    }
}

/// Reads `0.08` or `8%`.
fn cores(text: &str) -> Result<f64, String> {
    let cores = match text.strip_suffix('%') {
        Some(percent) => positive(percent.trim())? / 100.0,
        None => positive(text)?,
    };
    if cores >= CORES_MIN { Ok(cores) } else { Err(format!("must be at least {CORES_MIN} cores")) }
}

#[cfg(test)]
mod tests {
    use crate::args::{Command, parse};

    #[test]
    fn scale_out_has_either_a_budget_or_a_rate() {
        let read = |args: &str| match parse(&format!("scale-out {args}")).map(|cli| cli.command) {
            Ok(Command::ScaleOut(args)) => Some((args.sizes(), args.budget())),
            _ => None,
        };
        assert_eq!(read("--cpu 50%"), Some((vec![3, 6, 12], Some(0.5))));
        assert_eq!(read("--cpu 2 --sizes 9,3,9"), Some((vec![3, 9], Some(2.0))));
        assert_eq!(read("--rate 200"), Some((vec![3, 27], None)));
        for bad in ["--rate 200 --cpu 1", "--cpu 0.01", "--sizes 1,3"] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
