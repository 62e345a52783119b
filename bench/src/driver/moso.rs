//! A moso cluster as the server of a run: its counters, the faults that the plan asks for, and its count of the jobs.

use super::census::{Census, compare_count};
use super::meter::{Meter, Reading};
use super::plan::{Check, Plan};
use super::run::{Run, SETTLING, eventually};
use super::{Driver, Server};
use crate::args::Common;
use crate::cluster::{Target, bytes_in};
use anyhow::{Context, Result};
use moso_client::Client;
use moso_proto::object::Queue;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::RwLock;
use tokio::time::sleep;

/// How long a killed node stays down.
pub const DOWN: Duration = Duration::from_secs(2);
/// Longer runs rely on the workers' acknowledgements and the count of live jobs, since a list would take minutes.
const LISTED_TASKS_MAX: u64 = 200_000;

pub struct Moso<'a> {
    /// Has the operator's rights.
    pub client: Client,
    /// `None` if the command manages the nodes itself.
    target: Option<&'a Target>,
    /// Locked while a node that the plan has killed is down.
    pub all_are_up: RwLock<()>,
    meter: Mutex<Meter>,
}

impl<'a> Driver<Moso<'a>> {
    pub async fn on(common: &Common, target: &'a Target, plan: Plan) -> Result<Self> {
        let client = target.client().await?;
        if let Some(days) = plan.days() {
            days.configure(&client).await?;
        }
        let mut driver = Driver::with_client(common, client, plan);
        driver.server.target = Some(target);
        Ok(driver)
    }

    pub fn with_client(common: &Common, client: Client, plan: Plan) -> Self {
        Driver::new(common, Moso { client, target: None, all_are_up: RwLock::default(), meter: Mutex::default() }, plan)
    }

    pub fn census(&self) -> &Census {
        self.run.census.get_or_init(|| Census::new(self.server.client.clone()))
    }

    /// Creates the queues `name-1`, `name-2` and so on in the run's namespace.
    pub async fn create_queues(&self, name: &str, count: u32, queue: &Queue) -> Result<Vec<String>> {
        let name = self.server.target.map_or(name.to_owned(), |target| target.namespace.name(name));
        let names: Vec<_> = (1..=count).map(|number| format!("{name}-{number}")).collect();
        self.census().add_queues(&names, queue).await.map(|()| names)
    }
}

impl Moso<'_> {
    async fn restart(&self, run: &Run, target: &Target, node: u32) -> Result<()> {
        let _down = self.all_are_up.write().await;
        // The node's counters die with it.
        self.read(run).await?;
        run.restart_edges.add(1);
        target.kill(&[node]).await?;
        run.say(&format!("node {node} is killed"));
        sleep(DOWN).await;
        target.restore().await?;
        run.say(&format!("node {node} is ready"));
        run.restart_edges.add(1);
        Ok(())
    }
}

impl Server for Moso<'_> {
    async fn read(&self, run: &Run) -> Result<Reading> {
        let cluster = self.client.cluster().await.context("cannot read the nodes' counters")?;
        let mut reading = self.meter.lock().observe(&cluster);
        if let Some(directories) = self.target.filter(|_| run.plan.is_soak()).map(|target| target.directories.clone()) {
            let sum = move || directories.iter().map(|directory| bytes_in(directory)).sum();
            reading.disk_bytes = tokio::task::spawn_blocking(sum).await?;
        }
        Ok(reading)
    }

    async fn disturb(&self, run: &Run) -> Result<()> {
        let Some((every, target)) = run.plan.kill_every.zip(self.target) else { return Ok(()) };
        let (nodes, mut due) = (target.local().await?.nodes(), every);
        for node in (1..=nodes).cycle() {
            if due >= run.plan.length || !run.lasts_until(due).await {
                break;
            }
            self.restart(run, target, node).await.with_context(|| format!("cannot kill and restart node {node}"))?;
            due = (due + every).max(run.now());
        }
        Ok(())
    }

    async fn watch(&self, run: &Run) -> Result<()> {
        let mut ticks = crate::cluster::days::steps();
        loop {
            ticks.tick().await;
            self.target.map(Target::check).transpose()?;
            if let Some(days) = run.plan.days() {
                days.step()?;
            }
        }
    }

    async fn confirm(&self, run: &Run) -> Result<u64> {
        let (Some(census), tally) = (run.census.get(), run.tally()) else { return Ok(0) };
        // A job whose result the cluster has dropped is still live there.
        let compared = eventually(SETTLING, async || census.compare_live(|| tally).await).await;
        if compared.is_err() {
            run.note(Check::Jobs, compared);
            return Ok((tally.live - tally.unacknowledged).saturating_sub(census.live().await?));
        }
        // Ended jobs expire on fast clocks, and a kill can overtake a result.
        if run.plan.days().is_none() && tally.in_killed_tasks == 0 && tally.tasks <= LISTED_TASKS_MAX {
            let states = census.states().await?;
            for (state, known) in [("finished", tally.finished), ("failed", tally.failed - tally.retried)] {
                let found = states.get(state).copied().unwrap_or(0);
                run.note(Check::Jobs, compare_count(&format!("{state} jobs"), found, known..=known));
            }
        }
        Ok(0)
    }
}
