//! `soak`: the same load for an hour or more, to see whether memory, disk use or latency grow.

mod report;
mod workload;

use crate::args::{Common, Soak};
use crate::harness::cluster::days::Days;
use crate::harness::cluster::{bytes_in, client_options};
use crate::harness::load::{Load, finish_all, make_queues, queue_names};
use crate::harness::mark::Bodies;
use crate::harness::measure::histogram::Step;
use crate::harness::measure::meter::{Meter, Used};
use crate::harness::report::write_json;
use crate::harness::run::Run;
use crate::scenarios::latency::{job_count, submit_at_rate};
use anyhow::{Context, Result, ensure};
use moso_client::Client;
use moso_local::{LocalCluster, LocalOptions};
use moso_proto::object::Queue;
use report::{Report, Row};
use std::sync::Arc;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(100);

/// `true`: every job ended once, and nothing grew.
pub async fn run(common: &Common, args: &Soak) -> Result<bool> {
    if let Some(mix) = args.mixed.mix()? {
        return workload::run(common, args, mix).await;
    }
    ensure!(
        args.minutes * 60.0 >= 3.0 * args.every.as_secs_f64(),
        "`soak` needs at least three intervals to detect growth: raise --minutes or lower --every"
    );
    let mut options = common.hardened(common.dedicated_cluster("soak")?);
    let LocalOptions { nodes, shards, .. } = options;
    let days = Days::prepare(args.day, args.minutes * 60.0, &mut options).await?;
    let mut cluster = LocalCluster::start(options).await.context("cannot start the local cluster")?;
    println!("soak: {} on {nodes} local nodes, {shards} shards", args.describe());
    let done = SoakRun::new(common, args, &cluster).await?.run(&mut cluster, days).await;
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

async fn submit_all(run: Arc<Run>, load: Arc<Load>, days: Arc<Days>) -> Result<()> {
    while let Some(due) = load.take(&run).await.filter(|_| !run.is_stopped()) {
        let (submission, jobs) = load.submission(run.number, due.batch, due.at_us);
        days.submit(submission, |submission| run.submit((submission, jobs), due.at_us)).await?;
        due.acknowledged(&run);
    }
    Ok(())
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
        let jobs = job_count(args.rate * args.minutes * 60.0)?;
        let rate = args.day.map(|_| args.rate / f64::from(args.batch));
        let load = Load::at_rate(rate, queues.clone(), jobs, args.batch, Bodies::new(common.seed, args.body));
        Ok(SoakRun { common, args, run, load, queues, meter: Meter::default() })
    }

    async fn run(mut self, cluster: &mut LocalCluster, days: Option<Arc<Days>>) -> Result<Report> {
        let (run, jobs) = (self.run.clone(), u64::from(self.load.jobs));
        for index in 0..self.args.workers as usize {
            run.spawn(finish_all(run.clone(), index, self.queues.clone(), self.args.batch));
        }
        if let Some(days) = &days {
            days.configure(&run.client).await?;
            for _ in 0..self.args.submitters {
                run.spawn(submit_all(run.clone(), self.load.clone(), days.clone()));
            }
        } else {
            submit_at_rate(&run, &self.load, self.args.submitters, self.args.rate / f64::from(self.args.batch));
        }
        println!("{}", Row::head());
        let started = Instant::now();
        let mut report = Report::new(self.args, self.common);
        let (mut next, mut before) = (started + self.args.every, Before::default());
        let ended = run.wait_ended(self.common.timeout, jobs);
        let mut ended = std::pin::pin!(ended);
        let mut clocks = std::pin::pin!(Days::pass(days.as_deref(), &run.client));
        let all_ended = loop {
            tokio::select! {
                Err(error) = &mut clocks => return Err(error),
                all_ended = &mut ended => break all_ended,
                () = tokio::time::sleep(POLL) => {}
            }
            if Instant::now() >= next {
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
