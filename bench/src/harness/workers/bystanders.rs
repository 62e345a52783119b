//! Healthy workers whose jobs no fault of the nodes may interrupt. Half of their slots have jobs that last for the whole
//! run, and short jobs pass through the others.

use crate::harness::check::Count;
use crate::harness::cluster::access::Access;
use crate::harness::load::task;
use crate::harness::workers::fleet::{self, Fleet, Interruption};
use anyhow::{Context, Result, ensure};
use moso_client::v1::TaskSpec;
use moso_client::{Client, ClientOptions, Job, Submission};
use moso_local::LocalCluster;
use moso_proto::JobState;
use moso_proto::object::{Queue, kind};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const QUEUE: &str = "bench-bystanders";
const WORKERS: u32 = 12;
const SLOTS: u32 = 4;
const BATCH: u32 = WORKERS * SLOTS / 2;
/// The n-th short job of a task runs n times this long.
const STEP: Duration = Duration::from_millis(300);
const POLL: Duration = Duration::from_millis(200);

pub struct Bystanders {
    fleet: Fleet,
    user: Client,
    /// Returns the tasks.
    submitter: JoinSet<Result<Vec<u64>>>,
}

impl Bystanders {
    /// Returns once jobs are running. With `mixed`, every other worker has no grace period, as by the crate's default.
    pub async fn start(cluster: &LocalCluster, operator: &Client, mixed: bool) -> Result<Bystanders> {
        Bystanders::start_with(cluster, operator, mixed, &Queue::default()).await
    }

    /// Like [`start`](Self::start), with other settings for the workers' queue.
    pub async fn start_with(
        cluster: &LocalCluster,
        operator: &Client,
        mixed: bool,
        queue: &Queue,
    ) -> Result<Bystanders> {
        operator.put_object(kind::QUEUE, QUEUE, queue, None).await?;
        let (access, mut fleet) = (Access::worker(cluster)?, Fleet::default());
        for number in 0..WORKERS {
            let worker = fleet::worker(&access.client().await?, number, SLOTS).queue(QUEUE).lease_batch(2);
            let worker = if mixed && number % 2 == 1 { worker.outage_grace(Duration::ZERO) } else { worker };
            fleet.add(worker, |job: &Job| sleep(if job.body.is_empty() { Duration::MAX } else { STEP * job.index }));
        }
        let options = ClientOptions { retry_budget: Duration::from_secs(3_600), ..ClientOptions::default() };
        let user = Access::submitter(cluster)?.client_with(options).await?;
        let mut tasks = vec![user.submit(Submission::new(task(QUEUE)).array(BATCH)).await?.task_id];
        while fleet.handlers.counts(None).running < BATCH.into() {
            fleet.check()?;
            sleep(POLL).await;
        }
        let (client, handlers, mut submitter) = (user.clone(), fleet.handlers.clone(), JoinSet::new());
        submitter.spawn(async move {
            while !*handlers.finish.borrow() {
                if handlers.counts(None).started >= tasks.len() as u64 * u64::from(BATCH) {
                    let short = TaskSpec { body: "short".into(), ..task(QUEUE) };
                    tasks.push(client.submit(Submission::new(short).array(BATCH)).await?.task_id);
                }
                sleep(POLL).await;
            }
            Ok(tasks)
        });
        Ok(Bystanders { fleet, user, submitter })
    }

    /// Lets all jobs finish, and returns their number. Fails if any has not finished within `bound`.
    pub async fn finish(&mut self, bound: Duration) -> Result<u64> {
        self.fleet.handlers.finish.send_replace(true);
        let finished = async {
            let tasks = self.submitter.join_next().await.context("the jobs have already finished")???;
            for &task in &tasks {
                self.fleet.check()?;
                self.user.wait_for_task(task).await?;
            }
            let (jobs, count) = (tasks.len() as u64 * u64::from(BATCH), Count::of_tasks(&self.user, &tasks).await?);
            ensure!(
                count.of(JobState::Finished) == jobs,
                "all {jobs} jobs on healthy workers should have succeeded, but their states are: {:?}",
                count.states
            );
            Ok(jobs)
        };
        timeout(bound, finished)
            .await
            .with_context(|| format!("the jobs on healthy workers did not finish within {bound:?}"))?
    }

    pub fn interruptions(&self) -> BTreeMap<u64, Interruption> {
        self.fleet.handlers.interruptions()
    }
}
