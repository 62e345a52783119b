//! `running --failover`: kills nodes, and measures for how long no job starts, and when all leases are confirmed again.

use crate::cluster::Target;
use crate::cluster::access::Access;
use crate::driver::Driver;
use crate::driver::ledger::End;
use crate::driver::moso::{DOWN, Moso};
use crate::driver::run::Run;
use crate::workloads::plain::{Flow, Plain, Tasks};
use anyhow::{Context, Result, bail, ensure};
use moso_proto::JobId;
use moso_proto::health::Status;
use moso_proto::object::Queue;
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Single jobs are submitted to the shards in turn. Those that go to shards without a leader must not block the others.
const PROBES_PER_S: f64 = 300.0;
const PROBES_AT_ONCE: u32 = 2_048;
const WORKERS: u32 = 16;
/// Time before each fault.
const CALM: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(100);

/// Times count from the kill.
#[derive(Serialize)]
pub struct Failover {
    pub killed: String,
    /// The longest time in which a shard started no job.
    no_lease_worst_s: f64,
    /// Time until the leader of every held job had confirmed its lease.
    leases_live_s: f64,
    /// Time from the restart of the killed nodes until all were ready.
    ready_s: f64,
    leases_lost: u64,
}

impl fmt::Display for Failover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failover { no_lease_worst_s, leases_live_s, ready_s, leases_lost, .. } = self;
        write!(
            f,
            "a shard paused for {no_lease_worst_s:.2} s; all leases confirmed after {leases_live_s:.1} s, {leases_lost} \
             lost; ready {ready_s:.2} s after the restart"
        )
    }
}

/// For each shard: when its latest job started, and its longest pause.
type Pauses = Mutex<BTreeMap<u16, (Instant, Duration)>>;

/// Kills the node that leads most shards, and later all nodes at once.
pub async fn measure(
    driver: &Driver<Moso<'_>>,
    target: &Target,
    held: &Plain,
    patience: Duration,
) -> Result<Vec<Failover>> {
    let (run, pauses) = (&driver.run, Arc::<Pauses>::default());
    let queue = driver.create_queues("bench-probe", 1, &Queue::default()).await?;
    let seen = pauses.clone();
    let course = Box::new(move |_, id| {
        if let Some((latest, longest)) = seen.lock().get_mut(&JobId(id).shard().map_or(0, |shard| shard.0)) {
            *longest = std::mem::replace(latest, Instant::now()).elapsed().max(*longest);
        }
        (Duration::ZERO, End::Finished)
    });
    let probes = Arc::new(Plain { course, ..Plain::new(run, 1, 64) });
    probes.start_workers(&target.clients_as(Access::worker, WORKERS).await?, &queue, 10);
    // Other shards open while leaders move, but the probes must go on to those that are watched.
    let Status { cluster, open_shards: shards, .. } = driver.server.client.status().await?;
    let tasks =
        Arc::new(Tasks { shards: shards.clone(), ..Tasks::new(target.client_as(Access::submitter).await?, &queue) });

    let watched = || cluster.shards.iter().filter(|shard| shard.shard == 0 || shards.contains(&shard.shard));
    let leads = |node: &u32| watched().filter(|shard| shard.leader == *node).count();
    let all: Vec<u32> = cluster.nodes.iter().map(|node| node.id).collect();
    let leader = all.iter().copied().max_by_key(leads).context("the cluster has no nodes")?;
    let trial = Trial { run, target, held, pauses: &pauses, shards: &shards, patience };
    let faults = async {
        let first = trial.kill(format!("leader of {} killed", leads(&leader)), &[leader], all.len() < 3).await?;
        Ok(vec![first, trial.kill("all nodes killed".to_owned(), &all, true).await?])
    };
    tokio::select! {
        failovers = faults => failovers,
        () = probes.submit(&tasks, Flow::steady(PROBES_PER_S, PROBES_AT_ONCE)) => {
            bail!("the submissions stopped before the cluster recovered: {:?}", run.overload.get())
        }
    }
}

struct Trial<'a> {
    run: &'a Run,
    target: &'a Target,
    held: &'a Plain,
    pauses: &'a Pauses,
    shards: &'a [u16],
    patience: Duration,
}

impl Trial<'_> {
    /// Without a majority, the nodes are restarted at once. Otherwise the cluster must first recover without them.
    async fn kill(&self, killed: String, nodes: &[u32], is_majority: bool) -> Result<Failover> {
        sleep(CALM).await;
        self.run.say(&format!("{killed}: nodes {nodes:?}"));
        let (interrupted, began) = (self.run.tally().interrupted, Instant::now());
        *self.pauses.lock() = self.shards.iter().map(|shard| (*shard, (began, Duration::ZERO))).collect();
        self.target.kill(nodes).await?;
        // A job that was on its way during the kill says nothing about its shard.
        let (dead, mut ready_s) = (Instant::now() + POLL, if is_majority { self.restart().await? } else { 0.0 });
        let mut confirmed = None;
        while confirmed.is_none() || self.pauses.lock().values().any(|(latest, _)| *latest < dead) {
            let is_confirmed = || self.held.held.lock().values().all(|job| job.confirmed_at() >= began);
            confirmed = confirmed.or_else(|| is_confirmed().then(|| began.elapsed()));
            let open = if confirmed.is_some() { "a shard starts no jobs" } else { "not all leases are confirmed" };
            ensure!(began.elapsed() < self.patience, "{open} after {:?} ({killed})", self.patience);
            sleep(POLL).await;
        }
        let worst = self.pauses.lock().values().map(|(latest, longest)| latest.elapsed().max(*longest)).max();
        if !is_majority {
            sleep(DOWN).await;
            ready_s = self.restart().await?;
        }
        let [no_lease_worst_s, leases_live_s] = [worst, confirmed].map(|time| time.unwrap_or_default().as_secs_f64());
        let leases_lost = self.run.tally().interrupted - interrupted;
        Ok(Failover { killed, no_lease_worst_s, leases_live_s, ready_s, leases_lost })
    }

    async fn restart(&self) -> Result<f64> {
        let started = Instant::now();
        self.target.restore().await.map(|()| started.elapsed().as_secs_f64())
    }
}
