//! The client crate's `Worker`s, as users run them, and a record of whether their jobs ran undisturbed.

use crate::harness::workers::shipped::occupy;
use crate::harness::workers::worker::labelled_worker;
use anyhow::{Context as _, Result, bail};
use moso_client::{Client, Job, JobOutcome, Stop, Worker, WorkerReport};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A worker on a machine of its own. It should have the client to itself.
pub fn worker(client: &Client, number: u32, slots: u32) -> Worker {
    labelled_worker(client).name(format!("machine-{number}:1")).slots(slots as usize)
}

/// Each worker has connections of its own.
pub fn raise_open_files_limit() -> Result<()> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).context("cannot raise the limit on open files")
}

/// A running job was told to stop, or a job was started again.
#[derive(Clone, Debug)]
pub struct Interruption {
    pub at: Instant,
    pub attempt: u32,
    /// `None`: it was started again.
    pub stop: Option<Stop>,
    pub had_grace: bool,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Counts {
    pub started: u64,
    pub running: u64,
    /// Running jobs whose leases were confirmed since a given time.
    pub confirmed: u64,
    /// Jobs that were stopped or started again, each counted once.
    pub interrupted: u64,
}

/// What the handlers of all jobs share.
#[derive(Default)]
pub struct Handlers {
    jobs: Mutex<Jobs>,
    /// While this is true, jobs finish at once.
    pub finish: watch::Sender<bool>,
}

#[derive(Default)]
struct Jobs {
    started: u64,
    seen: HashSet<u64>,
    running: HashMap<(u64, u32), Job>,
    /// The first interruption of each job.
    interrupted: BTreeMap<u64, Interruption>,
}

impl Jobs {
    fn interrupt(&mut self, job: &Job, stop: Option<Stop>) {
        let (attempt, had_grace) = (job.attempt, !job.outage_grace().is_zero());
        self.interrupted.entry(job.id).or_insert(Interruption { at: Instant::now(), attempt, stop, had_grace });
    }
}

impl Handlers {
    /// Runs a job until `work` ends or all jobs [finish](Self::finish).
    pub async fn run(self: Arc<Self>, job: Job, work: impl Future<Output = ()>) -> JobOutcome {
        self.begin(&job);
        let stop = occupy(&job, &self.finish, work).await;
        let mut jobs = self.jobs.lock();
        jobs.running.remove(&(job.id, job.attempt));
        if stop.is_none() {
            return JobOutcome::finished();
        }
        jobs.interrupt(&job, stop);
        JobOutcome::cancelled()
    }

    fn begin(&self, job: &Job) {
        let mut jobs = self.jobs.lock();
        jobs.started += 1;
        jobs.running.insert((job.id, job.attempt), job.clone());
        if !jobs.seen.insert(job.id) {
            jobs.interrupt(job, None);
        }
    }

    /// Without a time, confirmed jobs are not counted, which saves a pass over all of them.
    pub fn counts(&self, confirmed_since: Option<Instant>) -> Counts {
        let jobs = self.jobs.lock();
        let confirmed = |since| jobs.running.values().filter(|job| job.confirmed_at() >= since).count();
        Counts {
            started: jobs.started,
            running: jobs.running.len() as u64,
            confirmed: confirmed_since.map_or(0, confirmed) as u64,
            interrupted: jobs.interrupted.len() as u64,
        }
    }

    pub fn are_confirmed_since(&self, since: Instant) -> bool {
        self.jobs.lock().running.values().all(|job| job.confirmed_at() >= since)
    }

    pub fn interruptions(&self) -> BTreeMap<u64, Interruption> {
        self.jobs.lock().interrupted.clone()
    }
}

/// Workers that run until this is dropped.
#[derive(Default)]
pub struct Fleet {
    pub handlers: Arc<Handlers>,
    workers: JoinSet<moso_client::Result<WorkerReport>>,
}

impl Fleet {
    /// Starts a worker whose jobs last as long as `work`.
    pub fn add<F>(&mut self, worker: Worker, work: impl Fn(&Job) -> F + Send + Sync + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let handlers = self.handlers.clone();
        self.workers.spawn(worker.run(move |job| {
            let work = work(&job);
            handlers.clone().run(job, work)
        }));
    }

    /// Fails if a worker has ended.
    pub fn check(&mut self) -> Result<()> {
        let Some(ended) = self.workers.try_join_next() else { return Ok(()) };
        bail!("a worker exited early: {:?}", ended??)
    }
}
