//! `running --failover`: kills nodes, and measures for how long a queue pauses, and when all leases are confirmed again.

use crate::cluster::Target;
use crate::cluster::access::Access;
use crate::driver::Driver;
use crate::driver::ledger::End;
use crate::driver::moso::{DOWN, Moso};
use crate::driver::run::Run;
use crate::workloads::plain::{Batch, Flow, Plain, Sink, Tasks};
use anyhow::{Context, Result, bail, ensure};
use moso_proto::health::Status;
use moso_proto::homes::Range;
use moso_proto::object::Queue;
use parking_lot::Mutex;
use serde::Serialize;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Single jobs are submitted to one queue. Those that wait for a leader must not hold back the later ones.
const PROBES_PER_S: f64 = 300.0;
const PROBES_AT_ONCE: u32 = 2_048;
/// So few workers have moved to the leader of the queue's home before it is killed, as busy ones do.
const WORKERS: u32 = 4;
const SLOTS: u32 = 64;
/// Time before each fault.
const CALM: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);

/// Times count from the kill.
#[derive(Serialize)]
pub struct Failover {
    pub killed: String,
    /// Time until a submission that was made after the kill was acknowledged.
    no_submit_s: f64,
    /// Time until a job that was submitted after the kill started.
    no_lease_worst_s: f64,
    /// Time until the leader of every held job had confirmed its lease.
    leases_live_s: f64,
    /// Time from the restart of the killed nodes until all were ready.
    ready_s: f64,
    leases_lost: u64,
}

impl fmt::Display for Failover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failover { no_submit_s, no_lease_worst_s, leases_live_s, ready_s, leases_lost, .. } = self;
        write!(
            f,
            "the queue took submissions after {no_submit_s:.2} s, and started jobs after {no_lease_worst_s:.2} s; all \
             leases confirmed after {leases_live_s:.1} s, {leases_lost} lost; ready {ready_s:.2} s after the restart"
        )
    }
}

/// When the queue served again. Only probes from `first_probe` on count, because the killed node may have answered others.
#[derive(Clone, Copy, Default)]
struct Resumed {
    first_probe: u64,
    acknowledged: Option<Instant>,
    started: Option<Instant>,
}

/// Notes when probes are acknowledged.
struct Watched {
    tasks: Tasks,
    resumed: Arc<Mutex<Resumed>>,
}

impl Sink for Watched {
    async fn send(&self, run: &Run, batch: Batch) -> Result<u64> {
        let nth = batch.nth;
        let job = self.tasks.send(run, batch).await?;
        let mut resumed = self.resumed.lock();
        if nth >= resumed.first_probe {
            resumed.acknowledged.get_or_insert_with(Instant::now);
        }
        Ok(job)
    }
}

/// Kills the leader of a queue's home, and later all nodes at once.
pub async fn measure(
    driver: &Driver<Moso<'_>>,
    target: &Target,
    held: &Plain,
    patience: Duration,
) -> Result<Vec<Failover>> {
    let (run, resumed) = (&driver.run, Arc::<Mutex<Resumed>>::default());
    let queue = driver.create_queues("bench-probe", 1, &Queue::default()).await?;
    let seen = resumed.clone();
    let course = Box::new(move |nth: u64, _: u64| {
        let mut resumed = seen.lock();
        if nth >= resumed.first_probe {
            resumed.started.get_or_insert_with(Instant::now);
        }
        (Duration::ZERO, End::Finished)
    });
    let probes = Arc::new(Plain { course, ..Plain::new(run, 1, 64) });
    probes.start_workers(&target.clients_as(Access::worker, WORKERS).await?, &queue, SLOTS);
    let tasks = Tasks::new(target.client_as(Access::submitter).await?, &queue);
    let sink = Arc::new(Watched { tasks, resumed: resumed.clone() });

    let trial = Trial { run, target, held, probes: &probes, resumed: &resumed, patience };
    let faults = async {
        sleep(CALM).await;
        let Status { cluster, homes, .. } = driver.server.client.status().await?;
        let home = homes.of(Range::of_queue(&queue[0]).first);
        let view = cluster.shards.iter().find(|view| view.shard == home && view.leader > 0);
        let leader = view.context("the home of the probes' queue has no leader")?.leader;
        let all: Vec<u32> = cluster.nodes.iter().map(|node| node.id).collect();
        let first = trial.kill("home's leader killed".to_owned(), &[leader], all.len() < 3).await?;
        sleep(CALM).await;
        Ok(vec![first, trial.kill("all nodes killed".to_owned(), &all, true).await?])
    };
    tokio::select! {
        failovers = faults => failovers,
        () = probes.submit(&sink, Flow::steady(PROBES_PER_S, PROBES_AT_ONCE)) => {
            bail!("the submissions stopped before the cluster recovered: {:?}", run.overload.get())
        }
    }
}

struct Trial<'a> {
    run: &'a Run,
    target: &'a Target,
    held: &'a Plain,
    probes: &'a Plain,
    resumed: &'a Mutex<Resumed>,
    patience: Duration,
}

impl Trial<'_> {
    /// Without a majority, the nodes are restarted at once. Otherwise the cluster must first recover without them.
    async fn kill(&self, killed: String, nodes: &[u32], is_majority: bool) -> Result<Failover> {
        self.run.say(&format!("{killed}: nodes {nodes:?}"));
        let (interrupted, began) = (self.run.tally().interrupted, Instant::now());
        self.target.kill(nodes).await?;
        *self.resumed.lock() = Resumed { first_probe: self.probes.batches.get(), ..Resumed::default() };
        let mut ready_s = if is_majority { self.restart().await? } else { 0.0 };
        let mut confirmed = None;
        let times = loop {
            let is_confirmed = || self.held.held.lock().values().all(|job| job.confirmed_at() >= began);
            confirmed = confirmed.or_else(|| is_confirmed().then(Instant::now));
            let Resumed { acknowledged, started, .. } = *self.resumed.lock();
            let open = match (acknowledged, started, confirmed) {
                (Some(acknowledged), Some(started), Some(confirmed)) => break [acknowledged, started, confirmed],
                (None, ..) => "the queue takes no submissions",
                (_, None, _) => "the queue starts no jobs",
                _ => "not all leases are confirmed",
            };
            ensure!(began.elapsed() < self.patience, "{open} after {:?} ({killed})", self.patience);
            sleep(POLL).await;
        };
        if !is_majority {
            sleep(DOWN).await;
            ready_s = self.restart().await?;
        }
        let [no_submit_s, no_lease_worst_s, leases_live_s] = times.map(|at| at.duration_since(began).as_secs_f64());
        let leases_lost = self.run.tally().interrupted - interrupted;
        Ok(Failover { killed, no_submit_s, no_lease_worst_s, leases_live_s, ready_s, leases_lost })
    }

    async fn restart(&self) -> Result<f64> {
        let started = Instant::now();
        self.target.restore().await.map(|()| started.elapsed().as_secs_f64())
    }
}
