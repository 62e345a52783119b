//! The operator's questions, whose answers are compared with the ledger.

use super::checks::{self, HISTORY_LAG_MAX, Listed, Rows};
use crate::args::Workload;
use crate::cluster::Target;
use crate::cluster::http::Connector;
use crate::cluster::metrics::Metrics;
use crate::driver::Driver;
use crate::driver::census::{Census, compare_count};
use crate::driver::ledger::{Digest, Failure, KILLED_GROUP};
use crate::driver::moso::Moso;
use crate::driver::plan::Check;
use crate::driver::run::{Run, SETTLING, eventually, unix_ms};
use anyhow::{Context, Result, ensure};
use futures::TryStreamExt as _;
use futures::future::try_join_all;
use moso_client::Client;
use moso_client::v1::{ListRequest, Selector};
use moso_history::{History, Query};
use moso_proto::ListOrder;
use moso_proto::history::column;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, interval, sleep};

/// The default of `moso jobs` and `moso tasks`.
const PAGE: u32 = 100;
pub const OPERATOR_INTERVAL: Duration = Duration::from_secs(5);

pub struct Operator<'a> {
    run: &'a Run,
    server: &'a Moso<'a>,
    pub client: &'a Client,
    pub census: &'a Census,
    workload: Workload,
    connector: Connector,
    /// The nodes' HTTP ports.
    addresses: Vec<String>,
    pub history: PathBuf,
    pub history_lag_max_s: Mutex<f64>,
}

fn failed() -> Selector {
    Selector { states: vec!["failed".into()], ..Selector::default() }
}

impl<'a> Operator<'a> {
    pub async fn new(driver: &'a Driver<Moso<'a>>, target: &Target, workload: Workload) -> Result<Self> {
        let client = &driver.server.client;
        Ok(Operator {
            run: &driver.run,
            server: &driver.server,
            client,
            census: driver.census(),
            workload,
            connector: Connector::new(client.options())?,
            addresses: target.local().await?.http_addrs(),
            history: client.cluster().await?.history.into(),
            history_lag_max_s: Mutex::default(),
        })
    }

    /// Lists recent failures, asks for the status and scrapes the metrics, until the future is dropped.
    pub async fn watch(&self) -> Infallible {
        let run = self.run;
        // Even a short soak needs several rounds.
        let period = if run.plan.is_soak() { run.plan.length / 20 } else { Duration::MAX };
        let period = period.clamp(Duration::from_millis(250), OPERATOR_INTERVAL);
        // A round that coincided with a reading would wait for it.
        sleep(period / 2).await;
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let began = Instant::now();
            self.list_recent_failures(SETTLING).await;
            run.note(Check::Answers, self.client.status().await.map(drop).context("the status"));
            run.note(Check::Answers, self.history_lag_s().await.map(drop).context("the metrics"));
            run.watched.lock().operator_ms = began.elapsed().as_secs_f64() * 1e3;
        }
    }

    async fn scrape(&self) -> Result<Vec<Metrics>> {
        let _all_are_up = self.server.all_are_up.read().await;
        try_join_all(self.addresses.iter().map(|address| Metrics::read(&self.connector, address))).await
    }

    async fn history_lag_s(&self) -> Result<f64> {
        let lag_s = self.scrape().await?.iter().map(|node| node.get("moso_history_lag_seconds")).fold(0.0, f64::max);
        self.run.watched.lock().history_lag_s = lag_s;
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
        let mut known: Vec<Failure> = self.run.ledger.lock().recent_failures.clone().into();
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
        self.run.note(Check::Answers, jobs.await.context("the list of the newest failed jobs"));
        // Only a task with a single job fails whenever a job does.
        if self.workload == Workload::Service {
            let tasks = async {
                let (tasks, _) = self.client.newest_tasks(failed(), PAGE).await?;
                ensure!(tasks.iter().all(|task| task.state == "failed"), "it has tasks in other states");
                let page: Vec<_> = tasks.iter().map(|it| Listed { id: it.task_id, ended_ms: it.ended_ms }).collect();
                checks::newest_failures((&page, PAGE as usize), &known, |failure| failure.task_id, ended_ms).await
            };
            self.run.note(Check::Answers, tasks.await.context("the list of the newest failed tasks"));
        }
    }

    /// Compares the ended jobs, once all workers have stopped.
    pub async fn compare_ended(&self) {
        let (run, tally) = (self.run, self.run.tally());
        self.list_recent_failures(Duration::ZERO).await;
        let failures = async {
            let (mut jobs, mut listed) = (self.client.stream_jobs(failed()), Digest::default());
            while let Some(job) = jobs.try_next().await? {
                if job.group != KILLED_GROUP {
                    listed.add(job.job_id);
                }
            }
            checks::all_failures(listed, run.ledger.lock().failed)
        };
        run.note(Check::Answers, failures.await.context("the list of all failed jobs"));
        let status = async || {
            let cluster = self.client.cluster().await?;
            let live = cluster.shards.iter().map(|shard| shard.live).sum();
            compare_count("live jobs in its status", live, tally.live - tally.unacknowledged..=tally.live)
        };
        run.note(Check::Answers, eventually(SETTLING, status).await);
        let metrics = async || {
            let nodes = self.scrape().await?;
            for (state, known) in [("finished", tally.finished), ("failed", tally.failed)] {
                let found: f64 =
                    nodes.iter().map(|node| node.sum("moso_jobs_ended_total", &format!("state={state:?}"))).sum();
                // A killed node has lost its counters.
                let least = if run.plan.kill_every.is_some() { 0 } else { known };
                compare_count(
                    &format!("{state} jobs in its metrics"),
                    found as u64,
                    least..=known + tally.in_killed_tasks,
                )?;
            }
            Ok(())
        };
        run.note(Check::Answers, eventually(SETTLING, metrics).await);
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
        eventually(self.run.patience.max(HISTORY_LAG_MAX), has_caught_up).await
    }

    /// Waits for the history and compares its files, which unlike the metric are proof. `before_reading` is called in
    /// between.
    pub async fn compare_history(&self, is_final: bool, before_reading: impl AsyncFn() -> Result<()>) -> Result<()> {
        // The metric may not yet know of the last jobs.
        let compare = async || {
            self.await_history().await?;
            before_reading().await?;
            // Queries omit days in the future.
            if self.run.plan.days().is_some() {
                return Ok(());
            }
            let rows = self.history_rows().await?;
            let failed = self.run.ledger.lock().still_failed();
            checks::history_rows(rows, &self.run.tally(), failed, is_final)
        };
        eventually(HISTORY_LAG_MAX, compare).await
    }

    async fn history_rows(&self) -> Result<Rows> {
        let (query, mut rows) = (Query::by([column::WORKING_GROUP]).since(Duration::MAX), Rows::default());
        for (group, sum) in History::open(&self.history)?.sum(&query).await? {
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
