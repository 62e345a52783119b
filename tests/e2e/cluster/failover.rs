//! Leaders after a start, submissions without a majority of nodes, and a retry that loses a node. `bench.rs` kills,
//! pauses and restarts nodes under load.

use crate::common::{Cluster, DEADLINE, in_shard, task, until};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use moso_client::v1::{ActRequest, CountRequest, Selector, act_request::Action};
use moso_client::{Client, ClientOptions, Job, JobOutcome, Submission, Worker};
use moso_local::{LocalCluster, LocalOptions};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// Number of submissions. A third are for the node's own shards, and these alone reach a stream's maximum of pending
/// submissions. The node must go on reading the stream while they wait for a quorum.
const CROWD: usize = 13_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn submissions_beyond_those_that_wait_for_a_quorum_are_told_to_come_back() {
    let mut cluster = Cluster::start().await;
    cluster.queue("Q").await;
    for node in 2..=3 {
        cluster.nodes.pause(node).unwrap();
    }
    let options = ClientOptions {
        call_deadline: DEADLINE,
        retry_budget: Duration::ZERO,
        discover: false,
        ..ClientOptions::default()
    };
    let alone = Client::connect_with([cluster.nodes.addrs()[0].clone()], options).await.unwrap();
    let submit = |shard| alone.submit(in_shard(Submission::new(task("Q")).job("x"), shard));
    let mut asked: FuturesUnordered<_> = (1..=6).cycle().take(CROWD).map(submit).collect();
    let refused = async {
        let mut refused = 0;
        while refused < 100 {
            let error = asked.next().await.expect("most of them wait").unwrap_err();
            // Some are refused for other reasons, such as calls to the paused nodes that are used up.
            assert!(error.is_retryable(), "{error}");
            refused += usize::from(error.to_string().contains("too many submissions"));
        }
    };
    tokio::time::timeout(DEADLINE, refused).await.expect("the stream is read");
    drop(asked);
    for node in 2..=3 {
        cluster.nodes.resume(node).unwrap();
    }
    cluster.submit_one(task("Q")).await;
    cluster.nodes.check().unwrap();
    cluster.nodes.stop().await.unwrap();
}

async fn led_as_preferred(nodes: &LocalCluster) {
    let led = until("the preferred nodes lead", async || leaders(nodes).await == PREFERRED);
    tokio::time::timeout(Duration::from_secs(90), led).await.expect("there are leaders before any election timeout");
}

/// With election timeouts this long, only the preferred nodes' own campaigns can make leaders in time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_starts_has_leaders_before_election_timeouts() {
    let mut nodes = LocalCluster::start(slow_elections()).await.unwrap();
    led_as_preferred(&nodes).await;
    for node in 1..=3 {
        nodes.kill(node).unwrap();
    }
    for node in 1..=3 {
        nodes.start_node(node).unwrap();
    }
    nodes.wait_ready().await.unwrap();
    led_as_preferred(&nodes).await;
    nodes.stop().await.unwrap();
}

/// The nodes with the first replica of the meta group and of six shards.
const PREFERRED: [u32; 7] = [1, 1, 2, 3, 1, 2, 3];

/// An election takes place after 100 s to 200 s without a leader.
fn slow_elections() -> LocalOptions {
    LocalOptions {
        shards: PREFERRED.len() as u16 - 1,
        env: vec![("MOSO_NODE_ELECTION_TICKS".into(), "1000".into())],
        ..LocalOptions::default()
    }
}

async fn leaders(nodes: &LocalCluster) -> Vec<u32> {
    let view = Client::connect(nodes.addrs()).await.unwrap().cluster().await.unwrap();
    view.shards.iter().map(|shard| shard.leader).collect()
}

/// The jobs fail again at once, so the retry would find them again if it did not remember them.
#[tokio::test]
async fn a_retry_of_many_tasks_runs_each_job_once_more_although_a_node_is_killed() {
    const JOBS: usize = 300;
    let (mut cluster, runs) = (Cluster::start().await, Arc::new(Mutex::new(BTreeMap::<u64, u32>::new())));
    cluster.queue("Q").await;
    futures::future::join_all((0..JOBS).map(|_| cluster.submit_one(task("Q")))).await;
    let (client, counted) = (cluster.client.clone(), runs.clone());
    let fail = move |job: Job| {
        *counted.lock().unwrap().entry(job.id).or_default() += 1;
        std::future::ready(JobOutcome::failed("test", 1, "it always fails").no_retry())
    };
    let _worker = JoinSet::from_iter([Worker::new(&client).queue("Q").slots(64).run(fail)]);
    let have_ended = async || {
        let rows = client.count_live(CountRequest::default()).await;
        rows.is_ok_and(|rows| rows.iter().all(|row| row.live() == 0))
    };
    until("the jobs have failed", have_ended).await;

    let (failed, has_begun) =
        (Selector { queue: "Q".into(), states: vec!["failed".into()], ..Selector::default() }, Notify::new());
    let retry = client
        .act_with_progress(ActRequest::new(failed, Action::Retry(Default::default())), |_| has_begun.notify_one());
    let kill = async {
        has_begun.notified().await;
        cluster.nodes.kill(1).unwrap();
    };
    tokio::join!(retry, kill).0.unwrap();
    cluster.nodes.restart(1).await.unwrap();
    until("the jobs have failed again", have_ended).await;
    assert_eq!(runs.lock().unwrap().values().collect::<Vec<_>>(), [&2; JOBS]);
}
