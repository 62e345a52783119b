//! What all parts of a run share: client, clock, ledger and latencies.

use crate::harness::backlog::{Backlog, Side};
use crate::harness::counter::Counter;
use crate::harness::ledger::{Ending, Ledger};
use crate::harness::mark::Mark;
use crate::harness::measure::flow::Flow;
use crate::harness::measure::histogram::{Latencies, Step, Times};
use crate::harness::measure::rate::Pacing;
use crate::harness::pace::Pace;
use anyhow::{Context, Result, bail};
use moso_bench::workload::Workload;
use moso_client::{Client, Submission};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinHandle;

const POLL: Duration = Duration::from_millis(20);

/// A submission and its number of jobs.
pub type Jobs = (Submission, u32);

/// A run, against a moso cluster by default.
pub struct Run<C = Client> {
    pub client: C,
    pub ledger: Ledger,
    pub latencies: Latencies,
    pub pacing: Pacing,
    /// Times from sending a heartbeat to its reply.
    pub heartbeats: Times,
    pub flow: Flow,
    /// Set if the run keeps a backlog.
    pub backlog: OnceLock<Backlog>,
    /// Distinguishes this run's jobs from those left by another.
    pub number: u32,
    sites: Option<Sites>,
    running: AtomicU64,
    running_peak: AtomicU64,
    /// Leases that their holders were told they had lost.
    pub leases_lost: Counter,
    /// Holders' streams that broke and were replaced.
    pub reconnects: Counter,
    /// Task ids with their numbers of jobs.
    tasks: Mutex<Vec<(u64, u32)>>,
    started: Instant,
    stop: watch::Sender<bool>,
    failure: Mutex<Option<anyhow::Error>>,
    parts: Mutex<Vec<JoinHandle<()>>>,
}

struct Sites {
    workload: Arc<Workload>,
    /// Finished and failed jobs of each site.
    ended: Vec<[Counter; 2]>,
}

impl<C> Run<C> {
    /// `workload` is set for a replay, to count by site.
    pub fn new(client: C, workload: Option<Arc<Workload>>) -> Arc<Self> {
        let sites = workload
            .map(|workload| Sites { ended: workload.sites.iter().map(|_| Default::default()).collect(), workload });
        Arc::new(Run {
            client,
            ledger: Ledger::new(),
            latencies: Latencies::default(),
            pacing: Pacing::default(),
            heartbeats: Times::default(),
            flow: Flow::new(),
            backlog: OnceLock::new(),
            number: rand::random(),
            sites,
            running: AtomicU64::new(0),
            running_peak: AtomicU64::new(0),
            leases_lost: Counter::default(),
            reconnects: Counter::default(),
            tasks: Mutex::new(Vec::new()),
            started: Instant::now(),
            stop: watch::Sender::new(false),
            failure: Mutex::new(None),
            parts: Mutex::new(Vec::new()),
        })
    }

    /// µs since the run began.
    pub fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    pub fn moment(&self, at_us: u64) -> tokio::time::Instant {
        (self.started + Duration::from_micros(at_us)).into()
    }

    /// Records that the end of a job was accepted. `due_us`: when its report was due.
    pub fn ended(&self, job: u64, mark: &Mark, ending: Ending, due_us: u64, now_us: u64) {
        self.latencies.record(Step::Finish, due_us, now_us);
        self.latencies.record(Step::Whole, mark.intended_us, now_us);
        self.ledger.accepted(job, ending);
        if let Some(sites) = &self.sites
            && let Some(record) = sites.workload.records.get(mark.record as usize)
        {
            sites.ended[usize::from(record.site)][ending as usize].add(1);
        }
    }

    /// Finished and failed jobs of each site; empty unless it is a replay.
    pub fn by_site(&self) -> Vec<(String, u64, u64)> {
        let Some(sites) = &self.sites else {
            return Vec::new();
        };
        let names = sites.workload.sites.iter().cloned();
        names.zip(&sites.ended).map(|(name, [finished, failed])| (name, finished.get(), failed.get())).collect()
    }

    /// Waits while this side has to pause for the backlog to keep its size.
    pub async fn keep_backlog(&self, side: Side) {
        if let Some(backlog) = self.backlog.get()
            && backlog.pauses(side, &self.ledger)
        {
            tokio::select! {
                () = backlog.resumed(side, &self.ledger) => {}
                () = self.stopped() => {}
            }
        }
    }

    pub fn hold(&self, jobs: u64) {
        let now = self.running.fetch_add(jobs, Relaxed) + jobs;
        self.running_peak.fetch_max(now, Relaxed);
    }

    pub fn release(&self, jobs: u64) {
        self.running.fetch_sub(jobs, Relaxed);
    }

    pub fn running(&self) -> u64 {
        self.running.load(Relaxed)
    }

    pub fn running_peak(&self) -> u64 {
        self.running_peak.load(Relaxed)
    }

    pub fn tasks(&self) -> Vec<(u64, u32)> {
        self.tasks.lock().clone()
    }

    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    pub async fn stopped(&self) {
        // The sender lives as long as `self`.
        let _ = self.stop.subscribe().wait_for(|stop| *stop).await;
    }

    pub fn is_stopped(&self) -> bool {
        *self.stop.borrow()
    }

    /// Ends the run with an error. The first one is kept.
    pub fn fail(&self, reason: anyhow::Error) {
        self.failure.lock().get_or_insert(reason);
        self.stop();
    }

    /// Runs part of the load; its failure ends the run.
    pub fn spawn(self: &Arc<Self>, part: impl Future<Output = Result<()>> + Send + 'static)
    where
        C: Send + Sync + 'static,
    {
        let run = self.clone();
        let part = tokio::spawn(async move {
            if let Err(error) = part.await {
                run.fail(error);
            }
        });
        self.parts.lock().push(part);
    }

    /// Waits for all parts to end.
    pub async fn join(&self) -> Result<()> {
        let parts = std::mem::take(&mut *self.parts.lock());
        for part in parts {
            if let Err(error) = part.await {
                self.fail(error.into());
            }
        }
        self.check()
    }

    /// Waits for `done`. `false`: the run failed, or nothing happened for `timeout`.
    pub async fn wait_until(&self, timeout: Duration, done: impl Fn(&Self) -> bool) -> bool {
        let (mut seen, mut idle) = (self.ledger.progress(), Duration::ZERO);
        while !done(self) {
            if self.is_stopped() {
                return false;
            }
            tokio::time::sleep(POLL).await;
            // Counts polls, so that a stall of this process is not blamed on the server.
            idle += POLL;
            let now = self.ledger.progress();
            if now != seen {
                (seen, idle) = (now, Duration::ZERO);
            } else if idle > timeout {
                tracing::error!("no job has made progress for {timeout:?} (--patience): giving up");
                return false;
            }
        }
        true
    }

    pub async fn wait_submitted(&self, timeout: Duration, jobs: u64) -> bool {
        self.wait_until(timeout, |run| run.ledger.submitted.get() >= jobs).await
    }

    pub async fn wait_ended(&self, timeout: Duration, jobs: u64) -> bool {
        self.wait_until(timeout, |run| run.ledger.ended.get() >= jobs).await
    }

    /// Takes the error that ended the run, if there is one.
    pub fn check(&self) -> Result<()> {
        self.failure.lock().take().map_or(Ok(()), Err)
    }

    /// Stops the load, and waits for all parts to end.
    pub async fn end(&self) -> Result<()> {
        self.stop();
        self.join().await
    }
}

impl Run {
    /// Submits at fixed times, whatever the cluster does. When all `streams` are busy a submission leaves late, which
    /// its latency shows. The streams hold clones of the result until they end.
    pub fn submit_when_due(
        self: &Arc<Self>,
        streams: u32,
        submissions: impl Iterator<Item = (u64, Jobs)> + Send + 'static,
    ) -> Arc<Pace<Jobs>> {
        self.submit_when_due_or(streams, submissions, Err)
    }

    /// Like [`submit_when_due`](Self::submit_when_due), but a failed submission ends only its stream if `on_error`
    /// returns `Ok`.
    pub fn submit_when_due_or(
        self: &Arc<Self>,
        streams: u32,
        submissions: impl Iterator<Item = (u64, Jobs)> + Send + 'static,
        on_error: impl Fn(anyhow::Error) -> Result<()> + Clone + Send + 'static,
    ) -> Arc<Pace<Jobs>> {
        let pace = Pace::start(self.started, submissions);
        for _ in 0..streams {
            let (run, pace, on_error) = (self.clone(), pace.clone(), on_error.clone());
            self.spawn(async move {
                let next = async || {
                    tokio::select! {
                        next = pace.next() => next,
                        () = run.stopped() => None,
                    }
                };
                let mut ready_us = run.now_us();
                while let Some((due_us, jobs)) = next().await {
                    let sent_us = run.now_us();
                    if let Err(error) = run.submit(jobs, due_us).await {
                        return on_error(error);
                    }
                    let done_us = run.now_us();
                    run.pacing.record(due_us, ready_us, sent_us, done_us);
                    ready_us = done_us;
                }
                Ok(())
            });
        }
        pace
    }

    /// Submits jobs that were due at `intended_us`, and enters them in the ledger.
    pub async fn submit(&self, jobs: Jobs, intended_us: u64) -> Result<()> {
        self.submit_with(&self.client, jobs, intended_us).await
    }

    /// Like [`submit`](Self::submit), through another client.
    pub async fn submit_with(&self, client: &Client, (submission, jobs): Jobs, intended_us: u64) -> Result<()> {
        let reply = client.submit(submission).await.context("submission failed")?;
        let now_us = self.now_us();
        if reply.jobs != jobs {
            bail!("{jobs} jobs were submitted, but the cluster acknowledged {}", reply.jobs);
        }
        self.latencies.record(Step::Submit, intended_us, now_us);
        self.ledger.submit(reply.first_job_id, jobs);
        self.tasks.lock().push((reply.task_id, jobs));
        Ok(())
    }
}
