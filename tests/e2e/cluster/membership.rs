//! Nodes join and leave, and replicas move, under load. Nothing acknowledged is lost, and every job ends exactly once.

use crate::common::load::Load;
use crate::common::{Cluster, ReservedPort, eventually, http, task, until};
use moso_client::proto::object::{Node, Setting, ShardTable, kind};
use moso_client::proto::shards::node_of;
use moso_client::v1::AuditRequest;
use moso_client::{Client, Code, Job, JobOutcome, Submission, Worker};
use moso_local::LocalOptions;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

/// Jobs that run between two changes.
const JOBS: u64 = 300;

async fn table(cluster: &Cluster) -> ShardTable {
    let object = cluster.client.get_object(kind::SHARDS, "table").await.unwrap();
    serde_json::from_str(&object.json).unwrap()
}

/// Waits until no shard is changing. Returns the nodes that hold replicas.
async fn settled_on(cluster: &Cluster, what: &str, done: impl Fn(&ShardTable) -> bool) -> BTreeSet<u32> {
    let table = eventually(what, async || {
        let table = table(cluster).await;
        (table.leaving.is_empty() && done(&table)).then_some(table)
    })
    .await;
    (1..=table.replicas.len() as u16).flat_map(|shard| table.wanted(shard)).map(node_of).collect()
}

async fn let_in(cluster: &Cluster, node: u32) {
    let object = cluster.nodes.object(node).unwrap();
    cluster.client.put_object(kind::NODE, &node.to_string(), &object, Some(0)).await.unwrap();
}

async fn drain(cluster: &Cluster, node: u32) {
    let object = cluster.client.get_object(kind::NODE, &node.to_string()).await.unwrap();
    let known: Node = serde_json::from_str(&object.json).unwrap();
    let drained = Node { drain: true, ..known };
    cluster.client.put_object(kind::NODE, &node.to_string(), &drained, Some(object.version)).await.unwrap();
}

/// If the reply is lost with the meta group's leader, the client's retry finds the node gone.
async fn remove(cluster: &Cluster, node: u32) {
    match cluster.client.delete_object(kind::NODE, &node.to_string(), None).await {
        Ok(_) => {}
        Err(error) => assert_eq!(error.code(), Some(Code::NotFound), "{error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_added_and_another_one_leaves() {
    let mut cluster = Cluster::start().await;
    let load = Load::start(&cluster).await;
    load.progress(JOBS).await;
    let new = cluster.nodes.add_node().unwrap();
    let_in(&cluster, new).await;
    let even = |table: &ShardTable| table.replicas.iter().filter(|nodes| nodes.contains(&new)).count() >= 4;
    assert!(settled_on(&cluster, "the new node has its part", even).await.contains(&new));
    load.progress(JOBS).await;
    drain(&cluster, 1).await;
    let without = |table: &ShardTable| !table.replicas.iter().any(|nodes| nodes.contains(&1));
    assert!(!settled_on(&cluster, "node 1 is empty", without).await.contains(&1));
    let page = http::get(&cluster.nodes.http_addrs()[0], "/metrics").await.body;
    assert!(page.contains("moso_cpu_seconds_total") && !page.contains("moso_shard_live_jobs{"), "{page}");
    remove(&cluster, 1).await;
    load.progress(JOBS).await;
    assert!(cluster.nodes.stop_node(1).await.unwrap(), "node 1 did not stop cleanly");
    load.progress(JOBS).await;
    let reused = cluster.client.put_object(kind::NODE, "1", &cluster.nodes.object(1).unwrap(), None).await;
    assert!(reused.unwrap_err().to_string().contains("never used twice"));
    load.finish(&mut cluster).await;
}

#[tokio::test]
async fn two_founders_are_replaced_while_an_admitted_node_never_starts() {
    let mut cluster = Cluster::start_with(LocalOptions { shards: 1, ..LocalOptions::default() }).await;
    let absent = cluster.nodes.add_node().unwrap();
    cluster.nodes.kill(absent).unwrap();
    let_in(&cluster, absent).await;
    for _ in 0..2 {
        let new = cluster.nodes.add_node().unwrap();
        let_in(&cluster, new).await;
    }
    cluster.nodes.wait_ready().await.unwrap();
    for old in [1, 2] {
        drain(&cluster, old).await;
        settled_on(&cluster, "the founder is empty", |table| !table.replicas[0].contains(&old)).await;
        remove(&cluster, old).await;
        cluster.nodes.kill(old).unwrap();
    }
    cluster.queue("AFTER").await;
    until("the three running nodes vote", async || {
        BTreeSet::from_iter(cluster.client.cluster().await.unwrap().shards.remove(0).replicas) == [3, 5, 6].into()
    })
    .await;
}

#[tokio::test]
async fn a_removal_that_would_end_the_majority_is_refused_and_audited() {
    let mut cluster =
        Cluster::start_with(LocalOptions { shards: 1, replicas: Some(1), ..LocalOptions::default() }).await;
    cluster.nodes.kill(2).unwrap();
    let reason = "1 of the meta group's 3 voters would be up";
    until("the refusal is in the audit log", async || {
        // The wrong version prevents the removal until the leader has noticed that node 2 is down.
        let error = cluster.client.delete_object(kind::NODE, "3", Some(1 << 40)).await.unwrap_err();
        let log = cluster.client.audit(AuditRequest { limit: 10, ..AuditRequest::default() }).await.unwrap();
        error.to_string().contains(reason) && log.entries.iter().any(|entry| entry.outcome.contains(reason))
    })
    .await;
}

/// The leader still takes the two for connected, and so accepts the removal.
#[tokio::test]
async fn a_removal_just_after_two_of_five_voters_have_frozen_keeps_the_majority() {
    let options = LocalOptions { nodes: 5, shards: 1, replicas: Some(1), ..LocalOptions::default() };
    let mut cluster = Cluster::start_with(options).await;
    let options = moso_client::ClientOptions { discover: false, ..cluster.client.options().clone() };
    cluster.client = Client::connect_with([cluster.nodes.addrs().remove(0)], options).await.unwrap();
    [3, 4].into_iter().for_each(|node| cluster.nodes.pause(node).unwrap());
    let voters = match cluster.client.delete_object(kind::NODE, "5", None).await {
        // This test was stalled for so long that the leader has noticed.
        Err(error) if error.code() == Some(Code::WrongState) => 5,
        _ => 3,
    };
    until("the voters are settled", async || {
        cluster.client.cluster().await.unwrap().shards[0].replicas.len() == voters
    })
    .await;
    cluster.queue("AFTER").await;
}

/// The cluster was bootstrapped with the old port.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_are_sent_to_a_nodes_new_port() {
    let mut cluster = Cluster::start().await;
    let old = cluster.nodes.addrs()[1].clone();
    let port = ReservedPort::new();
    let new = port.address().to_string();
    cluster.nodes.kill(2).unwrap();
    let file = cluster.nodes.config(2);
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace(&old, &new)).unwrap();
    cluster.nodes.start_node(2).unwrap();
    until("the cluster names the new port", async || {
        cluster.client.cluster().await.unwrap().nodes.iter().any(|node| node.api == new)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_disk_is_replaced_by_a_new_one() {
    let mut cluster = Cluster::start().await;
    let load = Load::start(&cluster).await;
    load.progress(JOBS).await;
    cluster.nodes.kill(2).unwrap();
    std::fs::remove_dir_all(cluster.nodes.folder().join("node-2")).unwrap();
    load.progress(JOBS).await;
    let new = cluster.nodes.add_node().unwrap();
    let_in(&cluster, new).await;
    drain(&cluster, 2).await;
    let without = |table: &ShardTable| !table.replicas.iter().any(|nodes| nodes.contains(&2));
    assert_eq!(settled_on(&cluster, "node 2 is replaced", without).await, BTreeSet::from([1, 3, new]));
    remove(&cluster, 2).await;
    // The new node votes: with node 1 gone, it is needed for a majority.
    cluster.nodes.kill(1).unwrap();
    load.progress(JOBS).await;
    cluster.nodes.start_node(1).unwrap();
    load.progress(JOBS).await;
    load.finish(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_away_for_long_gets_snapshots() {
    let env = vec![("MOSO_NODE_LOG_KEEP_MIB".to_owned(), "1".to_owned())];
    let mut cluster = Cluster::start_with(LocalOptions { env, shards: 2, ..LocalOptions::default() }).await;
    // Large bodies, so that the log grows fast on a busy machine too.
    let load = Load::with_bodies(&cluster, 16 << 10).await;
    cluster.nodes.kill(3).unwrap();
    let known = cluster.client.cluster().await.unwrap().shards.iter().map(|shard| shard.commit).max().unwrap();
    until("the log is truncated beyond what node 3 has", async || {
        load.progress(JOBS).await;
        // A log is truncated once it has 320 entries, with the next flush.
        cluster.client.cluster().await.unwrap().shards.iter().any(|shard| shard.commit >= known + 500)
    })
    .await;
    cluster.nodes.restart(3).await.unwrap();
    until("node 3 received snapshots", async || {
        load.progress(JOBS / 10).await;
        cluster.metric(3, "moso_snapshots_received_total").await > 0.0
    })
    .await;
    cluster.nodes.kill(1).unwrap();
    load.progress(JOBS).await;
    cluster.nodes.start_node(1).unwrap();
    load.finish(&mut cluster).await;
}

/// Submits jobs with distinct bodies of several KiB to a queue without workers. Returns the bodies by job.
async fn leave_waiting(cluster: &Cluster, stage: u32) -> BTreeMap<u64, Vec<u8>> {
    let bodies: Vec<_> = (0..20).map(|job| format!("{stage}/{job} ").repeat(1_000).into_bytes()).collect();
    let submission = bodies.iter().fold(Submission::new(task("waiting")), |all, body| all.job(body.clone()));
    let first = cluster.client.submit(cluster.spread(submission)).await.unwrap().first_job_id;
    (first..).zip(bodies).collect()
}

/// Runs the jobs of [`leave_waiting`], and checks their bodies.
async fn run_waiting(cluster: &Cluster, bodies: BTreeMap<u64, Vec<u8>>) {
    let leased = Mutex::new(BTreeMap::new());
    let working = Worker::new(&cluster.client).queue("waiting").slots(bodies.len()).run(|job: Job| {
        leased.lock().unwrap().insert(job.id, job.body.to_vec());
        std::future::ready(JobOutcome::finished())
    });
    tokio::select! {
        ended = working => panic!("the worker ended: {ended:?}"),
        () = until("the waiting jobs run", async || leased.lock().unwrap().len() == bodies.len()) => {}
    }
    assert!(*leased.lock().unwrap() == bodies, "a leased body differs from the one submitted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_are_restarted_one_by_one_and_no_request_fails() {
    let mut cluster = Cluster::start().await;
    // With the default options.
    cluster.client = Client::connect(cluster.nodes.addrs()).await.unwrap();
    let load = Load::start(&cluster).await;
    cluster.queue("waiting").await;
    let mut waiting = BTreeMap::new();
    for node in 1..=3 {
        waiting.extend(leave_waiting(&cluster, node).await);
        load.progress(JOBS).await;
        assert!(cluster.nodes.stop_node(node).await.unwrap(), "node {node} did not stop cleanly");
        cluster.nodes.restart(node).await.unwrap();
    }
    load.progress(JOBS).await;
    run_waiting(&cluster, waiting).await;

    let lowered = cluster.client.put_object(kind::SETTING, "feature_level", &Setting { value: 1 }, None).await;
    assert!(lowered.unwrap_err().to_string().contains("feature level follows from the version"));
    load.finish(&mut cluster).await;
}
