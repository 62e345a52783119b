//! `scale-out`: measures on one machine whether more nodes carry more jobs.
//!
//! Nodes that compete for the same cores cannot show that. So each node gets the same small CPU budget, as if it had a
//! slow machine to itself. With `--rate`, each gets the same load instead, and the cost of a job should stay flat.

mod budget;
mod reading;
mod report;
mod traffic;

use crate::args::{Common, ScaleOut};
use crate::harness::cluster::{Target, shard_table};
use crate::harness::report::write_json;
use crate::harness::workers::fleet;
use anyhow::{Context, Result, ensure};
use budget::Budget;
use moso_local::LocalOptions;
use reading::{Messages, Usage};
use report::{Limit, Series, Trial};
use std::time::{Duration, Instant};
use traffic::Traffic;

/// The default of the nodes.
const SHARDS: u16 = 64;
/// How long the shard table must stay the same. A new cluster starts to move replicas after less than this.
const STABLE: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(250);

/// Returns whether every job ended exactly once.
pub async fn run(common: &Common, args: &ScaleOut) -> Result<bool> {
    ensure!(common.nodes.is_empty(), "`scale-out` compares several clusters: use --sizes instead of --nodes");
    let shards = if common.shards.is_empty() { vec![SHARDS] } else { common.shards.clone() };
    let common = &Common { shards, tls: true, data: None, ..common.clone() };
    let options = common.hardened(common.own_cluster("scale-out")?);
    let sizes = args.sizes();
    check_setup(args)?;
    fleet::raise_open_files_limit()?;

    let programs =
        if args.programs.is_empty() { vec![None] } else { args.programs.iter().cloned().map(Some).collect() };
    let mut all = Vec::new();
    for program in programs {
        all.extend(sizes.iter().map(|&nodes| Series { program: program.clone(), nodes, rounds: Vec::new() }));
    }
    let mut order: Vec<&mut Series> = all.iter_mut().collect();
    for round in 1..=args.rounds {
        for series in &mut order {
            let title = format!("round {round} of {}, {} nodes of {}", args.rounds, series.nodes, series.name());
            println!("{title}");
            let options = LocalOptions { nodes: series.nodes, binary: series.program.clone(), ..options.clone() };
            // Dropping the target kills the nodes, which is faster than stopping them. Their data is not needed again.
            let target = Target::start(common, options).await?;
            let trial = measure(common, args, &target, series.nodes).await.context(title)?;
            trial.print();
            series.rounds.push(trial);
        }
        // A steady change of the machine's speed then favours no size.
        order.reverse();
    }

    let builds: Vec<_> = all.chunks(sizes.len()).map(report::summarize).collect();
    for build in &builds {
        report::print(build);
    }
    write_json(common, &builds.iter().flatten().collect::<Vec<_>>())?;
    if let Some(path) = &common.svg {
        report::draw(path, &builds, args.budget())?;
    }
    Ok(all.iter().flat_map(|series| &series.rounds).all(|trial| trial.problems.is_empty()))
}

/// Refuses a run that would otherwise fail only after minutes.
fn check_setup(args: &ScaleOut) -> Result<()> {
    for program in &args.programs {
        ensure!(program.is_file(), "--program {} is not a file: give the path of a moso-node", program.display());
    }
    let Some(cores) = args.budget() else { return Ok(()) };
    let nodes = args.sizes().into_iter().max().unwrap_or_default();
    let available = std::thread::available_parallelism().map_or(1, usize::from);
    ensure!(
        cores * f64::from(nodes) < available as f64,
        "{nodes} nodes with {cores} cores each and the generator do not fit on {available} cores: lower --cpu or --sizes"
    );
    Budget::create(1, cores).map(drop)
}

async fn measure(common: &Common, args: &ScaleOut, target: &Target, nodes: u32) -> Result<Trial> {
    await_placement(target, common.timeout).await?;
    let traffic = Traffic::connect(common, args, target, nodes).await?;
    let mut budget = args.budget().map(|cores| Budget::create(nodes, cores)).transpose()?;
    if let Some(budget) = &mut budget {
        budget.apply(target.processes().await?.into_iter().map(|(pid, _)| pid))?;
    }
    traffic.start(nodes * (args.submitters + args.workers));
    traffic.sustain(args.warmup).await?;

    let first = Messages::read(target, &traffic.run).await?;
    let before = Usage::read(target, &traffic.run).await?;
    let ended = traffic.run.ledger.ended.get();
    traffic.sustain(args.seconds).await?;
    // A cost per job needs at least one job, however low the rate is.
    traffic.run.wait_ended(common.timeout, ended + 1).await;
    let after = Usage::read(target, &traffic.run).await?;
    let last = Messages::read(target, &traffic.run).await?;
    drop(budget);

    let problems = traffic.finish(common).await?;
    let figures = reading::figures([before, after], [first, last], args.budget())?;
    let limit = Limit::of(&figures, args.rate.map(|rate| rate * f64::from(nodes)), common.threads.max(1));
    Ok(Trial { figures, limit, problems })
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
