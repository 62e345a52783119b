//! Tries one rate of a workload. Each trial has a new cluster, so that its result does not depend on the earlier ones.

use super::report::{Trial, jobs_per_s};
use super::verdict::Facts;
use crate::args::{Capacity, Common, Mix};
use crate::mix::plan::{Goal, Plan};
use crate::mix::{self, Check, HISTORY_LAG_MAX};
use anyhow::{Result, ensure};
use std::time::Duration;

/// A history that keeps up is written every few seconds at first.
const HISTORY_LAG_USUAL: Duration = Duration::from_secs(15);

pub async fn try_rate(common: &Common, args: &Capacity, mix: &Mix, rate: f64) -> Result<Trial> {
    println!("\n{} for {} s, {} workers with {} slots each", jobs_per_s(rate), args.seconds, mix.workers, mix.slots);
    let warmup = Duration::from_secs(args.warmup.into());
    let length = warmup + Duration::from_secs(args.seconds.into());
    let goal = Goal::Capacity { warmup, latency_limit: args.latency_limit };
    let plan = Plan { mix: mix.clone(), seed: common.seed, rate, length, goal, kill_every: None, print_every: None };
    let directory = common.scratch_directory()?;
    let report = mix::run(&Common { data: Some(directory.path().into()), ..common.clone() }, plan).await?;
    ensure!(
        report.timeliness.due > 0 || !report.ok,
        "no job was due during the trial, and delayed jobs do not count: raise --rate or --seconds, or change --mix"
    );
    // The limit of a soak could not be reached in a short trial.
    let lag_max_s = (length / 2).clamp(HISTORY_LAG_USUAL, HISTORY_LAG_MAX).as_secs_f64();
    let facts = Facts {
        jobs_due: report.timeliness.due,
        jobs_in_time: report.timeliness.in_time,
        latency_growth_ms: report.timeliness.latency_growth_ms,
        generator_limited: report.generator_limited,
        slots_full: false,
        overload: report.overload,
        history_behind: !report.checks[&Check::History].passed || report.history_lag_max_s > lag_max_s,
        problems: report.checks[&Check::Jobs].problems.examples.clone(),
    };
    let (first, last) = (report.readings[0], report.readings[report.readings.len() - 1]);
    Ok(Trial {
        jobs_per_s: rate,
        verdict: facts.judge(args.percentile, args.seconds),
        facts,
        slots: mix.slots,
        peak_running: report.counts.peak_running,
        submit_ms: report.submit_ms,
        dispatch_ms: report.dispatch_ms,
        nodes_cores: Some((last.used.nodes_cpu_s - first.used.nodes_cpu_s) / last.seconds),
        nodes_rss_mib: report.readings.iter().map(|reading| reading.memory_bytes >> 20).max().unwrap_or(0),
        generator_cores: (last.used.clients_cpu_s - first.used.clients_cpu_s) / last.seconds,
        costs: Some(report.costs),
        histograms: report.histograms,
    })
}
