//! The `service` workload on BullMQ, with the same jobs and the same concurrency as on moso.

use super::servers::{VALKEY, output, redis};
use crate::args::{Common, Compare, Mix, Workload, name_of};
use crate::driver::draw::Noise;
use crate::driver::meter::CPU;
use crate::driver::report::Report;
use crate::driver::submit::AHEAD_MAX;
use crate::workloads::mixed::service::{PEAK_CONCURRENCY, jobs::JobPlan};
use crate::workloads::mixed::{OPERATOR_INTERVAL, PEAK_PERCENT, Spec};
use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;
use tokio::process::Command;

/// Delays last for up to a quarter of this.
const LENGTH: Duration = Duration::from_secs(4);
/// The script gets so many jobs. A longer run repeats them with other keys.
const LISTED_JOBS_MAX: u64 = 200_000;

pub fn spec(common: &Common, args: &Compare) -> Result<Spec> {
    let steady = Spec::steady(Mix::new(Workload::Service, &args.mix)?, common.seed, f64::INFINITY, LENGTH);
    Ok(Spec { jobs: args.jobs.map_or(u64::MAX, u64::from), ..steady })
}

pub async fn has_bullmq() -> Result<()> {
    let loaded = output(Command::new("node").args(["--eval", "require('bullmq'); require('ioredis')"])).await;
    loaded.ok().map(drop).context("install Node.js, and put the npm packages bullmq and ioredis into NODE_PATH")
}

/// What the script prints.
#[derive(Deserialize)]
struct Measured {
    version: String,
    jobs_per_s: f64,
    ended: f64,
    cpu_us: f64,
}

/// Nothing waits for the replicas, because BullMQ cannot do that.
pub async fn bullmq(common: &Common, args: &Compare, replicas: usize) -> Result<(Report, String)> {
    let (spec, directory, servers) =
        (spec(common, args)?, common.scratch_directory()?, redis(VALKEY, replicas, common).await?);
    let jobs: Vec<_> = (0..spec.jobs.min(LISTED_JOBS_MAX)).map(|number| JobPlan::new(&spec, number)).collect();
    let plan = json!({
        "url": servers.url,
        "mix": spec.mix.values(),
        "jobs_max": spec.jobs,
        "seconds": args.length().as_secs_f64(),
        "concurrency": PEAK_CONCURRENCY,
        "ahead_max": AHEAD_MAX,
        "measured_percent": PEAK_PERCENT,
        "operator_ms": OPERATOR_INTERVAL.as_millis(),
        "patience_ms": common.timeout.as_millis(),
        "plants": common.plant.iter().map(name_of).collect::<Vec<_>>(),
        "noise": Noise::new(spec.seed).0,
    });
    let file = |name| directory.path().join(name);
    std::fs::write(file("bullmq.cjs"), include_str!("bullmq.cjs"))?;
    std::fs::write(file("plan.json"), plan.to_string())?;
    std::fs::write(file("jobs.json"), serde_json::to_vec(&jobs)?)?;
    let before_s = servers.cpu_s()?;
    let printed = output(Command::new("node").arg(file("bullmq.cjs"))).await?;
    let Measured { version, jobs_per_s, ended, cpu_us } = serde_json::from_str(&printed).context(printed)?;
    let mut report = Report::of_program(jobs_per_s);
    report.costs = [(CPU[0].0, (servers.cpu_s()? - before_s) * 1e6 / ended), (CPU[1].0, cpu_us / ended)].into();
    Ok((report, format!("{version}, server {}", servers.version().await?)))
}
