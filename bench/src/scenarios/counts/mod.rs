//! `counts`: what a job costs the nodes, counted instead of timed.
//!
//! The nodes run under callgrind, which makes them some thirty times slower, so their timers would weigh as much more.
//! Therefore two periods of equal length are counted, in which jobs come at a steady rate, in one of them much more often.
//! The difference is what the jobs cost, and the rest is what time costs.

mod callgrind;

use crate::args::{Common, Counts};
use crate::harness::cluster::Target;
use crate::harness::load::{Load, finish_all, make_queues, queue_names};
use crate::harness::mark::Bodies;
use crate::harness::metrics::Metrics;
use crate::harness::report::write_json;
use crate::harness::run::Run;
use anyhow::{Context, Result, ensure};
use callgrind::Callgrind;
use futures::future::try_join_all;
use moso_local::LocalOptions;
use moso_proto::health::Status;
use moso_proto::id::{ShardId, name_shard};
use moso_proto::object::Queue;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const NAMES: [&str; 5] = ["instructions", "system_calls", "allocations", "messages", "bytes_written"];
/// Submissions a second in the quiet period: enough that no node goes to rest. With 3, each of six shards would write its
/// state just when its next jobs have come.
const QUIET_RATE: f64 = 2.5;
/// Each period ends with this time without submissions, in which the last jobs end and all replicas write them.
const PAUSE: Duration = Duration::from_millis(3_000);
/// Worker sessions for each node.
const WORKERS: u32 = 2;

const ENV: [(&str, &str); 6] = [
    // It is off by default.
    ("MOSO_NODE_HISTORY", ""),
    // What the nodes do must not depend on the machine's size or speed.
    ("MOSO_NODE_REACTORS", "1"),
    ("MOSO_NODE_API_THREADS", "1"),
    ("MOSO_SLOWDOWN", "1000"),
    // jemalloc would empty its caches by the clock, and so for every job.
    ("_RJEM_MALLOC_CONF", "tcache_gc_incr_bytes:1073741824"),
    // Valgrind would count an instruction for each byte of `rep movsb`.
    ("GLIBC_TUNABLES", "glibc.cpu.x86_rep_movsb_threshold=1073741824:glibc.cpu.x86_rep_stosb_threshold=1073741824"),
];

type Figures = BTreeMap<String, f64>;

#[derive(Debug, Serialize)]
struct Report {
    /// The name of these options in a budget.
    load: String,
    per_job: Figures,
    per_second: Figures,
    over_budget: Vec<String>,
}

/// `true`: every job ended exactly once, and no count is above its budget.
pub async fn run(common: &Common, args: &Counts) -> Result<bool> {
    let temporary = tempfile::tempdir().context("temporary folder")?;
    let folder = args.profiles.clone().unwrap_or_else(|| temporary.path().to_owned());
    std::fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
    let options = LocalOptions {
        secure: false,
        hooks: Arc::new(Callgrind { folder: folder.clone() }),
        env: ENV.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        ready_timeout: common.timeout,
        ..common.own_cluster("counts")?
    };
    ensure!(!common.tls, "counts cannot be used with --tls");
    let load = format!("nodes={} shards={} batch={} body={}", options.nodes, options.shards, args.batch, args.body);
    let budget = args.budget.as_deref().map(|path| budget(path, &load)).transpose()?.unwrap_or_default();
    let target = Target::start(common, options).await.context("counts needs the package valgrind")?;
    let measured = measure(common, args, &target, &folder).await;
    target.close(false).await?;
    let (per_job, per_second) = measured?;
    let is_over =
        |(name, most): (&String, &f64)| per_job.get(name).is_none_or(|count| count > most).then(|| name.clone());
    let report = Report { over_budget: budget.iter().filter_map(is_over).collect(), load, per_job, per_second };
    println!("counts of all nodes: {}\n{:16}{:>14}{:>14}{:>14}", report.load, "", "for a job", "budget", "a second");
    for name in NAMES {
        let most = budget.get(name).map(|most| format!("{most:.2}")).unwrap_or_default();
        println!("{name:16}{:14.2}{most:>14}{:14.0}", report.per_job[name], report.per_second[name]);
    }
    report.over_budget.iter().for_each(|name| println!("OVER BUDGET: {name}"));
    write_json(common, &report).map(|()| report.over_budget.is_empty())
}

fn budget(path: &Path, load: &str) -> Result<Figures> {
    let text = moso_proto::text::read(path).with_context(|| path.display().to_string())?;
    let mut all: BTreeMap<String, Figures> = serde_json::from_str(&text).with_context(|| path.display().to_string())?;
    all.remove(load).with_context(|| format!("{} has no budget for {load:?}: add one", path.display()))
}

/// The counts for a job, and for a second.
async fn measure(common: &Common, args: &Counts, target: &Target, folder: &Path) -> Result<(Figures, Figures)> {
    let (run, queues) = (Run::new(target.client().await?, None), queue_names("bench", 1));
    make_queues(&run, &queues, &Queue::default()).await?;
    let (nodes, status) = (target.processes().await?, run.client.status().await?);
    ensure!(!status.open_shards.is_empty(), "the nodes name no open shards: counts needs nodes of this version");
    for index in 0..WORKERS as usize * nodes.len() {
        run.spawn(finish_all(run.clone(), index, queues.clone(), args.batch));
    }
    // No multiples of the ticks, so that it does not matter when between two a period begins.
    let rate = args.rate.unwrap_or(if args.batch < 10 { 23.0 } else { 7.0 });
    ensure!(rate >= 2.0 * QUIET_RATE, "--rate is {rate}, but must be at least {}", 2.0 * QUIET_RATE);
    let (mut ended, mut totals, mut jobs, mut before) = (0, Vec::new(), Vec::new(), [0.0; 2]);
    // The first period warms up.
    for (rate, time) in [(rate, args.period / 4), (QUIET_RATE, args.period), (rate, args.period)] {
        let count = (rate * time.as_secs_f64()).ceil() as u32 * args.batch;
        let load = Load::at_rate(Some(rate), queues.clone(), count, args.batch, Bodies::new(common.seed, args.body));
        let end = Instant::now() + time + PAUSE;
        submit_in_turns(&run, &load, &status).await?;
        ended += u64::from(count);
        ensure!(run.wait_ended(common.timeout, ended).await, "not every job has ended");
        let is_late = !totals.is_empty() && Instant::now() > end;
        ensure!(!is_late, "the nodes cannot keep up with {rate} submissions a second: choose a lower --rate");
        sleep_until(end).await;
        let (messages, written) = (messages(&nodes).await?, bytes_written(&nodes)?);
        try_join_all(nodes.iter().map(|(pid, _)| callgrind::dump(*pid))).await?;
        totals.push([messages - before[0], written - before[1]]);
        // The nodes have written the dumps themselves.
        before = [messages, bytes_written(&nodes)?];
        jobs.push(f64::from(count));
    }
    run.end().await?;
    ensure!(run.ledger.balance().problems().count() == 0, "not every job ended once: {:?}", run.ledger.balance());
    let period = |at: usize| -> Result<[f64; 5]> {
        let mut sum = [0.0, 0.0, 0.0, totals[at][0], totals[at][1]];
        for node in 1..=nodes.len() as u32 {
            let counted = callgrind::read(folder, node, at + 1)?;
            let counts = [counted.instructions, counted.system_calls, counted.allocations];
            sum.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count as f64);
        }
        Ok(sum)
    };
    let (quiet, busy, seconds) = (period(1)?, period(2)?, (args.period + PAUSE).as_secs_f64());
    let per_job = |at: usize| (busy[at] - quiet[at]) / (jobs[2] - jobs[1]);
    let named =
        |count: &dyn Fn(usize) -> f64| NAMES.iter().zip(0..).map(|(name, at)| ((*name).into(), count(at))).collect();
    Ok((named(&per_job), named(&|at| (quiet[at] - jobs[1] * per_job(at)) / seconds)))
}

/// Sends each submission to the next open shard. Random ones would share the followers' work now more, now less.
async fn submit_in_turns(run: &Run, load: &Load, status: &Status) -> Result<()> {
    let mut shards = status.open_shards.iter().cycle();
    while let (Some(batch), Some(shard)) = (load.take().await, shards.next()) {
        let id = name_shard(run.client.submission_id(), ShardId(*shard));
        let (submission, jobs) = load.submission(run.number, batch, run.now_us());
        run.submit((submission.with_id(id), jobs), run.now_us()).await?;
    }
    Ok(())
}

/// Raft messages so far.
async fn messages(nodes: &[(u32, String)]) -> Result<f64> {
    let all = try_join_all(nodes.iter().map(|(_, address)| Metrics::read(address))).await?;
    Ok(all.iter().map(|metrics| metrics.get("moso_raft_messages_sent_total")).sum())
}

fn bytes_written(nodes: &[(u32, String)]) -> Result<f64> {
    let of = |(pid, _): &(u32, String)| {
        let path = format!("/proc/{pid}/io");
        let text = std::fs::read_to_string(&path).with_context(|| path.clone())?;
        let bytes = text.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse::<f64>().ok());
        bytes.with_context(|| format!("{path} has no write_bytes"))
    };
    nodes.iter().map(of).sum()
}
