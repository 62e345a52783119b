//! The `service` workload: the background jobs of a web service, each enqueued on its own through the typed API.

mod handler;
pub mod jobs;

use super::checks::Check;
use super::draw::Dice;
use super::load::{Load, run_command};
use super::operator::{Operator, eventually};
use super::plan::{Goal, PEAK_CONCURRENCY};
use super::record::Destiny;
use super::shared::{SETTLING, Shared, unix_ms};
use crate::harness::cluster::access::Access;
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use handler::{BROKEN_CODE, BROKEN_KIND, Handler, Payload};
use jobs::JobPlan;
use moso_client::v1::{RetryPolicy, TaskSpec};
use moso_client::{Client, JobHandle, Queue, Submission};
use moso_local::LocalCluster;
use moso_proto::grant::Role;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

/// Concurrent submissions at a fixed rate. Further ones leave late, but are timed from when they were due.
const CONCURRENCY: usize = 2_048;

pub struct Service {
    shared: Arc<Shared>,
    handler: Arc<Handler>,
    /// The queues of each client.
    clients: Vec<Vec<Queue>>,
    queues: Vec<String>,
    kinds: Vec<String>,
    workers: Vec<Client>,
    operator: Access,
}

impl Load for Service {
    async fn start(shared: Arc<Shared>, cluster: &LocalCluster, _: &Client, queues: Vec<String>) -> Result<Arc<Self>> {
        let (mix, mut clients, mut workers) = (&shared.plan.mix, Vec::new(), Vec::new());
        for number in 0..mix.service.clients {
            let client =
                Access::new(cluster, &format!("app-{}", number % mix.users), Role::Submitter)?.client().await?;
            clients.push(queues.iter().map(|queue| client.queue(queue)).collect());
        }
        for _ in 0..mix.workers {
            workers.push(Access::worker(cluster)?.client().await?);
        }
        let service = Service {
            handler: Arc::new(Handler { shared: shared.clone(), broken: Default::default() }),
            kinds: (0..mix.service.kinds).map(|kind| format!("kind-{kind}")).collect(),
            operator: Access::new(cluster, "operator", Role::Operator)?,
            shared,
            clients,
            queues,
            workers,
        };
        service.start_workers();
        Ok(Arc::new(service))
    }

    async fn submit_all(self: Arc<Self>) {
        let (shared, plan) = (&self.shared, &self.shared.plan);
        let (jobs, concurrency, mean_gap) = match plan.goal {
            Goal::Peak { jobs } => (jobs, PEAK_CONCURRENCY, Duration::ZERO),
            _ => (u64::MAX, CONCURRENCY, Duration::from_secs_f64(1.0 / plan.rate)),
        };
        let (permits, mut arrivals) = (Arc::new(Semaphore::new(concurrency)), Dice::new(plan.seed, &[]));
        let mut due = Duration::ZERO;
        for number in 0..jobs {
            let permit = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
            if !shared.is_due(due).await {
                break;
            }
            shared.spawn_errand(self.clone().submit(number, due, permit));
            due += arrivals.exponential(mean_gap);
        }
    }

    async fn go_through_incidents(&self, operator: &Operator) {
        let [first, second] = self.shared.plan.incident_starts();
        self.shared.incident(first, "the workers stop", self.stop_workers(operator)).await;
        self.shared.incident(second, "one kind fails, and is then retried", self.break_kind(operator)).await;
    }

    async fn come_to_rest(&self) {
        self.shared.await_all_jobs().await;
    }

    async fn finish(&self) {}
}

impl Service {
    fn start_workers(&self) {
        for (number, client) in self.workers.iter().enumerate() {
            // A worker prefers its first queue, so they take turns.
            let queue = |nth: usize| &self.queues[(number + nth) % self.queues.len()];
            let worker = (1..self.queues.len()).fold(client.queue(queue(0)).worker(), |it, nth| it.queue(queue(nth)));
            let worker = worker.name(format!("machine-{number}:1")).slots(self.shared.plan.mix.slots as usize);
            let worker = self.kinds.iter().fold(worker.state(self.handler.clone()), |worker, kind| {
                worker.handle_as(kind, |payload: Payload, ctx| async move { ctx.state().run(&payload, &ctx) })
            });
            self.shared.spawn_worker(worker.shutdown_handle(), worker.run());
        }
    }

    async fn submit(self: Arc<Self>, number: u64, due: Duration, permit: OwnedSemaphorePermit) {
        let (shared, job) = (&self.shared, JobPlan::new(&self.shared.plan, number));
        let payload = Payload { number, due_us: due.as_micros() as u64, text: shared.noise.get(job.body).to_owned() };
        shared.record.lock().submit(
            number,
            1,
            if job.is_postponed { Destiny::Waits } else { Destiny::Runs },
            unix_ms(),
        );
        if job.delay_ms == 0 {
            shared.starts.expect(Duration::from_micros(payload.due_us));
        }
        let awaited = match self.enqueue(&job, payload).await {
            Ok(awaited) => awaited,
            Err(error) => return shared.overloaded(error.context("a submission failed")),
        };
        shared.record.lock().acknowledge(number);
        shared.starts.submitted(due, shared.now());
        drop(permit);
        if let Some(handle) = awaited {
            let checked = self.handler.check_output(number, Box::pin(handle.output()).await);
            shared.note(Check::Jobs, checked.with_context(|| format!("awaited job {}", handle.id())));
        }
    }

    /// Returns a handle if the job is to be awaited.
    async fn enqueue(&self, job: &JobPlan, payload: Payload) -> Result<Option<JobHandle<Payload>>> {
        let (queue, kind) = (&self.clients[job.client as usize][job.queue as usize], &self.kinds[job.kind as usize]);
        let key = job.has_key.then(|| format!("request-{}", payload.number));
        let Some(days) = &self.shared.days else {
            let mut enqueue = queue.enqueue_as(kind, payload);
            if let Some(key) = key {
                enqueue = enqueue.unique_key(key);
            }
            if job.delay_ms > 0 {
                enqueue = enqueue.delay(Duration::from_millis(job.delay_ms));
            }
            return Ok(Some(enqueue.await?).filter(|_| job.is_awaited));
        };
        // The typed API makes IDs from this machine's clock, so this is the task that it would submit.
        let task = TaskSpec {
            name: kind.clone(),
            body_type: kind.clone(),
            queue: queue.name().to_owned(),
            priority: 1_000,
            retry: Some(RetryPolicy { max_attempts: 10, ..RetryPolicy::default() }),
            unique_key: key.unwrap_or_default(),
            not_before_ms: if job.delay_ms > 0 {
                unix_ms() + days.ahead().as_millis() as u64 + job.delay_ms
            } else {
                0
            },
            ..TaskSpec::default()
        };
        let submission = Submission::new(task).job(serde_json::to_vec(&payload)?);
        let id = Box::pin(self.shared.submit(queue.client(), submission)).await?.first_job_id;
        Ok(if job.is_awaited { Some(Box::pin(queue.job_as(kind, id)).await?) } else { None })
    }

    /// Delayed jobs are always waiting, and their number varies.
    fn usual_backlog(&self) -> u64 {
        self.shared.tally().live + self.shared.plan.rate as u64 / 2
    }

    async fn drains_to(&self, usual: u64) -> bool {
        self.shared.count_down(self.shared.patience, |tally| tally.due_to_run().saturating_sub(usual)).await
    }

    async fn stop_workers(&self, operator: &Operator) -> Result<()> {
        let (shared, usual) = (&self.shared, self.usual_backlog());
        shared.stop_workers().await;
        sleep(shared.plan.incident_length()).await;
        shared.note(Check::Answers, operator.compare_live().await);
        self.start_workers();
        ensure!(self.drains_to(usual).await, "the backlog did not shrink after the workers had returned");
        Ok(())
    }

    async fn break_kind(&self, operator: &Operator) -> Result<()> {
        let (shared, usual) = (&self.shared, self.usual_backlog());
        *self.handler.broken.lock() = Some(Vec::new());
        sleep(shared.plan.incident_length()).await;
        let broken = self.handler.broken.lock().take().unwrap_or_default();
        ensure!(!broken.is_empty(), "no job ran while its kind was broken: raise --rate or --minutes");
        // The command cannot find a failure that is still on its way from a worker.
        for newest in broken.rchunks(shared.plan.mix.slots as usize).take(shared.plan.mix.workers as usize) {
            let are_recorded = async || {
                let jobs = try_join_all(newest.iter().map(|(_, id)| operator.client.job(*id))).await?;
                ensure!(
                    jobs.iter().all(|job| job.state == "failed"),
                    "a job of the broken kind is not shown as failed"
                );
                Ok(())
            };
            eventually(SETTLING, are_recorded).await?;
        }
        for (number, _) in broken {
            shared.record.lock().allow_retry(number);
        }
        let queue = &self.queues[BROKEN_KIND as usize];
        let command = format!("retry --queue {queue} --state failed --error {BROKEN_CODE}");
        let retried = run_command(&self.operator, &command, shared.patience).await;
        // Jobs that never run again are reported at the end.
        shared.count_down(SETTLING, |tally| tally.awaiting_retry).await;
        retried?;
        ensure!(self.drains_to(usual).await, "the backlog did not shrink after the retry");
        Ok(())
    }
}
