//! The plain workload: batches of jobs that do nothing, at once or for a given time.

use super::body::{Bodies, SHARED, damage};
use crate::args::Plant;
use crate::cluster::namespace::LABEL;
use crate::driver::counter::Counter;
use crate::driver::ledger::{Destiny, End};
use crate::driver::run::Run;
use crate::driver::submit::{AHEAD_MAX, Pacer};
use crate::driver::work::{Leased, occupy, worker};
use anyhow::{Result, ensure};
use bytes::Bytes;
use moso_client::v1::{RetryPolicy, TaskSpec};
use moso_client::{Client, Job, JobOutcome, Submission, Worker};
use moso_proto::id::{ShardId, name_shard};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The low bits of a task's number count the batches of one load.
const BATCH_BITS: u32 = 40;
/// Maximum number of queues that one worker serves.
pub const QUEUES_SERVED: usize = 10;

/// For how long a job runs and how it ends, given the number of its batch and its ID. The time of a job that was
/// submitted before the load began counts from that beginning.
pub type Course = Box<dyn Fn(u64, u64) -> (Duration, End) + Send + Sync>;

/// The jobs of one submission.
pub struct Batch {
    /// Batches are numbered from 0.
    pub nth: u64,
    pub jobs: u32,
    /// The jobs of an array share one body.
    pub is_array: bool,
    pub bodies: Vec<Bytes>,
}

/// Takes batches to a server.
pub trait Sink: Send + Sync + 'static {
    /// Returns the ID of the first job, once the server has acknowledged all.
    fn send(&self, run: &Run, batch: Batch) -> impl Future<Output = Result<u64>> + Send;
}

/// How many jobs are submitted, and how fast. The plan's length ends the flow too.
#[derive(Clone, Copy)]
pub struct Flow {
    pub jobs: u64,
    /// Batches per second. `None`: as fast as they are acknowledged, while at most `ahead` jobs have yet to run.
    pub rate: Option<f64>,
    pub ahead: u64,
    pub concurrency: u32,
}

impl Flow {
    pub fn peak(jobs: u64, concurrency: u32) -> Flow {
        Flow { jobs, rate: None, ahead: AHEAD_MAX, concurrency }
    }

    /// For jobs that no worker takes meanwhile.
    pub fn fill(jobs: u64, concurrency: u32) -> Flow {
        Flow { ahead: u64::MAX, ..Flow::peak(jobs, concurrency) }
    }

    pub fn steady(rate: f64, concurrency: u32) -> Flow {
        Flow { rate: Some(rate), ..Flow::peak(u64::MAX, concurrency) }
    }
}

pub struct Plain {
    pub run: Arc<Run>,
    pub bodies: Bodies,
    pub batch: u32,
    pub is_array: bool,
    pub destiny: Destiny,
    pub course: Course,
    /// While a backlog is kept, a job may end only after another has been submitted.
    pub allowance: OnceLock<Semaphore>,
    /// The jobs that run until they are released.
    pub held: Mutex<HashMap<u64, Job>>,
    pub first_task: u64,
    pub batches: Counter,
}

/// A course for jobs that run until they are released.
pub fn endless() -> Course {
    Box::new(|_, _| (Duration::MAX, End::Finished))
}

pub fn task(queue: &str) -> TaskSpec {
    TaskSpec {
        name: "bench".to_owned(),
        queue: queue.to_owned(),
        owner: "bench".to_owned(),
        group: "bench".to_owned(),
        label: LABEL.to_owned(),
        priority: 1_000,
        body_type: "bench".to_owned(),
        retry: Some(RetryPolicy::without_delay(0)),
        ..TaskSpec::default()
    }
}

impl Plain {
    /// Jobs that finish at once.
    pub fn new(run: &Arc<Run>, batch: u32, body_bytes: usize) -> Plain {
        Plain {
            run: run.clone(),
            bodies: Bodies(body_bytes..=body_bytes),
            batch,
            is_array: false,
            destiny: Destiny::Runs,
            course: Box::new(|_, _| (Duration::ZERO, End::Finished)),
            allowance: OnceLock::new(),
            held: Mutex::default(),
            first_task: run.loads.next() << BATCH_BITS,
            batches: Counter::default(),
        }
    }

    /// Returns once all submissions of the flow are answered.
    pub async fn submit(self: &Arc<Self>, sink: &Arc<impl Sink>, flow: Flow) {
        let start = self.run.now();
        let schedule = (0..flow.jobs).step_by(self.batch as usize).zip(0_u64..).map(|(jobs, nth)| {
            let due = flow.rate.map(|rate| Duration::try_from_secs_f64(nth as f64 / rate).unwrap_or(Duration::MAX));
            (due.map(|due| start.saturating_add(due)), (flow.jobs - jobs).min(self.batch.into()) as u32)
        });
        self.submit_each(sink, flow, schedule).await;
    }

    /// Like [`submit`](Self::submit), with the time and the number of jobs of each batch.
    pub async fn submit_each(
        self: &Arc<Self>,
        sink: &Arc<impl Sink>,
        flow: Flow,
        schedule: impl Iterator<Item = (Option<Duration>, u32)>,
    ) {
        let pacer = Pacer::new(&self.run, flow.concurrency);
        for (due, jobs) in schedule {
            let turn = if let Some(due) = due { pacer.at(due).await } else { pacer.next(flow.ahead).await };
            let Some(turn) = turn else { break };
            let (plain, sink, nth) = (self.clone(), sink.clone(), self.batches.next());
            self.run.spawn_errand(async move {
                let sent = plain.send(&*sink, nth, jobs, turn.due).await;
                turn.end(sent);
            });
        }
        pacer.finish().await;
    }

    /// Submits one batch, whose number comes from `batches`.
    pub async fn send(&self, sink: &impl Sink, nth: u64, jobs: u32, due: Option<Duration>) -> Result<()> {
        let (run, number) = (&self.run, self.first_task + nth);
        due.inspect(|due| run.latencies.expect(*due, jobs));
        self.allowance.get().inspect(|allowance| allowance.add_permits(jobs as usize));
        let send = |plant| async move {
            let mut bodies = self.bodies.make(&run.noise, number, due, if self.is_array { SHARED } else { 0..jobs });
            if plant == Some(Plant::Payload) {
                bodies[0] = damage(&bodies[0]);
            }
            Ok((sink.send(run, Batch { nth, jobs, is_array: self.is_array, bodies }).await?, ()))
        };
        run.submit((number, jobs), self.destiny, send).await.map(drop)
    }

    /// Starts a worker for each client. They divide the queues among them if there are many.
    pub fn start_workers(self: &Arc<Self>, clients: &[Client], queues: &[String], slots: u32) {
        for (index, client) in clients.iter().enumerate() {
            // A worker prefers its first queue, so they take turns.
            let served = served(queues, index, clients.len()).cloned();
            self.start_worker(
                served.fold(worker(client, index as u32, slots), Worker::queue).lease_batch(slots.min(1_000) as usize),
            );
        }
    }

    pub fn start_worker(self: &Arc<Self>, worker: Worker) {
        let (worker, plain) = (self.run.observe(worker), self.clone());
        self.run.spawn_worker(worker.handle(), worker.run(move |job| plain.clone().handle(job)));
    }

    async fn handle(self: Arc<Self>, job: Job) -> JobOutcome {
        let run = &self.run;
        let leased = Leased {
            id: job.id,
            task_id: job.task,
            attempt: job.attempt,
            ..self.bodies.read(&run.noise, &job.body, job.index)
        };
        let Some((started, (number, _))) = run.start_job(leased).zip(leased.key) else {
            return JobOutcome::failed("bench", 1, "the ledger does not expect this job").no_retry();
        };
        let (time, mut end) = (self.course)(number.wrapping_sub(self.first_task), job.id);
        if (!time.is_zero() || self.allowance.get().is_some()) && Box::pin(self.spend(&job, time, leased.due)).await {
            end = End::Stopped;
        }
        run.end_job(started, end);
        match end {
            End::Finished => JobOutcome::finished(),
            End::Stopped => JobOutcome::cancelled(),
            _ => JobOutcome::failed("bench", 1, "it is meant to fail").no_retry(),
        }
    }

    /// Returns whether the job was stopped.
    async fn spend(&self, job: &Job, time: Duration, due: Option<Duration>) -> bool {
        if time == Duration::MAX {
            self.held.lock().insert(job.id, job.clone());
        }
        let work = async {
            if !time.is_zero() {
                self.run.sleep_until(due.map_or(time, |_| self.run.now().saturating_add(time))).await;
            }
            self.await_allowance(1).await;
        };
        let stop = occupy(job, &self.run.release, work).await;
        self.held.lock().remove(&job.id);
        stop.is_some()
    }

    pub async fn await_allowance(&self, jobs: u32) {
        if let Some(allowance) = self.allowance.get() {
            allowance.acquire_many(jobs).await.expect("the semaphore is never closed").forget();
        }
    }
}

/// The queues that one of the workers serves, in the order of its preference.
fn served(queues: &[String], index: usize, workers: usize) -> impl Iterator<Item = &String> {
    let first = if queues.len() <= QUEUES_SERVED { index } else { index * queues.len() / workers };
    queues.iter().cycle().skip(first).take(queues.len().min(QUEUES_SERVED))
}

/// Lets the first `shards` shards take turns, so that a fault test reaches them all. With 0, the task goes to its home.
pub fn spread(submission: Submission, nth: u64, shards: u16) -> Submission {
    let Some(turn) = nth.checked_rem(shards.into()) else { return submission };
    let id = name_shard(submission.id(), ShardId(turn as u16 + 1));
    submission.with_id(id)
}

/// Submits each batch as a task.
pub struct Tasks {
    /// They take turns.
    pub clients: Vec<Client>,
    /// Makes the task of a batch.
    pub task: Box<dyn Fn(u64) -> TaskSpec + Send + Sync>,
    /// The number of shards over which the tasks are [spread].
    pub shards: u16,
}

impl Tasks {
    /// The queues take turns.
    pub fn new(client: Client, queues: &[String]) -> Tasks {
        let queues = queues.to_vec();
        let task = Box::new(move |nth| task(&queues[nth as usize % queues.len()]));
        Tasks { clients: vec![client], task, shards: 0 }
    }
}

impl Sink for Tasks {
    async fn send(&self, run: &Run, Batch { nth, jobs, is_array, mut bodies }: Batch) -> Result<u64> {
        let submission = match is_array {
            true => Submission::new(TaskSpec { body: bodies.remove(0), ..(self.task)(nth) }).array(jobs),
            false => bodies.into_iter().fold(Submission::new((self.task)(nth)), Submission::job),
        };
        let submission = spread(submission, nth, self.shards);
        let reply = run.send(&self.clients[nth as usize % self.clients.len()], submission).await?;
        ensure!(reply.jobs == jobs, "{jobs} jobs were submitted, but the cluster acknowledged {}", reply.jobs);
        Ok(reply.first_job_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_queue_is_served() {
        for (queues, workers) in [(1, 16), (8, 16), (11, 16), (100, 16), (1_000, 100), (1_003, 101)] {
            let names: Vec<_> = (0..queues).map(|queue: u32| queue.to_string()).collect();
            let all: std::collections::BTreeSet<_> =
                (0..workers).flat_map(|index| served(&names, index, workers)).collect();
            assert_eq!(all.len(), names.len(), "{queues} queues, {workers} workers");
        }
    }
}
