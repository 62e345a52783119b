//! Healthy workers whose jobs no fault of the nodes may interrupt. Half of their slots have jobs that last for the whole
//! run, and short jobs pass through the others.

use super::history::{History, What};
use crate::cluster::access::Access;
use crate::driver::work::{occupy, worker};
use crate::workloads::plain::task;
use anyhow::{Context, Result, bail, ensure};
use moso_client::v1::TaskSpec;
use moso_client::{Client, ClientOptions, Job, JobOutcome, Submission, WorkerReport};
use moso_local::LocalCluster;
use moso_proto::object::{Queue, kind};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub(super) const QUEUE: &str = "bench-bystanders";
const WORKERS: u32 = 12;
const SLOTS: u32 = 4;
const BATCH: u32 = WORKERS * SLOTS / 2;
/// The n-th short job of a task runs n times this long.
const STEP: Duration = Duration::from_millis(300);
const POLL: Duration = Duration::from_millis(200);

pub struct Bystanders {
    jobs: Arc<Jobs>,
    workers: JoinSet<moso_client::Result<WorkerReport>>,
    user: Client,
    /// Returns the tasks.
    submitter: JoinSet<Result<Vec<u64>>>,
}

/// What the handlers share.
struct Jobs {
    history: Arc<History>,
    started: Mutex<HashSet<u64>>,
    /// The first interruption of each job. The checker decides whether an outage excuses it.
    interruptions: Mutex<BTreeMap<u64, What>>,
    finish: watch::Sender<bool>,
}

impl Jobs {
    async fn run(self: Arc<Self>, job: Job) -> JobOutcome {
        let interrupt = |how| {
            let (attempt, at_ns, had_grace) = (job.attempt, self.history.now_ns(), !job.outage_grace().is_zero());
            self.interruptions.lock().entry(job.id).or_insert(What::Interrupted {
                job: job.id,
                attempt,
                at_ns,
                how,
                had_grace,
            });
        };
        if !self.started.lock().insert(job.id) {
            interrupt("started again".to_owned());
        }
        let work = sleep(if job.body.is_empty() { Duration::MAX } else { STEP * job.index });
        let Some(stop) = occupy(&job, &self.finish, work).await else { return JobOutcome::finished() };
        interrupt(format!("stopped: {stop:?}"));
        JobOutcome::cancelled()
    }
}

impl Bystanders {
    /// Returns once jobs are running. With `mixed`, every other worker has no grace period.
    pub async fn start(
        cluster: &LocalCluster,
        operator: &Client,
        history: Arc<History>,
        mixed: bool,
    ) -> Result<Bystanders> {
        operator.put_object(kind::QUEUE, QUEUE, &Queue::default(), None).await?;
        let (access, (started, interruptions, finish)) = (Access::worker(cluster)?, Default::default());
        let (jobs, mut workers) = (Arc::new(Jobs { history, started, interruptions, finish }), JoinSet::new());
        for number in 0..WORKERS {
            let (worker, jobs) =
                (worker(&access.client().await?, number, SLOTS).queue(QUEUE).lease_batch(2), jobs.clone());
            let worker = if mixed && number % 2 == 1 { worker.outage_grace(Duration::ZERO) } else { worker };
            workers.spawn(worker.run(move |job| jobs.clone().run(job)));
        }
        let options = ClientOptions { retry_budget: Duration::from_secs(3_600), ..ClientOptions::default() };
        let user = Access::submitter(cluster)?.client_with(options).await?;
        let mut tasks = vec![user.submit(Submission::new(task(QUEUE)).array(BATCH)).await?.task_id];
        let mut all = Bystanders { jobs: jobs.clone(), workers, user: user.clone(), submitter: JoinSet::new() };
        while jobs.started.lock().len() < BATCH as usize {
            all.check()?;
            sleep(POLL).await;
        }
        all.submitter.spawn(async move {
            while !*jobs.finish.borrow() {
                if jobs.started.lock().len() >= tasks.len() * BATCH as usize {
                    let short = TaskSpec { body: "short".into(), ..task(QUEUE) };
                    tasks.push(user.submit(Submission::new(short).array(BATCH)).await?.task_id);
                }
                sleep(POLL).await;
            }
            Ok(tasks)
        });
        Ok(all)
    }

    fn check(&mut self) -> Result<()> {
        let Some(ended) = self.workers.try_join_next() else { return Ok(()) };
        bail!("a worker exited early: {:?}", ended??)
    }

    /// Lets all jobs finish, and returns their number. Fails if any has not finished within `bound`.
    pub async fn finish(mut self, bound: Duration) -> Result<u64> {
        self.jobs.finish.send_replace(true);
        let finished = async {
            let tasks = self.submitter.join_next().await.expect("the submitter is awaited only once")??;
            for &task in &tasks {
                self.check()?;
                let counts = self.user.wait_for_task(task).await?.counts;
                let finished: u32 =
                    counts.iter().filter(|count| count.state == "finished").map(|count| count.jobs).sum();
                ensure!(
                    finished == BATCH,
                    "all jobs on healthy workers should have succeeded, but task {task} has {counts:?}"
                );
            }
            Ok(tasks.len() as u64 * u64::from(BATCH))
        };
        let finished = timeout(bound, finished).await;
        std::mem::take(&mut *self.jobs.interruptions.lock())
            .into_values()
            .for_each(|what| _ = self.jobs.history.add(what));
        finished.with_context(|| format!("the jobs on healthy workers did not finish within {bound:?}"))?
    }
}
