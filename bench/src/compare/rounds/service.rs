//! The `service` workload on moso and on BullMQ, with the same jobs and the same concurrency.

use super::programs::output;
use super::table::{CLIENTS_CPU, CPU, Tables};
use crate::args::{Common, Compare, Mix, Workload};
use crate::compare::redis;
use crate::compare::servers::{VALKEY, is_installed, one_copy};
use crate::mix::Check;
use crate::mix::draw::Noise;
use crate::mix::plan::{Goal, OPERATOR_INTERVAL, PEAK_CONCURRENCY, PEAK_PERCENT, Plan};
use crate::mix::service::jobs::JobPlan;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;
use tokio::process::Command;
use tokio::runtime::Handle;

const TITLE: &str = "the service workload";
const MOSO: &str = "moso, production setup";
pub const BULLMQ: &str = "BullMQ, one copy";
/// Only determines the delays, which last for up to a quarter of this.
const LENGTH: Duration = Duration::from_secs(4);

pub fn measure(common: &Common, args: &Compare, tables: &mut Tables) -> Result<()> {
    let (mix, jobs) = (Mix::new(Workload::Service, &args.mix)?, args.jobs.into());
    let plan = Plan {
        mix,
        seed: common.seed,
        rate: f64::INFINITY,
        length: LENGTH,
        goal: Goal::Peak { jobs },
        kill_every: None,
        print_every: None,
    };
    if args.wants(MOSO) {
        Handle::current().block_on(moso(common, &plan, tables))?;
    }
    if args.wants(BULLMQ) {
        Handle::current().block_on(bullmq(common, &plan, jobs, tables))?;
    }
    tables.relate(TITLE, "jobs/s", "BullMQ");
    Ok(())
}

async fn moso(common: &Common, plan: &Plan, tables: &mut Tables) -> Result<()> {
    eprintln!("{MOSO}: {TITLE}");
    let directory = common.scratch_directory()?;
    let data = Some(directory.path().into());
    let local = Common { data, connect: Vec::new(), nodes: Vec::new(), ..common.clone() };
    let report = crate::mix::run(&local, plan.clone()).await?;
    ensure!(report.checks[&Check::Jobs].passed && report.overload.is_none(), "{MOSO}: {report}");
    let costs = report.costs;
    let cells = [
        ("jobs/s", report.jobs_per_s),
        (CPU, costs.nodes_cpu_us),
        (CLIENTS_CPU, costs.clients_cpu_us),
        ("Raft entries per job", costs.raft_entries),
        ("history lag s", report.history_lag_max_s),
    ];
    tables.add(TITLE, MOSO, &cells);
    let version = common.invocation.cluster.get().and_then(|cluster| cluster["versions"][0].as_str());
    tables.set_version(MOSO, version.unwrap_or_default());
    Ok(())
}

/// What the script prints.
#[derive(Deserialize)]
struct Measured {
    version: String,
    jobs_per_s: f64,
    ended: f64,
    cpu_us: f64,
}

async fn bullmq(common: &Common, plan: &Plan, jobs: u64, tables: &mut Tables) -> Result<()> {
    let directory = common.scratch_directory()?;
    let file = |name| directory.path().join(name);
    std::fs::write(file("bullmq.cjs"), include_str!("bullmq.cjs"))?;
    let mut node = Command::new("node");
    // Without arguments, the script only loads its modules.
    let has_modules = output(node.arg(file("bullmq.cjs")).kill_on_drop(true)).await.is_ok();
    let Some(program) = [VALKEY, "redis-server"].into_iter().find(|program| has_modules && is_installed(program))
    else {
        eprintln!(
            "left out: BullMQ needs Valkey or Redis, Node.js, and the npm packages bullmq and ioredis in NODE_PATH"
        );
        return Ok(());
    };
    eprintln!("{BULLMQ}: {TITLE}");
    let server = one_copy(program, directory.path())?;
    let input = json!({
        "url": server.url,
        "mix": plan.mix.values(),
        "concurrency": PEAK_CONCURRENCY,
        "measured_jobs": jobs * PEAK_PERCENT / 100,
        "operator_ms": OPERATOR_INTERVAL.as_millis(),
        "patience_ms": common.timeout.as_millis(),
        "noise": Noise::new(plan.seed).0,
    });
    std::fs::write(file("plan.json"), input.to_string())?;
    let jobs: Vec<_> = (0..jobs).map(|number| JobPlan::new(plan, number)).collect();
    std::fs::write(file("jobs.json"), serde_json::to_vec(&jobs)?)?;
    let before_s = server.cpu_s();
    let printed = output(node.arg(directory.path())).await?;
    let Measured { version, jobs_per_s, ended, cpu_us } = serde_json::from_str(&printed).context(printed)?;
    let server_us = (server.cpu_s() - before_s) * 1e6;
    tables.add(TITLE, BULLMQ, &[("jobs/s", jobs_per_s), (CPU, server_us / ended), (CLIENTS_CPU, cpu_us / ended)]);
    tables.set_version(BULLMQ, &format!("{version}, server {}", redis::version(&server.redis_info()?)));
    Ok(())
}
