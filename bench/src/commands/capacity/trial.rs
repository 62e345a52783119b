//! Applies one rate to the cluster, and judges what happens.

use super::Trial;
use super::plan::Sizes;
use super::verdict::Facts;
use crate::args::{Capacity, Common, Mix};
use crate::cluster::access::Access;
use crate::cluster::{Target, on_target};
use crate::driver::Driver;
use crate::driver::ledger::{Destiny, End};
use crate::driver::moso::Moso;
use crate::driver::plan::{Check, Goal, Plan};
use crate::driver::report::Report;
use crate::driver::run::Run;
use crate::workloads::mixed::{self, HISTORY_LAG_MAX, Spec};
use crate::workloads::plain::{Flow, Plain, Tasks};
use anyhow::{Result, anyhow, ensure};
use futures::FutureExt as _;
use moso_client::Client;
use moso_proto::object::Queue;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of bodies in flight while a queue is filled: enough to hide commits, and too few to overload a node.
const FILLING_BYTES: usize = 4 << 20;
/// A history that keeps up is written every few seconds at first.
const HISTORY_LAG_USUAL: Duration = Duration::from_secs(15);

fn plan(args: &Capacity) -> Plan {
    let [warmup, seconds] = [args.warmup, args.seconds].map(|time| Duration::from_secs(time.into()));
    Plan { goal: Goal::Capacity(args.latency_limit), length: warmup + seconds, warmup, ..Plan::new("capacity") }
}

fn judge(args: &Capacity, run: &Run, mut report: Report, history_behind: bool) -> Result<Trial> {
    let slots = args.slots.map(|slots| u64::from(slots) * u64::from(args.workers));
    let facts = Facts {
        timeliness: report.timeliness,
        is_incorrect: !report.checks[&Check::Jobs].passed,
        is_overloaded: run.overload.get().is_some()
            || report.checks.get(&Check::Recovery).is_some_and(|check| !check.passed),
        is_behind_schedule: run.lateness.get().is_some(),
        generator_limited: report.generator_limited,
        slots_full: slots.is_some_and(|slots| report.counts.peak_running >= slots),
        history_behind,
    };
    let (due, in_time) = (facts.timeliness.jobs_due, facts.timeliness.jobs_in_time);
    ensure!(
        due > 0 || !report.ok,
        "no job was due during the trial, and delayed jobs do not count: raise --rate or --seconds, or change --mix"
    );
    report.add("timeliness", facts.timeliness);
    report.show("started in time", format!("{in_time} of {due} jobs ({:.2} %)", facts.percent_in_time()));
    Ok((facts.judge(args.percentile, args.seconds), report))
}

/// Each trial of a mixed workload has a new cluster, so that its result does not depend on the earlier ones.
pub async fn try_mix(common: &Common, args: &Capacity, mix: &Mix, rate: f64) -> Result<Trial> {
    let (plan, directory) = (
        Plan { checks: vec![Check::Jobs, Check::Recovery, Check::History], ..plan(args) },
        common.scratch_directory()?,
    );
    let common = &Common { data: Some(directory.path().into()), ..common.clone() };
    // The limit of a soak could not be reached in a short trial.
    let lag_max_s = (plan.length / 2).clamp(HISTORY_LAG_USUAL, HISTORY_LAG_MAX).as_secs_f64();
    on_target(common, Target::start(common, mixed::cluster_options(common)?).await?, async |target| {
        let spec = Spec::steady(mix.clone(), common.seed, rate, plan.length);
        let driver = Driver::on(common, target, plan).await?;
        let report = mixed::apply(&driver, target, spec).await?;
        let is_behind = report.details["history_lag_max_s"].as_f64() > Some(lag_max_s);
        let history_behind = is_behind || !report.checks[&Check::History].passed;
        judge(args, &driver.run, report, history_behind)
    })
    .await
}

/// What all trials of the plain workload share.
pub struct Testbed<'a> {
    common: &'a Common,
    args: &'a Capacity,
    target: &'a Target,
    submitter: Client,
    workers: Vec<Client>,
    backlog: Driver<Moso<'a>>,
}

impl<'a> Testbed<'a> {
    /// Connects the clients and submits the backlog.
    pub async fn prepare(common: &'a Common, args: &'a Capacity, target: &'a Target) -> Result<Self> {
        let workers = target.clients_as(Access::worker, args.workers).await?;
        let backlog = Driver::on(common, target, Plan::new("capacity")).await?;
        let bed =
            Testbed { common, args, target, submitter: target.client_as(Access::submitter).await?, workers, backlog };
        if args.backlog > 0 {
            println!("submitting a backlog of {} jobs", args.backlog);
            let (run, queue) = (&bed.backlog.run, bed.backlog.create_queues("backlog", 1, &Queue::default()).await?);
            let plain = Arc::new(Plain { destiny: Destiny::Waits, ..Plain::new(run, args.batch, args.body) });
            bed.fill(&plain, &Arc::new(Tasks::new(bed.submitter.clone(), &queue)), args.backlog).await?;
            run.overload.get().map_or(Ok(()), |reason| Err(anyhow!("cannot submit the backlog: {reason}")))?;
        }
        Ok(bed)
    }

    /// The number of jobs of the backlog that are no longer waiting.
    pub async fn backlog_lost(&self) -> Result<u64> {
        let waiting = if self.args.backlog == 0 { 0 } else { self.backlog.census().live().await? };
        Ok(waiting.abs_diff(self.args.backlog.into()))
    }

    pub async fn try_rate(&self, number: usize, rate: f64) -> Result<Trial> {
        let (args, Sizes { slots, initial_jobs }) = (self.args, Sizes::new(self.args, rate)?);
        let driver = Driver::on(self.common, self.target, plan(args)).await?;
        // Each trial has its own queue, so that its check does not list the tasks of earlier ones.
        let (run, queue) = (&driver.run, driver.create_queues(&format!("trial-{number}"), 1, &Queue::default()).await?);
        let (batches_per_s, initial, duration) =
            (rate / f64::from(args.batch), initial_jobs / args.batch, args.job_duration);
        // Each initial batch ends as a new one arrives.
        let course = Box::new(move |nth: u64, _| match nth < initial.into() {
            true => (Duration::from_secs_f64((nth + 1) as f64 / batches_per_s), End::Finished),
            false => (duration, End::Finished),
        });
        let plain = Arc::new(Plain { course, ..Plain::new(run, args.batch, args.body) });
        let tasks = Arc::new(Tasks::new(self.submitter.clone(), &queue));
        plain.start_workers(&self.workers, &queue, slots);
        self.fill(&plain, &tasks, initial_jobs).await?;
        let all_start =
            async || run.count_down(run.patience, |tally| tally.due_to_run().saturating_sub(tally.running)).await;
        if !all_start().await {
            run.overloaded(anyhow!(
                "this load keeps {initial_jobs} jobs running, but only {} started",
                run.tally().running
            ));
        }
        let load = async {
            plain.submit(&tasks, Flow::steady(batches_per_s, args.submitters)).await;
            // Jobs must not get their slots only because the test lets the others finish.
            let _ = tokio::time::timeout(args.latency_limit, all_start()).await;
            Ok(())
        };
        driver.measure(load).await?;
        let mut report = driver.conclude().await?;
        report.add("slots", slots);
        report.show("workers", format!("{} with {slots} slots each", args.workers));
        judge(args, run, report, false)
    }

    /// Submits jobs as fast as the cluster accepts them.
    async fn fill(&self, plain: &Arc<Plain>, tasks: &Arc<Tasks>, jobs: u32) -> Result<()> {
        let at_once = (FILLING_BYTES / (self.args.batch as usize * self.args.body)) as u32;
        let flow = Flow::fill(jobs.into(), at_once.clamp(1, self.args.submitters));
        plain.run.unless_failed(plain.submit(tasks, flow).map(Ok)).await
    }
}
