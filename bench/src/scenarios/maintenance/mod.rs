//! `upkeep`: times the maintenance of a cluster with many jobs, and what its users notice.
//!
//! | step | how it is timed |
//! |---|---|
//! | rolling restart of all nodes | from the first SIGTERM until the last node is ready |
//! | replacement of a node that lost its disk | from the new node's start until every shard has all its replicas |
//! | backup | the run of `moso backup create` |
//! | restore into a new cluster of the same size | the runs of `moso-node restore`, then from the start until every shard has a leader |

mod by_shards;
mod report;
mod traffic;

use crate::args::{Common, Maintenance};
use crate::harness::cluster::access::{Access, operator_command, program, timed};
use crate::harness::cluster::{bytes_in, set_drain, shard_table};
use crate::harness::load::{Load, submit_all};
use crate::harness::mark::Bodies;
use crate::harness::report::write_json;
use crate::harness::run::Run;
use crate::harness::workers::bystanders::Bystanders;
use anyhow::{Context, Result, bail, ensure};
use moso_client::{Client, ClientOptions, Code, Error};
use moso_local::{LocalCluster, LocalOptions};
use moso_proto::object::{Queue, QueueState, kind};
use report::Report;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::process::Command;
use traffic::Traffic;

const QUEUE: &str = "upkeep-held";
/// Jobs per submission, and submissions in flight.
const BATCH: u32 = 1_000;
const SUBMITTERS: u32 = 16;
/// Time without any step, for comparison.
const CALM: Duration = Duration::from_secs(10);
const STEP_MAX: Duration = Duration::from_secs(1_800);
const POLL: Duration = Duration::from_millis(200);
/// The node that loses its disk.
const LOST: u32 = 3;

/// `true`: no request failed, no running job was interrupted, and the restored cluster holds every job.
pub async fn run(common: &Common, args: &Maintenance) -> Result<bool> {
    let options = common.hardened(common.own_cluster("upkeep")?);
    ensure!(options.nodes >= 3, "`upkeep` replaces a node, so it requires --nodes 3 or more");
    // Removed when this call ends or is dropped.
    let temporary =
        tempfile::Builder::new().prefix("moso-upkeep-").tempdir().context("cannot create a temporary directory")?;
    let folder = common.data.as_deref().unwrap_or(temporary.path());
    if let Some(other_shards) = args.other_shards {
        return by_shards::compare(common, args, folder, options, other_shards).await;
    }
    let report = measure(common, args, folder, options).await?;
    print!("{}", report.text());
    write_json(common, &report)?;
    Ok(report.ok())
}

async fn measure(common: &Common, args: &Maintenance, folder: &Path, options: LocalOptions) -> Result<Report> {
    let LocalOptions { nodes, shards, .. } = options;
    let options = |name: &str| LocalOptions {
        data: Some(folder.join(name)),
        cluster: name.to_owned(),
        // A node with many jobs takes long to load them.
        ready_timeout: STEP_MAX,
        ..options.clone()
    };
    let mut cluster = LocalCluster::start(options("upkeep")).await.context("cannot start the local cluster")?;
    println!("upkeep: {} jobs of {} bytes on {nodes} local nodes, {shards} shards", args.jobs, args.body);
    let mut report = Report { jobs: args.jobs, body_bytes: args.body, nodes, shards, ..Report::default() };
    let client = Access::submitter(&cluster)?.client().await?;
    let operator = operator(&cluster).await?;
    let paused = Queue { state: QueueState::Paused, ..Queue::default() };
    operator.put_object(kind::QUEUE, QUEUE, &paused, None).await.context("cannot configure the queue")?;
    fill(&client, args, common.seed, &mut report).await?;

    let mut bystanders = Bystanders::start(&cluster, &operator, true).await?;
    let traffic = Traffic::start(&cluster, &operator, args.rate, "calm").await?;
    tokio::time::sleep(CALM).await;
    report.phases.push(traffic.next("restart of all nodes"));
    report.restart_s = restart_all(&mut cluster).await?;
    println!("all nodes restarted in {:.1} s", report.restart_s);
    report.phases.push(traffic.next("replacement of a node"));
    report.replace_s = replace(&mut cluster, &operator).await?;
    println!("a node that lost its disk was replaced in {:.1} s", report.replace_s);
    let backup = args.other_shards.is_none().then(|| folder.join("backup"));
    if let Some(backup) = &backup {
        report.phases.push(traffic.next("backup"));
        report.backup_s = back_up(&cluster, backup).await?;
        println!("backup: {:.1} s", report.backup_s);
    }
    report.phases.push(traffic.next("end"));
    traffic.stop().await?;
    bystanders.finish(common.timeout).await?;
    report.interrupted = bystanders.interruptions().len() as u64;
    drop((client, bystanders));
    cluster.stop().await.context("cannot stop the local cluster")?;
    if let Some(backup) = &backup {
        report.backup_bytes = bytes_in(backup);
        restore(options("restored"), backup, common, &mut report).await?;
    }
    Ok(report)
}

async fn operator(cluster: &LocalCluster) -> Result<Client> {
    let options = ClientOptions { retry_budget: STEP_MAX, author: "upkeep".into(), ..ClientOptions::default() };
    Client::connect_with(cluster.addrs(), cluster.client_options(options)).await.context("cannot reach the cluster")
}

/// Submits jobs that wait in a paused queue.
async fn fill(client: &Client, args: &Maintenance, seed: u64, report: &mut Report) -> Result<()> {
    let started = Instant::now();
    let run = Run::new(client.clone(), None);
    let load = Load::new(vec![QUEUE.to_owned()], args.jobs, BATCH, Bodies::new(seed, args.body));
    for _ in 0..SUBMITTERS {
        run.spawn(submit_all(run.clone(), load.clone()));
    }
    run.join().await?;
    report.fill_s = started.elapsed().as_secs_f64();
    println!("{} jobs submitted in {:.1} s", args.jobs, report.fill_s);
    Ok(())
}

async fn restart_all(cluster: &mut LocalCluster) -> Result<f64> {
    let started = Instant::now();
    for node in 1..=cluster.nodes() {
        ensure!(cluster.stop_node(node).await?, "node {node} did not exit on SIGTERM");
        cluster.restart(node).await?;
    }
    Ok(started.elapsed().as_secs_f64())
}

/// Waits until the node has no replicas left and no shard is changing.
async fn wait_until_emptied(client: &Client, node: u32) -> Result<()> {
    let started = Instant::now();
    while started.elapsed() < STEP_MAX {
        let (table, _) = shard_table(client).await?;
        if table.leaving.is_empty() && !table.replicas.iter().any(|nodes| nodes.contains(&node)) {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
    bail!("node {node} still has replicas after {STEP_MAX:?}")
}

async fn replace(cluster: &mut LocalCluster, client: &Client) -> Result<f64> {
    cluster.kill(LOST)?;
    let data = cluster.data(LOST);
    std::fs::remove_dir_all(&data).with_context(|| format!("cannot remove {}", data.display()))?;
    let started = Instant::now();
    let new = cluster.add_node()?;
    client.put_object(kind::NODE, &new.to_string(), &cluster.object(new)?, None).await?;
    set_drain(client, LOST, true).await?;
    wait_until_emptied(client, LOST).await?;
    let seconds = started.elapsed().as_secs_f64();
    match client.delete_object(kind::NODE, &LOST.to_string(), None).await {
        // If the reply to an earlier attempt was lost, the node is gone already.
        Ok(_) | Err(Error::Refused { code: Code::NotFound, .. }) => Ok(seconds),
        Err(error) => Err(error.into()),
    }
}

async fn back_up(cluster: &LocalCluster, folder: &Path) -> Result<f64> {
    timed(operator_command(cluster)?.args(["backup", "create"]).arg(folder)).await
}

/// Restores into a cluster of the same size, and counts its jobs.
async fn restore(options: LocalOptions, backup: &Path, common: &Common, report: &mut Report) -> Result<()> {
    let mut cluster = LocalCluster::prepare(options)?;
    for node in 1..=cluster.nodes() {
        let mut command = Command::new(program("moso-node")?);
        command.arg("restore").arg("--backup").arg(backup).arg("--config").arg(cluster.config(node));
        report.restore_s.push(timed(&mut command).await?);
    }
    let started = Instant::now();
    cluster.start_nodes().await.context("cannot start the restored cluster")?;
    report.start_s = started.elapsed().as_secs_f64();
    let client = operator(&cluster).await.context("cannot connect to the restored cluster")?;
    let waited = Instant::now();
    loop {
        let queues = client.cluster().await?.queues;
        report.restored_jobs = queues.iter().find(|q| q.queue == QUEUE).map_or(0, |q| q.ready);
        if report.restored_jobs >= u64::from(report.jobs) || waited.elapsed() > common.timeout {
            break;
        }
        tokio::time::sleep(POLL).await;
    }
    cluster.stop().await.context("cannot stop the restored cluster")
}
