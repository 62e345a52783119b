//! The workers of a trial. Their jobs record when they start, and sleep.

use super::plan::Plan;
use crate::args::Capacity;
use crate::harness::counter::Counter;
use crate::harness::mark::Mark;
use crate::harness::measure::histogram::{Step, Times};
use crate::harness::run::Run;
use crate::harness::workers::shipped::{account, occupy, run_with};
use anyhow::{Result, anyhow};
use moso_client::{Job, JobOutcome, Worker};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until};

pub struct Jobs {
    run: Arc<Run>,
    plan: Plan,
    duration: Duration,
    latency_limit: Duration,
    /// When the first batch is due. It is `None` while the initial jobs are being started.
    pub begin_us: watch::Sender<Option<u64>>,
    /// Once this is true, jobs finish at once.
    pub finish: watch::Sender<bool>,
    /// Measured jobs that started within the latency limit.
    pub in_time: Counter,
    /// Latencies in each half of the measurement.
    halves: [Times; 2],
}

impl Jobs {
    pub fn new(run: Arc<Run>, args: &Capacity, plan: Plan) -> Arc<Jobs> {
        Arc::new(Jobs {
            run,
            plan,
            duration: args.job_duration,
            latency_limit: args.latency_limit,
            begin_us: watch::Sender::new(None),
            finish: watch::Sender::new(false),
            in_time: Counter::default(),
            halves: Default::default(),
        })
    }

    /// Runs a worker until the run stops and the worker's results are recorded.
    pub async fn work(self: Arc<Self>, worker: Worker, patience: Duration) -> Result<()> {
        run_with(self.run.clone(), worker, patience, move |job| self.clone().handle(job)).await
    }

    pub fn latency_growth_ms(&self) -> f64 {
        Times::growth_ms(&self.halves)
    }

    async fn handle(self: Arc<Self>, job: Job) -> JobOutcome {
        let Some(mark) = Mark::of(&job.body).filter(|mark| mark.run == self.run.number) else {
            self.run.fail(anyhow!("job {} in queue {} was not submitted by this test", job.id, job.queue));
            return JobOutcome::released();
        };
        account(&self.run, &job, occupy(&job, &self.finish, self.execute(mark))).await
    }

    async fn execute(&self, mark: Mark) {
        let is_initial = self.begin_us.borrow().is_none_or(|begin_us| mark.intended_us < begin_us);
        if is_initial {
            // Each initial batch ends as a new one arrives.
            let begin_us = self.begin_us.subscribe().wait_for(Option::is_some).await.ok().and_then(|begin| *begin);
            return sleep_until(self.run.moment(begin_us.unwrap_or(0) + self.plan.due_us(mark.record))).await;
        }
        if let Some(batch) = mark.record.checked_sub(self.plan.warmup_batches) {
            let latency = Duration::from_micros(self.run.now_us().saturating_sub(mark.intended_us));
            self.run.latencies.of(Step::Dispatch).record(latency);
            self.halves[usize::from(batch >= self.plan.measured_batches.div_ceil(2))].record(latency);
            self.in_time.add(u64::from(latency <= self.latency_limit));
        }
        // Even a sleep of zero would wait for the timer's next tick.
        if !self.duration.is_zero() {
            sleep(self.duration).await;
        }
    }
}
