//! `chaos`: a cluster of real processes under load and faults, and a checker of everything its clients were told.
//!
//! | module | contents |
//! |---|---|
//! | `tools`, `faults` | what each kind of fault needs, and how it is made |
//! | `site`, `disk` | the cluster, and the disk of its nodes |
//! | `power`, `sweep` | power losses, and crashes at every step of a node's life |
//! | `filling` | small disks that the cluster's own backlog fills |
//! | `health` | whether `moso doctor` is right, and the cluster is whole |
//! | `load`, `submitter`, `worker` | its clients |
//! | `typed` | clients that use the typed API |
//! | `session`, `body`, `recent` | the loop of those workers, the bodies of their jobs, and what clients repeat |
//! | `homes`, `keys` | an operator who keeps moving the queues, and jobs that compete for unique keys |
//! | `backlog`, `bystanders` | jobs that wait for a long time, and healthy workers |
//! | `chains` | tasks with steps, their workers, and their checks |
//! | `history`, `checker` | what the clients did and were told, and whether it is consistent |
//! | `usage` | whether the cluster's history has the CPU time that workers reported |
//! | `gaps`, `report`, `finish` | the end of a run, and its report |

mod backlog;
mod body;
mod bystanders;
mod chains;
mod checker;
mod disk;
mod faults;
mod filling;
mod finish;
mod gaps;
mod health;
mod history;
mod homes;
mod hook;
mod keys;
mod load;
mod power;
mod recent;
mod report;
mod session;
mod site;
mod submitter;
mod sweep;
mod tools;
mod typed;
mod usage;
mod worker;

use crate::args::{Chaos, Common, FaultKind};
use crate::cluster::access::Access;
use crate::cluster::links::Proxy;
use crate::driver::Driver;
use crate::driver::plan::Plan;
use crate::driver::report::Report;
use anyhow::{Context, Result};
use bystanders::Bystanders;
use chains::Chains;
use futures::future::try_join_all;
use history::History;
use hook::Hook;
use keys::Keys;
use load::{Load, Phase, WAITING_QUEUE};
use moso_client::{Client, ClientOptions};
use moso_local::LocalOptions;
use moso_proto::grant::Role;
use moso_proto::object::{Queue, kind as object_kind};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use report::{Calm, Findings};
use site::Site;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tools::Tools;

const QUEUE: &str = "chaos";
/// The shortest lease that a queue may have, and the heartbeats that workers send.
const LEASE_MS: u32 = 15_000;
const HEARTBEAT_MS: u32 = 3_000;
/// Clients under load give up soon, so that unknown outcomes occur.
const CALL_DEADLINE: Duration = Duration::from_secs(3);
const RETRY_BUDGET: Duration = Duration::from_secs(5);
/// Chains of tasks that run at a time.
const CHAINS: usize = 3;
/// Nodes that join before each fault, if the cluster grows.
const JOINING: u32 = 3;
/// How long the load runs before the first fault.
const WARM_UP: Duration = Duration::from_secs(2);

/// `true`: no rule was broken. Dropping the future ends all processes that it started.
pub async fn run(common: &Common, args: &Chaos) -> Result<bool> {
    let cluster = common.dedicated_cluster("chaos")?;
    if let Some(stride) = args.sweep {
        return sweep::run(common, args.sweep_from.unwrap_or(stride), stride, args.ignore_syncs.clone(), args.bound)
            .await;
    }
    if !args.small_disks.is_empty() {
        return Box::pin(filling::run(common, args, cluster)).await;
    }
    let Some(path) = &args.check else { return Box::pin(make_faults(common, args, cluster)).await };
    // A history lacks what only its run could observe.
    let events = history::read(path)?;
    let mut findings = Findings { verdict: checker::check(&events), ..Findings::default() };
    findings.take_history(&events);
    findings.publish(common, Report::unmeasured("chaos"))
}

async fn make_faults(common: &Common, args: &Chaos, mut cluster: LocalOptions) -> Result<bool> {
    let LocalOptions { nodes, shards, .. } = cluster;
    let scratch = tempfile::tempdir().context("cannot create a temporary directory")?;
    let tools = Tools::find(args, scratch.path(), nodes).await;
    let (kinds, skipped) = tools.choose(&args.kinds)?;
    for (kind, reason) in &skipped {
        println!("{kind} is skipped: {reason}");
    }
    let history = Arc::new(History::new(args.history.as_deref())?);
    let mut rng = StdRng::seed_from_u64(common.seed);
    let hook = Hook::start().await?;
    cluster.env.push(("MOSO_NODE_NOTIFY".to_owned(), hook.server.clone()));
    let mut site = Site::open(cluster, args, &kinds, &tools, history.clone(), &mut rng).await?;
    println!(
        "chaos: {nodes} nodes, {shards} shards, seed {}, data in {}",
        common.seed,
        site.cluster.folder().display()
    );
    let (load, _proxies) = open_load(args, &site, history.clone()).await?;
    let load = Arc::new(load);
    let mut findings = Findings {
        nodes,
        shards,
        calm: Calm { least_per_s: args.min_rate, ..Calm::default() },
        skipped: skipped.into_iter().map(|(kind, reason)| (kind.name(), reason)).collect(),
        ..Findings::default()
    };
    let chains = Chains::open(&operator(args, &site).await?, load.clone(), hook).await?;
    // With fewer nodes or with zones, faults of any kind may take a majority.
    let mixed = nodes >= 3 && args.zones.is_none();
    let bystanders = Bystanders::start(&site.cluster, &operator(args, &site).await?, history, mixed).await?;
    let access = Access::worker(&site.cluster)?;
    let typed_workers = try_join_all((0..typed::WORKERS).map(|_| access.client())).await?;
    let mut crowd = Crowd::start(args, &load, Arc::new(chains), typed_workers, common.seed);
    crowd.add_keys(&load, access.client().await?, common.seed);
    let mover = Access::new(&site.cluster, "operator", Role::Operator)?.client_with(impatient()).await?;
    crowd.submitters.spawn(homes::run(load.clone(), mover, common.seed.wrapping_add(3)));
    let driver = Driver::with_client(common, operator(args, &site).await?, Plan::new("chaos"));
    driver.census().add_queues(&[WAITING_QUEUE.to_owned()], &Queue::default()).await?;
    crowd.submitters.spawn(backlog::produce(
        load.clone(),
        driver.run.clone(),
        WAITING_QUEUE.to_owned(),
        access.client().await?,
    ));
    let course = async {
        disturb(args, &kinds, &mut site, &load, &mut rng, &mut findings.calm).await?;
        match bystanders.finish(args.bound).await {
            Ok(jobs) => findings.healthy_jobs = jobs,
            Err(error) => site.problem(format!("{error:#}")),
        }
        drain(args, &mut site, &load, &mut crowd).await
    };
    let mut drained = None;
    let measured = driver.measure(async { course.await.map(|time| drained = Some(time)) }).await;
    let Some(drained) = drained else { return measured.map(|()| false) };
    // A cluster that no longer answers gets no report from the driver, but its replies can still be checked.
    let report = async { measured.map(|()| driver.conclude())?.await }.await;
    let report =
        report.inspect_err(|error| site.problem(format!("{error:#}"))).unwrap_or_else(|_| Report::unmeasured("chaos"));
    (findings.operations, findings.chains) = (*load.operations.lock(), crowd.chains.finish());
    findings.zone_failovers_ms = site.failovers_ms.clone();
    check(args, &mut site, &load, drained, &mut findings).await?;
    site.cluster.stop().await.context("cannot stop the local cluster")?;
    findings.publish(common, report)
}

fn client_options(retry_budget: Duration) -> ClientOptions {
    ClientOptions { retry_budget, author: "moso-bench".to_owned(), ..ClientOptions::default() }
}

fn impatient() -> ClientOptions {
    ClientOptions { call_deadline: CALL_DEADLINE, ..client_options(RETRY_BUDGET) }
}

/// A client for calls that must succeed: it retries for as long as the cluster may take to recover.
async fn operator(args: &Chaos, site: &Site) -> Result<Client> {
    Client::connect_with(site.cluster.addrs(), site.cluster.client_options(client_options(args.bound)))
        .await
        .context("cannot reach the cluster")
}

/// Also returns the proxies that delay the workers.
async fn open_load(args: &Chaos, site: &Site, history: Arc<History>) -> Result<(Load, Vec<Proxy>)> {
    let queue = Queue { lease_ttl_ms: LEASE_MS, heartbeat_ms: HEARTBEAT_MS, ..Queue::default() };
    let operator = operator(args, site).await?;
    for name in [QUEUE, typed::QUEUE, keys::QUEUE] {
        operator.put_object(object_kind::QUEUE, name, &queue, None).await.context("cannot configure the queue")?;
    }
    let options = impatient();
    let client = Access::new(&site.cluster, "chaos", Role::Submitter)?.client_with(options.clone()).await?;
    let (mut access, mut proxies) = (Access::worker(&site.cluster)?, Vec::new());
    if !args.worker_delay.is_zero() {
        proxies = try_join_all((0..site.cluster.nodes()).map(|_| Proxy::open(args.worker_delay / 2))).await?;
        let far = proxies.iter().zip(site.cluster.addrs()).map(|(proxy, real)| proxy.route(&real));
        access.addresses = far.collect();
    }
    let workers = access.client_with(ClientOptions { discover: proxies.is_empty(), ..options }).await?;
    Ok((Load::new([client, workers], history, QUEUE, args.backlog, args.job_max), proxies))
}

/// The submitters and workers. Dropping the value ends them.
struct Crowd {
    submitters: JoinSet<()>,
    workers: JoinSet<()>,
    chains: Arc<Chains>,
}

impl Crowd {
    fn start(args: &Chaos, load: &Arc<Load>, chains: Arc<Chains>, typed_workers: Vec<Client>, seed: u64) -> Crowd {
        let mut seeds = StdRng::seed_from_u64(seed.wrapping_add(1));
        let (mut submitters, mut workers) = (JoinSet::new(), JoinSet::new());
        for _ in 0..args.submitters {
            submitters.spawn(submitter::run(load.clone(), seeds.random()));
        }
        for index in 0..args.workers as usize {
            workers.spawn(worker::run(load.clone(), index, seeds.random()));
        }
        workers.spawn(load.clone().watch_ready());
        for _ in 0..chains::WORKERS {
            workers.spawn(chains.clone().work());
        }
        for _ in 0..CHAINS {
            submitters.spawn(chains.clone().submit(seeds.random()));
        }
        for _ in 0..typed::PRODUCERS {
            submitters.spawn(typed::produce(load.clone(), seeds.random()));
        }
        for client in typed_workers {
            workers.spawn(typed::work(load.clone(), client, seeds.random()));
        }
        Crowd { submitters, workers, chains }
    }

    fn add_keys(&mut self, load: &Arc<Load>, worker: Client, seed: u64) {
        let (keys, mut seeds) = (Arc::new(Keys::new(load.clone())), StdRng::seed_from_u64(seed.wrapping_add(2)));
        for _ in 0..keys::SUBMITTERS {
            self.submitters.spawn(keys.clone().submit(seeds.random()));
        }
        self.submitters.spawn(keys.clone().retry(seeds.random()));
        self.workers.spawn(keys.clone().release(seeds.random()));
        self.workers.spawn(keys.work(worker));
    }
}

/// Makes one fault after another, with calm times between them.
async fn disturb(
    args: &Chaos,
    kinds: &[FaultKind],
    site: &mut Site,
    load: &Load,
    rng: &mut StdRng,
    calm: &mut Calm,
) -> Result<()> {
    site.pass(WARM_UP).await?;
    let end = Instant::now() + Duration::from_secs_f64(args.minutes * 60.0);
    let mut bag: Vec<FaultKind> = Vec::new();
    let mut made = 0;
    loop {
        let (before, since) = (load.operations.lock().sum(), Instant::now());
        site.pass(args.calm.mul_f64(rng.random_range(0.7..1.3))).await?;
        calm.add(since.elapsed().as_secs_f64(), load.operations.lock().sum() - before);
        let is_over = args.faults.map_or(Instant::now() >= end, |faults| made >= faults);
        if let Some(nodes) = args.grow_to {
            faults::add_nodes(site, if is_over { nodes } else { nodes.min(site.cluster.nodes() + JOINING) }).await?;
        }
        if is_over {
            return if args.grow_to.is_some() { faults::await_parts(site).await } else { Ok(()) };
        }
        if bag.is_empty() {
            // Each kind occurs once before any is repeated.
            bag = kinds.to_vec();
            bag.shuffle(rng);
        }
        let Some(kind) = bag.pop() else { anyhow::bail!("no fault kinds are available to inject") };
        faults::make(kind, site, rng).await.with_context(|| format!("cannot inject the {kind} fault"))?;
        site.heal()?;
        site.recover().await?;
        made += 1;
    }
}

/// Ends the load. Returns how long the jobs then took to end, if they did.
async fn drain(args: &Chaos, site: &mut Site, load: &Load, crowd: &mut Crowd) -> Result<Option<Duration>> {
    load.enter(Phase::Drain);
    let ended = async { while crowd.submitters.join_next().await.is_some() {} };
    if tokio::time::timeout(args.bound, ended).await.is_err() {
        site.problem(format!(
            "a submission, typed job or task chain was still incomplete {:?} after the last fault",
            args.bound
        ));
        crowd.submitters.shutdown().await;
    }
    let drained = finish::drain(site, args.bound).await?;
    if let Err(left) = &drained {
        site.problem(format!("work is still pending {:?} after the last fault: {left}", args.bound));
    }
    load.enter(Phase::Over);
    if tokio::time::timeout(args.bound, async { while crowd.workers.join_next().await.is_some() {} }).await.is_err() {
        crowd.workers.shutdown().await;
    }
    Ok(drained.ok())
}

async fn check(
    args: &Chaos,
    site: &mut Site,
    load: &Load,
    drained: Option<Duration>,
    findings: &mut Findings,
) -> Result<()> {
    let read = async { finish::read(&operator(args, site).await?, load).await }.await;
    if let Err(error) = &read {
        site.problem(format!("cannot list the jobs at the end of the run: {error:#}"));
    }
    let events = load.history.finish()?;
    findings.take_history(&events);
    let mut verdict = checker::check(&events);
    if read.is_err() {
        // Jobs that could not be read are not lost.
        verdict.violations.retain(|violation| violation.rule != checker::Rule::Lost);
    }
    for (is_missing, what) in [
        (verdict.home_moves == 0 && findings.shards > 1, "no home has moved"),
        (verdict.duplicates == 0, "no submission was a duplicate"),
        (verdict.repeats == 0, "no repeat was recognised"),
    ] {
        if is_missing {
            site.problem(format!("{what}, so the run proves too little"));
        }
    }
    if let Some(time) = drained {
        findings.drain_seconds = time.as_secs_f64();
        let history = moso_history::History::of_cluster(&operator(args, site).await?).await?;
        let usage = findings.usage.insert(usage::check(&history, QUEUE, &events, args.bound).await?);
        usage.problem().into_iter().for_each(|problem| site.problem(problem));
    }
    if args.repairs {
        site.await_whole(&operator(args, site).await?).await?;
        site.check_data().await.unwrap_or_else(|error| site.problem(format!("{error:#}")));
    }
    (findings.problems, findings.verdict) = ([site.problems(), &load.problems()].concat(), verdict);
    Ok(())
}
