//! Which jobs a worker gets: those that it can run, and wide ones in their turn.

use crate::common::{self, Cluster, until};
use moso_client::v1::{Kill, LeaseRequest, Needs, Resources, Selector, TaskSpec, act_request::Action};
use moso_client::{Job, JobOutcome, Worker};
use moso_local::LocalOptions;
use moso_proto::object::{User, kind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::Semaphore;

fn needs(cores: u32, wall_time_s: u32) -> Option<Needs> {
    Some(Needs { cores, wall_time_s, ..Needs::default() })
}

async fn cluster() -> Cluster {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    cluster
}

/// A worker with four cores. A job with the body `held` runs until it gets a permit, and the others take a moment.
fn start(cluster: &Cluster, permits: Arc<Semaphore>) -> tokio::task::JoinSet<()> {
    let worker = Worker::new(&cluster.client).queue("Q").machine(Resources { cores: 4, ..Resources::default() });
    let run = move |job: Job| {
        let permits = permits.clone();
        async move {
            match job.body == "held" {
                true => permits.acquire().await.unwrap().forget(),
                false => tokio::time::sleep(Duration::from_millis(20 + u64::from(job.index % 7) * 13)).await,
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
    let offer = LeaseRequest { body_types: vec!["own".into()], ..LeaseRequest::default() };
    let worker = Worker::new(&cluster.client).queue("Q").offer(offer);
    let working = tokio::spawn(worker.run(|_| async { JobOutcome::finished() }));
    cluster.ended_task(own).await;
    assert_eq!(cluster.job(other).await.attempt, 0);
    working.abort();
}

#[tokio::test]
async fn a_wide_job_gets_its_turn_among_narrow_ones_of_equal_priority() {
    let cluster = cluster().await;
    let narrow = cluster.submit_array(common::task("Q"), 1_000_000).await.task_id;
    let _worker = start(&cluster, Arc::new(Semaphore::new(0)));
    until("narrow jobs run", async || common::counts(&cluster.task(narrow).await).contains_key("finished")).await;
    let wide = cluster.submit_apart(TaskSpec { needs: needs(4, 0), ..common::task("Q") }, 3, narrow).await.task_id;
    cluster.ended_task(wide).await;
}

#[tokio::test]
async fn only_short_jobs_fill_the_room_that_is_kept_and_none_is_kept_for_a_killed_or_capped_job() {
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
        cluster.job_in(cluster.submit_one(task(1, 60, 1)).await, "finished").await;
        (cluster.job(long).await.attempt == 0).then_some(long)
    })
    .await;
    permits.add_permits(1);
    let (wide, long) = (cluster.job_in(wide, "finished").await, cluster.job_in(long, "finished").await);
    assert!(wide.leased_ms <= long.leased_ms, "after {number} tries");

    let held = cluster.submit_array(TaskSpec { body: "held".into(), ..task(1, 0, 1) }, 1).await.first_job_id;
    until("a job runs again", async || cluster.job(held).await.attempt == 1).await;
    let killed = cluster.submit_one(task(4, 0, 900)).await;
    cluster.act(Selector { jobs: vec![killed], ..Selector::default() }, Action::Kill(Kill::default())).await;
    cluster.ended_task(cluster.submit_array(task(1, 0, 1), 50).await.task_id).await;

    cluster.client.put_object(kind::USER, "capped", &User { max_running: 1, ..User::default() }, None).await.unwrap();
    let of_capped = |task| TaskSpec { owner: "capped".into(), body: "held".into(), ..task };
    let held = cluster.submit_array(of_capped(task(1, 0, 1)), 1).await.first_job_id;
    until("the cap is full", async || cluster.job(held).await.attempt == 1).await;
    cluster.submit_one(of_capped(task(4, 0, 900))).await;
    cluster.ended_task(cluster.submit_array(task(1, 0, 1), 50).await.task_id).await;
}

#[tokio::test]
async fn cores_are_used_while_room_is_kept_for_memory() {
    let cluster = cluster().await;
    let worker =
        Worker::new(&cluster.client).queue("Q").machine(Resources { cores: 8, memory_mib: 3_000, disk_mib: 0 });
    let run =
        async |job: Job| if job.needs.memory_mib > 0 { std::future::pending().await } else { JobOutcome::finished() };
    let working = tokio::spawn(worker.run(run));
    let needs = Some(Needs { memory_mib: 2_000, ..Needs::default() });
    let large = cluster.submit_array(TaskSpec { needs, priority: 1_001, ..common::task("Q") }, 5).await.first_job_id;
    until("a large job runs", async || cluster.job(large).await.attempt == 1).await;
    for _ in 0..6 {
        cluster.ended_task(cluster.submit_array(common::task("Q"), 3).await.task_id).await;
    }
    working.abort();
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
