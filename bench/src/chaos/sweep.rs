//! `chaos --sweep`: crashes a node before each of its changes to a directory, while it joins, receives a shard's only
//! replica, sends that back, and is removed. Each crash is tried as a kill and as a power loss.

use super::load::endless;
use super::power::{self, Power};
use crate::args::Common;
use crate::cluster::access::{operator_command, program, timed};
use crate::driver::Driver;
use crate::driver::plan::Plan;
use crate::driver::work::worker;
use crate::workloads::body::Bodies;
use crate::workloads::plain::{Plain, Tasks, task};
use anyhow::{Context, Result, ensure};
use futures::{StreamExt as _, stream};
use moso_client::Client;
use moso_client::v1::TaskSpec;
use moso_local::{Hooks, LocalCluster, LocalOptions};
use moso_proto::object::{Queue, Setting, kind};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::process::Command;

const VICTIM: u32 = 2;
/// Most of a trial is waiting.
const TRIALS_AT_ONCE: usize = 8;
/// The queues of the jobs that end on the node that accepted them, and of those that wait until the trial ends.
const SOON: &str = "soon";
const LATER: &str = "later";
/// Tasks submitted to each node: more entries than a log always keeps, and several of its smallest segments.
const TASKS: u32 = 400;
/// One task in this many waits until the trial ends, so that old segments are left nearly empty.
const LATER_EVERY: u64 = 16;
/// Jobs that end sooner than this may never be stored.
const STORED_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug)]
struct Crash {
    power: Arc<Power>,
    data: PathBuf,
    /// For the victim's first start only.
    step: AtomicU32,
}

impl Hooks for Crash {
    fn env(&self, node: u32) -> Vec<(String, String)> {
        let kill_at = || vec![("POWER_KILL_AT".to_owned(), self.step.swap(0, Relaxed).to_string())];
        if node == VICTIM { [self.power.env(&self.data), kill_at()].concat() } else { Vec::new() }
    }
}

/// Tries every `stride`-th step from `first` on, until the victim gets through without a crash. Returns whether all
/// trials passed.
pub(super) async fn run(
    common: &Common,
    first: u32,
    stride: u32,
    ignored: Option<String>,
    bound: Duration,
) -> Result<bool> {
    let scratch = tempfile::tempdir()?;
    let power = Arc::new(Power::new(scratch.path(), ignored)?);
    let cases = (first..).step_by(stride as usize).flat_map(|step| [(step, false), (step, true)]);
    let run = async |case| {
        (case, tokio::time::timeout(bound, trial(common, power.clone(), case)).await.context("timed out").flatten())
    };
    let (mut trials, mut count) = (stream::iter(cases).map(run).buffered(TRIALS_AT_ONCE), 0);
    while let Some(((step, loses_power), crashed)) = trials.next().await {
        let fault = if loses_power { "power loss" } else { "kill" };
        match crashed {
            Ok(true) => {
                count += 1;
                eprintln!("crash {count}: recovered from a {fault} before step {step}");
            }
            Ok(false) => break,
            Err(error) => {
                println!("NOT OK: the crash test failed ({fault} before step {step}): {error:#}");
                return Ok(false);
            }
        }
    }
    ensure!(
        count > 0,
        "no crash was tested because the node performed fewer than {first} directory operations: \
         specify a smaller value for --sweep or --sweep-from"
    );
    println!("ok: the cluster has recovered from {count} crashes");
    Ok(true)
}

/// Returns whether the victim has reached the step.
async fn trial(common: &Common, power: Arc<Power>, (step, loses_power): (u32, bool)) -> Result<bool> {
    let scratch = tempfile::tempdir()?;
    let dir = scratch.path().canonicalize()?;
    let hooks = Arc::new(Crash { power, data: dir.join(format!("node-{VICTIM}")), step: step.into() });
    let env =
        ["MOSO_NODE_LOG_SEGMENT_MIB", "MOSO_NODE_LOG_KEEP_MIB"].map(|name| (name.to_owned(), "1".to_owned())).to_vec();
    let options = LocalOptions { nodes: 1, shards: 1, data: Some(dir), hooks, env, ..LocalOptions::default() };
    let mut cluster = LocalCluster::start(options).await?;
    let client = Client::connect(cluster.addrs()).await?;
    client.put_object(kind::SETTING, moso_proto::setting::REBALANCE.name, &Setting { value: 0 }, None).await?;
    let queue = Queue { lease_ttl_ms: super::LEASE_MS, heartbeat_ms: super::HEARTBEAT_MS, ..Queue::default() };
    for name in [SOON, LATER] {
        client.put_object(kind::QUEUE, name, &queue, None).await?;
    }
    let driver = Driver::with_client(common, client.clone(), Plan::new("chaos"));
    let jobs = Arc::new(Plain { bodies: Bodies(1_024..=8_192), ..Plain::new(&driver.run, 1, 0) });
    fill_log(&client, &jobs).await?;
    let (mut there, mut back) = (operator_command(&cluster)?, operator_command(&cluster)?);
    cluster.add_node()?;
    client.put_object(kind::NODE, &VICTIM.to_string(), &cluster.object(VICTIM)?, None).await?;
    let steps = async {
        timed(there.args("cluster move 1 --from 1 --to 2".split(' '))).await?;
        fill_log(&client, &jobs).await?;
        timed(back.args(["cluster", "remove-node", "2"])).await?;
        run_jobs(&client, &jobs, LATER, 0).await
    };
    let mut has_crashed = false;
    let restart = async {
        while cluster.take_ended(VICTIM)?.is_none() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        has_crashed = true;
        if loses_power {
            power::cut(&cluster.data(VICTIM), &mut StdRng::seed_from_u64(step.into()))?;
        }
        cluster.start_node(VICTIM)?;
        loop {
            cluster.check()?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let ended: Result<()> = tokio::select! { ended = steps => ended, ended = restart => ended };
    let log = std::fs::read_to_string(cluster.log(VICTIM))?;
    ended.with_context(|| cluster.log_tail(VICTIM))?;
    ensure!(!log.contains("state is damaged"), "a crash damaged the node's state:\n{log}");
    has_crashed |= cluster.take_ended(VICTIM)?.is_some();
    cluster.stop_node(1).await?;
    timed(Command::new(program("moso-node")?).arg("verify").arg(cluster.data(1))).await?;
    Ok(has_crashed)
}

/// Submits enough jobs for the log to be truncated, and finishes most of them once they are stored.
async fn fill_log(client: &Client, jobs: &Arc<Plain>) -> Result<()> {
    let queue = |nth: u64| if nth.is_multiple_of(LATER_EVERY) { LATER } else { SOON };
    let task = Box::new(move |nth| TaskSpec { retry: Some(endless()), ..task(queue(nth)) });
    let tasks = Tasks { task, ..Tasks::new(client.clone(), &[]) };
    for _ in 0..TASKS {
        jobs.send(&tasks, jobs.batches.next(), 1, None).await?;
    }
    tokio::time::sleep(STORED_AFTER).await;
    run_jobs(client, jobs, SOON, jobs.batches.get() / LATER_EVERY).await
}

/// Finishes the jobs of a queue, after which `left` jobs remain.
async fn run_jobs(client: &Client, jobs: &Arc<Plain>, queue: &str, left: u64) -> Result<()> {
    let run = &jobs.run;
    jobs.start_worker(worker(client, 0, 100).queue(queue));
    run.unless_failed(async { Ok(run.drain_to(left, run.patience).await) }).await?;
    run.stop_workers().await;
    run.tally().judge(run.tally().due_to_run().saturating_sub(left))
}
