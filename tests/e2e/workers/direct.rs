//! Busy workers change to direct connections.

use crate::common::{Cluster, task, until};
use crate::security::user;
use moso_client::{JobOutcome, Submission, Worker};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

const TASK_JOBS: u32 = 150;
/// Far more than a socket takes at once.
const LARGE_BYTES: usize = 900 << 10;

async fn direct_sessions(cluster: &Cluster, node: u32) -> u64 {
    let page = String::from_utf8(cluster.nodes.metrics(node).await.unwrap_or_default()).unwrap();
    page.lines().find_map(|line| line.strip_prefix("moso_direct_sessions_total ")?.parse().ok()).unwrap_or(0)
}

#[tokio::test]
async fn a_busy_worker_runs_each_job_once_on_direct_connections_and_outlives_their_nodes() {
    let mut cluster = Cluster::production().await;
    cluster.queue("Q").await;
    cluster.set("body_bytes_max", LARGE_BYTES as u64).await;
    let client = user(&cluster, "site", &[], &["worker:Q"]).await;
    let (worker, runs) = (Worker::new(&client).queue("Q").slots(1), Arc::new(Mutex::new(Vec::new())));
    let (handle, noted) = (worker.handle(), runs.clone());
    let running = tokio::spawn(worker.run(move |job| {
        noted.lock().unwrap().push((job.id, job.body.len()));
        std::future::ready(JobOutcome::finished())
    }));

    let mut jobs = BTreeSet::new();
    let mut pass = async |cluster: &Cluster, submission: Submission, count: u32| {
        let reply = cluster.client.submit(submission).await.unwrap();
        jobs.extend((reply.first_job_id..).take(count as usize));
        assert_eq!(cluster.ended_task(reply.task_id).await.state, "done");
    };
    for is_killed in [true, false] {
        let mut node = 0;
        until("the worker has a direct connection", async || {
            pass(&cluster, Submission::new(task("Q")).array(TASK_JOBS), TASK_JOBS).await;
            let workers = cluster.client.workers(Default::default()).await.unwrap().workers;
            node = workers.first().map_or(1, |worker| worker.node);
            direct_sessions(&cluster, node).await > 0
        })
        .await;
        pass(&cluster, Submission::new(task("Q")).job(vec![7; LARGE_BYTES]), 1).await;
        if !is_killed {
            assert!(cluster.nodes.stop_node(node).await.unwrap());
        }
        cluster.nodes.restart(node).await.unwrap();
    }
    pass(&cluster, Submission::new(task("Q")).array(1), 1).await;
    handle.drain();
    assert_eq!(running.await.unwrap().unwrap().refused, 0);
    let mut runs = runs.lock().unwrap();
    runs.sort_unstable();
    assert!(runs.iter().map(|(job, _)| job).eq(&jobs));
    assert_eq!(runs.iter().filter(|(_, bytes)| *bytes == LARGE_BYTES).count(), 2);
}
