//! The state that all parts of a run share: its clock, its ledger and its problems.

use super::census::Census;
use super::counter::Counter;
use super::draw::Noise;
use super::latency::Latencies;
use super::ledger::{Ledger, Tally};
use super::meter::Watched;
use super::plan::{Check, Goal, Plan};
use super::rate::Pacing;
use super::reported::Reported;
use crate::args::{Common, Plant};
use anyhow::Result;
use indicatif::ProgressBar;
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// The ledger may be ahead of the cluster's answers by this much.
pub const SETTLING: Duration = Duration::from_secs(30);
const EXAMPLES_MAX: usize = 8;
const POLL: Duration = Duration::from_millis(5);
/// After this time without progress, the cluster is asked whether it still has all jobs.
const SUSPICION: Duration = Duration::from_secs(3);

pub fn unix_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// Repeats a comparison until it succeeds or the time is over.
pub async fn eventually<T>(time: Duration, compare: impl AsyncFn() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match compare().await {
            Err(_) if started.elapsed() < time => sleep(Duration::from_millis(500)).await,
            outcome => return outcome,
        }
    }
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Problems {
    pub count: u64,
    /// The first problem of each kind.
    pub examples: Vec<String>,
}

pub struct Run {
    pub plan: Plan,
    pub seed: u64,
    pub patience: Duration,
    pub noise: Noise,
    pub ledger: Mutex<Ledger>,
    pub latencies: Latencies,
    /// Set once the run has queues in a moso cluster.
    pub census: OnceLock<Census>,
    pub watched: Mutex<Watched>,
    pub problems: Mutex<BTreeMap<Check, Problems>>,
    /// Why the cluster did not take the load.
    pub overload: OnceLock<String>,
    /// Set if the jobs stalled or fell too far behind their schedule, which may also be the generator's fault.
    pub lateness: OnceLock<String>,
    /// Counts the beginnings and ends of incidents, so it is odd during one.
    pub incident_edges: Counter,
    /// The same for the restarts of killed nodes, which can overlap with incidents.
    pub restart_edges: Counter,
    /// Once this is true, the jobs that are running or held back finish at once.
    pub release: watch::Sender<bool>,
    /// The number of loads, each of which numbers its tasks in a range of its own.
    pub loads: Counter,
    pub(super) pacing: Pacing,
    pub(super) progress: ProgressBar,
    /// Damage that is yet to be done on purpose.
    pub(super) plants: Mutex<Vec<Plant>>,
    pub(super) reported: Mutex<Reported>,
    pub(super) workers: Mutex<JoinSet<()>>,
    pub(super) stop_workers: watch::Sender<()>,
    /// What users have yet to do, such as awaiting a reply or killing a task.
    errands: Mutex<JoinSet<()>>,
    began: OnceLock<Instant>,
    has_begun: watch::Sender<bool>,
    failure: watch::Sender<Option<anyhow::Error>>,
}

impl Run {
    pub fn new(common: &Common, plan: Plan) -> Arc<Run> {
        let limit = if let Goal::Capacity(limit) = plan.goal { limit } else { Duration::MAX };
        Arc::new(Run {
            seed: common.seed,
            patience: common.timeout,
            noise: Noise::new(common.seed),
            ledger: Mutex::default(),
            latencies: Latencies::new(plan.warmup..plan.length, limit),
            census: OnceLock::new(),
            watched: Mutex::default(),
            problems: Mutex::default(),
            overload: OnceLock::new(),
            lateness: OnceLock::new(),
            incident_edges: Counter::default(),
            restart_edges: Counter::default(),
            release: watch::Sender::default(),
            loads: Counter::default(),
            pacing: Pacing::default(),
            progress: ProgressBar::new_spinner(),
            plants: Mutex::new(common.plant.iter().copied().filter(|plant| *plant != Plant::Ageing).collect()),
            reported: Mutex::default(),
            workers: Mutex::default(),
            stop_workers: watch::Sender::default(),
            errands: Mutex::default(),
            began: OnceLock::new(),
            has_begun: watch::Sender::default(),
            failure: watch::Sender::default(),
            plan,
        })
    }

    pub(super) fn begin(&self) {
        self.began.get_or_init(Instant::now);
        self.has_begun.send_replace(true);
    }

    /// The time since the load began. `None` while it is being prepared.
    pub fn clock(&self) -> Option<Duration> {
        self.began.get().map(Instant::elapsed)
    }

    pub fn now(&self) -> Duration {
        self.clock().unwrap_or_default()
    }

    /// Also waits for the load to begin.
    pub async fn sleep_until(&self, time: Duration) {
        if self.began.get().is_none() {
            let _ = self.has_begun.subscribe().wait_for(|has_begun| *has_begun).await;
        }
        // Even a sleep that is over would wait for the timer's next tick.
        match self.began.get().filter(|began| began.elapsed() < time).map(|began| began.checked_add(time)) {
            Some(Some(end)) => sleep_until(end).await,
            Some(None) => std::future::pending().await,
            None => {}
        }
    }

    /// Sleeps until a time of the load. Returns false as soon as the load has been given up.
    pub async fn lasts_until(&self, time: Duration) -> bool {
        while self.now() < time && self.why_given_up().is_none() {
            self.sleep_until(time.min(self.now() + Duration::from_secs(1))).await;
        }
        self.why_given_up().is_none()
    }

    pub fn why_given_up(&self) -> Option<&String> {
        self.overload.get().or(self.lateness.get())
    }

    pub fn tally(&self) -> Tally {
        self.ledger.lock().tally
    }

    /// Prints a line with the time of the run.
    pub fn say(&self, text: &str) {
        self.progress.suspend(|| println!("{:6.1} s  {text}", self.now().as_secs_f64()));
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

    /// Ends the load, and lets the run fail.
    pub fn overloaded(&self, reason: anyhow::Error) {
        self.overload.get_or_init(|| format!("{reason:#}"));
    }

    /// Ends the command with an error, and without a report. The first error is kept.
    pub fn fail(&self, error: anyhow::Error) {
        self.failure.send_modify(|first| _ = first.get_or_insert(error));
    }

    /// Runs a step of the command, unless another part of the run [fails](Self::fail) first.
    pub async fn unless_failed<T>(&self, step: impl Future<Output = Result<T>>) -> Result<T> {
        let mut failure = self.failure.subscribe();
        let done = tokio::select! {
            _ = failure.wait_for(Option::is_some) => None,
            done = step => Some(done),
        };
        self.failure.send_replace(None).map(Err).or(done).expect("the step has ended unless there is a failure")
    }

    /// Runs an incident, from its start until the cluster has recovered.
    pub async fn incident(&self, start: Duration, name: &str, course: impl Future<Output = Result<()>>) {
        if !self.lasts_until(start).await {
            return;
        }
        self.say(&format!("incident: {name}"));
        self.incident_edges.add(1);
        self.note(Check::Recovery, course.await);
        self.incident_edges.add(1);
        self.say("the incident is over");
    }

    pub fn edges(&self) -> [u64; 2] {
        [self.incident_edges.get(), self.restart_edges.get()]
    }

    /// Whether there has been an incident or a restart since [`edges`](Self::edges) returned this value.
    pub fn has_had_incident(&self, edges: [u64; 2]) -> bool {
        edges.iter().any(|count| count % 2 == 1) || edges != self.edges()
    }

    /// Waits until `left` is zero. Returns false if it does not reach a new low within `patience`, or if it is waiting
    /// for jobs that the cluster has lost. A stall beyond the run's own patience fails the run.
    pub async fn count_down(&self, patience: Duration, left: impl Fn(Tally) -> u64) -> bool {
        let (mut lowest, mut idle, mut asked) = (u64::MAX, Duration::ZERO, Duration::ZERO);
        while idle <= patience && self.failure.borrow().is_none() {
            match left(self.tally()) {
                0 => return true,
                left if left < lowest => (lowest, idle, asked) = (left, Duration::ZERO, Duration::ZERO),
                // Polls are counted, so that a stall of this process is not blamed on the cluster.
                _ => idle += POLL,
            }
            if let Some(census) = self.census.get().filter(|_| idle > asked + SUSPICION) {
                asked = idle;
                if census.has_lost_jobs(|| self.tally()).await {
                    break;
                }
            }
            // A doubled job hides a lost one from that count, and such a run has failed anyway.
            if idle > SETTLING / 2 && self.tally().doubled > 0 {
                break;
            }
            sleep(POLL).await;
        }
        if idle > self.patience {
            self.lateness.get_or_init(|| format!("no job made progress for {patience:?}"));
        }
        false
    }

    /// Waits until only `backlog` jobs have yet to run, and all other results are recorded.
    pub async fn drain_to(&self, backlog: u64, patience: Duration) -> bool {
        // The tally is read after the errands, because an errand adds its jobs before it ends.
        let left = || self.errands_left() + self.tally().due_to_run().saturating_sub(backlog);
        self.count_down(patience, |_| left() + self.reported.lock().len() as u64).await
    }

    /// Waits until all jobs have run and their users are done, or nothing happens any more.
    pub async fn await_all_jobs(&self) {
        if self.drain_to(0, self.patience).await {
            self.count_down(SETTLING, |tally| tally.awaiting_retry + tally.due_to_run()).await;
        }
    }

    pub fn spawn_errand(&self, errand: impl Future<Output = ()> + Send + 'static) {
        self.errands_left();
        self.errands.lock().spawn(errand);
    }

    pub(super) fn errands_left(&self) -> u64 {
        let mut errands = self.errands.lock();
        while let Some(ended) = errands.try_join_next() {
            self.note(Check::Jobs, ended.map_err(Into::into));
        }
        errands.len() as u64
    }

    /// Ends all tasks, which would otherwise keep this value alive.
    pub(super) fn abort(&self) {
        self.errands.lock().abort_all();
        self.workers.lock().abort_all();
        self.progress.finish_and_clear();
    }
}
