//! `counts`: what a job costs the nodes, counted instead of timed.
//!
//! The nodes run under callgrind, which makes them some thirty times slower, so their timers would weigh as much more.
//! Therefore two periods are counted, in which jobs come at a steady rate, in one of them much more often.
//! The difference is what the jobs cost, and the rest is what time costs.

mod callgrind;

use crate::args::{Common, Counts};
use crate::harness::cluster::Target;
use crate::harness::cluster::metrics::Metrics;
use crate::harness::load::{Load, finish_all, make_queues, queue_names};
use crate::harness::mark::Bodies;
use crate::harness::measure::budget::Budget;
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
    let temporary = tempfile::tempdir().context("cannot create a temporary directory")?;
    let folder = args.profiles.clone().unwrap_or_else(|| temporary.path().to_owned());
    std::fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
    let options = LocalOptions {
        secure: false,
        hooks: Arc::new(Callgrind { folder: folder.clone() }),
        env: ENV.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        ready_timeout: common.timeout,
        ..common.dedicated_cluster("counts")?
    };
    ensure!(!common.tls, "`counts` cannot be used with --tls");
    let mut load = format!("nodes={} shards={} batch={} body={}", options.nodes, options.shards, args.batch, args.body);
    load.extend(args.waiting.map(|jobs| format!(" waiting={jobs}")));
    let budget = Budget::read(args.budget.as_deref(), &load, &NAMES)?;
    let target =
        Target::start(common, options).await.context("`counts` requires valgrind: install the valgrind package")?;
    let measured = measure(common, args, &target, &folder).await;
    target.close(false).await?;
    let (per_job, per_second) = measured?;
    let report = Report { over_budget: budget.exceeded(|name| per_job.get(name).copied()), load, per_job, per_second };
    println!("counts of all nodes: {}\n{:16}{:>14}{:>14}{:>14}", report.load, "", "for a job", "budget", "a second");
    for name in NAMES {
        let most = budget.0.get(name).map(|most| format!("{most:.2}")).unwrap_or_default();
        println!("{name:16}{:14.2}{most:>14}{:14.0}", report.per_job[name], report.per_second[name]);
    }
    report.over_budget.iter().for_each(|name| println!("OVER BUDGET: {name}"));
    write_json(common, &report).map(|()| report.over_budget.is_empty())
}

/// What the nodes did between two dumps.
struct Period {
    jobs: f64,
    seconds: f64,
    counts: [f64; 5],
}

/// The counts for a job, and for a second.
async fn measure(common: &Common, args: &Counts, target: &Target, folder: &Path) -> Result<(Figures, Figures)> {
    let (run, queues) = (Run::new(target.client().await?, None), queue_names("bench", 2));
    make_queues(&run, &queues, &Queue::default()).await?;
    let (nodes, status) = (target.processes().await?, run.client.status().await?);
    ensure!(
        !status.open_shards.is_empty(),
        "the nodes report no open shards: `counts` requires nodes of the same version as moso-bench"
    );
    let start_workers = |queue: &[String]| {
        (0..WORKERS as usize * nodes.len())
            .for_each(|index| run.spawn(finish_all(run.clone(), index, queue.to_vec(), args.batch)));
    };
    let (served, unserved) = queues.split_at(1);
    start_workers(served);
    // No multiples of the ticks, so that it does not matter when between two a period begins.
    let rate = args.rate.unwrap_or(if args.batch < 10 { 23.0 } else { 13.0 });
    ensure!(rate >= 2.0 * QUIET_RATE, "--rate is {rate}, but must be at least {}", 2.0 * QUIET_RATE);
    let (mut ended, mut periods, mut before) = (0, Vec::new(), [0.0; 2]);
    // The first period warms up. Jobs that do not wait cost less, so beside waiting ones the quiet period has none.
    let none = args.waiting.map(|_| 0);
    let plan = [(rate, args.period / 4, None), (QUIET_RATE, args.period, none), (rate, args.period, args.waiting)];
    for (rate, time, waiting) in plan {
        let count = waiting.unwrap_or((rate * time.as_secs_f64()).ceil() as u32 * args.batch);
        let (pace, queue) = if waiting.is_some() { (None, unserved) } else { (Some(rate), served) };
        let load = Load::at_rate(pace, queue.to_vec(), count, args.batch, Bodies::new(common.seed, args.body));
        let start = Instant::now();
        submit_in_turns(&run, &load, &status).await?;
        if waiting.is_some_and(|jobs| jobs > 0) {
            start_workers(unserved);
        }
        ended += u64::from(count);
        ensure!(run.wait_ended(common.timeout, ended).await, "not every job has ended");
        let end = (start + time).max(if waiting.is_some() { Instant::now() } else { start }) + PAUSE;
        let is_late = !periods.is_empty() && Instant::now() > end;
        ensure!(!is_late, "the nodes cannot keep up with {rate} submissions a second: choose a lower --rate");
        sleep_until(end).await;
        let (messages, written) = (messages(&nodes).await?, bytes_written(&nodes)?);
        try_join_all(nodes.iter().map(|(pid, _)| callgrind::dump(*pid))).await?;
        let counts = [0.0, 0.0, 0.0, messages - before[0], written - before[1]];
        periods.push(Period { jobs: count.into(), seconds: (end - start).as_secs_f64(), counts });
        // The nodes have written the dumps themselves.
        before = [messages, bytes_written(&nodes)?];
    }
    run.end().await?;
    ensure!(
        run.ledger.balance().problems().count() == 0,
        "not every job ended exactly once: {:?}",
        run.ledger.balance()
    );
    for (period, dump) in periods.iter_mut().zip(1..).skip(1) {
        for node in 1..=nodes.len() as u32 {
            let counted = callgrind::read(folder, node, dump)?;
            let counts = [counted.instructions, counted.system_calls, counted.allocations];
            period.counts.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count as f64);
        }
    }
    Ok(separate(&periods[1], &periods[2]))
}

/// Separates what a job costs from what a second costs.
fn separate(quiet: &Period, busy: &Period) -> (Figures, Figures) {
    let longer = busy.seconds / quiet.seconds;
    let per_job = |at: usize| (busy.counts[at] - longer * quiet.counts[at]) / (busy.jobs - longer * quiet.jobs);
    let named =
        |count: &dyn Fn(usize) -> f64| NAMES.iter().zip(0..).map(|(name, at)| ((*name).into(), count(at))).collect();
    (named(&per_job), named(&|at| (quiet.counts[at] - quiet.jobs * per_job(at)) / quiet.seconds))
}

/// Sends each submission to the next open shard. Random ones would share the followers' work now more, now less.
async fn submit_in_turns(run: &Run, load: &Load, status: &Status) -> Result<()> {
    let mut shards = status.open_shards.iter().cycle();
    while let (Some(due), Some(shard)) = (load.take(run).await, shards.next()) {
        let id = name_shard(run.client.submission_id(), ShardId(*shard));
        let (submission, jobs) = load.submission(run.number, due.batch, due.at_us);
        run.submit((submission.with_id(id), jobs), due.at_us).await?;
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
        bytes.with_context(|| format!("{path} has no write_bytes field"))
    };
    nodes.iter().map(of).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_and_seconds_are_told_apart_in_periods_of_any_length() {
        let period = |jobs: f64, seconds: f64| Period { jobs, seconds, counts: [7.0 * jobs + 100.0 * seconds; 5] };
        for busy in [period(400.0, 20.0), period(9_000.0, 80.0)] {
            let (per_job, per_second) = separate(&period(50.0, 20.0), &busy);
            assert_eq!((per_job["instructions"], per_second["messages"]), (7.0, 100.0));
        }
    }
}
