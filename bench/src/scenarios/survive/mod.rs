//! `survive`: disrupts the nodes while many jobs are running, and checks that each job runs once and finishes.
//!
//! The jobs run in the workers that users have. Each waits until the run tells it to finish.

mod host;
mod nodes;
mod throttle;
mod workers;

pub use host::serve as serve_host;

use crate::args::{Common, Disruption, Survive, name_of};
use crate::harness::check::Count;
use crate::harness::cluster::access::Access;
use crate::harness::cluster::links::Links;
use crate::harness::cluster::{Target, on_target};
use crate::harness::report::write_json;
use anyhow::{Result, ensure};
use moso_client::{Client, Submission};
use moso_proto::JobState;
use moso_proto::object::{Queue, kind};
use nodes::{Cost, Nodes};
use serde::Serialize;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use workers::Workers;

/// Enough tasks to reach every shard.
const TASKS_MAX: u64 = 256;
/// Maximum jobs that are submitted but not running. A thousand workers share one thread, which would miss their
/// heartbeats if all their jobs arrived at once.
const STARTING_MAX: u64 = 30_000;
const POLL: Duration = Duration::from_secs(1);
/// How long the workers get to spread after a restart.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, Default, Serialize)]
struct Report {
    jobs: u64,
    /// Jobs that have finished, by the cluster's count.
    finished: u64,
    /// Jobs that were stopped or started again.
    interrupted: u64,
    /// Starts beyond the first of each job.
    restarted: u64,
    steps: Vec<Step>,
    /// Time from the end of the rolling restart until no node had over 20 % more workers than the mean.
    spread_s: Option<f64>,
    /// Time from the end of the CPU limit until the jobs of the killed workers ran again.
    orphans_s: Option<f64>,
    cost: Option<Cost>,
    seconds: f64,
    ok: bool,
}

#[derive(Debug, Serialize)]
struct Step {
    name: String,
    /// Time from the end of the step until a later heartbeat had confirmed every lease.
    confirmed_s: f64,
    /// Since the run began.
    interrupted: u64,
    workers_by_node: Vec<u64>,
}

pub async fn run(common: &Common, args: &Survive) -> Result<bool> {
    let mut options = common.hardened(common.own_cluster("bench")?);
    let nodes = options.nodes;
    ensure!(
        args.upgrade_from.is_none() || !args.faults.contains(&Disruption::Starve),
        "--faults starve cannot be used with --upgrade-from"
    );
    ensure!(nodes >= 3, "a cluster needs at least 3 nodes to survive the loss of one, but --nodes is {nodes}");
    ensure!(common.svg.is_none() && common.hdr.is_none(), "`survive` does not support --svg or --hdr: use --json");
    let cuts = args.faults.iter().any(|fault| matches!(fault, Disruption::Partition | Disruption::Link));
    let links = Arc::new(Links::open(if cuts { nodes } else { 0 }, |_, _| Duration::ZERO).await?);
    (options.hooks, options.binary, options.ready_timeout) = (links.clone(), args.upgrade_from.clone(), common.timeout);
    on_target(common, Target::start(common, options).await?, async |target| {
        let (operator, user) = (target.client().await?, target.client_as(Access::submitter).await?);
        let (mut cluster, queue, began) = (target.local().await?, target.namespace.name("survive"), Instant::now());
        let is_harmless =
            matches!(args.faults[..], [Disruption::None | Disruption::Kill]) && args.upgrade_from.is_none();
        ensure!(
            cluster.is_new() || is_harmless,
            "the --data directory contains a cluster that this test could damage: use an empty directory"
        );
        operator.put_object(kind::QUEUE, &queue, &Queue::default(), None).await?;
        let workers = Workers::start(args, Access::worker(&cluster)?, &queue).await?;
        let (count, slots) = (args.workers, args.slots);
        say(began, &format!("{count} workers with {slots} slots each are connected to {}", target.describe()));
        let nodes = Nodes { cluster: &mut cluster, links: &links, operator };
        let trial =
            Trial { args, patience: common.timeout, nodes, workers, user, queue, began, report: Report::default() };
        let report = trial.run().await?;
        write_json(common, &report)?;
        Ok(report.ok)
    })
    .await
}

struct Trial<'a> {
    args: &'a Survive,
    patience: Duration,
    nodes: Nodes<'a>,
    workers: Workers,
    user: Client,
    queue: String,
    began: Instant,
    report: Report,
}

impl Trial<'_> {
    async fn run(mut self) -> Result<Report> {
        let began = self.began;
        let tasks = self.fill().await?;
        if self.args.upgrade_from.is_some() {
            say(began, "the nodes are upgraded one by one");
            self.nodes.cluster.set_binary(None)?;
            self.nodes.restart().await?;
            self.recover("upgrade".into()).await?;
        }
        for &fault in BTreeSet::from_iter(&self.args.faults) {
            self.nodes.disrupt(fault, self.args, &mut self.workers, |text| say(began, text)).await?;
            let ended = Instant::now();
            if fault == Disruption::Starve {
                self.await_orphans(ended).await?;
            }
            self.recover(name_of(&fault)).await?;
            if fault == Disruption::Restart {
                self.wait_for_spread(ended).await?;
            }
            if matches!(fault, Disruption::None | Disruption::Restart) {
                self.measure().await?;
            }
        }
        self.finish(&tasks).await?;

        let (counts, Report { jobs, finished, .. }) = (self.workers.counts(None).await?, &self.report);
        let (lost, interrupted, restarted) = (jobs - finished, counts.interrupted, counts.started - jobs);
        let ok = lost + interrupted + restarted == 0;
        let verdict = if ok { "" } else { "WRONG: " };
        say(
            began,
            &format!(
                "{verdict}{finished} jobs finished: {lost} lost, {interrupted} interrupted, {restarted} started twice"
            ),
        );
        Ok(Report { interrupted, restarted, seconds: began.elapsed().as_secs_f64(), ok, ..self.report })
    }

    fn slots(&self) -> u64 {
        u64::from(self.args.workers) * u64::from(self.args.slots)
    }

    async fn workers_by_node(&self) -> Result<Vec<u64>> {
        Ok(self.nodes.views().await?.iter().map(|node| node.sessions).collect())
    }

    /// Gives every slot a job, and returns the tasks.
    async fn fill(&mut self) -> Result<Vec<u64>> {
        self.workers.set_finish(false).await?;
        let (jobs, task, parts) =
            (self.slots(), self.workers.task(&self.queue), TASKS_MAX.min(self.args.workers.into()));
        let (mut tasks, mut submitted) = (Vec::new(), 0);
        for part in 0..parts {
            let size = (jobs + part) / parts;
            tasks.push(self.user.submit(Submission::new(task.clone()).array(size as u32)).await?.task_id);
            submitted += size;
            self.await_running(submitted.saturating_sub(STARTING_MAX)).await?;
        }
        self.report.jobs += jobs;
        self.await_running(jobs).await?;
        say(
            self.began,
            &format!("{jobs} jobs are running at once; workers by node: {:?}", self.workers_by_node().await?),
        );
        Ok(tasks)
    }

    async fn await_running(&mut self, jobs: u64) -> Result<()> {
        wait_for(jobs, "jobs are running", self.patience, async || Ok(self.workers.counts(None).await?.running)).await
    }

    async fn recover(&mut self, name: String) -> Result<()> {
        let (since, jobs) = (Instant::now(), self.slots());
        let confirmed = async || {
            self.nodes.cluster.check()?;
            Ok(self.workers.counts(Some(since)).await?.confirmed)
        };
        wait_for(jobs, "leases are confirmed", self.patience, confirmed).await?;
        let confirmed_s = since.elapsed().as_secs_f64();
        self.nodes.cluster.wait_ready().await?;
        let (interrupted, workers_by_node) =
            (self.workers.counts(None).await?.interrupted, self.workers_by_node().await?);
        let text =
            format!("all leases are confirmed {confirmed_s:.0} s after that; {interrupted} jobs interrupted so far");
        say(self.began, &format!("{text}; workers by node: {workers_by_node:?}"));
        self.report.steps.push(Step { name, confirmed_s, interrupted, workers_by_node });
        Ok(())
    }

    async fn await_orphans(&mut self, since: Instant) -> Result<()> {
        let limit = 3 * Duration::from_millis(Queue::default().lease_ttl_ms.into());
        self.workers.replace_killed(self.args, Access::worker(self.nodes.cluster)?, &self.queue).await?;
        wait_for(self.slots(), "jobs are running", limit, async || Ok(self.workers.counts(None).await?.running))
            .await?;
        let seconds = *self.report.orphans_s.insert(since.elapsed().as_secs_f64());
        say(self.began, &format!("the jobs of the killed workers run again {seconds:.0} s after the limit has ended"));
        ensure!(since.elapsed() <= limit, "they should have restarted within three leases, {limit:?}");
        Ok(())
    }

    async fn wait_for_spread(&mut self, restarted: Instant) -> Result<()> {
        while self.report.spread_s.is_none() && restarted.elapsed() < SPREAD_TIMEOUT {
            sleep(POLL).await;
            let by_node = self.workers_by_node().await?;
            let mean = f64::from(self.args.workers) / by_node.len() as f64;
            // Nodes tolerate a difference of three workers.
            let is_even = by_node.iter().all(|workers| *workers as f64 <= (mean * 1.2).max(mean + 3.0));
            self.report.spread_s = is_even.then(|| restarted.elapsed().as_secs_f64());
        }
        let spread = self.report.spread_s.map_or("have NOT spread".into(), |s| format!("have spread after {s:.0} s"));
        say(self.began, &format!("the workers {spread}: {:?}", self.workers_by_node().await?));
        Ok(())
    }

    async fn measure(&mut self) -> Result<()> {
        let Cost { cores, rss_mib } = self.report.cost.insert(self.nodes.cost(self.args.hold).await?);
        let text = format!("the nodes use {cores:.2} cores together, and {rss_mib:?} MiB");
        say(self.began, &format!("{text}; workers by node: {:?}", self.workers_by_node().await?));
        Ok(())
    }

    async fn finish(&mut self, tasks: &[u64]) -> Result<()> {
        let count = async || Count::of_tasks(&self.user, tasks).await;
        // The processes take turns for the same reason for which the jobs start in steps.
        let (mut host, mut ended) = (0, 0);
        while let Some(jobs) = self.workers.finish_host(host).await? {
            (host, ended) = (host + 1, ended + jobs);
            wait_for(ended, "jobs have ended", self.patience, async || Ok(count().await?.ended())).await?;
        }
        self.workers.set_finish(true).await?;
        wait_for(self.slots(), "jobs have ended", self.patience, async || Ok(count().await?.ended())).await?;
        self.report.finished += count().await?.of(JobState::Finished);
        Ok(())
    }
}

/// Waits until `count` reaches `goal`. Fails if it does not rise for `patience`.
async fn wait_for(
    goal: u64,
    what: &str,
    patience: Duration,
    mut count: impl AsyncFnMut() -> Result<u64>,
) -> Result<()> {
    let (mut most, mut since) = (0, Instant::now());
    loop {
        let now = count().await?;
        tracing::info!("{now} of {goal} {what}");
        if now >= goal {
            return Ok(());
        } else if now > most {
            (most, since) = (now, Instant::now());
        }
        ensure!(
            since.elapsed() < patience,
            "timed out after {patience:?} without progress: only {now} of {goal} {what}"
        );
        sleep(POLL).await;
    }
}

fn say(began: Instant, text: &str) {
    println!("{:6.1} s  {text}", began.elapsed().as_secs_f64());
}
