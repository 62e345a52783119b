//! The state that the submitters, workers and operator of a run share.

use super::checks::Check;
use super::draw::Noise;
use super::plan::{Goal, Plan};
use super::record::{Record, Tally};
use super::starts::Starts;
use crate::harness::cluster::days::Days;
use crate::harness::counter::Counter;
use crate::harness::workers::shipped::drain_after;
use anyhow::{Result, anyhow};
use futures::TryFutureExt as _;
use moso_client::v1::SubmitReply;
use moso_client::{Client, Submission, WorkerHandle, WorkerReport};
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// The group of the tasks that will be killed, by which lists, counts and the history tell them from the others.
pub const KILLED_GROUP: &str = "killed";
/// Bounds the record's memory if the cluster accepts jobs faster than it runs them.
const LIVE_JOBS_MAX: u64 = 10_000_000;
/// A load whose submissions end later than this part of its length has not had its rate.
const LATENESS_MAX: f64 = 0.02;
/// A handler does not learn when its result is recorded, so the record may be ahead of the cluster by this much.
pub const SETTLING: Duration = Duration::from_secs(30);
const EXAMPLES_MAX: usize = 8;
const POLL: Duration = Duration::from_millis(20);

pub fn unix_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Problems {
    pub count: u64,
    /// The first problem of each kind.
    pub examples: Vec<String>,
}

pub struct Shared {
    pub plan: Plan,
    pub patience: Duration,
    pub noise: Noise,
    pub days: Option<Arc<Days>>,
    pub record: Mutex<Record>,
    pub starts: Starts,
    pub problems: Mutex<BTreeMap<Check, Problems>>,
    /// Why the jobs could not be submitted at their rate.
    pub overload: OnceLock<String>,
    /// Counts the beginnings and ends of incidents, so it is odd during one.
    pub incident_edges: Counter,
    /// The same for the restarts of killed nodes, which can overlap with incidents.
    pub restart_edges: Counter,
    /// The fewest jobs that ran at once outside incidents, if the workload keeps all slots busy.
    pub running_min: OnceLock<u64>,
    began: OnceLock<Instant>,
    /// What users have yet to do, such as awaiting an output or killing a task.
    errands: Mutex<JoinSet<()>>,
    workers: Mutex<JoinSet<()>>,
    stop_workers: watch::Sender<()>,
}

impl Shared {
    pub fn new(plan: Plan, patience: Duration, days: Option<Arc<Days>>) -> Arc<Shared> {
        let (noise, starts) = (Noise::new(plan.seed), Starts::new(&plan));
        let (record, problems, overload, incident_edges, began, errands, workers, stop_workers) = Default::default();
        Arc::new(Shared {
            plan,
            patience,
            noise,
            days,
            record,
            starts,
            problems,
            overload,
            incident_edges,
            restart_edges: Counter::default(),
            running_min: OnceLock::new(),
            began,
            errands,
            workers,
            stop_workers,
        })
    }

    pub fn begin(&self) {
        self.began.get_or_init(Instant::now);
    }

    /// The time since the load began.
    pub fn now(&self) -> Duration {
        self.began.get().map_or(Duration::ZERO, Instant::elapsed)
    }

    pub async fn sleep_until(&self, time: Duration) {
        // Even a sleep that is over would wait for the timer's next tick.
        if let Some(began) = self.began.get().filter(|began| began.elapsed() < time) {
            sleep_until(*began + time).await;
        }
    }

    pub fn tally(&self) -> Tally {
        self.record.lock().tally
    }

    /// Lets a check fail if this is an error. The run continues.
    pub fn note(&self, check: Check, outcome: Result<()>) {
        let Err(error) = outcome else { return };
        let (mut all, text) = (self.problems.lock(), format!("{error:#}"));
        let Problems { count, examples } = all.entry(check).or_default();
        let words = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        *count += 1;
        if examples.len() < EXAMPLES_MAX && !examples.iter().any(|known| words(known) == words(&text)) {
            examples.push(text);
        }
    }

    pub fn overloaded(&self, reason: anyhow::Error) {
        self.overload.get_or_init(|| format!("{reason:#}"));
    }

    /// Waits until a submission is due. Returns false if the load ends instead.
    pub async fn is_due(&self, due: Duration) -> bool {
        let length = self.plan.length;
        self.sleep_until(due.min(length)).await;
        let allowance = match self.plan.goal {
            Goal::Peak { .. } => Duration::MAX,
            Goal::Capacity { latency_limit, .. } => latency_limit,
            Goal::Soak | Goal::Growth { .. } => length.mul_f64(LATENESS_MAX).max(Duration::from_secs(1)),
        };
        if due < length && self.now() > length.saturating_add(allowance) {
            let percent = 100.0 * due.div_duration_f64(length);
            self.overloaded(anyhow!("only {percent:.0} % of the jobs could be submitted in time"));
        } else if self.tally().live > LIVE_JOBS_MAX {
            self.overloaded(anyhow!("more than {LIVE_JOBS_MAX} jobs are waiting"));
        }
        due < length && self.overload.get().is_none()
    }

    pub async fn submit(&self, client: &Client, submission: Submission) -> Result<SubmitReply> {
        let send = |submission| client.submit(submission).err_into();
        match &self.days {
            Some(days) => days.submit(submission, send).await,
            None => send(submission).await,
        }
    }

    /// Runs an incident, from its start until the cluster has recovered.
    pub async fn incident(&self, start: Duration, name: &str, course: impl Future<Output = Result<()>>) {
        self.sleep_until(start).await;
        println!("incident at {:.0} s: {name}", self.now().as_secs_f64());
        self.incident_edges.add(1);
        self.note(Check::Recovery, course.await);
        self.incident_edges.add(1);
        println!("incident over at {:.0} s", self.now().as_secs_f64());
    }

    pub fn edges(&self) -> [u64; 2] {
        [self.incident_edges.get(), self.restart_edges.get()]
    }

    /// Whether there has been an incident or a restart since [`edges`](Self::edges) returned this value.
    pub fn has_had_incident(&self, edges: [u64; 2]) -> bool {
        edges.iter().any(|count| count % 2 == 1) || edges != self.edges()
    }

    /// Waits until `left` is zero. Returns false if it does not reach a new low within `patience`.
    pub async fn count_down(&self, patience: Duration, left: impl Fn(Tally) -> u64) -> bool {
        let (mut lowest, mut idle) = (u64::MAX, Duration::ZERO);
        while idle <= patience {
            match left(self.tally()) {
                0 => return true,
                left if left < lowest => (lowest, idle) = (left, Duration::ZERO),
                // Polls are counted, so that a stall of this process is not blamed on the cluster.
                _ => idle += POLL,
            }
            sleep(POLL).await;
        }
        false
    }

    /// Waits until all jobs have run and their users are done, or nothing happens any more.
    pub async fn await_all_jobs(&self) {
        // The tally is read last, because an errand adds its jobs before it ends.
        let left = || self.errands_left() + self.tally().due_to_run();
        if self.count_down(self.patience, |_| left()).await {
            self.count_down(SETTLING, |tally| tally.awaiting_retry + tally.due_to_run()).await;
        }
    }

    pub fn spawn_errand(&self, errand: impl Future<Output = ()> + Send + 'static) {
        self.errands_left();
        self.errands.lock().spawn(errand);
    }

    pub fn errands_left(&self) -> u64 {
        let mut errands = self.errands.lock();
        while let Some(ended) = errands.try_join_next() {
            self.note(Check::Jobs, ended.map_err(Into::into));
        }
        errands.len() as u64
    }

    pub fn spawn_worker(
        self: &Arc<Self>,
        handle: WorkerHandle,
        working: impl Future<Output = moso_client::Result<WorkerReport>> + Send + 'static,
    ) {
        let (shared, mut stop) = (self.clone(), self.stop_workers.subscribe());
        self.workers.lock().spawn(async move {
            let report = drain_after(handle, working, stop.changed(), shared.patience).await;
            let count = |report: WorkerReport| shared.record.lock().tally.void_leases += report.lost + report.refused;
            shared.note(Check::Jobs, report.map(count));
        });
    }

    /// Returns once the cluster has recorded the results of all workers.
    pub async fn stop_workers(&self) {
        self.stop_workers.send_replace(());
        let workers = std::mem::take(&mut *self.workers.lock());
        workers.join_all().await;
    }

    /// Ends all tasks, which would otherwise keep this value alive.
    pub fn abort(&self) {
        self.errands.lock().abort_all();
        self.workers.lock().abort_all();
    }
}
