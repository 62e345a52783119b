//! Runs the attacks and prints what each of them did and cost.

use anyhow::{Context, Result, bail, ensure};
use moso_node::config::{Cli, Config};
use moso_node::serve::gate::memory_limit_bytes;
use moso_tests::attack::bystander::Bystander;
use moso_tests::attack::report::Row;
use moso_tests::attack::victim::{QUEUE, Target, Victim};
use moso_tests::attack::{self, Attack};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Jobs that the bystander holds.
const JOBS: usize = 50;

/// Attack each port of a local cluster that is started for it.
///
/// A worker with running jobs looks on. Fails if an attack ends otherwise than it must, a node ends, panics or stops
/// answering, its memory passes its limit, or the worker loses a lease.
#[derive(clap::Args)]
pub struct Options {
    /// Only attacks on this port: api, peer, http, panda; tls and who need certificates, and run on a cluster that has
    /// them.
    #[arg(long)]
    port: Vec<String>,
    /// Only attacks with this name.
    #[arg(long)]
    only: Vec<String>,
    /// Time for each attack, s.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Also write the table to a file, as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Print the names of the attacks, and exit.
    #[arg(long)]
    list: bool,
}

pub fn run(options: &Options) -> Result<()> {
    let wanted = |names: &[String], name: &str| names.is_empty() || names.iter().any(|wanted| wanted == name);
    let chosen = |attack: &Attack| wanted(&options.port, attack.group.port) && wanted(&options.only, attack.name);
    let attacks: Vec<Attack> = attack::all().into_iter().filter(chosen).collect();
    if attacks.is_empty() {
        bail!("there is no such attack: see --list");
    }
    if options.list {
        attacks.iter().for_each(|attack| println!("{} {}: {}", attack.group.port, attack.name, attack.group.must));
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(all(options, &attacks))
}

async fn all(options: &Options, attacks: &[Attack]) -> Result<()> {
    println!("{}", Row::titles());
    let mut rows = Vec::new();
    for secure in [false, true] {
        let attacks: Vec<_> = attacks.iter().filter(|attack| attack.secure() == secure).collect();
        if !attacks.is_empty() {
            on_cluster(options, secure, &attacks, &mut rows).await?;
        }
    }
    if let Some(path) = &options.json {
        let json = serde_json::to_string_pretty(&rows)?;
        std::fs::write(path, json + "\n").with_context(|| format!("{} cannot be written", path.display()))?;
    }
    Ok(())
}

async fn on_cluster(options: &Options, secure: bool, attacks: &[&Attack], rows: &mut Vec<Row>) -> Result<()> {
    let (mut victim, mut target) = Victim::start(secure).await?;
    let bystander = Bystander::start(&target.client, QUEUE, JOBS, &target.api).await?;
    target.jobs.clone_from(&bystander.jobs);
    let target = Arc::new(target);
    for attack in attacks {
        let row = one(options, attack, &mut victim, &target, &bystander).await;
        let row = row.with_context(|| format!("{} {}", attack.group.port, attack.name))?;
        println!("{}", row.line());
        rows.push(row);
    }
    bystander.finish().await?;
    let peak_kib = victim.used()?.peak_kib;
    let limit_kib = limit_bytes(&victim, &target).await? >> 10;
    println!("memory at most {} MiB, limit {} MiB", peak_kib >> 10, limit_kib >> 10);
    victim.no_panic()?;
    victim.cluster.stop().await.context("local cluster")?;
    ensure!(peak_kib <= limit_kib, "the node took {} MiB, its limit is {} MiB", peak_kib >> 10, limit_kib >> 10);
    Ok(())
}

async fn one(
    options: &Options,
    attack: &Attack,
    victim: &mut Victim,
    target: &Arc<Target>,
    bystander: &Bystander,
) -> Result<Row> {
    let (before, began) = (victim.used()?, Instant::now());
    let seen = attack.run(target.clone(), began + Duration::from_secs_f64(options.seconds)).await?;
    let (seconds, after) = (began.elapsed().as_secs_f64(), victim.used()?);
    target.answers().await?;
    victim.no_panic()?;
    ensure!(bystander.lost() == 0, "the bystander lost {} leases", bystander.lost());
    Ok(Row::new(attack, seen, (before, after), seconds))
}

/// The memory that the first node may use: as configured, and for the jobs that it holds.
async fn limit_bytes(victim: &Victim, target: &Target) -> Result<u64> {
    let config = Config::read(&Cli { config: Some(victim.cluster.config(1)), ..Cli::default() }, [])?;
    let view = target.client.cluster().await?;
    let node = view.nodes.iter().find(|node| node.id == 1).context("the cluster has node 1")?;
    Ok(memory_limit_bytes(&config) + node.job_bytes)
}
