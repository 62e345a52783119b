//! Reads the counters of the nodes, the generator and the machine, and turns two readings into figures.

use super::report::Figures;
use crate::harness::cluster::Target;
use crate::harness::cluster::metrics::Metrics;
use crate::harness::http::Connector;
use crate::harness::measure::rate::own_cpu_us;
use crate::harness::run::Run;
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use moso_client::ClientOptions;
use std::time::{Duration, Instant};

/// The counters that can be read without making the nodes work.
pub struct Usage {
    at: Instant,
    jobs: u64,
    nodes: Vec<Duration>,
    generator_us: u64,
    /// The idle and total clock ticks of all cores.
    ticks: (u64, u64),
}

impl Usage {
    pub async fn read(target: &Target, run: &Run) -> Result<Usage> {
        let stat = std::fs::read_to_string("/proc/stat").context("cannot read /proc/stat")?;
        Ok(Usage {
            nodes: target.cpu_times().await?,
            at: Instant::now(),
            jobs: run.ledger.ended.get(),
            generator_us: own_cpu_us(),
            ticks: ticks(&stat).context("cannot parse /proc/stat")?,
        })
    }
}

/// Sums of the nodes' metrics. Reading them costs the nodes CPU time, so they count their own jobs and are read outside
/// the interval of [`Usage`].
pub struct Messages {
    jobs: f64,
    raft: f64,
    frames: f64,
}

impl Messages {
    pub async fn read(target: &Target, run: &Run) -> Result<Messages> {
        let connector = Connector::new(&target.local().await?.client_options(ClientOptions::default()))?;
        let nodes = target.processes().await?;
        let all = try_join_all(nodes.iter().map(|(_, address)| Metrics::read_with(&connector, address))).await?;
        let sum = |name: &str| all.iter().map(|metrics| metrics.get(name)).sum::<f64>();
        Ok(Messages {
            jobs: run.ledger.ended.get() as f64,
            raft: sum("moso_raft_messages_sent_total"),
            frames: sum("moso_peer_frames_received_total"),
        })
    }
}

pub fn figures([before, after]: [Usage; 2], [first, last]: [Messages; 2], budget: Option<f64>) -> Result<Figures> {
    ensure!(after.jobs > before.jobs, "no job finished during the measurement: raise --seconds, --cpu or --rate");
    let (jobs, seconds) = ((after.jobs - before.jobs) as f64, (after.at - before.at).as_secs_f64());
    let node_cores: Vec<f64> =
        after.nodes.iter().zip(&before.nodes).map(|(now, then)| (*now - *then).as_secs_f64() / seconds).collect();
    let cores: f64 = node_cores.iter().sum();
    let generator_cores = after.generator_us.saturating_sub(before.generator_us) as f64 / 1e6 / seconds;
    let (idle, total) = (after.ticks.0.saturating_sub(before.ticks.0), after.ticks.1.saturating_sub(before.ticks.1));
    // In a container, the cores that this run may use can be exhausted while the machine has idle ones.
    let permitted = std::thread::available_parallelism().map_or(1, usize::from) as f64;
    let per_job = |count: f64| count / (last.jobs - first.jobs);
    Ok(Figures {
        jobs_per_s: jobs / seconds,
        cpu_us_per_job: cores * seconds * 1e6 / jobs,
        raft_messages_per_job: per_job(last.raft - first.raft),
        peer_frames_per_job: (last.frames > 0.0).then(|| per_job(last.frames - first.frames)),
        budget_used: budget.map(|budget| cores / node_cores.len() as f64 / budget),
        busiest_budget_used: budget.map(|budget| node_cores.iter().copied().fold(0.0, f64::max) / budget),
        node_cores,
        generator_cores,
        machine_used: (1.0 - idle as f64 / total.max(1) as f64).max((cores + generator_cores) / permitted),
    })
}

/// The first line of /proc/stat counts user, nice, system, idle, iowait, irq, softirq and steal time. The guest times
/// that follow are already part of the first two.
fn ticks(stat: &str) -> Option<(u64, u64)> {
    let ticks: Vec<u64> = stat.split_whitespace().skip(1).take(8).map_while(|field| field.parse().ok()).collect();
    Some((ticks.get(3)? + ticks.get(4)?, ticks.iter().sum()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_readings_give_the_use_of_the_budget() {
        let start = Instant::now();
        let usage = |step: u64, stat: &str| Usage {
            at: start + Duration::from_secs(8 * step),
            jobs: 1_000 * step,
            nodes: vec![Duration::from_secs(step), Duration::from_secs(2 * step)],
            generator_us: 1_000_000 * step,
            ticks: ticks(stat).unwrap(),
        };
        let usage = [usage(1, "cpu  1 0 0 1 0 0 0 0 0 0"), usage(2, "cpu  51 0 20 21 5 0 0 5 9 0")];
        let messages = [1.0, 2.0].map(|step: f64| Messages { jobs: 1e3 * step, raft: 500.0 * step, frames: 0.0 });
        let found = figures(usage, messages, Some(0.25)).unwrap();
        assert_eq!((found.jobs_per_s, found.cpu_us_per_job), (125.0, 3_000.0));
        assert_eq!((found.budget_used, found.busiest_budget_used), (Some(0.75), Some(1.0)));
        assert_eq!((found.generator_cores, found.machine_used), (0.125, 0.75));
        assert_eq!((found.raft_messages_per_job, found.peer_frames_per_job), (0.5, None));
    }
}
