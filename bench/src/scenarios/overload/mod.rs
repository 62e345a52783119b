//! `overload`: offers many times the load that a cluster carries, from thousands of connections, while workers hold
//! jobs.
//!
//! | module | contents |
//! |---|---|
//! | `caller`, `crowd` | the connections that make the load |
//! | `nodes`, `tally`, `report` | what is measured, and whether it is acceptable |

mod caller;
mod crowd;
mod nodes;
mod report;
mod tally;

use crate::args::{Common, Overload};
use crate::harness::cluster::access::Access;
use crate::harness::cluster::client_options;
use crate::harness::http::Connector;
use crate::harness::ledger::Ending;
use crate::harness::load::Load;
use crate::harness::mark::{Bodies, MARK_BYTES};
use crate::harness::measure::histogram::Step;
use crate::harness::report::write_json;
use crate::harness::run::Run;
use crate::harness::workers::bystanders::Bystanders;
use crate::harness::workers::holder::{Plan as HolderPlan, hold};
use anyhow::{Context, Result, bail, ensure};
use caller::{Caller, Reply, Requests, read_reply};
use crowd::{Behaviour, Crowd, Plan};
use moso_client::Client;
use moso_client::proto::grant::Role;
use moso_client::proto::object::{Queue, kind};
use moso_local::LocalCluster;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use report::Report;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tally::Tally;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

const HELD_QUEUE: &str = "held";
const FLOOD_QUEUE: &str = "flood";
/// Connections that measure the carried load: enough that their waiting does not limit it.
const CALM_CONNECTIONS: usize = 256;
/// Jobs of one submission for the workers, and of one heartbeat.
const HELD_BATCH: u32 = 500;
const HEARTBEAT_JOBS: usize = 10_000;
/// Maximum wait for each step around the load, such as leasing the workers' jobs or acknowledging their results.
const TIMEOUT: Duration = Duration::from_secs(90);
const FOREVER_US: u64 = 1 << 50;
const POLL: Duration = Duration::from_millis(200);
/// Submissions to each node, one after the other, that must be as fast as before the load.
const PROBES: usize = 20;
/// How much slower than the slowest before the load a submission may be. Faster than [`PROBE_LEAST`] is always fast
/// enough.
const PROBE_FACTOR: u32 = 3;
const PROBE_LEAST: Duration = Duration::from_millis(100);
/// Share of the earlier load that the cluster must carry again: the machine also runs the generator.
const CARRIED_PART: f64 = 0.5;
const PROBE_TIME: Duration = Duration::from_millis(500);

/// `true`: no lease was lost, memory stayed within its limit, refusals named a time to retry after, and the cluster was
/// soon back to normal.
pub async fn run(common: &Common, args: &Overload) -> Result<bool> {
    descriptors(args.connections as usize)?;
    let report = measure(common, args).await?;
    print!("{}", report.text());
    write_json(common, &report)?;
    Ok(report.ok)
}

/// Each connection needs a file descriptor.
fn descriptors(connections: usize) -> Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).context("cannot read the limit on open files")?;
    let need = connections as u64 + 1_000;
    ensure!(
        hard >= need,
        "{connections} connections need {need} open files, but the limit is {hard}: raise it with ulimit -n"
    );
    if soft < need {
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard).context("cannot raise the limit on open files")?;
    }
    Ok(())
}

struct Stage {
    cluster: LocalCluster,
    operator: Client,
    /// Has the credentials of the user who makes the load.
    connector: Arc<Connector>,
    nodes: Vec<SocketAddr>,
    requests: Requests,
    /// Threads of the crowd, so that it does not slow the workers down within this process.
    crowd: Option<Runtime>,
}

impl Drop for Stage {
    fn drop(&mut self) {
        if let Some(runtime) = self.crowd.take() {
            runtime.shutdown_background();
        }
    }
}

async fn measure(common: &Common, args: &Overload) -> Result<Report> {
    let mut stage = Stage::open(common, args).await?;
    let mut report = Report {
        command: "overload",
        nodes: stage.nodes.len() as u32,
        connections: args.connections as usize,
        held: args.held.into(),
        ..Report::default()
    };
    let run = Run::new(Access::worker(&stage.cluster)?.client_with(client_options(common)).await?, None);
    let (release, released) = watch::channel(false);
    stage.hold(common, args, &run, released).await?;
    // Only bare sessions can time their heartbeats, so the workers that users have run beside them.
    let bystanders = match common.production {
        true => Some(Bystanders::start_with(&stage.cluster, &stage.operator, true, &held_queue(args)).await?),
        false => None,
    };
    report.capacity_per_s = stage.carried(args.calibrate, CALM_CONNECTIONS).await?;
    let calm = stage.calm_latency().await?;
    report.heartbeats_before = run.heartbeats.spread();
    report.asked_per_s = args.factor * report.capacity_per_s;
    println!("the cluster can handle {:.0} submissions/s; sending {:.0}/s", report.capacity_per_s, report.asked_per_s);

    let tally = Arc::new(Tally::default());
    let (began, plan) = (Instant::now(), stage.plan(args, report.asked_per_s));
    let crowd = stage.start(plan, &tally);
    // On a slow machine, the TLS handshakes could take up all the time, before any submission is sent.
    let is_opening = || tally.carried.get() + tally.later.get() < u64::from(args.connections);
    while stage.connector.tls().is_some() && is_opening() && began.elapsed() < TIMEOUT {
        tokio::time::sleep(POLL).await;
    }
    let opened = Instant::now();
    while opened.elapsed() < Duration::from_secs(args.seconds) {
        tokio::time::sleep(POLL).await;
        report.open_peak = report.open_peak.max(Arc::strong_count(&tally.open) as u64 - 1);
        stage.cluster.check().context("a node exited under load")?;
        run.check()?;
    }
    report.seconds = began.elapsed().as_secs_f64();
    report.take(&tally);
    stage.stop(crowd).await?;
    let over = Instant::now();
    report.normal_after_s = stage.recover(args, calm, report.capacity_per_s, over).await?;
    release.send_replace(true);
    let held = u64::from(args.held);
    let ended = run.wait_ended(TIMEOUT, held).await;
    run.end().await?;
    ensure!(ended, "the results of the long-running jobs were not acknowledged within {TIMEOUT:?}");
    report.heartbeats = run.heartbeats.spread();
    report.results = run.latencies.of(Step::Finish).spread();
    report.leases_lost = run.leases_lost.get() + run.ledger.balance().fenced;
    if let Some(mut bystanders) = bystanders {
        bystanders.finish(common.timeout).await?;
        report.leases_lost += bystanders.interruptions().len() as u64;
    }
    report.streams_broken = run.reconnects.get();
    let operator = Connector::new(stage.operator.options())?;
    report.memory = nodes::memory(&stage.cluster, &operator).await?;
    report.refused = nodes::refused(&stage.cluster, &operator).await?;
    stage.cluster.check().context("a node exited after the load stopped")?;
    report.judge(args.recover.as_secs_f64());
    stage.cluster.stop().await.context("cannot stop the local cluster")?;
    Ok(report)
}

fn held_queue(args: &Overload) -> Queue {
    let lease_ms = args.lease.as_millis() as u32;
    Queue { lease_ttl_ms: lease_ms, heartbeat_ms: lease_ms / 4, ..Queue::default() }
}

impl Stage {
    async fn open(common: &Common, args: &Overload) -> Result<Stage> {
        let cluster = LocalCluster::start(common.hardened(common.dedicated_cluster("overload")?))
            .await
            .context("cannot start the local cluster")?;
        let options = cluster.client_options(client_options(common));
        let operator = Client::connect_with(cluster.addrs(), options).await.context("cannot reach the cluster")?;
        for (name, queue) in [(HELD_QUEUE, held_queue(args)), (FLOOD_QUEUE, Queue::default())] {
            operator.put_object(kind::QUEUE, name, &queue, None).await.context("cannot configure the queue")?;
        }
        let user = Access::new(&cluster, caller::USER, Role::Submitter)?.client_with(client_options(common)).await?;
        let connector = Arc::new(Connector::new(user.options())?);
        let nodes = cluster.addrs().iter().map(|address| address.parse()).collect::<Result<_, _>>()?;
        let threads = Builder::new_multi_thread().worker_threads(common.threads.max(1)).enable_all().build();
        let open_shards = operator.status().await.context("cannot reach the cluster")?.open_shards;
        let requests = Requests::new(FLOOD_QUEUE, args.batch, args.body, open_shards);
        Ok(Stage {
            cluster,
            operator,
            connector,
            nodes,
            requests,
            crowd: Some(threads.context("cannot start the async runtime")?),
        })
    }

    /// Starts workers that hold the jobs until `release`. Each reports one with every heartbeat.
    async fn hold(
        &self,
        common: &Common,
        args: &Overload,
        run: &Arc<Run>,
        release: watch::Receiver<bool>,
    ) -> Result<()> {
        let bodies = Bodies::new(common.seed, MARK_BYTES);
        let load = Load::new(vec![HELD_QUEUE.to_owned()], args.held, HELD_BATCH, bodies);
        let user = Access::submitter(&self.cluster)?.client_with(client_options(common)).await?;
        while let Some(due) = load.take(run).await {
            let jobs = load.submission(run.number, due.batch, due.at_us);
            run.submit_with(&user, jobs, due.at_us).await.context("cannot submit the long-running jobs")?;
        }
        let heartbeat_us = (args.lease / 10).as_micros() as u64;
        let each = args.held.div_ceil(args.workers);
        let wanted = Arc::new(AtomicI64::new(args.held.into()));
        for index in 0..args.workers as usize {
            let given = AtomicU64::new(0);
            let job = move |_: &_| match given.fetch_add(1, Relaxed) + 1 {
                // One job is held to the end, so that there are heartbeats however long the load lasts.
                last if last >= u64::from(each) => (FOREVER_US, Ending::Finished),
                position => (position * heartbeat_us, Ending::Finished),
            };
            let plan = HolderPlan {
                lease_jobs: each.min(1_000),
                heartbeat_jobs: HEARTBEAT_JOBS,
                heartbeat_us,
                wanted: Some(wanted.clone()),
                ..HolderPlan::new(vec![HELD_QUEUE.to_owned()], Arc::new(job), release.clone())
            };
            run.spawn(hold(run.clone(), index, plan));
        }
        let all = u64::from(args.held);
        let leased = run.wait_until(TIMEOUT, |run| run.running() + run.ledger.ended.get() >= all).await;
        run.check()?;
        ensure!(leased, "the workers did not get all {all} jobs within {TIMEOUT:?}");
        Ok(())
    }

    fn plan(&self, args: &Overload, rate: f64) -> Plan {
        let all = args.connections as usize;
        let part = |percent: usize| (all * percent).div_ceil(100);
        let odd = [
            (Behaviour::Unread, part(2)),
            (Behaviour::Half, part(2)),
            (Behaviour::Eager, part(6)),
            (Behaviour::Closed, part(30)),
        ];
        let rest = all.saturating_sub(odd.iter().map(|(_, count)| count).sum());
        let members = odd.into_iter().chain([(Behaviour::Open, rest)]).collect();
        self.plan_for(members, rate)
    }

    fn plan_for(&self, members: Vec<(Behaviour, usize)>, rate: f64) -> Plan {
        Plan {
            nodes: self.nodes.clone(),
            connector: self.connector.clone(),
            requests: self.requests.clone(),
            members,
            rate,
        }
    }

    fn start(&self, plan: Plan, tally: &Arc<Tally>) -> Crowd {
        let _entered = self.crowd.as_ref().map(Runtime::enter);
        Crowd::start(plan, tally.clone())
    }

    async fn stop(&self, crowd: Crowd) -> Result<()> {
        let runtime = self.crowd.as_ref().context("the load generator's threads have exited")?;
        runtime.spawn(crowd.stop()).await.context("the load generator failed")
    }

    /// Submissions carried per second when submitters wait for their replies.
    async fn carried(&self, time: Duration, connections: usize) -> Result<f64> {
        let tally = Arc::new(Tally::default());
        let plan = self.plan_for(vec![(Behaviour::Eager, connections)], f64::MAX);
        let crowd = self.start(plan, &tally);
        // Opening the connections is not measured, however long it takes: it would count more in a short measurement.
        let opening = Instant::now();
        while tally.carried.get() < connections as u64 && opening.elapsed() < TIMEOUT {
            tokio::time::sleep(POLL / 10).await;
        }
        tokio::time::sleep(time / 5).await;
        let (began, before) = (Instant::now(), tally.carried.get());
        tokio::time::sleep(time).await;
        let carried = (tally.carried.get() - before) as f64 / began.elapsed().as_secs_f64();
        self.stop(crowd).await?;
        Ok(carried)
    }

    /// The slowest of some submissions, one after the other, to all nodes; `None` if one was refused.
    async fn probe(&self) -> Result<Option<Duration>> {
        let mut slowest = Duration::ZERO;
        let mut requests = self.requests.clone();
        for node in &self.nodes {
            let mut caller = Caller::open(&self.connector, *node, IpAddr::V4(Ipv4Addr::LOCALHOST), 64 << 10).await?;
            for _ in 0..PROBES {
                let sent = Instant::now();
                if read_reply(caller.submit(&mut requests)?).await != Reply::Carried {
                    return Ok(None);
                }
                slowest = slowest.max(sent.elapsed());
            }
        }
        Ok(Some(slowest))
    }

    /// The result of the first probe without a refusal. Right after the calibration, its submissions may still be
    /// queued.
    async fn calm_latency(&self) -> Result<Duration> {
        let started = Instant::now();
        while started.elapsed() < TIMEOUT {
            if let Some(slowest) = self.probe().await? {
                return Ok(slowest);
            }
            tokio::time::sleep(POLL).await;
        }
        bail!("submissions were refused for {TIMEOUT:?} although the cluster had no other load")
    }

    /// How long the cluster took to be back to normal, s; `None`: longer than `--recover`.
    async fn recover(&self, args: &Overload, calm: Duration, capacity: f64, over: Instant) -> Result<Option<f64>> {
        let usual = (PROBE_FACTOR * calm).max(PROBE_LEAST);
        while over.elapsed() < args.recover {
            let at = over.elapsed();
            let quick = matches!(self.probe().await, Ok(Some(slowest)) if args.any_speed || slowest <= usual);
            if quick && (args.any_speed || self.carried(PROBE_TIME, CALM_CONNECTIONS).await? >= CARRIED_PART * capacity)
            {
                return Ok(Some(at.as_secs_f64()));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(None)
    }
}
