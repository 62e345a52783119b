//! Nodes whose clocks are wrong for a while.

use crate::common::{Cluster, eventually, failure, now_ms, refusal, report, result, retry};
use crate::common::{program, run, take_one, task, until};
use moso_client::Submission;
use moso_client::v1::{EndedRequest, Outcome, Selector, TaskSpec};
use moso_local::{Hooks, LocalCluster, LocalOptions};
use moso_needs::needs;
use std::sync::Arc;
use tokio::process::Command;

const DAY_S: i64 = 86_400;

/// A wall clock for each node.
#[derive(Debug)]
struct Clocks {
    library: String,
    folder: tempfile::TempDir,
}

impl Clocks {
    /// Prepares a cluster with one shard and right clocks.
    async fn with_nodes(nodes: u32) -> (Arc<Clocks>, LocalCluster) {
        let library = run(Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"])).await.stdout;
        let clocks = Arc::new(Clocks { library: library.trim().into(), folder: tempfile::tempdir().unwrap() });
        (1..=nodes).for_each(|node| clocks.set(node, 0));
        let options = LocalOptions { nodes, shards: 1, hooks: clocks.clone(), ..LocalOptions::default() };
        (clocks, LocalCluster::prepare(options).unwrap())
    }

    fn set(&self, node: u32, ahead_s: i64) {
        let new = self.folder.path().join("new");
        std::fs::write(&new, format!("{ahead_s:+}\n")).unwrap();
        std::fs::rename(new, self.folder.path().join(node.to_string())).unwrap();
    }
}

impl Hooks for Clocks {
    fn env(&self, node: u32) -> Vec<(String, String)> {
        let file = self.folder.path().join(node.to_string());
        let env = [
            ("LD_PRELOAD", &*self.library),
            ("FAKETIME_TIMESTAMP_FILE", file.to_str().unwrap()),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
            ("FAKETIME_FORCE_MONOTONIC_FIX", "0"),
        ];
        env.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }
}

async fn start(mut nodes: LocalCluster) -> Cluster {
    nodes.start_nodes().await.unwrap();
    let cluster = Cluster::of(nodes).await;
    cluster.queue("Q").await;
    cluster
}

async fn logs(cluster: &Cluster, node: u32, words: &str) {
    until(words, async || std::fs::read_to_string(cluster.nodes.log(node)).unwrap().contains(words)).await;
}

/// Runs a job that fails for good.
async fn fail_one(cluster: &Cluster) -> u64 {
    let job = cluster.submit_one(TaskSpec { retry: retry(1, 0), ..task("Q") }).await;
    let mut session = cluster.session("w").await;
    let lease = take_one(&mut session, "Q").await;
    report(&mut session, vec![failure(&lease, 1, "no")]).await;
    job
}

/// The jobs that have ended since the cursor, which moves on.
async fn ended(cluster: &Cluster, cursor: &mut String, from_ms: u64) -> Vec<u64> {
    let request = EndedRequest { cursor: cursor.clone(), from_ms, ..EndedRequest::default() };
    let list = cluster.client.list_ended(request).await.unwrap();
    *cursor = list.cursor;
    list.jobs.iter().map(|job| job.job_id).collect()
}

#[needs(faketime)]
#[tokio::test]
async fn a_clock_that_was_years_ahead_does_no_lasting_harm_under_libfaketime() {
    let (clocks, nodes) = Clocks::with_nodes(1).await;
    let mut cluster = start(nodes).await;
    cluster.queue("LATER").await;
    let first = Submission::new(TaskSpec { expires_at_ms: now_ms() + 86_400_000, ..task("LATER") }).array(1);
    let waiting = cluster.client.submit(first.clone()).await.unwrap();
    let (before, mut cursor) = (fail_one(&cluster).await, String::new());

    clocks.set(1, 3_650 * DAY_S);
    logs(&cluster, 1, "the clock of node 1 has jumped ahead").await;
    let during = fail_one(&cluster).await;
    assert_eq!(ended(&cluster, &mut cursor, 0).await, [before, during]);
    let retried = cluster.submit_one(TaskSpec { retry: retry(2, 2_000), ..task("Q") }).await;
    let mut session = cluster.session("w").await;
    let lease = take_one(&mut session, "Q").await;
    report(&mut session, vec![failure(&lease, 1, "no")]).await;
    assert!(cluster.nodes.stop_node(1).await.unwrap());

    clocks.set(1, 0);
    cluster.nodes.restart(1).await.unwrap();
    logs(&cluster, 1, "has been reset to the clock of node 1").await;
    assert_eq!(cluster.client.submit(first).await.unwrap().task_id, waiting.task_id);
    let mut session = cluster.session("w").await;
    for (queue, job) in [("Q", retried), ("LATER", waiting.first_job_id)] {
        let lease = take_one(&mut session, queue).await;
        report(&mut session, vec![result(&lease, Outcome::Finished)]).await;
        let view = cluster.job(job).await;
        assert!(view.created_ms <= view.ended_ms && view.ended_ms <= now_ms() + 1_000, "{view:?}");
    }
    let since_ms = cluster.job(retried).await.ended_ms;
    for mut cursor in [cursor, String::new()] {
        assert_eq!(ended(&cluster, &mut cursor, since_ms).await, [retried, waiting.first_job_id]);
        assert!(ended(&cluster, &mut cursor, 0).await.is_empty());
    }
    for job in [before, during] {
        cluster.client.retry(Selector { ended_before_ms: now_ms(), ..Selector::of_jobs([job]) }).await.unwrap();
        cluster.job_in(job, "activated").await;
    }
    cluster.nodes.stop().await.unwrap();
}

#[needs(faketime)]
#[tokio::test]
async fn a_clock_that_was_behind_hides_no_job_and_adds_no_run_time_under_libfaketime() {
    let (clocks, nodes) = Clocks::with_nodes(1).await;
    let mut cluster = start(nodes).await;
    cluster.queue("LATER").await;
    let waiting = cluster.client.submit(Submission::new(task("LATER")).array(5)).await.unwrap().task_id;
    let (since_ms, before) = (now_ms() - 60_000, fail_one(&cluster).await);
    let running = cluster.submit_one(task("Q")).await;
    let mut session = cluster.session("w").await;
    let lease = take_one(&mut session, "Q").await;

    clocks.set(1, -60 * DAY_S);
    logs(&cluster, 1, "the time of node 1 has jumped").await;
    // Only a client with the same wrong clock sets a shard back.
    let mut id = [7; 16];
    id[..6].copy_from_slice(&(now_ms() - 60 * 86_400_000).to_be_bytes()[2..]);
    let wrong = Submission::new(task("LATER")).array(1).with_id(id);
    eventually("the shard is set back", async || cluster.client.submit(wrong.clone()).await.ok()).await;
    clocks.set(1, 0);
    logs(&cluster, 1, "the clock of node 1 has jumped ahead").await;

    report(&mut session, vec![result(&lease, Outcome::Finished)]).await;
    let view = cluster.job(running).await;
    assert!(view.ended_ms - view.leased_ms < 86_400_000, "{view:?}");
    assert_eq!(ended(&cluster, &mut String::new(), since_ms).await, [before, running]);
    let address = cluster.nodes.addrs().join(",");
    let moso = async |line: String| {
        run(Command::new(program("moso")).args(["--connect", &address]).args(line.split(' '))).await
    };
    assert_eq!(moso(format!("kill --task {waiting}")).await.code, Some(0));
    let retried = moso(format!("retry {waiting}")).await;
    assert!(retried.stdout.contains("5 run again"), "{retried:?}");
    cluster.nodes.stop().await.unwrap();
}

#[needs(faketime)]
#[tokio::test]
async fn a_node_that_boots_in_1970_is_named_under_libfaketime() {
    let (clocks, nodes) = Clocks::with_nodes(3).await;
    clocks.set(2, 60 - now_ms() as i64 / 1_000);
    let mut cluster = start(nodes).await;
    for node in 1..=3 {
        logs(&cluster, node, "behind, compared with the cluster's time").await;
    }
    let (_, message) = refusal(cluster.client.submit(Submission::new(task("Q")).array(1).with_id([0; 16])).await);
    assert!(message.contains("the clock of node 2 is ") && message.contains("years"), "{message}");
    let job = fail_one(&cluster).await;
    assert!(cluster.job(job).await.ended_ms.abs_diff(now_ms()) < 600_000);
    clocks.set(2, 0);
    logs(&cluster, 1, "the clock of node 2 agrees with the cluster's time again").await;
    cluster.nodes.stop().await.unwrap();
}
