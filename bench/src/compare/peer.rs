//! Lets the driver pass the jobs of `lifecycle` through another server, with one connection per submitter and worker.

use crate::args::{Common, Lifecycle};
use crate::commands::lifecycle;
use crate::driver::census::compare_count;
use crate::driver::ledger::End;
use crate::driver::meter::Reading;
use crate::driver::plan::{Check, Plan};
use crate::driver::report::Report;
use crate::driver::run::{Run, SETTLING, eventually};
use crate::driver::work::Leased;
use crate::driver::{Driver, Server};
use crate::workloads::plain::{Batch, Plain, Sink};
use anyhow::{Context, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;

/// A server with queues, which are numbered from 0.
pub trait Peer {
    type Submitter: Submitter;
    type Worker: Worker;

    async fn submitter(&self) -> Result<Self::Submitter>;

    async fn worker(&self, index: u32, queue: u32) -> Result<Self::Worker>;

    /// The number of jobs that have not been finished.
    async fn left(&self) -> Result<u64>;
}

pub trait Submitter: Send + 'static {
    /// Submits a batch at once, and waits until the server has acknowledged all of it.
    fn submit(&mut self, queue: u32, bodies: &[Bytes]) -> impl Future<Output = Result<()>> + Send;
}

pub trait Worker: Send + 'static {
    /// Identifies a job when it is finished.
    type Receipt: Send;

    /// Leases up to `max` jobs at once, and returns their bodies. Empty if there are none after a while.
    fn lease(&mut self, max: u32) -> impl Future<Output = Result<Vec<(Bytes, Self::Receipt)>>> + Send;

    /// Finishes all jobs of the last lease at once.
    fn finish(&mut self, jobs: Vec<Self::Receipt>) -> impl Future<Output = Result<()>> + Send;
}

struct Other<P, F> {
    peer: P,
    cpu_s: F,
}

impl<P: Peer, F: Fn() -> Result<f64>> Server for Other<P, F> {
    async fn read(&self, _: &Run) -> Result<Reading> {
        let mut reading = Reading::default();
        reading.used.nodes_cpu_s = (self.cpu_s)()?;
        Ok(reading)
    }

    async fn confirm(&self, run: &Run) -> Result<u64> {
        // NATS deletes a job after it has confirmed its end.
        let is_empty = async || compare_count("jobs that are left", self.peer.left().await?, 0..=0);
        run.note(Check::Jobs, eventually(SETTLING.min(run.patience), is_empty).await);
        Ok(0)
    }
}

/// `cpu_s` reads the CPU time of the server.
pub async fn pass(
    common: &Common,
    load: &Lifecycle,
    plan: Plan,
    peer: impl Peer,
    cpu_s: impl Fn() -> Result<f64>,
) -> Result<Report> {
    let (mut submitters, mut workers) = (Vec::new(), Vec::new());
    for _ in 0..load.parallel(load.submitters) {
        submitters.push(peer.submitter().await?);
    }
    for number in 0..load.parallel(load.workers).max(load.queues) {
        workers.push(peer.worker(number, number % load.queues).await?);
    }
    let (driver, sink) =
        (Driver::new(common, Other { peer, cpu_s }, plan), Pool { idle: Mutex::new(submitters), queues: load.queues });
    let start_workers =
        |plain: &Arc<Plain>| workers.into_iter().for_each(|it| plain.run.spawn_until_stopped(work(plain.clone(), it)));
    lifecycle::pass(&driver, load, sink, start_workers).await
}

/// Not every server numbers its jobs, so their IDs follow from their batches.
fn first_id(nth: u64) -> u64 {
    nth << 20
}

struct Pool<S> {
    idle: Mutex<Vec<S>>,
    queues: u32,
}

impl<S: Submitter> Sink for Pool<S> {
    async fn send(&self, _: &Run, Batch { nth, bodies, .. }: Batch) -> Result<u64> {
        let mut submitter = self.idle.lock().pop().context("an earlier submission has failed")?;
        submitter.submit((nth % u64::from(self.queues)) as u32, &bodies).await?;
        self.idle.lock().push(submitter);
        Ok(first_id(nth))
    }
}

/// Leases a batch, reports it finished, and so on.
async fn work(plain: Arc<Plain>, mut worker: impl Worker) -> Result<()> {
    let run = &plain.run;
    loop {
        let (bodies, receipts): (Vec<_>, Vec<_>) =
            worker.lease(plain.batch).await.context("cannot lease jobs")?.into_iter().unzip();
        let (mut ids, mut release) = (Vec::new(), run.release.subscribe());
        if plain.allowance.get().is_some() {
            tokio::select! {
                () = plain.await_allowance(bodies.len() as u32) => {}
                _ = release.wait_for(|release| *release) => {}
            }
        }
        for job in bodies.iter().map(|body| plain.bodies.read(&run.noise, body, 0)) {
            let id = job
                .key
                .map_or(0, |(task, index)| first_id(task.wrapping_sub(plain.first_task)).wrapping_add(index.into()));
            run.start_job(Leased { id, ..job }).into_iter().for_each(|started| run.end_job(started, End::Finished));
            ids.push(id);
        }
        if !receipts.is_empty() {
            worker.finish(receipts).await.context("cannot finish jobs")?;
        }
        run.recorded(ids);
    }
}
