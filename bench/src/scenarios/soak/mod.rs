//! `soak`: the same load for an hour or more, to see whether memory, disk use or latency grow.
//!
//! Ended jobs are kept for whole days. To let days pass within a run, the nodes' clocks can be moved ahead by
//! libfaketime, one step per second, and submissions carry the same time. Monotonic time is unaffected.

mod days;
mod report;

use crate::args::{Common, Soak};
use crate::harness::cluster::clock::{Clocks, working_faketime};
use crate::harness::cluster::{await_steps, bytes_in, client_options};
use crate::harness::load::{Load, finish_all, make_queues, queue_names};
use crate::harness::mark::Bodies;
use crate::harness::measure::histogram::Step;
use crate::harness::measure::meter::{Meter, Used};
use crate::harness::report::write_json;
use crate::harness::run::Run;
use crate::scenarios::latency::{job_count, submit_at_rate};
use anyhow::{Context, Result, anyhow, ensure};
use moso_client::Client;
use moso_local::{LocalCluster, LocalOptions};
use moso_proto::object::{Queue, Setting, kind};
use moso_proto::setting::{ARCHIVE_DAYS, DELETE_BY_DATE};
use parking_lot::Mutex;
use report::{Report, Row};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval of the clock steps, which is also how often libfaketime reads the offset.
const CLOCK_STEP: Duration = Duration::from_secs(1);
const DAY_S: f64 = 86_400.0;
/// With shorter days, one clock step would use up most of the hour by which submissions may be ahead.
const DAY_MIN: Duration = Duration::from_secs(120);
/// The token of a local cluster expires after 30 days on the nodes' clocks, and the last jobs need time to end.
const TLS_DAYS_MAX: f64 = 29.0;
const POLL: Duration = Duration::from_millis(100);

/// `true`: every job ended once, and nothing grew.
pub async fn run(common: &Common, args: &Soak) -> Result<bool> {
    ensure!(args.day.is_none_or(|day| day >= DAY_MIN), "--day must be at least {DAY_MIN:?}");
    ensure!(
        args.minutes * 60.0 >= 3.0 * args.every.as_secs_f64(),
        "`soak` needs at least three intervals to detect growth: raise --minutes or lower --every"
    );
    let days = args.minutes * 60.0 / args.day.map_or(DAY_S, |day| day.as_secs_f64());
    ensure!(
        !common.tls || days <= TLS_DAYS_MAX,
        "{days:.1} days would pass on the nodes, but the token for --tls lasts only for a run of {TLS_DAYS_MAX} days: \
         raise --day or lower --minutes"
    );
    let mut options = common.hardened(common.dedicated_cluster("soak")?);
    let LocalOptions { nodes, shards, .. } = options;
    let temporary =
        tempfile::Builder::new().prefix("moso-soak-").tempdir().context("cannot create a temporary directory")?;
    let folder = common.data.as_deref().unwrap_or(temporary.path());
    std::fs::create_dir_all(folder).with_context(|| folder.display().to_string())?;
    let folder = folder.canonicalize().with_context(|| folder.display().to_string())?;
    let mut clocks = None;
    if args.day.is_some() {
        let library = working_faketime(options.ready_timeout).await.map_err(|why| anyhow!("--day: {why}"))?;
        let made = Arc::new(Clocks::new(library, &folder, nodes)?);
        options.hooks = made.clone();
        clocks = Some(made);
    }
    options.data = Some(folder);
    let mut cluster = LocalCluster::start(options).await.context("cannot start the local cluster")?;
    println!("soak: {} on {nodes} local nodes, {shards} shards", args.describe());
    let done = SoakRun::new(common, args, &cluster).await?.run(&mut cluster, clocks.as_deref()).await;
    let stopped = cluster.stop().await.context("cannot stop the local cluster");
    let report = done?;
    stopped?;
    print!("{}", report.text());
    write_json(common, &report)?;
    if let Some(path) = &common.svg {
        report.draw(path)?;
    }
    Ok(report.ok())
}

#[derive(Default)]
struct Before {
    seconds: f64,
    ended: u64,
    used: Used,
}

struct SoakRun<'a> {
    common: &'a Common,
    args: &'a Soak,
    run: Arc<Run>,
    load: Arc<Load>,
    queues: Vec<String>,
    meter: Meter,
}

impl<'a> SoakRun<'a> {
    async fn new(common: &'a Common, args: &'a Soak, cluster: &LocalCluster) -> Result<Self> {
        let client = Client::connect_with(cluster.addrs(), cluster.client_options(client_options(common)))
            .await
            .context("cannot reach the cluster")?;
        let queues = queue_names("bench", args.queues);
        let run = Run::new(client, None);
        make_queues(&run, &queues, &Queue::default()).await?;
        if args.day.is_some() {
            let kept = Setting { value: ARCHIVE_DAYS.min };
            run.client
                .put_object(kind::SETTING, ARCHIVE_DAYS.name, &kept, None)
                .await
                .context("cannot set archive_days")?;
            // Shards take the clock's steps for jumps, which otherwise do not count towards retention periods. Older
            // nodes lack the setting, and always delete by date.
            // A new cluster needs a moment to reach its feature level. If it does not, the next call says so.
            let _ = await_steps(&run.client, common.timeout).await;
            let on = Setting { value: 1 };
            if let Err(error) = run.client.put_object(kind::SETTING, DELETE_BY_DATE.name, &on, None).await {
                eprintln!("cannot set delete_by_date, so ended jobs may not expire during this run: {error}");
            }
        }
        let jobs = job_count(args.rate * args.minutes * 60.0)?;
        let rate = args.day.map(|_| args.rate / f64::from(args.batch));
        let load = Load::at_rate(rate, queues.clone(), jobs, args.batch, Bodies::new(common.seed, args.body));
        Ok(SoakRun { common, args, run, load, queues, meter: Meter::default() })
    }

    async fn run(mut self, cluster: &mut LocalCluster, clocks: Option<&Clocks>) -> Result<Report> {
        let (run, jobs) = (self.run.clone(), u64::from(self.load.jobs));
        for index in 0..self.args.workers as usize {
            run.spawn(finish_all(run.clone(), index, self.queues.clone(), self.args.batch));
        }
        let steps = Arc::new(Mutex::new(days::Steps::default()));
        if clocks.is_some() {
            for _ in 0..self.args.submitters {
                run.spawn(days::submit_all(run.clone(), self.load.clone(), steps.clone()));
            }
        } else {
            submit_at_rate(&run, &self.load, self.args.submitters, self.args.rate / f64::from(self.args.batch));
        }
        println!("{}", Row::head());
        let started = Instant::now();
        let mut report = Report::new(self.args, self.common);
        let (mut next, mut clock, mut before) = (started + self.args.every, started, Before::default());
        let ended = run.wait_ended(self.common.timeout, jobs);
        let mut ended = std::pin::pin!(ended);
        let all_ended = loop {
            tokio::select! {
                all_ended = &mut ended => break all_ended,
                () = tokio::time::sleep(POLL) => {}
            }
            let now = Instant::now();
            if let (Some(clocks), Some(day), true) = (clocks, self.args.day, now >= clock) {
                // Ids with another time are not the client's, and each day opens other shards.
                self.load.set_shards(run.client.status().await.context("cannot reach the cluster")?.open_shards);
                let step = steps.lock().advance();
                if let Some(step) = step {
                    self.advance_clocks(clocks, day, CLOCK_STEP * step)?;
                    clock = now.max(clock + CLOCK_STEP);
                }
            }
            if now >= next {
                cluster.check()?;
                let row = self.row(started.elapsed().as_secs_f64(), &mut before, cluster).await?;
                println!("{row}");
                report.rows.push(row);
                next += self.args.every;
            }
        };
        report.seconds = started.elapsed().as_secs_f64();
        run.end().await?;
        report.rate = run.pacing.rate();
        if !all_ended {
            report.problems.push(format!("no progress for {:?}", self.common.timeout));
        }
        report.balanced(&run.ledger.balance(), self.left().await?);
        Ok(report)
    }

    fn advance_clocks(&self, clocks: &Clocks, day: Duration, passed: Duration) -> Result<()> {
        let factor = DAY_S / day.as_secs_f64() - 1.0;
        let ahead_s = passed.as_secs_f64() * factor.max(0.0);
        (1..=self.common.size()?.0).try_for_each(|node| clocks.set(node, ahead_s as i64))?;
        self.load.set_ahead((ahead_s * 1e3) as u64);
        Ok(())
    }

    async fn row(&mut self, seconds: f64, before: &mut Before, cluster: &LocalCluster) -> Result<Row> {
        let run = &self.run;
        let first = self.meter.nodes() == 0;
        self.meter.observe(&run.client.cluster().await.context("cannot read the nodes' counters")?);
        let now = Before { seconds, ended: run.ledger.ended.get(), used: self.meter.used() };
        let jobs = (now.ended - before.ended) as f64;
        let since = now.used.since(before.used);
        let percentiles = |step| run.latencies.percentiles(step).map_or((0.0, 0.0), |p| (p.p50, p.p99));
        let (submit, whole) = (percentiles(Step::Submit), percentiles(Step::Whole));
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        let nodes_bytes: u64 = (1..=cluster.nodes()).map(|node| bytes_in(&cluster.data(node))).sum();
        let row = Row {
            minutes: seconds / 60.0,
            jobs_per_s: jobs / (seconds - before.seconds),
            queued: run.ledger.submitted.get().saturating_sub(now.ended),
            submit_p50_ms: submit.0,
            submit_p99_ms: submit.1,
            whole_p50_ms: whole.0,
            whole_p99_ms: whole.1,
            // The first reading only gives the starting point.
            cpu_us_per_job: (!first).then(|| since.cpu_us as f64 / jobs.max(1.0)),
            disk_bytes_per_job: (!first).then(|| since.written_bytes as f64 / jobs.max(1.0)),
            memory_mib: mib(self.meter.rss_bytes()),
            jobs_mib: mib(self.meter.job_bytes()),
            data_mib: mib(bytes_in(cluster.folder())),
            nodes_mib: mib(nodes_bytes),
        };
        *before = now;
        run.latencies.reset();
        Ok(row)
    }

    /// Jobs of the run's queues that have not ended, as counted by the cluster.
    async fn left(&self) -> Result<u64> {
        // Nodes report their counts to each other with a delay.
        tokio::time::sleep(self.common.settle).await;
        let queues = self.run.client.cluster().await.context("cannot list the queues")?.queues;
        Ok(queues.iter().filter(|q| self.queues.contains(&q.queue)).map(|q| q.ready + q.leased).sum())
    }
}
