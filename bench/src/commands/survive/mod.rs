//! `survive`: disrupts the nodes while many jobs are running, and checks that each job runs once and finishes.

mod flood;
mod host;
mod nodes;
mod throttle;
mod workers;

pub use host::serve as serve_host;

use crate::args::{Common, Disruption, Survive, name_of};
use crate::cluster::access::Access;
use crate::cluster::links::Links;
use crate::cluster::{Target, on_target};
use crate::driver::Driver;
use crate::driver::moso::Moso;
use crate::driver::plan::{Check, Plan};
use crate::driver::run::Run;
use crate::workloads::plain::{Plain, Tasks};
use anyhow::{Result, ensure};
use flood::Flood;
use host::{BODY_BYTES, Setup};
use moso_proto::object::Queue;
use nodes::Nodes;
use serde_json::{Map, Value, json};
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

pub async fn run(common: &Common, args: &Survive) -> Result<bool> {
    let (mut options, starves) = (common.own_cluster("bench"), args.faults.contains(&Disruption::Starve));
    ensure!(args.upgrade_from.is_none() || !starves, "--faults starve cannot be used with --upgrade-from");
    common.require_spare_node()?;
    let cuts = args.faults.iter().any(|fault| matches!(fault, Disruption::Partition | Disruption::Link));
    let links = Arc::new(Links::open(if cuts { options.nodes } else { 0 }, |_, _| Duration::ZERO).await?);
    (options.hooks, options.binary, options.ready_timeout) = (links.clone(), args.upgrade_from.clone(), common.timeout);
    let title = format!("survive: {} workers with {} slots each", args.workers, args.slots);
    on_target(common, Target::start(common, options).await?, async |target| {
        println!("{title} on {}", target.describe());
        let plan = Plan { checks: vec![Check::Jobs, Check::Recovery], ..Plan::new("survive") };
        let driver = Driver::on(common, target, plan).await?;
        let (run, user, mut cluster) = (&driver.run, target.client_as(Access::submitter).await?, target.local().await?);
        let is_harmless =
            matches!(args.faults[..], [Disruption::None | Disruption::Kill]) && args.upgrade_from.is_none();
        ensure!(
            cluster.is_new() || is_harmless,
            "the --data directory contains a cluster that this test could damage: use an empty directory"
        );
        let queue = driver.create_queues("survive", 1, &Queue::default()).await?;
        let (access, numbers) = (Access::worker(&cluster)?, 0..args.workers);
        let setup = Setup { access, queue: queue[0].clone(), numbers, slots: args.slots, seed: common.seed };
        let workers = Workers::start(run, setup, if starves { args.workers.div_ceil(100) } else { 0 });
        let tasks = Tasks { shards: cluster.shards(), ..Tasks::new(user, &queue) };
        let nodes = Nodes { cluster: &mut cluster, links: &links, operator: &driver.server.client };
        let mut trial = Trial { args, driver: &driver, run, nodes, workers, step: Map::new() };
        let steps = driver.measure(trial.go(tasks)).await?;
        let mut report = driver.conclude().await?;
        // The run mostly waits.
        report.jobs_per_s = None;
        report.add("steps", steps);
        report.publish(common, &title)
    })
    .await
}

struct Trial<'a> {
    args: &'a Survive,
    driver: &'a Driver<Moso<'a>>,
    run: &'a Arc<Run>,
    nodes: Nodes<'a>,
    workers: Workers,
    /// The figures of the fault in progress.
    step: Map<String, Value>,
}

impl Trial<'_> {
    /// Returns the figures of each fault. A check that fails ends the faults.
    async fn go(&mut self, tasks: Tasks) -> Result<Vec<Map<String, Value>>> {
        let mut steps = Vec::new();
        let mut goes_on = self.fill(tasks).await?;
        if goes_on && self.args.upgrade_from.is_some() {
            self.run.say("the nodes are upgraded one by one");
            self.nodes.cluster.set_binary(None)?;
            self.nodes.restart().await?;
            goes_on = self.recover("upgrade").await?;
            steps.push(std::mem::take(&mut self.step));
        }
        for &fault in BTreeSet::from_iter(&self.args.faults) {
            if goes_on {
                goes_on = self.disrupt(fault).await?;
                steps.push(std::mem::take(&mut self.step));
            }
        }
        self.finish().await.map(|()| steps)
    }

    /// Notes a problem unless the condition holds, and returns it.
    fn expect(&self, holds: bool, problem: &str) -> bool {
        self.run.note(Check::Recovery, if holds { Ok(()) } else { Err(anyhow::anyhow!("{problem}")) });
        holds
    }

    async fn workers_by_node(&self) -> Result<Vec<u64>> {
        Ok(self.nodes.views().await?.iter().map(|node| node.sessions).collect())
    }

    /// Gives every slot a job.
    async fn fill(&self, tasks: Tasks) -> Result<bool> {
        let (jobs, parts) =
            (u64::from(self.args.workers) * u64::from(self.args.slots), TASKS_MAX.min(self.args.workers.into()));
        let plain = Plain { is_array: true, ..Plain::new(self.run, 0, BODY_BYTES) };
        for part in 0..parts {
            plain.send(&tasks, part, ((jobs + part) / parts) as u32, None).await?;
            let starting = if part + 1 == parts { 0 } else { STARTING_MAX };
            if !self.expect(self.await_running(starting, self.run.patience).await, "not all jobs have started") {
                return Ok(false);
            }
        }
        self.run.say(&format!("{jobs} jobs are running at once; workers by node: {:?}", self.workers_by_node().await?));
        Ok(true)
    }

    async fn await_running(&self, all_but: u64, patience: Duration) -> bool {
        self.run.count_down(patience, |tally| (tally.live - tally.running).saturating_sub(all_but)).await
    }

    async fn disrupt(&mut self, fault: Disruption) -> Result<bool> {
        if fault == Disruption::Overload {
            self.overload().await?;
        }
        self.nodes.disrupt(fault, self.args, &mut self.workers, |text| self.run.say(text)).await?;
        let ended = Instant::now();
        if (fault == Disruption::Starve && !self.await_orphans(ended).await) || !self.recover(&name_of(&fault)).await? {
            return Ok(false);
        }
        if fault == Disruption::Restart {
            self.await_spread(ended).await?;
        }
        if matches!(fault, Disruption::None | Disruption::Restart) {
            let from = self.driver.read_settled().await?;
            sleep(self.args.hold).await;
            let to = self.driver.read_settled().await?;
            let (cores, mib) =
                ((to.used.nodes_cpu_s - from.used.nodes_cpu_s) / (to.seconds - from.seconds), to.memory_bytes >> 20);
            self.run.say(&format!("the nodes use {cores:.2} cores and {mib} MiB together"));
            self.step.extend([("cores".into(), json!(cores)), ("rss_mib".into(), json!(mib))]);
        }
        Ok(true)
    }

    /// The flood lasts until every lease has been confirmed in spite of it.
    async fn overload(&mut self) -> Result<()> {
        let (cluster, operator) = (&*self.nodes.cluster, self.nodes.operator);
        let flood = Flood::start(cluster, operator, &self.run.noise.0).await?;
        self.run.say(&format!("the nodes are flooded with submissions for at least {:?}", self.args.hold));
        let ((), are_confirmed) = tokio::join!(sleep(self.args.hold), self.workers.await_confirmation());
        let (flooded, verdict) = flood.stop().await;
        self.run.say(&format!("{} submissions were accepted, and {} refused", flooded.accepted, flooded.refused));
        self.expect(are_confirmed, "heartbeats were not answered during the overload");
        self.run.note(Check::Recovery, verdict.and(flood::check_recovery(cluster, operator).await));
        self.step.insert("flood".into(), json!(flooded));
        Ok(())
    }

    async fn recover(&mut self, name: &str) -> Result<bool> {
        let (since, are_confirmed) = (Instant::now(), self.workers.await_confirmation().await);
        let confirmed_s = since.elapsed().as_secs_f64();
        self.nodes.cluster.check()?;
        self.step.insert("name".into(), json!(name));
        if !self.expect(are_confirmed, &format!("not all leases were confirmed after the fault {name}")) {
            return Ok(false);
        }
        self.nodes.cluster.wait_ready().await?;
        let (interrupted, by_node) = (self.run.tally().interrupted, self.workers_by_node().await?);
        self.run.say(&format!(
            "all leases are confirmed {confirmed_s:.0} s after that; {interrupted} jobs interrupted so far; workers by \
             node: {by_node:?}"
        ));
        self.step.extend([("confirmed_s".into(), json!(confirmed_s)), ("workers_by_node".into(), json!(by_node))]);
        Ok(true)
    }

    async fn await_orphans(&mut self, since: Instant) -> bool {
        let limit = 3 * Duration::from_millis(Queue::default().lease_ttl_ms.into());
        self.workers.replace_doomed();
        let (run_again, seconds) = (self.await_running(0, limit).await, since.elapsed().as_secs_f64());
        self.step.insert("orphans_s".into(), json!(seconds));
        self.run
            .say(&format!("the jobs of the killed workers were awaited for {seconds:.0} s after the limit had ended"));
        self.expect(run_again && since.elapsed() <= limit, "the jobs of killed workers did not run within three leases")
    }

    /// Waits until no node has over 20 % more workers than the mean. Nodes tolerate a difference of three workers.
    async fn await_spread(&mut self, restarted: Instant) -> Result<()> {
        loop {
            sleep(POLL).await;
            let by_node = self.workers_by_node().await?;
            let (mean, seconds) =
                (f64::from(self.args.workers) / by_node.len() as f64, restarted.elapsed().as_secs_f64());
            let is_even = by_node.iter().all(|workers| *workers as f64 <= (mean * 1.2).max(mean + 3.0));
            if is_even || restarted.elapsed() > SPREAD_TIMEOUT {
                let how = if is_even { "have spread" } else { "have NOT spread" };
                self.run.say(&format!("the workers {how} after {seconds:.0} s: {by_node:?}"));
                self.step.insert("spread_s".into(), json!(is_even.then_some(seconds)));
                return Ok(());
            }
        }
    }

    /// The processes take turns, for the same reason for which the jobs start in steps.
    async fn finish(&self) -> Result<()> {
        for host in &self.workers.hosts {
            host.finish.send_replace(true);
            self.run.count_down(self.run.patience, |_| host.running.lock().len() as u64).await;
            // A worker sends its results after its handlers have returned.
            let (mut fewest, mut since) = (u64::MAX, Instant::now());
            while since.elapsed() < self.run.patience {
                match self.driver.census().live().await?.saturating_sub(self.run.tally().live) {
                    0 => break,
                    left if left < fewest => (fewest, since) = (left, Instant::now()),
                    _ => {}
                }
                sleep(POLL).await;
            }
        }
        Ok(())
    }
}
