//! Users during a maintenance run: they submit single jobs and query them at a fixed rate, through the client with
//! default options. Any error that the client returns counts as a failure.

use crate::harness::cluster::access::Access;
use crate::harness::measure::histogram::{Spread, Times};
use crate::harness::measure::rate::{Pacing, Rate};
use anyhow::{Context, Result};
use moso_client::v1::TaskSpec;
use moso_client::{Client, Job, JobOutcome, Submission, Worker, WorkerHandle, WorkerReport};
use moso_local::LocalCluster;
use moso_proto::object::{Queue, kind};
use parking_lot::Mutex;
use serde::Serialize;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const QUEUE: &str = "upkeep-traffic";
/// Each user waits for one reply at a time.
const USERS: u32 = 16;
/// Worker sessions, and jobs that each runs at once.
const WORKERS: usize = 3;
const SLOTS: usize = 16;
const SHOWN: usize = 5;

#[derive(Clone, Debug, Default, Serialize)]
pub struct PhaseReport {
    pub phase: String,
    pub seconds: f64,
    pub requests: u64,
    pub failed: u64,
    pub failures: Vec<String>,
    /// Measured from when a request was due.
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
    pub rate: Option<Rate>,
}

struct Phase {
    name: String,
    since: Instant,
    latencies: Times,
    pacing: Pacing,
    failed: u64,
    failures: Vec<String>,
}

impl Phase {
    fn new(name: &str) -> Self {
        let latencies = Times::default();
        Phase {
            name: name.to_owned(),
            since: Instant::now(),
            latencies,
            pacing: Pacing::default(),
            failed: 0,
            failures: Vec::new(),
        }
    }

    fn report(self) -> PhaseReport {
        let Spread { count, p50_ms, p99_ms, max_ms } = self.latencies.spread();
        let Phase { name, since, failed, failures, pacing, .. } = self;
        let seconds = since.elapsed().as_secs_f64();
        PhaseReport {
            phase: name,
            seconds,
            requests: count,
            failed,
            failures,
            p50_ms,
            p99_ms,
            max_ms,
            rate: pacing.rate(),
        }
    }
}

pub struct Traffic {
    phase: Arc<Mutex<Phase>>,
    stop: Arc<AtomicBool>,
    users: Vec<JoinHandle<()>>,
    workers: Vec<(WorkerHandle, JoinHandle<moso_client::Result<WorkerReport>>)>,
}

impl Traffic {
    /// `rate`: requests per second.
    pub async fn start(cluster: &LocalCluster, operator: &Client, rate: f64, phase: &str) -> Result<Traffic> {
        let (client, site) = (Access::submitter(cluster)?.client().await?, Access::worker(cluster)?);
        operator.put_object(kind::QUEUE, QUEUE, &Queue::default(), None).await.context("cannot configure the queue")?;
        let mut traffic = Traffic {
            phase: Arc::new(Mutex::new(Phase::new(phase))),
            stop: Arc::default(),
            users: Vec::new(),
            workers: Vec::new(),
        };
        for number in 0..WORKERS {
            let worker = Worker::new(&site.client().await?).queue(QUEUE).slots(SLOTS).name(format!("upkeep-{number}"));
            let handle = worker.handle();
            let run = worker.run(|_: Job| async { JobOutcome::finished() });
            traffic.workers.push((handle, tokio::spawn(run)));
        }
        // Each user makes two requests per round.
        let round = Duration::from_secs_f64(2.0 * f64::from(USERS) / rate);
        let started = Instant::now();
        let us = move |time: Instant| (time - started).as_micros() as u64;
        for number in 0..USERS {
            let first = started + round.mul_f64(f64::from(number) / f64::from(USERS));
            let (client, phase, stop) = (client.clone(), traffic.phase.clone(), traffic.stop.clone());
            traffic.users.push(tokio::spawn(async move {
                let mut due = first;
                while !stop.load(Relaxed) {
                    let ready = Instant::now();
                    tokio::time::sleep_until(due).await;
                    let sent = Instant::now();
                    use_cluster(&client, &phase, due).await;
                    phase.lock().pacing.record(us(due), us(ready), us(sent), us(Instant::now()));
                    due += round;
                }
            }));
        }
        Ok(traffic)
    }

    pub fn next(&self, phase: &str) -> PhaseReport {
        std::mem::replace(&mut *self.phase.lock(), Phase::new(phase)).report()
    }

    pub async fn stop(self) -> Result<()> {
        self.stop.store(true, Relaxed);
        for user in self.users {
            user.await.context("a simulated user failed")?;
        }
        for (handle, worker) in self.workers {
            handle.drain();
            worker.await.context("a worker failed")?.context("a worker failed")?;
        }
        Ok(())
    }
}

fn note<T>(phase: &Mutex<Phase>, due: Instant, reply: Result<T, moso_client::Error>) -> Option<T> {
    let mut phase = phase.lock();
    phase.latencies.record(due.elapsed());
    match reply {
        Ok(reply) => Some(reply),
        Err(error) => {
            phase.failed += 1;
            if phase.failures.len() < SHOWN {
                phase.failures.push(error.to_string());
            }
            None
        }
    }
}

async fn use_cluster(client: &Client, phase: &Mutex<Phase>, due: Instant) {
    let task = TaskSpec { name: "upkeep".into(), queue: QUEUE.into(), owner: "bench".into(), ..TaskSpec::default() };
    let submitted = client.submit(Submission::new(task).job(vec![0; 256])).await;
    if let Some(reply) = note(phase, due, submitted) {
        let asked = Instant::now();
        note(phase, asked, client.job(reply.first_job_id).await);
    }
}
