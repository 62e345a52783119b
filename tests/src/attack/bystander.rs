//! A worker with running jobs, which the attacks must not harm.

use anyhow::{Context, Result, ensure};
use moso_client::v1::{JobSpec, TaskSpec};
use moso_client::{Client, Job, JobOutcome, NodeRef, Submission, Worker, WorkerHandle, WorkerReport};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Longest wait for jobs, and for the end.
const PATIENCE: Duration = Duration::from_secs(90);

pub struct Bystander {
    /// The jobs and their attempts.
    pub jobs: Vec<(u64, u32)>,
    /// Jobs that were stopped, because the worker lost their leases.
    lost: Arc<AtomicU64>,
    finish: watch::Sender<bool>,
    handle: WorkerHandle,
    worker: JoinHandle<moso_client::Result<WorkerReport>>,
}

impl Bystander {
    /// Leases this many jobs through the node with this address, and holds them.
    ///
    /// # Errors
    /// If the jobs do not come.
    pub async fn start(client: &Client, queue: &str, jobs: usize, node: &str) -> Result<Bystander> {
        let spec = TaskSpec { queue: queue.into(), owner: "bystander".into(), ..TaskSpec::default() };
        let held = vec![JobSpec { body: "hold".into(), ..JobSpec::default() }; jobs];
        client.submit(Submission::new(spec).jobs(held)).await.context("jobs to hold")?;
        let (finish, finished) = watch::channel(false);
        let (lost, begun) = (Arc::<AtomicU64>::default(), Arc::<Mutex<Vec<(u64, u32)>>>::default());
        let worker = Worker::new(client).queue(queue).slots(jobs).node(NodeRef::Address(node.into()));
        // A grace period would hide that an attack keeps heartbeats from being answered.
        let worker = worker.outage_grace(Duration::ZERO);
        let (handle, stopped, leases) = (worker.handle(), lost.clone(), begun.clone());
        let worker = tokio::spawn(worker.run(move |job: Job| {
            leases.lock().unwrap_or_else(PoisonError::into_inner).push((job.id, job.attempt));
            let (mut finished, stopped) = (finished.clone(), stopped.clone());
            async move {
                tokio::select! {
                    _ = finished.wait_for(|finished| *finished) => {}
                    stop = job.stopped() => {
                        if stopped.fetch_add(1, Relaxed) == 0 {
                            eprintln!("the bystander stops job {}: {stop:?}", job.id);
                        }
                    }
                }
                JobOutcome::finished()
            }
        }));
        let leased = async {
            loop {
                let leases = begun.lock().unwrap_or_else(PoisonError::into_inner).clone();
                if leases.len() == jobs {
                    return leases;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let jobs = tokio::time::timeout(PATIENCE, leased).await.context("the jobs to hold do not come")?;
        Ok(Bystander { jobs, lost, finish, handle, worker })
    }

    /// Jobs whose leases the worker has lost.
    pub fn lost(&self) -> u64 {
        self.lost.load(Relaxed)
    }

    /// Reports all jobs as finished.
    ///
    /// # Errors
    /// If a result is refused, or the worker does not end in time.
    pub async fn finish(self) -> Result<()> {
        self.handle.drain();
        self.finish.send_replace(true);
        let report = tokio::time::timeout(PATIENCE, self.worker).await.context("the bystander does not end")???;
        ensure!(report.refused + report.lost == 0, "jobs of the bystander were lost: {report:?}");
        Ok(())
    }
}
