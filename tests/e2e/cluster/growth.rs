//! A cluster gets more shards as nodes join. Repeats, keys, readers of ends and backups survive that.

use super::backup::{moso, restored};
use crate::common::load::Load;
use crate::common::{Cluster, Program, eventually, in_shard, program, refusal, run, shard_of, task, until};
use moso_client::proto::homes::Range;
use moso_client::proto::object::kind;
use moso_client::v1::act_request::Action;
use moso_client::v1::{EndedRequest, Selector, Steps, SubmitReply, TaskSpec};
use moso_client::{Code, Submission};
use moso_local::LocalOptions;
use moso_needs::needs;
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::path::Path;
use tokio::process::Command;

const QUEUE: &str = "still";

/// Adds nodes, and waits until each leads a shard and the added shards take tasks.
async fn grow(cluster: &mut Cluster, nodes: u32) {
    while cluster.nodes.nodes() < nodes {
        let node = cluster.nodes.add_node().unwrap();
        let object = cluster.nodes.object(node).unwrap();
        cluster.client.put_object(kind::NODE, &node.to_string(), &object, Some(0)).await.unwrap();
    }
    until("each node leads its part", async || {
        let shards = cluster.client.cluster().await.unwrap().shards;
        shards.len() > 2 * nodes as usize
            && shards[1..].iter().map(|shard| shard.leader).collect::<BTreeSet<_>>() == (1..=nodes).collect()
    })
    .await;
    cluster.queue("probe").await;
    let probe = in_shard(Submission::new(task("probe")).job("x"), 2 * nodes as u16);
    until("the last shard takes tasks", async || cluster.client.submit(probe.clone()).await.is_ok()).await;
}

fn job_in_shard(shard: u16) -> Submission {
    in_shard(Submission::new(task(QUEUE)).job("x"), shard)
}

async fn with_key(cluster: &Cluster, key: usize) -> u64 {
    let work = Submission::new(task(QUEUE)).array(1);
    let task = work.steps(Steps { key: format!("key-{key}"), ..Steps::default() });
    cluster.client.submit(task).await.unwrap().task_id
}

async fn with_unique_key(cluster: &Cluster, key: usize) -> SubmitReply {
    let spec = TaskSpec { unique_key: format!("unique-{key}"), ..task(QUEUE) };
    cluster.client.submit(Submission::new(spec).job("x")).await.unwrap()
}

/// Submissions with their own IDs, tasks with keys, and tasks with unique keys.
struct Known(Vec<(Submission, SubmitReply)>, Vec<u64>, Vec<u64>);

impl Known {
    async fn make(cluster: &Cluster) -> Known {
        let mut known = Known(Vec::new(), Vec::new(), Vec::new());
        for key in 0..8 {
            let submission = Submission::new(task(QUEUE)).job("x");
            let id = submission.id();
            known.add(cluster, submission.with_id(id)).await;
            known.1.push(with_key(cluster, key).await);
            known.2.push(with_unique_key(cluster, key).await.task_id);
        }
        known
    }

    async fn add(&mut self, cluster: &Cluster, submission: Submission) -> SubmitReply {
        let reply = cluster.client.submit(submission.clone()).await.unwrap();
        self.0.push((submission, reply));
        reply
    }

    async fn check(&self, cluster: &Cluster) {
        for (submission, reply) in &self.0 {
            let again = cluster.client.submit(submission.clone()).await.unwrap();
            assert_eq!((again.repeated, again.task_id), (true, reply.task_id));
        }
        for (key, task) in self.1.iter().enumerate() {
            assert_eq!(with_key(cluster, key).await, *task);
        }
        for (key, task) in self.2.iter().enumerate() {
            let again = with_unique_key(cluster, key).await;
            assert_eq!((again.duplicate, again.task_id), (true, *task));
        }
        let listed = cluster.list(Selector { queue: QUEUE.into(), ..Selector::default() }, 1_000).await;
        assert_eq!(listed.len(), self.0.len() + self.1.len() + self.2.len());
    }
}

async fn back_up(cluster: &Cluster, dir: &Path) {
    let run = moso(&cluster.nodes.addrs()[0], &["backup", "create", dir.to_str().unwrap()]).await;
    assert_eq!(run.code, Some(0), "{run:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_join_under_load_get_shards_of_their_own() {
    let mut cluster = Cluster::start().await;
    cluster.queue(QUEUE).await;
    let mut known = Known::make(&cluster).await;
    let mut cursor = cluster.client.list_ended(EndedRequest::default()).await.unwrap().cursor;
    let (code, message) = refusal(cluster.client.submit(job_in_shard(7)).await);
    assert!(code == Code::Invalid && message.contains("refers to shard 7"), "{message}");
    let load = Load::start(&cluster).await;
    grow(&mut cluster, 5).await;
    cluster.move_home(Range::ALL, 9).await;
    until("the load reaches the added shards", async || load.accepted().iter().any(|r| shard_of(r.task_id) > 6)).await;
    let last = known.add(&cluster, job_in_shard(10)).await;
    cluster
        .act(Selector { jobs: vec![last.first_job_id], ..Selector::default() }, Action::Kill(Default::default()))
        .await;
    load.settle(&cluster).await;
    // No node has stored its objects yet.
    (1..=5).for_each(|node| cluster.nodes.kill(node).unwrap());
    cluster.nodes.start_nodes().await.unwrap();
    known.check(&cluster).await;
    eventually("a cursor from before finds the ends in the added shards", async || {
        let request = EndedRequest { cursor: cursor.clone(), limit: 10_000, ..EndedRequest::default() };
        let page = cluster.client.list_ended(request).await.unwrap();
        cursor = page.cursor;
        page.jobs.into_iter().find(|job| job.job_id == last.first_job_id)
    })
    .await;
    let leader = eventually("the shard of a unique key has a leader", async || {
        let shards = cluster.client.cluster().await.ok()?.shards;
        Some(shards[(known.2[0] >> 40) as usize].leader).filter(|node| *node > 0)
    })
    .await;
    cluster.nodes.kill(leader).unwrap();
    assert_eq!(with_unique_key(&cluster, 0).await.task_id, known.2[0]);
}

#[needs(time)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_from_before_and_after_are_restored_and_no_number_is_used_twice() {
    let (mut cluster, folder) = (Cluster::start().await, tempfile::tempdir().unwrap());
    let [before, after] = ["before", "after"].map(|name| folder.path().join(name));
    cluster.queue(QUEUE).await;
    let mut known = Known::make(&cluster).await;
    back_up(&cluster, &before).await;
    grow(&mut cluster, 4).await;
    let old = known.add(&cluster, job_in_shard(8)).await;
    back_up(&cluster, &after).await;
    drop(cluster);

    known.check(&restored(&after, "after", 1).await).await;

    let mut cluster = restored(&before, "before", 3).await;
    known.0.pop();
    grow(&mut cluster, 4).await;
    let new = known.add(&cluster, job_in_shard(8)).await;
    assert!(new.task_id > old.task_id + (1 << 32), "{new:?} after {old:?}");
    known.check(&cluster).await;
}

#[needs(time)]
#[tokio::test]
async fn the_cluster_of_moso_up_gets_more_nodes_and_keeps_its_jobs() {
    let folder = tempfile::tempdir().unwrap();
    let command = |line: &str| moso_in(folder.path(), line);
    let output = async |line: &str| Some(run(&mut command(line)).await).filter(|ran| ran.code == Some(0));
    let starts = [(" --nodes 1 --shards 7", 1), (" --nodes 3", 3), ("", 2), (" --nodes 3", 3)];
    for (round, (nodes, wanted)) in starts.into_iter().enumerate() {
        let up = Program::start(&mut command(&format!("up --data data{nodes}")));
        until("each node leads a shard", async || {
            let Some(ran) = output("cluster --json").await else { return false };
            let status: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
            status["nodes"].as_array().unwrap().iter().filter(|node| node["leaders"].as_u64() > Some(0)).count()
                == wanted
        })
        .await;
        if wanted == 1 {
            output("queue create Q").await.unwrap();
            output("submit --queue Q --name kept -- true").await.unwrap();
        }
        assert!(output("tasks").await.unwrap().stdout.contains("kept"));
        if round == 1 {
            output("cluster remove-node 1").await.unwrap();
        }
        up.signal(Signal::SIGTERM);
        assert_eq!(up.end().await.code, Some(0));
    }
    let fewer = run(&mut command("up --data data --nodes 2")).await;
    assert!(fewer.code != Some(0) && fewer.stderr.contains("shrink a cluster from 3 nodes"), "{fewer:?}");
}

#[tokio::test]
async fn a_running_moso_up_gets_more_nodes_and_its_job_runs_on() {
    let folder = tempfile::tempdir().unwrap();
    let moso = async |line: &str| run(&mut moso_in(folder.path(), line)).await;
    // Longer than the path of a socket may be.
    let up = |more: &str| format!("up --data {} {more}", "d".repeat(120));
    let first = Program::start(&mut moso_in(folder.path(), &up("--nodes 3 --shards 2")));
    until("the cluster is up", async || moso("queue create Q").await.code == Some(0)).await;
    let script = format!("cd {}; echo began >> ran; until [ -e go ]; do sleep 0.1; done", folder.path().display());
    let mut submit = moso_in(folder.path(), "submit --queue Q --wait -- sh -c");
    let job = Program::start(submit.arg(script));
    let _worker = Program::start(&mut moso_in(folder.path(), "worker --queue Q"));
    until("the job runs", async || folder.path().join("ran").exists()).await;

    for (more, words) in [
        ("--nodes 3", "is already running as process"),
        ("--nodes 2", "shrink a cluster from 3 nodes to 2"),
        ("--nodes 4 --insecure", "with different --shards or --insecure"),
        ("--nodes 4 --shards 3", "with different --shards or --insecure"),
        ("--nodes 4 --port 1", "leave out --port"),
    ] {
        moso(&up(more)).await.refused(&[words]);
    }
    assert_eq!(moso(&up("--nodes 4 --shards 2 --json")).await.json(), serde_json::json!({ "nodes": 4, "added": 1 }));
    let file = folder.path().join(format!("moso-{}.json", nix::unistd::geteuid()));
    assert_eq!(moso_client::local::LocalAddress::read(&file).unwrap().addresses.len(), 4);
    until("each node leads a shard", async || {
        let status = moso("cluster --json").await.json();
        status["nodes"].as_array().unwrap().iter().filter(|node| node["leaders"].as_u64() > Some(0)).count() == 4
    })
    .await;
    std::fs::write(folder.path().join("go"), "").unwrap();
    assert_eq!(job.end().await.code, Some(0));
    assert_eq!(std::fs::read_to_string(folder.path().join("ran")).unwrap(), "began\n");

    let nowhere = crate::common::nowhere();
    moso(&format!("cluster add-node 5 --api {nowhere} --peer {nowhere} --http {nowhere} --json")).await.json();
    moso(&up("--nodes 5")).await.refused(&["node 5 was not started by `moso up`"]);
    assert!(!folder.path().join("d".repeat(120)).join("node-5.toml").exists());
    first.signal(Signal::SIGTERM);
    assert_eq!(first.end().await.code, Some(0));
}

#[tokio::test]
async fn moso_up_starts_without_a_first_node_that_was_removed() {
    let folder = tempfile::tempdir().unwrap();
    let works = async |line: &str| run(&mut moso_in(folder.path(), line)).await.code == Some(0);
    for (nodes, line) in [(4, "cluster remove-node 2"), (3, "queue create Q")] {
        let up = Program::start(&mut moso_in(folder.path(), &format!("up --data data --nodes {nodes} --shards 2")));
        until("the cluster is up", async || works("queue list").await).await;
        assert!(works(line).await, "{line}");
        up.signal(Signal::SIGTERM);
        assert_eq!(up.end().await.code, Some(0));
    }
}

#[tokio::test]
async fn a_node_that_is_added_twice_or_at_anothers_address_is_pointed_out() {
    let cluster = Cluster::start_with(LocalOptions { nodes: 1, shards: 1, ..LocalOptions::default() }).await;
    let first = cluster.nodes.object(1).unwrap();
    let add = async |node: u32| {
        let line = format!("cluster add-node {node} --api {} --peer {} --http {}", first.api, first.peer, first.http);
        run(Command::new(program("moso")).args(["--connect", &first.api]).args(line.split(' '))).await
    };
    add(1).await.refused(&["node 1 already exists"]);
    let twin = add(2).await;
    assert!(twin.code == Some(0) && twin.stderr.contains("is also the address of node 1"), "{twin:?}");
}

/// The program with a folder of its own for what `moso up` leaves for other commands.
fn moso_in(folder: &Path, line: &str) -> Command {
    let mut command = Command::new(program("moso"));
    command.args(line.split(' ')).current_dir(folder).env_remove("MOSO_CONTEXT").env_remove("MOSO_CONNECT");
    command.env("XDG_RUNTIME_DIR", folder).env("XDG_CONFIG_HOME", folder);
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_connected_earlier_avoids_a_full_shard() {
    let cluster = Cluster::single().await;
    cluster.queue(QUEUE).await;
    cluster.set("shard_jobs_max", 1_000).await;
    // Otherwise the home would leave the shard.
    cluster.set("rebalance", 0).await;
    let earlier = moso_client::Client::connect(cluster.client.addresses()).await.unwrap();
    let full = shard_of(earlier.submit(Submission::new(task(QUEUE)).array(1_000)).await.unwrap().task_id);
    until("clients are sent elsewhere", async || {
        !cluster.client.status().await.unwrap().homes.shards_in(Range::ALL).contains(&full)
    })
    .await;
    let submissions = (0..60).map(|_| earlier.submit(Submission::new(task(QUEUE)).job("x")));
    for reply in futures::future::join_all(submissions).await {
        assert_ne!(shard_of(reply.unwrap().task_id), full);
    }
}
