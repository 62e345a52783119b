//! Applies one rate to the cluster, and measures what happens.

use super::jobs::Jobs;
use super::overload::Overload;
use super::plan::Plan;
use super::report::Trial;
use super::verdict::Facts;
use crate::args::{Capacity, Common};
use crate::harness::check;
use crate::harness::cluster::Target;
use crate::harness::cluster::access::Access;
use crate::harness::load::{Load, make_queues, submit_all};
use crate::harness::mark::Bodies;
use crate::harness::measure::histogram::Step;
use crate::harness::measure::monitor::Monitor;
use crate::harness::measure::threads::Threads;
use crate::harness::report::Report;
use crate::harness::run::Run;
use crate::harness::workers::fleet;
use anyhow::{Context, Result};
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use moso_client::Client;
use moso_proto::JobState;
use moso_proto::object::Queue;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout_at;

/// Number of workers that connect at once.
const CONNECTING: usize = 32;
/// Bytes of bodies in flight while a queue is filled: enough to hide commits, and too few to overload a node.
const FILLING_BYTES: usize = 4 << 20;

/// What all trials share.
pub struct Testbed<'a> {
    common: &'a Common,
    args: &'a Capacity,
    target: &'a Target,
    submitter: Client,
    workers: Vec<Client>,
    backlog: Arc<Run>,
    backlog_queue: String,
}

impl<'a> Testbed<'a> {
    /// Connects the clients and submits the backlog.
    pub async fn prepare(common: &'a Common, args: &'a Capacity, target: &'a Target) -> Result<Self> {
        fleet::raise_open_files_limit()?;
        let connecting = stream::iter(0..args.workers).map(|_| target.client_as(Access::worker));
        let workers = connecting.buffer_unordered(CONNECTING).try_collect().await?;
        let submitter = target.client_as(Access::submitter).await?;
        let (backlog, backlog_queue) = (Run::new(submitter.clone(), None), target.namespace.name("backlog"));
        let bed = Testbed { common, args, target, submitter, workers, backlog, backlog_queue };
        if args.backlog > 0 {
            println!("submitting a backlog of {} jobs", args.backlog);
            bed.make_queue(&bed.backlog_queue).await?;
            bed.fill(&bed.backlog, &bed.backlog_queue, args.backlog).await.context("cannot submit the backlog")?;
        }
        Ok(bed)
    }

    /// The number of jobs of the backlog that are no longer waiting.
    pub async fn backlog_lost(&self) -> Result<u64> {
        if self.args.backlog == 0 {
            return Ok(0);
        }
        let count = check::count(&self.backlog, std::slice::from_ref(&self.backlog_queue)).await?;
        Ok(u64::from(self.args.backlog).abs_diff(count.of(JobState::Activated)))
    }

    pub async fn try_rate(&self, number: usize, plan: Plan) -> Result<Trial> {
        let &Testbed { common, args, .. } = self;
        // Each trial has its own queue, so that its check does not list the tasks of earlier ones.
        let queue = self.target.namespace.name(&format!("capacity-{number}"));
        self.make_queue(&queue).await?;
        let run = Run::new(self.submitter.clone(), None);
        let overload = Overload::default();
        let jobs = self.start_workers(&run, &queue, plan, &overload).await?;

        let total = u64::from(plan.initial_jobs + plan.batches() * plan.batch);
        let monitor = Monitor::start(common, &run, "capacity", total).await;
        let (threads, begin_us) = (Threads::watch(), run.now_us());
        let end_us = begin_us + plan.due_us(plan.batches());
        // Any job that has not started by then is late, so nothing is gained by submitting it.
        let cutoff = run.moment(end_us) + args.latency_limit;
        jobs.begin_us.send_replace(Some(begin_us));
        let (load, run_number) = (self.load(&queue, plan.batches() * plan.batch), run.number);
        let (for_schedule, for_errors) = (overload.clone(), overload.clone());
        let continues = move |_: &u32| tokio::time::Instant::now() < cutoff && for_schedule.reason().is_none();
        let batches = (0..plan.batches()).take_while(continues).map(move |batch| {
            let due_us = begin_us + plan.due_us(batch);
            (due_us, load.submission(run_number, batch, due_us))
        });
        let pace = run.submit_when_due_or(args.submitters, batches, move |error| for_errors.absorb(error));
        // These waits end early if the run fails, which `end` then reports, or if the cluster is overloaded.
        let is_overloaded = |_: &Run| overload.reason().is_some();
        let _ = timeout_at(
            run.moment(begin_us + plan.due_us(plan.warmup_batches)),
            run.wait_until(Duration::MAX, is_overloaded),
        )
        .await;
        run.latencies.reset();
        let _ = timeout_at(run.moment(end_us), run.wait_until(Duration::MAX, is_overloaded)).await;
        let is_saturated = threads.any_saturated();
        let is_decided = |run: &Run| is_overloaded(run) || run.ledger.leases.get() >= total;
        let _ = timeout_at(cutoff, run.wait_until(Duration::MAX, is_decided)).await;
        let peak_running = run.running_peak();
        let seen = monitor.finish().await;

        jobs.finish.send_replace(true);
        // Submissions time out by themselves. One that succeeded after the workers had stopped would look lost.
        run.wait_until(Duration::MAX, |_| Arc::strong_count(&pace) == 1).await;
        let is_over =
            |run: &Run| run.ledger.ended.get() >= run.ledger.submitted.get() && run.ledger.balance().lost == 0;
        run.wait_until(common.timeout, is_over).await;
        run.end().await?;
        let mut checked = Report::new("capacity", common.seed, run.ledger.submitted.get());
        checked.interrupted = Some(run.leases_lost.get());
        checked.checked(&overload.adjust(run.ledger.balance()), &check::count(&run, &[queue]).await?);

        let facts = Facts {
            jobs_due: (plan.measured_batches * plan.batch).into(),
            jobs_in_time: jobs.in_time.get(),
            latency_growth_ms: jobs.latency_growth_ms(),
            generator_limited: is_saturated || run.pacing.rate().is_some_and(|rate| rate.generator_limited),
            slots_full: args.slots.is_some_and(|slots| peak_running >= u64::from(slots) * u64::from(args.workers)),
            overload: overload.reason().map(str::to_owned),
            history_behind: false,
            problems: checked.problems,
        };
        let cores = |cpu_us: u64| cpu_us as f64 / 1e6 / seen.seconds;
        Ok(Trial {
            jobs_per_s: plan.rate,
            verdict: facts.judge(args.percentile, args.seconds),
            facts,
            slots: plan.slots,
            peak_running,
            submit_ms: run.latencies.percentiles(Step::Submit),
            dispatch_ms: run.latencies.percentiles(Step::Dispatch),
            nodes_cores: seen.used.map(|used| cores(used.cpu_us)),
            nodes_rss_mib: seen.rss_peak_bytes >> 20,
            generator_cores: cores(seen.generator_cpu_us),
            costs: None,
            histograms: run.latencies.histograms(),
        })
    }

    /// Returns once the initial jobs are running, or have overloaded the cluster.
    async fn start_workers(&self, run: &Arc<Run>, queue: &str, plan: Plan, overload: &Overload) -> Result<Arc<Jobs>> {
        let (jobs, initial) = (Jobs::new(run.clone(), self.args, plan), plan.initial_jobs);
        for (number, client) in (0..).zip(&self.workers) {
            run.spawn(jobs.clone().work(fleet::worker(client, number, plan.slots).queue(queue), self.common.timeout));
        }
        if let Err(error) = self.fill(run, queue, initial).await {
            return overload.absorb(error.context(format!("cannot submit the first {initial} jobs"))).map(|()| jobs);
        }
        let all_run = run.wait_until(self.common.timeout, |run| run.running() >= u64::from(initial)).await;
        run.check()?;
        if !all_run {
            overload.record(format!("this load keeps {initial} jobs running, but only {} started", run.running()));
        }
        Ok(jobs)
    }

    async fn make_queue(&self, name: &str) -> Result<()> {
        make_queues(&Run::new(self.target.client().await?, None), &[name.to_owned()], &Queue::default()).await
    }

    fn load(&self, queue: &str, jobs: u32) -> Arc<Load> {
        Load::new(vec![queue.to_owned()], jobs, self.args.batch, Bodies::new(self.common.seed, self.args.body))
    }

    /// Submits jobs as fast as the cluster accepts them.
    async fn fill(&self, run: &Arc<Run>, queue: &str, jobs: u32) -> Result<()> {
        let (load, batch_bytes) = (self.load(queue, jobs), self.args.batch as usize * self.args.body);
        let streams = (FILLING_BYTES / batch_bytes).clamp(1, self.args.submitters as usize);
        join_all((0..streams).map(|_| submit_all(run.clone(), load.clone()))).await.into_iter().collect()
    }
}
