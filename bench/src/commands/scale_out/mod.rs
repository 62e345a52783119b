//! `scale-out`: measures on one machine whether more nodes carry more jobs.
//!
//! Nodes that compete for the same cores cannot show that. So each node gets the same small CPU budget, as if it had a
//! slow machine to itself. With `--rate`, each gets the same load instead, and the cost of a job should stay flat.

mod budget;
mod homes;
mod limit;

use crate::args::{Common, ScaleOut};
use crate::cluster::access::Access;
use crate::cluster::{Target, cpu_time, homes_table, on_target, pids, shard_table};
use crate::driver::Driver;
use crate::driver::counter::Counter;
use crate::driver::plan::Plan;
use crate::driver::report::Report;
use crate::driver::setup::write_json;
use crate::driver::table::Tables;
use crate::workloads::plain::{Flow, Plain, Tasks, task};
use anyhow::{Context, Result, ensure};
use budget::Budget;
use limit::Use;
use moso_client::v1::TaskSpec;
use moso_local::LocalOptions;
use moso_proto::homes::Range;
use moso_proto::object::Queue;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The default of the nodes.
const SHARDS: u16 = 64;
/// How long the shard table must stay the same. A new cluster starts to move replicas after less than this.
const STABLE: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(250);

/// All rounds of one build at one size.
#[derive(Serialize)]
struct Series {
    program: Option<PathBuf>,
    nodes: u32,
    rounds: Vec<Report>,
}

impl Series {
    fn names(&self) -> [String; 2] {
        [
            self.program.as_deref().unwrap_or(Path::new("moso-node")).display().to_string(),
            format!("{} nodes", self.nodes),
        ]
    }
}

/// Returns whether every job ended exactly once.
pub async fn run(common: &Common, args: &ScaleOut) -> Result<bool> {
    let options =
        LocalOptions { secure: true, shards: common.shards.unwrap_or(SHARDS), ..common.own_cluster("scale-out") };
    check_setup(args)?;
    let programs =
        if args.programs.is_empty() { vec![None] } else { args.programs.iter().cloned().map(Some).collect() };
    let (sizes, mut all, mut tables) = (args.sizes(), Vec::new(), Tables::default());
    for program in programs {
        all.extend(sizes.iter().map(|&nodes| Series { program: program.clone(), nodes, rounds: Vec::new() }));
    }
    let mut order: Vec<&mut Series> = all.iter_mut().collect();
    for round in 1..=args.rounds {
        for series in &mut order {
            let ([build, size], nodes) = (series.names(), series.nodes);
            let title = format!("round {round} of {}, {size} of {build}", args.rounds);
            println!("{title}");
            let target =
                Target::start(common, LocalOptions { nodes, binary: series.program.clone(), ..options.clone() })
                    .await?;
            let report = on_target(common, target, async |target| measure(common, args, target, nodes).await).await;
            let report = report.context(title)?;
            println!("{report}");
            tables.add_report(&build, &size, &report);
            tables.add(&build, &size, report.details["homes"].as_f64().map(|homes| ("homes", homes)));
            series.rounds.push(report.brief());
        }
        // The ratios compare with the smallest cluster of the same round, because the machine's speed drifts.
        for [build, size] in order.iter().filter(|series| series.nodes == sizes[0]).map(|series| series.names()) {
            tables.end_round(&build, [size]);
        }
        // A steady change of that speed then favours no size.
        order.reverse();
    }
    print!("{tables}");
    write_json(common, &all)?;
    Ok(all.iter().flat_map(|series| &series.rounds).all(|report| report.ok))
}

/// Refuses a run that would otherwise fail only after minutes.
fn check_setup(args: &ScaleOut) -> Result<()> {
    let Some(cores) = args.budget() else { return Ok(()) };
    let nodes = args.sizes().into_iter().max().unwrap_or_default();
    let available = std::thread::available_parallelism().map_or(1, usize::from);
    ensure!(
        cores * f64::from(nodes) < available as f64,
        "{nodes} nodes with {cores} cores each and the generator do not fit on {available} cores: lower --cpu or --sizes"
    );
    Budget::create(1, cores).map(drop)
}

/// Submitters and workers are in proportion to the nodes.
async fn measure(common: &Common, args: &ScaleOut, target: &Target, nodes: u32) -> Result<Report> {
    await_placement(target, common.timeout).await?;
    let [warmup, seconds] = [args.warmup, args.seconds].map(|time| Duration::from_secs(time.into()));
    let plan = Plan { length: warmup + seconds, warmup, takes_readings: false, ..Plan::new("scale-out") };
    let driver = Driver::on(common, target, plan).await?;
    let (run, queue) = (&driver.run, driver.create_queues("bench", 1, &Queue::default()).await?);
    let plain = Arc::new(Plain::new(run, args.batch, args.body));
    plain.start_workers(&target.clients_as(Access::worker, nodes * args.workers).await?, &queue, args.batch);
    let clients = target.clients_as(Access::submitter, nodes).await?;
    let tasks = Arc::new(Tasks { clients, task: with_keys(queue[0].clone(), args.unique), shards: 0 });
    let asked = args.rate.map(|rate| rate * f64::from(nodes));
    // With more jobs ahead, the nodes would spend their budget on a growing backlog.
    let ahead = u64::from(nodes * args.workers) * u64::from(args.batch);
    let flow = Flow {
        jobs: u64::MAX,
        rate: asked.map(|rate| rate / f64::from(args.batch)),
        ahead,
        concurrency: nodes * args.submitters,
    };
    let pids = pids(&*target.local().await?);
    let cpu_s_at = async |time| {
        run.sleep_until(time).await;
        pids.iter().map(|pid| Ok(cpu_time(*pid)?.as_secs_f64())).collect::<Result<Vec<_>>>()
    };
    let (operator, mut budget) = (&driver.server.client, None);
    // Without a budget, the peak rate would split homes that the given rate does not need.
    if let Some(cores) = args.budget() {
        budget.insert(Budget::create(nodes, cores)?).apply(pids.iter().copied())?;
        tokio::select! {
            rested = run.unless_failed(homes::await_rest(operator)) => rested?,
            () = plain.submit(&tasks, flow) => {}
        }
        run.drain_to(0, run.patience).await;
    }
    let first_epoch = homes_table(operator).await?.0.epoch;
    let load = async {
        let ((), before, after) =
            tokio::join!(plain.submit(&tasks, flow), cpu_s_at(warmup), cpu_s_at(warmup + seconds));
        Ok(after?.into_iter().zip(before?).map(|(after, before)| (after - before) / seconds.as_secs_f64()).collect())
    };
    let node_cores = driver.measure(load).await?;
    drop(budget);
    let (table, _) = homes_table(operator).await?;
    let (homes, moves) = (table.shards_in(Range::of_queue(&queue[0])).len(), table.epoch - first_epoch);
    let mut report = driver.conclude().await?;
    let used = Use::of(&report, node_cores, args.budget());
    let limit = used.limit(report.rate.is_some_and(|rate| !rate.missed), common.threads);
    report.show("limited by", format!("{}; {used}", limit.describe()));
    report.add("limit", limit);
    report.add("use", used);
    report.show("homes", format!("{homes}, after {moves} moves during the run"));
    report.add("homes", homes);
    report.add("home_moves", moves);
    Ok(report)
}

/// Makes tasks, of which this percentage has a key. No two keys are equal, as in the `service` workload.
fn with_keys(queue: String, percent: u32) -> Box<dyn Fn(u64) -> TaskSpec + Send + Sync> {
    let (keys, percent) = (Counter::default(), u64::from(percent));
    Box::new(move |nth| {
        let has_key = nth * percent % 100 < percent;
        let unique_key = if has_key { format!("request-{}", keys.next()) } else { String::new() };
        TaskSpec { unique_key, ..task(&queue) }
    })
}

/// Waits until a new cluster has evened out its replicas, which would otherwise be charged to the jobs.
async fn await_placement(target: &Target, patience: Duration) -> Result<()> {
    let (client, started) = (target.client().await?, Instant::now());
    let (mut known, mut changed) = (0, started);
    while changed.elapsed() < STABLE {
        let (table, version) = shard_table(&client).await?;
        if version != known || table.changing().next().is_some() {
            ensure!(started.elapsed() < patience, "replicas are still moving after {patience:?}: raise --patience");
            (known, changed) = (version, Instant::now());
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}
