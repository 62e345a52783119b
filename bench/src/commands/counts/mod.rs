//! `counts`: what a job costs the nodes, counted instead of timed.
//!
//! The nodes run under callgrind, which makes them some thirty times slower, so their timers would weigh as much more.
//! Therefore two periods are counted, in which jobs come at a steady rate, in one of them much more often.
//! The difference is what the jobs cost, and the rest is what time costs.

mod callgrind;

use crate::args::{Common, Counts};
use crate::cluster::access::Access;
use crate::cluster::http::Connector;
use crate::cluster::metrics::Metrics;
use crate::cluster::{Target, on_target, pids};
use crate::driver::Driver;
use crate::driver::budget::Budget;
use crate::driver::meter::Costs;
use crate::driver::moso::Moso;
use crate::driver::plan::Plan;
use crate::workloads::plain::{Flow, Plain, Tasks};
use anyhow::{Context, Result, ensure};
use callgrind::Callgrind;
use futures::future::try_join_all;
use moso_local::LocalOptions;
use moso_proto::object::Queue;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const NAMES: [&str; 5] = ["instructions", "system_calls", "allocations", "messages", "bytes_written"];
/// Submissions a second in the quiet period: enough that no node goes to rest.
const QUIET_RATE: f64 = 2.5;
/// Each period ends with this time without submissions, in which the last jobs end and all replicas write them.
const PAUSE: Duration = Duration::from_millis(3_000);
/// Workers for each node.
const WORKERS: u32 = 2;
/// Jobs for each worker in the warm-up. It moves to the home's leader after about 200, which makes its jobs cheaper.
const WARMUP_JOBS: u32 = 250;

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

/// `true`: every job ended exactly once, and no count is above its budget.
pub async fn run(common: &Common, args: &Counts) -> Result<bool> {
    let temporary = tempfile::tempdir().context("cannot create a temporary directory")?;
    let folder = args.profiles.clone().unwrap_or_else(|| temporary.path().to_owned());
    std::fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
    let options = LocalOptions {
        hooks: Arc::new(Callgrind { folder: folder.clone() }),
        env: ENV.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        ready_timeout: common.timeout,
        ..common.dedicated_cluster("counts")?
    };
    let mut load = format!("nodes={} shards={} batch={} body={}", options.nodes, options.shards, args.batch, args.body);
    load.extend(args.waiting.map(|jobs| format!(" waiting={jobs}")));
    let budget = Budget::read(args.budget.as_deref(), &load, &NAMES)?;
    let target =
        Target::start(common, options).await.context("`counts` requires valgrind: install the valgrind package")?;
    on_target(common, target, async |target| {
        let driver = Driver::on(common, target, Plan { takes_readings: false, ..Plan::new("counts") }).await?;
        let periods = driver.measure(count(&driver, args, target, &folder)).await?;
        let mut report = driver.conclude().await?;
        if let [_, quiet, busy] = &periods[..] {
            let (per_job, per_second) = separate(quiet, busy);
            for name in NAMES {
                let most = budget.0.get(name).map(|most| format!(" (at most {most})")).unwrap_or_default();
                report
                    .show(name, format!("{:.2} for a job{most}, and {:.0} a second", per_job[name], per_second[name]));
            }
            report.check_budget(&budget, &per_job);
            report.add("per_job", per_job);
            report.add("per_second", per_second);
        }
        report.add("load", &load);
        report.publish(common, &format!("counts: {load}"))
    })
    .await
}

/// What the nodes did between two dumps.
struct Period {
    jobs: f64,
    seconds: f64,
    counts: [f64; 5],
}

/// Returns the warm-up, the quiet period and the busy one, or fewer if jobs do not end.
async fn count(driver: &Driver<Moso<'_>>, args: &Counts, target: &Target, folder: &Path) -> Result<Vec<Period>> {
    let (run, client, pids) = (&driver.run, &driver.server.client, pids(&*target.local().await?));
    let queues = driver.create_queues("bench", 2, &Queue::default()).await?;
    let (served, unserved) = queues.split_at(1);
    let plain = Arc::new(Plain::new(run, args.batch, args.body));
    let start_workers = async |queue| {
        let clients = target.clients_as(Access::worker, WORKERS * pids.len() as u32).await;
        clients.map(|clients| plain.start_workers(&clients, queue, args.batch))
    };
    start_workers(served).await?;
    // No multiples of the ticks, so that it does not matter when between two a period begins.
    let rate = args.rate.unwrap_or(if args.batch < 10 { 23.0 } else { 13.0 });
    ensure!(rate >= 2.0 * QUIET_RATE, "--rate is {rate}, but must be at least {}", 2.0 * QUIET_RATE);
    let (mut periods, mut before) = (Vec::new(), [0.0; 2]);
    // Jobs that do not wait cost less, so beside waiting ones the quiet period has none.
    let none = args.waiting.map(|_| 0);
    let warmup_s = f64::from(WARMUP_JOBS * WORKERS * pids.len() as u32) / (rate * f64::from(args.batch));
    let warmup = Duration::from_secs_f64(warmup_s).max(args.period / 4);
    let plan = [(rate, warmup, None), (QUIET_RATE, args.period, none), (rate, args.period, args.waiting)];
    for (rate, time, waiting) in plan {
        let jobs = waiting.unwrap_or((rate * time.as_secs_f64()).ceil() as u32 * args.batch);
        let (pace, queue) = if waiting.is_some() { (None, unserved) } else { (Some(rate), served) };
        let (tasks, start) = (Tasks::new(client.clone(), queue), run.now());
        plain.submit(&Arc::new(tasks), Flow { rate: pace, ..Flow::fill(jobs.into(), 1) }).await;
        if waiting.is_some_and(|jobs| jobs > 0) {
            start_workers(unserved).await?;
        }
        if !run.drain_to(0, run.patience).await {
            break;
        }
        let end = (start + time).max(if waiting.is_some() { run.now() } else { start }) + PAUSE;
        let is_late = !periods.is_empty() && run.now() > end;
        ensure!(!is_late, "the nodes cannot keep up with {rate} submissions a second: choose a lower --rate");
        run.sleep_until(end).await;
        let (messages, written) = (messages(target, client).await?, bytes_written(&pids)?);
        try_join_all(pids.iter().map(|pid| callgrind::dump(*pid))).await?;
        let counts = [0.0, 0.0, 0.0, messages - before[0], written - before[1]];
        periods.push(Period { jobs: jobs.into(), seconds: (end - start).as_secs_f64(), counts });
        // The nodes have written the dumps themselves.
        before = [messages, bytes_written(&pids)?];
    }
    for (period, dump) in periods.iter_mut().zip(1..).skip(1) {
        for node in 1..=pids.len() as u32 {
            let counted = callgrind::read(folder, node, dump)?;
            let counts = [counted.instructions, counted.system_calls, counted.allocations];
            period.counts.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count as f64);
        }
    }
    Ok(periods)
}

/// Separates what a job costs from what a second costs.
fn separate(quiet: &Period, busy: &Period) -> (Costs, Costs) {
    let longer = busy.seconds / quiet.seconds;
    let per_job = |at: usize| (busy.counts[at] - longer * quiet.counts[at]) / (busy.jobs - longer * quiet.jobs);
    let named = |count: &dyn Fn(usize) -> f64| NAMES.iter().zip(0..).map(|(name, at)| (*name, count(at))).collect();
    (named(&per_job), named(&|at| (quiet.counts[at] - quiet.jobs * per_job(at)) / quiet.seconds))
}

/// Raft messages so far.
async fn messages(target: &Target, client: &moso_client::Client) -> Result<f64> {
    let (addresses, connector) = (target.local().await?.http_addrs(), Connector::new(client.options())?);
    let all = try_join_all(addresses.iter().map(|address| Metrics::read(&connector, address))).await?;
    Ok(all.iter().map(|metrics| metrics.get("moso_raft_messages_sent_total")).sum())
}

fn bytes_written(pids: &[u32]) -> Result<f64> {
    let of = |pid: &u32| {
        let path = format!("/proc/{pid}/io");
        let text = std::fs::read_to_string(&path).with_context(|| path.clone())?;
        let bytes = text.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse::<f64>().ok());
        bytes.with_context(|| format!("{path} has no write_bytes field"))
    };
    pids.iter().map(of).sum()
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
