//! Which jobs a worker gets: those that it can run, and wide ones in their turn.

use crate::common::{self, Cluster, until};
use moso_client::v1::{Needs, Resources, TaskSpec};
use moso_client::{Job, JobOutcome, Worker};
use moso_local::LocalOptions;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

fn needs(cores: u32, wall_time_s: u32) -> Option<Needs> {
    Some(Needs { cores, wall_time_s, ..Needs::default() })
}

async fn cluster() -> Cluster {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    cluster
}

/// A worker with four cores. A job with the body `held` runs until it gets a permit, and the others end at once.
fn start(cluster: &Cluster, permits: Arc<Semaphore>) -> tokio::task::JoinSet<()> {
    let worker = Worker::new(&cluster.client).queue("Q").machine(Resources { cores: 4, ..Resources::default() });
    let run = move |job: Job| {
        let permits = permits.clone();
        async move {
            if job.body == "held" {
                permits.acquire().await.unwrap().forget();
            }
            JobOutcome::finished()
        }
    };
    [async move { _ = worker.run(run).await.unwrap() }].into_iter().collect()
}

#[tokio::test]
async fn a_worker_leaves_the_jobs_whose_body_it_cannot_run() {
    let cluster = cluster().await;
    let other = cluster.submit_one(TaskSpec { body_type: "other".into(), priority: 1_001, ..common::task("Q") }).await;
    let own = cluster.submit_array(TaskSpec { body_type: "own".into(), ..common::task("Q") }, 5).await.task_id;
    let worker = Worker::new(&cluster.client).queue("Q").body_type("own");
    let working = tokio::spawn(worker.run(|_| async { JobOutcome::finished() }));
    cluster.ended_task(own).await;
    assert_eq!(cluster.job(other).await.attempt, 0);
    working.abort();
}

#[tokio::test]
async fn a_worker_leaves_the_job_that_it_could_not_start_to_others_for_a_while() {
    let cluster = cluster().await;
    let job = cluster.submit_one(common::task("Q")).await;
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let unsuitable = tokio::spawn(Worker::new(&cluster.client).queue("Q").run(move |_| {
        _ = started.send(Instant::now());
        async { JobOutcome::unsuitable("the directory is missing") }
    }));
    let (first, second) = (starts.recv().await.unwrap(), starts.recv().await.unwrap());
    // The job itself is ready again at once, and a slow machine can only lengthen this time.
    assert!(second - first >= Duration::from_millis(400), "it came back after {:?}", second - first);
    let _suitable = start(&cluster, Arc::new(Semaphore::new(0)));
    cluster.job_in(job, "finished").await;
    unsuitable.abort();
}

#[tokio::test]
async fn a_lease_names_the_owner_of_every_job_that_runs_as_a_process() {
    let cluster = cluster().await;
    let mut session = cluster.session("w").await;
    let processes = ["command", "command with files", "command in steps", "command with environment", "python call"];
    for (body_type, owner) in processes.map(|name| (name, "ann")).into_iter().chain([("resize", "")]) {
        cluster.submit_one(TaskSpec { body_type: body_type.into(), ..common::task("Q") }).await;
        assert_eq!(common::take_one(&mut session, "Q").await.owner, owner, "{body_type}");
    }
}

#[tokio::test]
async fn only_short_jobs_fill_the_room_that_is_kept() {
    let (cluster, permits) = (cluster().await, Arc::new(Semaphore::new(0)));
    let task =
        |cores, wall_time_s, priority| TaskSpec { needs: needs(cores, wall_time_s), priority, ..common::task("Q") };
    let held = cluster.submit_array(TaskSpec { body: "held".into(), ..task(1, 3_600, 1) }, 1).await.first_job_id;
    let _worker = start(&cluster, permits.clone());
    until("the first job runs", async || cluster.job(held).await.attempt == 1).await;
    let wide = cluster.submit_one(task(4, 0, 900)).await;
    // A node learns of the jobs in other nodes' shards a moment later.
    let mut number = 0;
    let long = common::eventually("the worker keeps room", async || {
        number += 1;
        let long = cluster.submit_one(task(1, 7_200, 2)).await;
        // After one short job, the worker's node may know neither of the others yet.
        for _ in 0..8 {
            cluster.job_in(cluster.submit_one(task(1, 60, 1)).await, "finished").await;
        }
        (cluster.job(long).await.attempt == 0).then_some(long)
    })
    .await;
    permits.add_permits(1);
    let (wide, long) = (cluster.job_in(wide, "finished").await, cluster.job_in(long, "finished").await);
    assert!(wide.leased_ms <= long.leased_ms, "after {number} tries");
}

#[tokio::test]
async fn a_job_that_lacked_memory_tries_the_largest_worker_before_it_asks_for_more() {
    let cluster = Cluster::start_with(LocalOptions { nodes: 1, shards: 1, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    let worker =
        Worker::new(&cluster.client).queue("Q").machine(Resources { cores: 1, memory_mib: 2_500, disk_mib: 0 });
    let run = async |job: Job| match job.needs.memory_mib {
        2_500 => JobOutcome::finished(),
        _ => JobOutcome::failed("pilot", 1_235, "out of memory"),
    };
    let working = tokio::spawn(worker.run(run));
    let needs = Some(Needs { memory_mib: 2_000, ..Needs::default() });
    let job = cluster.submit_one(TaskSpec { needs, retry: common::retry(2, 0), ..common::task("Q") }).await;
    assert_eq!(cluster.job_in(job, "finished").await.attempt, 2);
    working.abort();
}

#[tokio::test]
async fn a_job_waits_while_others_have_filled_the_workers_disk() {
    let (cluster, free_mib) = (cluster().await, Arc::new(AtomicU32::new(20)));
    let (machine, measured) = (Resources { cores: 1, disk_mib: 200, memory_mib: 0 }, free_mib.clone());
    let worker =
        Worker::new(&cluster.client).queue("Q").machine(machine).free_disk(move || Some(measured.load(SeqCst)));
    let working = tokio::spawn(worker.run(|_| async { JobOutcome::finished() }));
    let needs = Some(Needs { disk_mib: 100, ..Needs::default() });
    let large = cluster.submit_one(TaskSpec { needs, priority: 1_001, ..common::task("Q") }).await;
    cluster.ended_task(cluster.submit_array(common::task("Q"), 5).await.task_id).await;
    assert_eq!(cluster.job(large).await.attempt, 0);
    free_mib.store(150, SeqCst);
    cluster.submit_one(common::task("Q")).await;
    cluster.job_in(large, "finished").await;
    working.abort();
}
