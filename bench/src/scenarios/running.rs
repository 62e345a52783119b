//! `running`: workers hold jobs with heartbeats, to measure what they cost the nodes.

use crate::args::{Common, Running};
use crate::harness::cluster::Target;
use crate::harness::cluster::access::Access;
use crate::harness::ledger::Ending;
use crate::harness::load::{Load, finish_all, make_queues, queue_names, submit_all};
use crate::harness::mark::Bodies;
use crate::harness::measure::monitor::Monitor;
use crate::harness::outcome::{Outcome, conclude, report_on};
use crate::harness::report::Report;
use crate::harness::run::Run;
use crate::harness::workers::fleet::{self, Handlers};
use crate::harness::workers::holder::{Plan, hold};
use crate::harness::workers::holders::{Holders, hold_with};
use crate::harness::workers::lease_check::Checks;
use crate::scenarios::failover::{self, FailoverTest};
use crate::scenarios::lifecycle::rate;
use anyhow::{Result, ensure};
use moso_client::Worker;
use moso_proto::object::Queue;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::{Duration, Instant};
use tokio::sync::watch;

const BATCH: u32 = 100;
const BEAT_JOBS: usize = 100;
const LEASE_JOBS: u32 = 1_000;
/// A heartbeat lists all jobs of a worker, and a node accepts no more than this.
const SLOTS_MAX: u32 = 100_000;
const SUBMITTERS: u32 = 16;
/// A run time far beyond the length of any run.
const FOREVER_US: u64 = 1 << 50;

/// A queue whose leases survive three lost heartbeats.
fn queue_for(heartbeat: Duration) -> Queue {
    let heartbeat_ms = heartbeat.as_millis().clamp(1_000, 21_600_000) as u32;
    Queue { heartbeat_ms, lease_ttl_ms: (heartbeat_ms * 4).clamp(60_000, 86_400_000), ..Queue::default() }
}

pub async fn run(common: &Common, args: &Running) -> Result<bool> {
    let Running { jobs, seconds, workers, through, heartbeat, .. } = args;
    let heartbeats = if args.flood { "as fast as answered".to_owned() } else { format!("every {heartbeat:?}") };
    let title = format!(
        "running: {jobs} jobs held for {seconds} s by {workers} workers, heartbeats {heartbeats}, {through} jobs passing \
         through"
    );
    report_on(common, &title, async |target| command(common, args, target).await).await
}

pub async fn command(common: &Common, args: &Running, target: &Target) -> Result<Outcome> {
    ensure!(
        target.is_own() || !args.failover,
        "--failover cannot be used with --connect or --login because it kills nodes"
    );
    let (held, through) = (u64::from(args.jobs), u64::from(args.through));
    let jobs = held + through;
    let queues = queue_names(&target.namespace.name("bench-held"), args.queues);
    let passing = queue_names(&target.namespace.name("bench-through"), 1);
    let run = Run::new(target.client().await?, None);
    make_queues(&run, &queues, &queue_for(args.heartbeat)).await?;
    make_queues(&run, &passing, &Queue::default()).await?;
    let monitor = Monitor::start(common, &run, "running", jobs).await;
    let mut report = Report::new("running", common.seed, jobs);
    report.batch = Some(BATCH);
    report.body_bytes = Some(args.body);

    let handlers = Arc::<Handlers>::default();
    let floods = args.flood || args.heartbeat < Duration::from_secs(1);
    let stage = Stage {
        common,
        args,
        run: &run,
        monitor: &monitor,
        idle_cores: idle_cores(common, &monitor).await,
        empty_rss: monitor.read(|meter| meter.rss_bytes()),
        target,
        holders: match floods {
            true => Holders::Flooding { checks: Checks::new(), sessions: args.workers },
            false => Holders::Shipped(handlers.clone()),
        },
    };
    let good = stage.fill(&queues, handlers.finish.subscribe(), &mut report).await;
    if good {
        stage.watch(&passing, &mut report).await;
    }
    let mut all: Vec<String> = queues.into_iter().chain(passing).collect();
    let mut jobs = jobs;
    if good && args.failover {
        let failing =
            FailoverTest { target, run: &run, timeout: common.timeout + args.heartbeat * 2, holders: &stage.holders };
        jobs += failing.measure(&mut report, |line| monitor.say(line)).await?;
        all.push(target.namespace.name(failover::QUEUE));
        report.jobs = jobs;
    }
    handlers.finish.send_replace(true);
    let drain = Instant::now();
    if run.wait_ended(common.timeout, jobs).await {
        report.phases.drain_per_s = Some(rate(held, drain));
    }
    report.interrupted = (!floods).then(|| handlers.counts(None).interrupted);
    let mut outcome = conclude(run, monitor, report, &all).await?;
    // These figures are meaningless over a run that mostly waits.
    outcome.report.jobs_per_s = None;
    outcome.report.rate = None;
    outcome.report.server.cpu_us_per_job = None;
    Ok(outcome)
}

struct Stage<'a> {
    common: &'a Common,
    args: &'a Running,
    run: &'a Arc<Run>,
    monitor: &'a Monitor,
    idle_cores: f64,
    /// Resident memory of all nodes without jobs.
    empty_rss: u64,
    target: &'a Target,
    holders: Holders,
}

async fn idle_cores(common: &Common, monitor: &Monitor) -> f64 {
    let before = monitor.settle().await;
    let started = Instant::now();
    tokio::time::sleep(common.settle * 2).await;
    let used = monitor.settle().await.since(before);
    used.cpu_us as f64 / 1e6 / started.elapsed().as_secs_f64()
}

impl Stage<'_> {
    /// Submits the jobs, leases them all, and measures the memory of a held job.
    async fn fill(&self, queues: &[String], released: watch::Receiver<bool>, report: &mut Report) -> bool {
        let (run, args) = (self.run, self.args);
        let held = u64::from(args.jobs);
        let before = self.monitor.read(|m| (m.rss_bytes(), m.job_bytes()));
        let bodies = Bodies::new(self.common.seed, args.body);
        let load = Load::new(queues.to_vec(), args.jobs, BATCH, bodies);
        let started = Instant::now();
        for _ in 0..SUBMITTERS {
            run.spawn(submit_all(run.clone(), load.clone()));
        }
        if !run.wait_submitted(self.common.timeout, held).await {
            return false;
        }
        report.phases.submit_per_s = Some(rate(held, started));

        let started = Instant::now();
        if let Err(error) = self.start_workers(queues, released).await {
            run.fail(error);
        }
        let leased = |run: &Run| run.running() >= held;
        if !run.wait_until(self.common.timeout, leased).await {
            return false;
        }
        report.phases.lease_per_s = Some(rate(held, started));

        self.monitor.settle().await;
        let (nodes, rss, counted) = self.monitor.read(|m| (m.nodes().max(1), m.rss_bytes(), m.job_bytes()));
        let each = |now: u64, before: u64| Some(now.saturating_sub(before) as f64 / (held * nodes) as f64);
        report.server.bytes_per_running_job = each(rss, before.0);
        report.server.counted_bytes_per_running_job = each(counted, before.1);
        self.monitor.say(format!("{held} jobs are held"));
        true
    }

    /// Holds the jobs for the time asked and measures the cost of their heartbeats, then passes other jobs through.
    async fn watch(&self, passing: &[String], report: &mut Report) {
        let (run, args) = (self.run, self.args);
        let before = self.monitor.settle().await;
        let started = Instant::now();
        tokio::select! {
            () = tokio::time::sleep(Duration::from_secs(args.seconds)) => {}
            () = run.stopped() => return,
        }
        let used = self.monitor.settle().await.since(before);
        let seconds = started.elapsed().as_secs_f64();
        report.server.heartbeats_per_s = Some(used.heartbeats as f64 / seconds);
        let cores = used.cpu_us as f64 / 1e6 / seconds;
        report.server.heartbeat_cpu_cores = Some((cores - self.idle_cores).max(0.0));
        let (nodes, rss) = self.monitor.read(|meter| (meter.nodes().max(1), meter.rss_bytes()));
        let records = u64::from(args.jobs) * nodes;
        report.server.settled_bytes_per_running_job = Some(rss.saturating_sub(self.empty_rss) as f64 / records as f64);
        if args.through == 0 {
            return;
        }
        let bodies = Bodies::new(self.common.seed, args.body);
        let load = Load::new(passing.to_vec(), args.through, BATCH, bodies);
        let started = Instant::now();
        for index in 0..SUBMITTERS as usize {
            run.spawn(submit_all(run.clone(), load.clone()));
            run.spawn(finish_all(run.clone(), index, passing.to_vec(), BATCH));
        }
        let through = u64::from(args.through);
        if run.wait_ended(self.common.timeout, through).await {
            report.server.through_per_s = Some(rate(through, started));
        }
    }

    async fn start_workers(&self, queues: &[String], release: watch::Receiver<bool>) -> Result<()> {
        let (run, args) = (self.run, self.args);
        let rotated = |index: u32| queues.iter().cycle().skip(index as usize).take(queues.len());
        match &self.holders {
            Holders::Shipped(handlers) => {
                fleet::raise_open_files_limit()?;
                let workers = args.workers.max(args.jobs.div_ceil(SLOTS_MAX));
                for index in 0..workers {
                    let client = self.target.client_as(Access::worker).await?;
                    let worker =
                        fleet::worker(&client, index, args.jobs.div_ceil(workers)).lease_batch(LEASE_JOBS as usize);
                    run.spawn(hold_with(rotated(index).fold(worker, Worker::queue), handlers.clone(), run.clone()));
                }
            }
            Holders::Flooding { checks, .. } => {
                let plan = Plan {
                    lease_jobs: LEASE_JOBS.min(args.jobs.div_ceil(args.workers)),
                    heartbeat_jobs: BEAT_JOBS,
                    heartbeat_us: args.heartbeat.as_micros() as u64,
                    flood: args.flood,
                    wanted: Some(Arc::new(AtomicI64::new(args.jobs.into()))),
                    checks: Some(checks.clone()),
                    ..Plan::new(Vec::new(), Arc::new(|_| (FOREVER_US, Ending::Finished)), release)
                };
                for index in 0..args.workers {
                    run.spawn(hold(
                        run.clone(),
                        index as usize,
                        Plan { queues: rotated(index).cloned().collect(), ..plan.clone() },
                    ));
                }
            }
        }
        Ok(())
    }
}
