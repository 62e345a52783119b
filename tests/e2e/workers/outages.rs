//! What happens to the jobs of `moso worker` when nodes or the network fail.

use super::{shell, start, waits_in, with_token};
use crate::common::tunnel::Tunnel;
use crate::common::{Cluster, Program, eventually, retry, until};
use crate::security::user;
use moso_client::Submission;
use moso_client::v1::TaskSpec;
use moso_local::LocalOptions;
use moso_needs::needs;
use moso_proto::object::{Node, kind};
use std::path::Path;
use std::time::Duration;

/// Waits until the first attempt of [`waits_in`] runs, and returns its process id.
async fn first_process(directory: &Path) -> u32 {
    eventually("the job runs", async || std::fs::read_to_string(directory.join("began-1")).ok()?.trim().parse().ok())
        .await
}

/// A shell that waits in `vfork` is not shown as stopped, but its child is.
pub fn is_suspended(pid: u32) -> bool {
    let read = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/{file}")).unwrap_or_default();
    read("status").contains("T (stopped)") || read("children").split_whitespace().flat_map(str::parse).any(is_suspended)
}

/// `MOSO_OUTAGE_S=600` makes the outage longer than the time for which a worker in a batch job waits without jobs.
#[needs(time)]
#[tokio::test]
async fn jobs_in_an_allocation_survive_an_outage_of_all_nodes() {
    let mut cluster = Cluster::production().await;
    cluster.short_lease_queue("Q").await;
    let mut worker = with_token(&cluster, "--slots 2");
    let _worker = Program::start(worker.envs([("SLURM_JOB_ID", "7"), ("SLURM_CPUS_ON_NODE", "2")]));
    let ann = user(&cluster, "ann", &[], &["submitter"]).await;
    let [once, usual] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut jobs = Vec::new();
    for (directory, attempts) in [(&once, 1), (&usual, 3)] {
        let task = TaskSpec { retry: retry(attempts, 0), ..shell("Q", &waits_in(directory.path())) };
        let reply = ann.submit(Submission::new(task).array(1)).await.unwrap();
        jobs.push((reply.first_job_id, first_process(directory.path()).await));
    }

    (1..=3).for_each(|node| cluster.nodes.kill(node).unwrap());
    until("the job with more attempts is suspended", async || is_suspended(jobs[1].1)).await;
    [&once, &usual].iter().for_each(|directory| std::fs::write(directory.path().join("go"), "").unwrap());
    until("the other runs to its end", async || !Path::new(&format!("/proc/{}", jobs[0].1)).exists()).await;
    tokio::time::sleep(Duration::from_secs(std::env::var("MOSO_OUTAGE_S").map_or(0, |s| s.parse().unwrap()))).await;
    assert!(is_suspended(jobs[1].1));

    (1..=3).for_each(|node| cluster.nodes.start_node(node).unwrap());
    cluster.nodes.wait_ready().await.unwrap();
    for (job, _) in jobs {
        assert_eq!(cluster.job_in(job, "finished").await.attempt, 1);
    }
}

#[needs(time)]
#[tokio::test]
async fn a_suspended_job_that_has_finished_elsewhere_is_not_resumed() {
    let (cluster, directory) = (Cluster::single().await, tempfile::tempdir().unwrap());
    cluster.short_lease_queue("Q").await;
    let tunnel = Tunnel::to(&cluster.nodes.addrs()[0]).await;
    let _far = start(&cluster, &format!("--node-name far --via {}", tunnel.address));
    let output = directory.path().join("output");
    let script = format!("{}; echo $MOSO_ATTEMPT >> {}", waits_in(directory.path()), output.display());
    let job = cluster.submit_array(shell("Q", &script), 1).await.first_job_id;
    let first = first_process(directory.path()).await;

    tunnel.is_cut.send_replace(true);
    until("the job is suspended", async || is_suspended(first)).await;
    std::fs::write(directory.path().join("go"), "").unwrap();
    let _near = start(&cluster, "--node-name near");
    cluster.job_in(job, "finished").await;
    tunnel.is_cut.send_replace(false);
    until("the first attempt is killed", async || !Path::new(&format!("/proc/{first}")).exists()).await;
    assert_eq!(std::fs::read_to_string(output).unwrap(), "2\n");
}

#[tokio::test]
async fn a_drained_node_sends_its_worker_away_with_the_job() {
    let cluster = Cluster::start_with(LocalOptions { nodes: 4, shards: 1, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    let (_worker, directory) = (start(&cluster, ""), tempfile::tempdir().unwrap());
    let job = cluster.submit_array(shell("Q", &waits_in(directory.path())), 1).await.first_job_id;
    first_process(directory.path()).await;
    let node_of_worker =
        async || Some(cluster.client.cluster().await.ok()?.nodes.iter().find(|node| node.sessions > 0)?.id);
    let first = eventually("the worker has a node", &node_of_worker).await;

    let drained = Node { drain: true, ..cluster.nodes.object(first).unwrap() };
    cluster.client.put_object(kind::NODE, &first.to_string(), &drained, None).await.unwrap();
    until("the worker has moved", async || node_of_worker().await.is_some_and(|node| node != first)).await;
    std::fs::write(directory.path().join("go"), "").unwrap();
    assert_eq!(cluster.job_in(job, "finished").await.attempt, 1);
}
