//! The load of `lifecycle` on moso and on other queues.

use super::limits;
use super::table::{CLIENTS_CPU, CPU, Tables};
use crate::args::{Common, Compare};
use crate::compare::servers::{
    Servers, VALKEY, bare, bare_alone, is_installed, nats, postgres, rabbitmq, redis, valkey,
};
use crate::harness::measure::meter::Meter;
use anyhow::{Context, Result, ensure};
use moso_client::Client;
use moso_local::{LocalCluster, LocalOptions};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Time that a new cluster needs to become idle.
const SETTLED: Duration = Duration::from_secs(3);
const IDLE: Duration = Duration::from_secs(10);

enum Server {
    Moso {
        nodes: u32,
        /// The node that `ops/optimise` builds.
        optimised: bool,
    },
    /// Three nodes with TLS and tokens, and the client crate's workers.
    Production,
    /// Another server: how to start it, and the options of `peer`.
    Other(fn(&Path) -> Result<Servers>, &'static str),
}

type Row = (&'static str, Server);

const MOSO: Row = ("moso, three nodes", Server::Moso { nodes: 3, optimised: false });
const OPTIMISED: Row = ("moso, three nodes, optimised", Server::Moso { nodes: 3, optimised: true });
const BARE: Row = ("a bare log, three nodes", Server::Other(bare, "--kind bare"));
/// Each step is synced on a majority of three servers, as in moso.
const REPLICATED: Row = ("Valkey, two replicas", Server::Other(valkey, "--kind redis --synced-replicas 1"));
/// Rows that are no servers, but what all of them need.
const STEPS: &str = "the messages and syncs alone, three nodes";
const DISK: [(&str, usize); 2] = [("the disk alone, three copies", 3), ("the disk alone, one copy", 1)];
/// Redis has its turn between those that are compared with it most closely.
const ROWS: [Row; 12] = [
    MOSO,
    OPTIMISED,
    ("moso, production setup", Server::Production),
    ("Redis", Server::Other(redis, "--kind redis")),
    REPLICATED,
    ("moso, one node", Server::Moso { nodes: 1, optimised: false }),
    ("moso, one node, optimised", Server::Moso { nodes: 1, optimised: true }),
    BARE,
    ("a bare log, one node", Server::Other(bare_alone, "--kind bare")),
    ("NATS JetStream, three nodes", Server::Other(nats, "--kind nats --replicas 3")),
    ("PostgreSQL", Server::Other(postgres, "--kind postgres")),
    ("RabbitMQ, quorum queues", Server::Other(rabbitmq, "--kind rabbitmq")),
];

pub fn names() -> impl Iterator<Item = &'static str> {
    ROWS.iter().map(|row| row.0).chain(DISK.map(|row| row.0)).chain([STEPS])
}

fn optimised_node() -> Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name("../optimised/moso-node"))
}

/// The rows that `--only` selects. Optimised nodes are left out unless they were built.
fn chosen<'a>(rows: &'a [Row], args: &Compare) -> impl Iterator<Item = &'a Row> {
    let built = optimised_node().is_ok_and(|node| node.exists());
    let runs = move |row: &&Row| built || !matches!(row.1, Server::Moso { optimised: true, .. });
    let is_available = |row: &&Row| {
        let is_missing = row.0 == REPLICATED.0 && !is_installed(VALKEY);
        if is_missing {
            eprintln!("left out: install {VALKEY} to measure Valkey");
        }
        !is_missing
    };
    rows.iter().filter(|row| args.wants(row.0)).filter(runs).filter(is_available)
}

fn peak_title(load: &str, args: &Compare) -> String {
    match args.backlog {
        0 => load.to_owned(),
        jobs => format!("{load}, behind {jobs} waiting jobs"),
    }
}

pub fn single(common: &Common, args: &Compare, tables: &mut Tables) -> Result<()> {
    let title = &peak_title("one job per call", args);
    peak(common, args, tables, title, (1, args.jobs))?;
    tables.relate(title, "jobs/s", "NATS");
    Ok(())
}

/// Measures the peak rate in batches, then the latency at half of moso's peak.
pub fn batches(common: &Common, args: &Compare, tables: &mut Tables) -> Result<()> {
    let peak = peak(common, args, tables, &peak_title("batches of 100", args), (100, args.jobs * 8))?;
    let Some(peak) = peak.filter(|_| args.backlog == 0) else { return Ok(()) };
    let jobs = (peak * 2.5) as u32;
    let load = format!("--batch 100 --jobs {jobs} --rate {}", peak / 200.0);
    let mut add = |name, p50, p99| {
        tables.add("half of moso's peak in batches", name, &[("submit p50, ms", p50), ("p99, ms", p99)])
    };
    for row in chosen(&[MOSO, OPTIMISED, BARE], args) {
        let run = run(common, row, &load, jobs / 10)?;
        add(row.0, run.number("/latency_ms/submit/p50")?, run.number("/latency_ms/submit/p99")?);
    }
    if args.wants(STEPS) {
        let steps = limits::replicate(common.scratch_directory()?.path(), 100, peak / 200.0)?;
        add(STEPS, steps.p50_ms, steps.p99_ms);
    }
    Ok(())
}

/// Returns the jobs/s of moso on three nodes. If a server fails, the others are still measured.
fn peak(
    common: &Common,
    args: &Compare,
    tables: &mut Tables,
    title: &str,
    (batch, jobs): (u32, u32),
) -> Result<Option<f64>> {
    let (mut moso, mut failures) = (None, Vec::new());
    for row in chosen(&ROWS, args) {
        let load = format!("--batch {batch} --jobs {jobs} --backlog {}", args.backlog);
        let run = match run(common, row, &load, (jobs / 10).min(20_000)) {
            Ok(run) => run,
            Err(error) => {
                failures.push(format!("{error:#}"));
                continue;
            }
        };
        let rate = run.number(if args.backlog > 0 { "/phases/backlog_per_s" } else { "/jobs_per_s" })?;
        tables.add(
            title,
            row.0,
            &[("jobs/s", rate), (CPU, run.cpu_us()?), (CLIENTS_CPU, run.number("/generator/cpu_us_per_job")?)],
        );
        tables.set_version(row.0, run.version());
        moso = moso.or((row.0 == MOSO.0).then_some(rate));
    }
    for (name, copies) in DISK.into_iter().filter(|row| batch > 1 && args.wants(row.0)) {
        tables.add(title, name, &[("jobs/s", limits::disk(common.scratch_directory()?.path(), copies)?)]);
    }
    tables.relate(title, "jobs/s", "Redis");
    tables.relate(title, "jobs/s", "Valkey");
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(moso)
}

pub fn quiet(common: &Common, args: &Compare, tables: &mut Tables) -> Result<()> {
    let title = "100 jobs/s";
    for row in chosen(&ROWS, args) {
        let run = run(common, row, "--batch 1 --jobs 600 --rate 100", 0)?;
        tables.add(title, row.0, &[(CPU, run.cpu_us()?)]);
        tables.set_version(row.0, run.version());
        if let Ok(bytes) = run.number("/server/disk_bytes_per_job") {
            tables.add(title, row.0, &[("written per job, KB", bytes / 1e3)]);
        }
    }
    if args.wants(STEPS) {
        let steps = limits::replicate(common.scratch_directory()?.path(), 1, 100.0)?;
        tables.add(title, STEPS, &[(CPU, steps.servers_cpu_us), ("written per job, KB", steps.written_bytes / 1e3)]);
    }
    for (name, _) in chosen(&[MOSO, OPTIMISED], args) {
        let binary = (*name == OPTIMISED.0).then(optimised_node).transpose()?;
        let percent = tokio::runtime::Handle::current().block_on(idle(
            common.scratch_directory()?.path(),
            common.size()?.1,
            binary,
        ))?;
        tables.add("idle", name, &[("CPU of each node, % of a core", percent)]);
    }
    Ok(())
}

async fn idle(folder: &Path, shards: u16, binary: Option<PathBuf>) -> Result<f64> {
    let mut cluster =
        LocalCluster::start(LocalOptions { data: Some(folder.into()), shards, binary, ..LocalOptions::default() })
            .await?;
    let (client, mut meter) = (Client::connect(cluster.addrs()).await?, Meter::default());
    for pause in [SETTLED, IDLE] {
        tokio::time::sleep(pause).await;
        meter.observe(&client.cluster().await?);
    }
    cluster.stop().await?;
    Ok(100.0 * meter.used().cpu_us as f64 / IDLE.as_micros() as f64 / meter.nodes() as f64)
}

struct Run {
    report: Value,
    /// CPU time of another server, µs, which includes the warm-up.
    used_us: Option<f64>,
    warmup: u32,
}

impl Run {
    fn number(&self, pointer: &str) -> Result<f64> {
        self.report
            .pointer(pointer)
            .and_then(Value::as_f64)
            .with_context(|| format!("the report has no field {pointer}"))
    }

    fn version(&self) -> &str {
        let version = self.report.pointer("/peer/version").or(self.report.pointer("/setup/cluster/versions/0"));
        version.and_then(Value::as_str).unwrap_or_default()
    }

    fn cpu_us(&self) -> Result<f64> {
        match self.used_us {
            Some(us) => Ok(us / (self.number("/jobs")? + f64::from(self.warmup))),
            None => self.number("/server/cpu_us_per_job"),
        }
    }
}

fn run(common: &Common, (name, server): &Row, load: &str, warmup: u32) -> Result<Run> {
    eprintln!("{name}: {load}");
    let folder = common.scratch_directory()?;
    let report = folder.path().join("report.json");
    let mut bench = Command::new(std::env::current_exe()?);
    let mut servers = None;
    match server {
        Server::Moso { nodes, optimised } => {
            if *optimised {
                bench.env("MOSO_NODE", optimised_node()?);
            }
            bench.args(["lifecycle", "--nodes", &nodes.to_string()]);
        }
        Server::Production => {
            bench.args(["lifecycle", "--tls", "--shipped-workers"]);
        }
        Server::Other(start, options) => {
            let started = servers.insert(start(folder.path()).context(*name)?);
            bench.args(["peer", "--url", &started.url]).args(options.split(' '));
        }
    }
    if servers.is_none() {
        bench.args(["--settle", "700ms", "--shards", &common.size()?.1.to_string()]);
        bench.arg("--data").arg(folder.path().join("moso"));
    }
    bench.args(load.split(' ')).args(["--warmup", &warmup.to_string(), "--json"]).arg(&report);
    let before = servers.as_ref().map_or(0.0, Servers::cpu_s);
    let done = bench.output()?;
    // A failed check is explained only in the printed report.
    let (printed, errors) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    ensure!(done.status.success(), "{name}, {load}: {printed}{errors}");
    let used_us = servers.map(|servers| (servers.cpu_s() - before) * 1e6);
    Ok(Run { report: serde_json::from_slice(&std::fs::read(&report)?)?, used_us, warmup })
}
