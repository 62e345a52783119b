//! `chaos --small-disks`: the cluster's own backlog fills its disks, and is drained again, while an operator restarts,
//! repairs and replaces nodes.

mod backlog;
mod nodes;

use crate::args::{Chaos, Common};
use crate::harness::cluster::access::Access;
use crate::harness::report::write_json;
use anyhow::{Result, ensure};
use backlog::{Backlog, QUEUES};
use moso_local::LocalOptions;
use nodes::Nodes;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use serde::Serialize;
use std::time::Instant;

/// A node is stopped at this fill level, so that its old states leave little room for snapshots.
const AWAY_PERCENT: u64 = 40;
/// What a drained node may use beyond its first start, MiB: ten log files of the default size, but at most a
/// quarter of its disk.
const SLACK_MIB: u64 = 160;

#[derive(Serialize)]
struct Cycle {
    jobs: usize,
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
    began: Instant,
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
    let mut trial = Trial { nodes, rng: StdRng::seed_from_u64(common.seed), began: Instant::now(), empty_mib };
    trial.say("the cluster is empty");
    let (mut cycles, mut problem) = (Vec::new(), None);
    while problem.is_none() && (cycles.is_empty() || trial.began.elapsed().as_secs_f64() < args.minutes * 60.0) {
        match trial.cycle().await {
            Ok(cycle) => cycles.push(cycle),
            Err(error) => problem = Some(format!("{error:#}")),
        }
    }
    let verdict = problem.as_ref().map_or("ok".to_owned(), |problem| format!("NOT OK: {problem}"));
    trial.say(&format!("after {} complete cycles: {verdict}", cycles.len()));
    trial.nodes.cluster.stop().await?;
    let ok = problem.is_none();
    write_json(common, &serde_json::json!({ "command": "chaos", "ok": ok, "cycles": cycles, "problem": problem }))
        .map(|()| ok)
}

impl Trial {
    fn say(&self, text: &str) {
        println!("{:6.0} s  {:4?} MiB  {text}", self.began.elapsed().as_secs_f64(), self.nodes.used_mib());
    }

    fn any_node(&mut self) -> u32 {
        self.nodes.disks[self.rng.random_range(0..self.nodes.disks.len())].node
    }

    async fn cycle(&mut self) -> Result<Cycle> {
        let (backlog, bound, away) = (Backlog::default(), self.nodes.bound, self.any_node());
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
        let jobs = QUEUES.iter().map(|queue| backlog.count(queue)).sum();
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
        let retry = async {
            self.act(Action::Crash).await?;
            // A retry needs space like a submission.
            self.nodes.until(async |nodes| nodes.moso("retry --queue retry").await).await
        };
        tokio::try_join!(retry, backlog.run(&worker, "run", bound), backlog.run(&worker, "retry", 3 * bound))?;
        self.say("the ended jobs are deleted");
        for queue in QUEUES {
            self.nodes.moso(&format!("delete --queue {queue}")).await?;
        }
        Ok(())
    }
}
