//! State shared by submitters, workers and the run.

use super::body;
use super::history::{History, SubmissionId};
use crate::cluster::namespace::LABEL;
use moso_client::v1::{JobSpec, RetryPolicy, TaskSpec};
use moso_client::{Client, Submission};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use serde::Serialize;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;

/// More attempts than any run needs, so that every job can succeed.
pub(super) const ATTEMPTS: u32 = 1_000;
/// Its jobs do not count towards the backlog.
pub(super) const WAITING_QUEUE: &str = "chaos-waiting";
const TASK_JOBS_MAX: u32 = 10;

/// Share of the submissions whose last job waits for the first.
const WAITS: f64 = 0.2;
/// How often the cluster is asked how many jobs are ready, and how long its reply counts.
const READY_POLL: Duration = Duration::from_millis(100);
const READY_OLD: Duration = Duration::from_millis(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// Jobs are submitted and run; workers die and fall silent.
    Load,
    /// No new jobs; workers behave.
    Drain,
    Over,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Operations {
    pub submits: u64,
    pub leases: u64,
    pub heartbeats: u64,
    pub results: u64,
}

impl Operations {
    pub fn sum(&self) -> u64 {
        self.submits + self.leases + self.heartbeats + self.results
    }
}

pub(super) struct Load {
    /// This client has short timeouts, so that submitters and workers see unknown outcomes.
    pub client: Client,
    /// The same for workers, which may be far away.
    pub workers: Client,
    pub history: Arc<History>,
    pub operations: Mutex<Operations>,
    /// The session of each worker, by its name.
    pub sessions: Mutex<HashMap<String, u64>>,
    pub queue: String,
    /// Submitters pause while this many jobs are ready.
    pub backlog: u64,
    pub job_max: Duration,
    /// Jobs ready according to the cluster's latest reply, and when it was asked, ns since the run began.
    ready: AtomicU64,
    ready_ns: AtomicU64,
    phase: watch::Sender<Phase>,
    problems: Mutex<Vec<String>>,
}

impl Load {
    pub fn new(
        [client, workers]: [Client; 2],
        history: Arc<History>,
        queue: &str,
        backlog: u64,
        job_max: Duration,
    ) -> Load {
        Load {
            sessions: Mutex::default(),
            client,
            workers,
            history,
            operations: Mutex::default(),
            queue: queue.to_owned(),
            backlog,
            job_max,
            ready: AtomicU64::new(0),
            ready_ns: AtomicU64::new(0),
            phase: watch::Sender::new(Phase::Load),
            problems: Mutex::default(),
        }
    }

    pub fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    pub fn enter(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    /// Waits for this phase or a later one.
    pub async fn reached(&self, phase: Phase) {
        // The sender lives as long as `self`.
        let _ = self.phase.subscribe().wait_for(|now| *now >= phase).await;
    }

    /// Keeps `ready` up to date until the run is over.
    pub async fn watch_ready(self: Arc<Self>) {
        while self.phase() < Phase::Over {
            let asked_ns = self.history.now_ns();
            if let Ok(cluster) = self.client.cluster().await {
                let queues = cluster.queues.iter().filter(|queue| queue.queue != WAITING_QUEUE);
                self.ready.store(queues.map(|queue| queue.ready).sum(), Relaxed);
                self.ready_ns.store(asked_ns, Relaxed);
            }
            tokio::time::sleep(READY_POLL).await;
        }
    }

    /// Whether enough jobs are ready. An old reply does not count, as all may have been leased since.
    pub fn is_full(&self) -> bool {
        let age_ns = self.history.now_ns().saturating_sub(self.ready_ns.load(Relaxed));
        age_ns < READY_OLD.as_nanos() as u64 && self.ready.load(Relaxed) >= self.backlog
    }

    /// Records a reply that no cluster may give.
    pub fn problem(&self, problem: String) {
        let mut problems = self.problems.lock();
        // Each problem is recorded once: the same defect may show in many replies.
        if !problems.contains(&problem) && problems.len() < 100 {
            println!("           PROBLEM: {problem}");
            problems.push(problem);
        }
    }

    pub fn problems(&self) -> Vec<String> {
        self.problems.lock().clone()
    }

    /// The task's name and the jobs' bodies contain the submission's id.
    pub fn draw_submission(&self, rng: &mut StdRng) -> (Submission, u32) {
        let id = self.client.submission_id();
        let body = |position: u32| body::make(id, position);
        let jobs = rng.random_range(1..=TASK_JOBS_MAX);
        let is_array = rng.random_bool(0.3);
        let task = TaskSpec {
            name: SubmissionId(id).to_string(),
            queue: self.queue.clone(),
            owner: "chaos".to_owned(),
            priority: 1_000,
            label: LABEL.to_owned(),
            body_type: "chaos".to_owned(),
            retry: Some(endless()),
            body: if is_array { body(body::SHARED).into() } else { Default::default() },
            ..TaskSpec::default()
        };
        let submission = Submission::new(task).with_id(id);
        let submission = match is_array {
            true => submission.array(jobs),
            false => {
                let spec = |position| JobSpec { body: body(position).into(), ..JobSpec::default() };
                let mut specs: Vec<JobSpec> = (0..jobs).map(spec).collect();
                if let [_, .., last] = &mut specs[..]
                    && rng.random_bool(WAITS)
                {
                    last.depends_on = vec![0];
                }
                submission.jobs(specs)
            }
        };
        (submission, jobs)
    }
}

pub(super) fn endless() -> RetryPolicy {
    RetryPolicy::without_delay(ATTEMPTS)
}

/// The submission named by a job's body, if the body is intact.
pub(super) fn submission_of(leased: &[u8], index: u32) -> Option<SubmissionId> {
    [index, body::SHARED].into_iter().find_map(|position| body::verified(leased, position)).map(SubmissionId)
}
