//! The `service` workload: the background jobs of a web service, each enqueued on its own through the typed API.

mod handler;
pub mod jobs;

use super::operator::Operator;
use super::{Load, Site, Spec, run_command};
use crate::args::Plant;
use crate::cluster::access::Access;
use crate::driver::draw::Dice;
use crate::driver::ledger::Destiny;
use crate::driver::plan::Check;
use crate::driver::run::{Run, SETTLING, eventually, unix_ms};
use crate::driver::submit::{AHEAD_MAX, Pacer, Turn};
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use handler::{BROKEN_CODE, BROKEN_KIND, Handler, Payload};
use jobs::JobPlan;
use moso_client::v1::{RetryPolicy, TaskSpec};
use moso_client::{Client, JobHandle, Queue, Submission};
use moso_proto::grant::Role;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Concurrent submissions at a fixed rate. Further ones leave late, but are timed from when they were due.
const CONCURRENCY: u32 = 2_048;
/// The same when jobs are submitted as fast as possible.
pub const PEAK_CONCURRENCY: u32 = 256;

pub struct Service {
    run: Arc<Run>,
    spec: Arc<Spec>,
    handler: Arc<Handler>,
    /// The queues of each client.
    clients: Vec<Vec<Queue>>,
    queues: Vec<String>,
    kinds: Vec<String>,
    workers: Vec<Client>,
    operator: Access,
}

impl Load for Service {
    async fn start(run: Arc<Run>, spec: Arc<Spec>, Site { cluster, queues, .. }: Site<'_>) -> Result<Arc<Self>> {
        let (mix, mut clients, mut workers) = (&spec.mix, Vec::new(), Vec::new());
        for number in 0..mix.service.clients {
            let client =
                Access::new(cluster, &format!("app-{}", number % mix.users), Role::Submitter)?.client().await?;
            clients.push(queues.iter().map(|queue| client.queue(queue)).collect());
        }
        for _ in 0..mix.workers {
            workers.push(Access::worker(cluster)?.client().await?);
        }
        let service = Service {
            handler: Arc::new(Handler { run: run.clone(), spec: spec.clone(), broken: Default::default() }),
            kinds: (0..mix.service.kinds).map(|kind| format!("kind-{kind}")).collect(),
            operator: Access::new(cluster, "operator", Role::Operator)?,
            run,
            spec,
            clients,
            queues,
            workers,
        };
        service.start_workers();
        Ok(Arc::new(service))
    }

    async fn submit_all(self: Arc<Self>) {
        let (spec, is_peak) = (&self.spec, self.spec.rate.is_infinite());
        let pacer = Pacer::new(&self.run, if is_peak { PEAK_CONCURRENCY } else { CONCURRENCY });
        let (mut arrivals, mut due) = (Dice::new(spec.seed, &[]), Duration::ZERO);
        for number in 0..spec.jobs {
            let Some(turn) = (if is_peak { pacer.next(AHEAD_MAX).await } else { pacer.at(due).await }) else { break };
            self.run.spawn_errand(self.clone().submit(number, turn));
            due += arrivals.exponential(Duration::from_secs_f64(1.0 / spec.rate));
        }
    }

    async fn go_through_incidents(&self, operator: &Operator<'_>) {
        let [first, second] = self.spec.incident_starts();
        self.run.incident(first, "the workers stop", self.stop_workers(operator)).await;
        self.run.incident(second, "one kind fails, and is then retried", self.break_kind(operator)).await;
    }

    async fn come_to_rest(&self) {
        self.run.await_all_jobs().await;
    }
}

impl Service {
    fn start_workers(&self) {
        for (number, client) in self.workers.iter().enumerate() {
            // A worker prefers its first queue, so they take turns.
            let queue = |nth: usize| &self.queues[(number + nth) % self.queues.len()];
            let worker = (1..self.queues.len()).fold(client.queue(queue(0)).worker(), |it, nth| it.queue(queue(nth)));
            let worker = worker.name(format!("machine-{number}:1")).slots(self.spec.mix.slots as usize);
            let worker = worker.configure(|worker| self.run.observe(worker));
            let worker = self.kinds.iter().fold(worker.state(self.handler.clone()), |worker, kind| {
                worker.handle_as(kind, |payload: Payload, ctx| async move { ctx.state().run(&payload, &ctx) })
            });
            self.run.spawn_worker(worker.shutdown_handle(), worker.run());
        }
    }

    async fn submit(self: Arc<Self>, number: u64, turn: Turn) {
        let (run, job, due) = (&self.run, JobPlan::new(&self.spec, number), turn.due.unwrap_or_default());
        run.latencies.expect(due, (job.delay_ms == 0).into());
        let send = |plant: Option<Plant>| {
            let text = if plant == Some(Plant::Payload) { "" } else { run.noise.get(job.body) }.to_owned();
            let job = JobPlan { has_key: job.has_key && plant.is_none(), ..job };
            self.enqueue(job, Payload { number, due_us: due.as_micros() as u64, text })
        };
        let destiny = if job.is_postponed { Destiny::Waits } else { Destiny::Runs };
        if let Some(Some(Some(handle))) = turn.end(run.submit((number, 1), destiny, send).await) {
            let checked = self.handler.check_output(number, Box::pin(handle.output()).await);
            run.note(Check::Jobs, checked.with_context(|| format!("awaited job {}", handle.id())));
        }
    }

    /// Returns the job's ID, and a handle if the job is to be awaited.
    async fn enqueue(&self, job: JobPlan, payload: Payload) -> Result<(u64, Option<JobHandle<Payload>>)> {
        let (queue, kind) = (&self.clients[job.client as usize][job.queue as usize], &self.kinds[job.kind as usize]);
        let key = job.has_key.then(|| format!("request-{}", payload.number));
        let Some(days) = self.run.plan.days() else {
            let mut enqueue = queue.enqueue_as(kind, payload);
            if let Some(key) = key {
                enqueue = enqueue.unique_key(key);
            }
            if job.delay_ms > 0 {
                enqueue = enqueue.delay(Duration::from_millis(job.delay_ms));
            }
            let handle = enqueue.await?;
            return Ok((handle.id(), job.is_awaited.then_some(handle)));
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
        let id = Box::pin(self.run.send(queue.client(), submission)).await?.first_job_id;
        Ok((id, if job.is_awaited { Some(Box::pin(queue.job_as(kind, id)).await?) } else { None }))
    }

    /// Delayed jobs are always waiting, and their number varies.
    fn usual_backlog(&self) -> u64 {
        self.run.tally().live + self.spec.rate as u64 / 2
    }

    async fn drains_to(&self, usual: u64) -> bool {
        self.run.count_down(self.run.patience, |tally| tally.due_to_run().saturating_sub(usual)).await
    }

    async fn stop_workers(&self, operator: &Operator<'_>) -> Result<()> {
        let (run, usual) = (&self.run, self.usual_backlog());
        run.stop_workers().await;
        sleep(self.spec.incident_length()).await;
        run.note(
            Check::Answers,
            eventually(SETTLING, async || operator.census.compare_live(|| run.tally()).await).await,
        );
        self.start_workers();
        ensure!(self.drains_to(usual).await, "the backlog did not shrink after the workers had returned");
        Ok(())
    }

    async fn break_kind(&self, operator: &Operator<'_>) -> Result<()> {
        let (run, usual) = (&self.run, self.usual_backlog());
        *self.handler.broken.lock() = Some(Vec::new());
        sleep(self.spec.incident_length()).await;
        let broken = self.handler.broken.lock().take().unwrap_or_default();
        ensure!(!broken.is_empty(), "no job ran while its kind was broken: raise --rate or --minutes");
        // The command cannot find a failure that is still on its way from a worker.
        for newest in broken.rchunks(self.spec.mix.slots as usize).take(self.spec.mix.workers as usize) {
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
            run.ledger.lock().allow_retry(number);
        }
        let queue = &self.queues[BROKEN_KIND as usize];
        let command = format!("retry --queue {queue} --state failed --error {BROKEN_CODE}");
        let retried = run_command(run, &self.operator, &command).await;
        // Jobs that never run again are reported at the end.
        run.count_down(SETTLING, |tally| tally.awaiting_retry).await;
        retried?;
        ensure!(self.drains_to(usual).await, "the backlog did not shrink after the retry");
        Ok(())
    }
}
