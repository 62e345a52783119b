//! Busy workers move to the node from which their jobs come.

use crate::common::{Cluster, eventually, in_shard, take_one, task, until};
use moso_client::v1::WorkersRequest;
use moso_client::{JobOutcome, NodeRef, SessionOptions, Submission, Worker};
use moso_local::LocalOptions;
use std::sync::{Arc, Mutex};

const TASK_JOBS: u32 = 500;

#[tokio::test]
async fn busy_workers_move_to_the_leader_of_their_shard_and_run_each_job_once() {
    let cluster = Cluster::start_with(LocalOptions { shards: 1, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    let listed = async || cluster.client.workers(WorkersRequest::default()).await.unwrap();
    let are_all_at_leader = async || {
        let shards = cluster.client.cluster().await.unwrap().shards;
        let leader = shards.iter().find(|shard| shard.shard == 1).unwrap().leader;
        listed().await.workers.iter().all(|worker| worker.node == leader)
    };

    // A worker whose node is chosen for it would stay there, so workers start until one is at another node.
    let (runs, mut workers) = (Arc::new(Mutex::new(Vec::<(u64, u32)>::new())), Vec::new());
    while are_all_at_leader().await {
        let (worker, runs) = (Worker::new(&cluster.client).queue("Q").slots(16), runs.clone());
        let handle = worker.handle();
        let running = tokio::spawn(worker.run(move |job| {
            runs.lock().unwrap().push((job.id, job.attempt));
            std::future::ready(JobOutcome::finished())
        }));
        workers.push((handle, running));
        until("the worker is connected", async || listed().await.present == workers.len() as u64).await;
    }

    let mut expected: Vec<(u64, u32)> = Vec::new();
    eventually("the workers have moved", async || {
        let reply = cluster.submit_array(task("Q"), TASK_JOBS).await;
        expected.extend((reply.first_job_id..).take(TASK_JOBS as usize).map(|job| (job, 1)));
        assert_eq!(cluster.ended_task(reply.task_id).await.state, "done");
        are_all_at_leader().await.then_some(())
    })
    .await;
    for (handle, running) in workers {
        handle.drain();
        assert_eq!(running.await.unwrap().unwrap().refused, 0);
    }
    until("no node takes a worker that has moved for silent", async || listed().await.workers.is_empty()).await;
    let mut runs = runs.lock().unwrap();
    runs.sort_unstable();
    assert_eq!(*runs, expected);
}

#[tokio::test]
async fn a_new_job_of_a_split_queue_reaches_another_node_if_the_workers_at_its_home_are_busy() {
    let cluster = Cluster::start_with(LocalOptions { shards: 2, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    cluster.set_homes("Q", &[1, 2]).await;
    let shards = cluster.client.cluster().await.unwrap().shards;
    let leader = shards.iter().find(|shard| shard.shard == 1).unwrap().leader as usize;
    let session_at = async |node| {
        let options = SessionOptions { worker: format!("wn{node}"), node: Some(NodeRef::Index(node - 1)) };
        cluster.client.session(options).await.unwrap()
    };
    let mut sessions = [session_at(leader).await, session_at(leader + 1).await];
    for session in [0, 1].repeat(10) {
        let job = cluster.client.submit(in_shard(Submission::new(task("Q")).job("x"), 1));
        let (reply, lease) = tokio::join!(job, take_one(&mut sessions[session], "Q"));
        assert_eq!(lease.job_id, reply.unwrap().first_job_id);
    }
}
