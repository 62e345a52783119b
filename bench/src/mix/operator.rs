//! The operator's questions, whose answers are compared with the record.

use super::checks::{self, Check, HISTORY_LAG_MAX, Listed, Rows};
use super::readings::{Probe, history_lag_s};
use super::record::{Digest, Failure};
use super::shared::{KILLED_GROUP, SETTLING, Shared, unix_ms};
use crate::args::Workload;
use crate::harness::measure::histogram::Times;
use anyhow::{Context, Result, ensure};
use futures::TryStreamExt as _;
use moso_client::Client;
use moso_client::v1::{CountRequest, ListRequest, Selector};
use moso_history::{History, Query};
use moso_proto::ListOrder;
use moso_proto::history::column;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, interval, sleep};

/// The default of `moso jobs` and `moso tasks`.
const PAGE: u32 = 100;
const POLL: Duration = Duration::from_millis(500);

pub struct Operator {
    shared: Arc<Shared>,
    pub client: Client,
    pub probe: Probe,
    /// The durations of the rounds outside incidents, in each quarter of the run.
    pub quarters: [Times; 4],
    pub latest_round: Mutex<Duration>,
    pub history_lag_max_s: Mutex<f64>,
}

/// Repeats a comparison until it succeeds or the time is over.
pub async fn eventually<T>(time: Duration, compare: impl AsyncFn() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match compare().await {
            Err(_) if started.elapsed() < time => sleep(POLL).await,
            outcome => return outcome,
        }
    }
}

fn failed() -> Selector {
    Selector { states: vec!["failed".into()], ..Selector::default() }
}

impl Operator {
    pub fn new(shared: Arc<Shared>, client: Client, probe: Probe) -> Operator {
        let (quarters, latest_round, history_lag_max_s) = Default::default();
        Operator { shared, client, probe, quarters, latest_round, history_lag_max_s }
    }

    /// Lists recent failures, asks for the status and scrapes the metrics, until the future is dropped.
    pub async fn watch(&self) -> Infallible {
        let shared = &self.shared;
        // A round that coincided with a reading would wait for it.
        sleep(shared.plan.operator_interval() / 2).await;
        let mut ticks = interval(shared.plan.operator_interval());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let (began, edges) = (shared.now(), shared.edges());
            self.list_recent_failures(SETTLING).await;
            shared.note(Check::Answers, self.client.status().await.map(drop).context("the status"));
            shared.note(Check::Answers, self.history_lag_s().await.map(drop).context("the metrics"));
            let took = shared.now() - began;
            *self.latest_round.lock() = took;
            if let Some(quarter) = shared.plan.quarter(began).filter(|_| !shared.has_had_incident(edges)) {
                self.quarters[quarter].record(took);
            }
        }
    }

    async fn history_lag_s(&self) -> Result<f64> {
        let lag_s = history_lag_s(&self.probe.scrape().await?);
        self.saw_history_lag(lag_s);
        Ok(lag_s)
    }

    fn saw_history_lag(&self, lag_s: f64) {
        let mut most = self.history_lag_max_s.lock();
        *most = most.max(lag_s);
    }

    /// Expects the failures that are at least as old as `age`.
    async fn list_recent_failures(&self, age: Duration) {
        let until_ms = unix_ms() - age.as_millis() as u64;
        let mut known: Vec<Failure> = self.shared.record.lock().recent_failures.clone().into();
        known.retain(|failure| failure.failed_ms <= until_ms);
        let ended_ms = async |failure: Failure| {
            let job = self.client.job(failure.id).await?;
            ensure!(job.state == "failed", "job {} is {}, although it has failed", failure.id, job.state);
            Ok(job.ended_ms)
        };
        let jobs = async {
            let request = ListRequest::first_page(failed(), ListOrder::Newest, PAGE);
            let jobs = self.client.list_jobs(request).await?.jobs;
            ensure!(jobs.iter().all(|job| job.state == "failed"), "it has jobs in other states");
            let page: Vec<_> = jobs.iter().map(|job| Listed { id: job.job_id, ended_ms: job.ended_ms }).collect();
            checks::newest_failures((&page, PAGE as usize), &known, |failure| failure.id, ended_ms).await
        };
        self.shared.note(Check::Answers, jobs.await.context("the list of the newest failed jobs"));
        // Only a task with a single job fails whenever a job does.
        if self.shared.plan.mix.workload == Workload::Service {
            let tasks = async {
                let (tasks, _) = self.client.newest_tasks(failed(), PAGE).await?;
                ensure!(tasks.iter().all(|task| task.state == "failed"), "it has tasks in other states");
                let page: Vec<_> = tasks.iter().map(|it| Listed { id: it.task_id, ended_ms: it.ended_ms }).collect();
                checks::newest_failures((&page, PAGE as usize), &known, |failure| failure.task_id, ended_ms).await
            };
            self.shared.note(Check::Answers, tasks.await.context("the list of the newest failed tasks"));
        }
    }

    pub async fn count_live(&self, selector: Selector) -> Result<u64> {
        let request = CountRequest { selector: Some(selector), ..CountRequest::default() };
        let rows = self.client.count_live(request).await.context("cannot count the live jobs")?;
        Ok(rows.iter().map(|row| row.waiting + row.ready + row.running).sum())
    }

    async fn count_live_in_killed_tasks(&self) -> Result<u64> {
        self.count_live(Selector { group: KILLED_GROUP.into(), ..Selector::default() }).await
    }

    /// Compares the number of live jobs. Jobs may be submitted meanwhile, but none may end.
    pub async fn compare_live(&self) -> Result<()> {
        let compare = async || {
            let before = self.shared.tally();
            let (all, killed) = (self.count_live(Selector::default()).await?, self.count_live_in_killed_tasks().await?);
            let after = self.shared.tally();
            let expected = before.live - before.unacknowledged..=after.live + after.awaiting_retry;
            checks::count("live jobs", all.saturating_sub(killed), expected)
        };
        eventually(SETTLING, compare).await
    }

    /// Compares the ended jobs, once all workers have stopped.
    pub async fn compare_ended(&self) {
        let (shared, tally) = (&self.shared, self.shared.tally());
        self.list_recent_failures(Duration::ZERO).await;
        let failures = async {
            let (mut jobs, mut listed) = (self.client.stream_jobs(failed()), Digest::default());
            while let Some(job) = jobs.try_next().await? {
                if job.group != KILLED_GROUP {
                    listed.add(job.job_id);
                }
            }
            checks::all_failures(listed, shared.record.lock().failed)
        };
        shared.note(Check::Answers, failures.await.context("the list of all failed jobs"));
        let status = async || {
            let cluster = self.client.cluster().await?;
            let live = cluster.shards.iter().map(|shard| shard.live).sum();
            checks::count("live jobs in its status", live, tally.live - tally.unacknowledged..=tally.live)
        };
        shared.note(Check::Answers, eventually(SETTLING, status).await);
        let metrics = async || {
            let counted = self.probe.ended_jobs().await?;
            for ((state, known), (found, missed)) in
                [("finished", tally.finished), ("failed", tally.failed)].into_iter().zip(counted)
            {
                let expected = known.saturating_sub(missed)..=known + tally.in_killed_tasks;
                checks::count(&format!("{state} jobs in its metrics"), found, expected)?;
            }
            Ok(())
        };
        shared.note(Check::Answers, eventually(SETTLING, metrics).await);
    }

    /// Waits until the nodes report that the history has all jobs that have ended. No further jobs may end meanwhile.
    async fn await_history(&self) -> Result<()> {
        let started = Instant::now();
        let has_caught_up = async || {
            let (lag_s, waited_s) = (self.history_lag_s().await?, started.elapsed().as_secs_f64());
            self.saw_history_lag(waited_s);
            ensure!(lag_s == 0.0, "the history has not caught up {waited_s:.0} s after the last job");
            Ok(())
        };
        eventually(self.shared.patience.max(HISTORY_LAG_MAX), has_caught_up).await
    }

    /// Waits for the history and compares its files, which unlike the metric are proof. `before_reading` is called in
    /// between.
    pub async fn compare_history(&self, is_final: bool, before_reading: impl AsyncFn() -> Result<()>) -> Result<()> {
        // The metric may not yet know of the last jobs.
        let compare = async || {
            self.await_history().await?;
            before_reading().await?;
            // Queries omit days in the future.
            if self.shared.days.is_some() {
                return Ok(());
            }
            checks::history_rows(self.history_rows().await?, &self.shared.tally(), is_final)
        };
        eventually(HISTORY_LAG_MAX, compare).await
    }

    async fn history_rows(&self) -> Result<Rows> {
        let (query, mut rows) = (Query::by([column::WORKING_GROUP]).since(Duration::MAX), Rows::default());
        for (group, sum) in History::open(&self.probe.history)?.sum(&query).await? {
            if group[0] == KILLED_GROUP {
                rows.in_killed_tasks += sum.jobs;
            } else {
                rows.finished += sum.finished;
                rows.unsuccessful += sum.jobs - sum.finished;
            }
        }
        Ok(rows)
    }
}
