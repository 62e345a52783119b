//! Submitters and workers that keep a cluster busy, and a check that every job ended exactly once.

use super::{Cluster, DEADLINE, in_shard, task, until};
use futures::StreamExt;
use moso_client::v1::{Selector, SubmitReply};
use moso_client::{Client, Job, JobOutcome, Submission, Worker, WorkerHandle, WorkerReport};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::task::JoinHandle;

const WORKERS: usize = 3;
const SLOTS: usize = 20;
/// One task in this many is an array.
const ARRAY_EVERY: u64 = 3;
pub const TASK_JOBS: u32 = 10;

/// Tasks that are read at a time.
const READS: usize = 16;

pub const QUEUE: &str = "load";

pub struct Load {
    stop: Arc<AtomicBool>,
    accepted: Arc<Mutex<Vec<SubmitReply>>>,
    ran: Arc<AtomicU64>,
    submitters: Vec<JoinHandle<()>>,
    workers: Vec<(WorkerHandle, JoinHandle<WorkerReport>)>,
}

impl Load {
    pub async fn start(cluster: &Cluster) -> Self {
        Load::with_bodies(cluster, 0).await
    }

    /// Jobs whose bodies have at least this many bytes.
    pub async fn with_bodies(cluster: &Cluster, body_bytes: usize) -> Self {
        cluster.short_lease_queue(QUEUE).await;
        let mut load = Load {
            stop: Arc::default(),
            accepted: Arc::default(),
            ran: Arc::default(),
            submitters: Vec::new(),
            workers: Vec::new(),
        };
        // One submitter follows the queue's home. The other gives every shard work, so that any fault hits some.
        for shards in [None, Some(cluster.nodes.shards())] {
            let (stop, accepted) = (load.stop.clone(), load.accepted.clone());
            load.submitters.push(tokio::spawn(submit(cluster.client.clone(), shards, stop, accepted, body_bytes)));
        }
        for number in 0..WORKERS {
            let worker =
                Worker::new(&cluster.client).queue(QUEUE).slots(SLOTS).name(format!("wn{number}")).node(number);
            let (handle, ran) = (worker.handle(), load.ran.clone());
            let run = worker.run(move |_: Job| {
                let ran = ran.clone();
                async move {
                    ran.fetch_add(1, Ordering::Relaxed);
                    JobOutcome::finished().output("done")
                }
            });
            load.workers.push((handle, tokio::spawn(async move { run.await.unwrap() })));
        }
        load
    }

    /// The submissions that were accepted so far.
    pub fn accepted(&self) -> Vec<SubmitReply> {
        self.accepted.lock().unwrap().clone()
    }

    /// Waits until this many more jobs have run.
    pub async fn progress(&self, jobs: u64) {
        let goal = self.ran.load(Ordering::Relaxed) + jobs;
        until(&format!("{jobs} more jobs run"), async || self.ran.load(Ordering::Relaxed) >= goal).await;
    }

    /// Stops submitting, and waits until every accepted job has ended, exactly once. There must be no other job.
    pub async fn settle(self, cluster: &Cluster) {
        self.stop.store(true, Ordering::Relaxed);
        for submitter in self.submitters {
            tokio::time::timeout(DEADLINE, submitter).await.expect("the submitters stop").unwrap();
        }
        let accepted = std::mem::take(&mut *self.accepted.lock().unwrap());
        let jobs: u64 = accepted.iter().map(|reply| u64::from(reply.jobs)).sum();
        let ends = accepted.iter().map(|reply| cluster.ended_task(reply.task_id));
        let mut ends = futures::stream::iter(ends).buffer_unordered(READS);
        while let Some(ended) = ends.next().await {
            assert_eq!(ended.state, "done", "task {}: {:?}", ended.task_id, ended.counts);
        }
        let mut reports = WorkerReport::default();
        for (handle, worker) in self.workers {
            handle.drain();
            let report = tokio::time::timeout(DEADLINE, worker).await.expect("the workers drain").unwrap();
            reports.finished += report.finished;
            reports.refused += report.refused;
            reports.lost += report.lost;
        }
        eprintln!("{jobs} jobs of {} tasks; {reports:?}", accepted.len());
        // A worker that missed an acknowledgement reports again, and that is not refused.
        assert!(reports.finished - reports.refused >= jobs, "more jobs ended than were reported");
        check_archive(cluster, &accepted).await;
    }

    /// Like [`Load::settle`]. Then stops the nodes, which must all run.
    pub async fn finish(self, cluster: &mut Cluster) {
        self.settle(cluster).await;
        cluster.nodes.check().unwrap();
        cluster.nodes.stop().await.unwrap();
        for node in 1..=cluster.nodes.nodes() {
            let log = std::fs::read_to_string(cluster.nodes.log(node)).unwrap();
            let failure = log.lines().find(|line| line.contains("background task") || line.contains("essential task"));
            assert_eq!(failure, None, "node {node}");
        }
    }
}

/// Submits until it is told to stop, to the first `shards` in turn or else to the queue's home. The client retries by
/// itself, so any error is a failure.
async fn submit(
    client: Client,
    shards: Option<u16>,
    stop: Arc<AtomicBool>,
    accepted: Arc<Mutex<Vec<SubmitReply>>>,
    body_bytes: usize,
) {
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let submission = Submission::new(task(QUEUE));
        let submission = match number % ARRAY_EVERY {
            0 => submission.array(TASK_JOBS),
            _ => (0..TASK_JOBS).fold(submission, |s, job| s.job(format!("job {job:<body_bytes$}"))),
        };
        let submission = match shards {
            // Each shard gets both kinds of task.
            Some(shards) => in_shard(submission, (number / ARRAY_EVERY % u64::from(shards)) as u16 + 1),
            None => submission,
        };
        let first = client.submit(submission.clone()).await.unwrap();
        if number % 5 == 0 {
            // As if the reply had been lost.
            let again = client.submit(submission).await.unwrap();
            assert!(again.repeated && again.task_id == first.task_id, "{again:?} after {first:?}");
        }
        accepted.lock().unwrap().push(first);
    }
}

/// Each job is in the archive once, with its result. There are no others.
async fn check_archive(cluster: &Cluster, accepted: &[SubmitReply]) {
    // On a busy machine, an unoptimised node cannot fill a large page within the deadline of a call.
    let all = cluster.list(Selector { queue: QUEUE.into(), ..Selector::default() }, 250).await;
    let listed: BTreeMap<u64, _> = all.iter().map(|job| (job.job_id, job)).collect();
    assert_eq!(listed.len(), all.len(), "a job is in the archive twice");
    let expected: BTreeSet<u64> =
        accepted.iter().flat_map(|r| r.first_job_id..r.first_job_id + u64::from(r.jobs)).collect();
    let missing: Vec<_> = expected.iter().filter(|id| !listed.contains_key(id)).take(5).collect();
    assert!(missing.is_empty(), "acknowledged jobs are missing, such as {missing:?}");
    let others: Vec<_> = listed.keys().filter(|id| !expected.contains(id)).take(5).collect();
    assert!(others.is_empty(), "there are jobs that no submission was told of, such as {others:?}");
    for job in listed.values() {
        assert_eq!((job.state.as_str(), &job.output[..]), ("finished", &b"done"[..]), "job {}", job.job_id);
    }
}
