//! `chaos --small-disks`: the cluster's own backlog fills its disks, and is drained again, while an operator restarts,
//! repairs and replaces nodes.

mod backlog;
mod nodes;

use crate::args::{Chaos, Common};
use crate::cluster::access::Access;
use crate::driver::Driver;
use crate::driver::plan::{Check, Plan};
use crate::driver::run::Run;
use anyhow::{Result, ensure};
use backlog::{Backlog, QUEUES};
use futures::FutureExt as _;
use moso_local::LocalOptions;
use nodes::Nodes;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use std::sync::Arc;
use std::time::Instant;

/// A node is stopped at this fill level, so that its old states leave little room for snapshots.
const AWAY_PERCENT: u64 = 40;
/// What a drained node may use beyond its first start, MiB: ten log files of the default size, but at most a
/// quarter of its disk.
const SLACK_MIB: u64 = 160;

#[derive(Serialize)]
struct Cycle {
    jobs: u64,
    /// The fill level of the fullest disk when submissions were refused.
    full_percent: u64,
    /// The time from the last deletion until the space was back.
    freed_s: f64,
    used_mib: Vec<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Crash,
    Repair,
    Replace,
    Backup,
}

struct Trial {
    nodes: Nodes,
    rng: StdRng,
    run: Arc<Run>,
    empty_mib: u64,
}

pub async fn run(common: &Common, args: &Chaos, options: LocalOptions) -> Result<bool> {
    ensure!(args.small_disks.len() >= 3, "--small-disks needs at least three sizes, such as 1536,1664,1792");
    let nodes = Nodes::start(options, &args.small_disks, args.bound).await?;
    println!("chaos: disks of {:?} MiB, {} shards, seed {}", args.small_disks, nodes.cluster.shards(), common.seed);
    for queue in QUEUES {
        nodes.moso(&format!("queue create {queue}")).await?;
    }
    let empty_mib = nodes.used_mib().into_iter().max().unwrap_or(0);
    let plan = Plan { checks: vec![Check::Jobs, Check::Recovery], ..Plan::new("chaos") };
    let driver = Driver::with_client(common, nodes.operator().await?, plan);
    let mut trial = Trial { nodes, rng: StdRng::seed_from_u64(common.seed), run: driver.run.clone(), empty_mib };
    trial.say("the cluster is empty");
    let mut cycles = Vec::new();
    let all_cycles = async {
        while cycles.is_empty() || driver.run.now().as_secs_f64() < args.minutes * 60.0 {
            cycles.push(trial.cycle().await?);
        }
        Ok(())
    };
    driver.measure(all_cycles.map(|outcome| driver.run.note(Check::Recovery, outcome)).map(Ok)).await?;
    let mut report = driver.conclude().await?;
    trial.nodes.cluster.stop().await?;
    report.show("complete cycles", cycles.len().to_string());
    report.add("cycles", cycles);
    report.publish(common, "chaos with small disks")
}

impl Trial {
    fn say(&self, text: &str) {
        self.run.say(&format!("{:4?} MiB  {text}", self.nodes.used_mib()));
    }

    fn any_node(&mut self) -> u32 {
        self.nodes.disks[self.rng.random_range(0..self.nodes.disks.len())].node
    }

    async fn cycle(&mut self) -> Result<Cycle> {
        let (backlog, bound, away) = (Backlog::new(&self.run), self.nodes.bound, self.any_node());
        let before = self.run.tally().due_to_run();
        backlog.fill(&self.nodes.cluster, bound, || self.nodes.percent() >= AWAY_PERCENT).await?;
        self.say(&format!("node {away} is stopped"));
        self.nodes.stop(away, self.rng.random()).await?;
        backlog.fill(&self.nodes.cluster, bound, || false).await?;
        let full_percent = self.nodes.percent();
        self.say(&format!("submissions are refused at {full_percent} %; node {away} returns"));
        self.nodes.cluster.start_node(away)?;

        let mut actions = [Action::Crash, Action::Repair, Action::Replace, Action::Backup];
        actions.shuffle(&mut self.rng);
        for action in actions {
            self.act(action).await?;
            self.nodes.await_whole().await?;
            // The nodes free what they can, so there may be room again.
            backlog.fill(&self.nodes.cluster, bound, || false).await?;
        }
        let jobs = self.run.tally().due_to_run() - before;
        self.drain(&backlog).await?;

        let (drained, most) = (Instant::now(), self.empty_mib + SLACK_MIB.min(self.nodes.disks[0].usage_mib()?.1 / 4));
        self.nodes
            .until(async |nodes| {
                ensure!(nodes.used_mib().iter().all(|used| *used <= most), "a drained node uses more than {most} MiB");
                nodes.moso("doctor").await
            })
            .await?;
        self.say(&format!("all {jobs} jobs are accounted for, and their space is back"));
        Ok(Cycle { jobs, full_percent, freed_s: drained.elapsed().as_secs_f64(), used_mib: self.nodes.used_mib() })
    }

    async fn act(&mut self, action: Action) -> Result<()> {
        let node = self.any_node();
        self.say(&match action {
            Action::Backup => "a backup is taken".into(),
            _ => format!("{action:?} node {node}").to_lowercase(),
        });
        match action {
            Action::Crash => {
                self.nodes.stop(node, true).await?;
                Ok(self.nodes.cluster.start_node(node)?)
            }
            Action::Repair => self.nodes.repair(node).await,
            Action::Replace => self.nodes.replace(node).await,
            Action::Backup => self.nodes.back_up().await,
        }
    }

    async fn drain(&mut self, backlog: &Backlog) -> Result<()> {
        let (worker, bound) = (Access::worker(&self.nodes.cluster)?.client().await?, self.nodes.bound);
        self.say("two thirds of the jobs are killed, and half of these are deleted");
        for line in ["kill --queue retry", "kill --queue delete", "delete --queue delete"] {
            self.nodes.moso(line).await?;
        }
        self.say("the remaining jobs run, and the other killed ones are retried");
        let (run, workers) = (self.run.clone(), [worker]);
        for (plain, queue) in backlog.0.iter().zip(QUEUES).take(2) {
            plain.start_workers(&workers, &[queue.to_owned()], 64);
        }
        let retry = async {
            self.act(Action::Crash).await?;
            // A retry needs space like a submission.
            self.nodes.until(async |nodes| nodes.moso("retry --queue retry").await).await
        };
        retry.await?;
        ensure!(run.drain_to(0, bound).await, "{} jobs were acknowledged, but never ran", run.tally().due_to_run());
        run.stop_workers().await;
        self.say("the ended jobs are deleted");
        for queue in QUEUES {
            self.nodes.moso(&format!("delete --queue {queue}")).await?;
        }
        Ok(())
    }
}
