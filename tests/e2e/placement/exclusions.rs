//! Work leaves the queues and machines that fail it.

use crate::common::{self, Cluster, Run, program, until};
use crate::web::Site;
use moso_client::v1::TaskSpec;
use moso_client::{JobOutcome, Worker};
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;
use tokio::process::Command;
use tokio::task::JoinSet;

async fn moso(cluster: &Cluster, words: &str) -> Run {
    let mut command = Command::new(program("moso"));
    common::run(command.args(["--connect", &cluster.nodes.addrs().join(",")]).args(words.split(' '))).await
}

/// Each as `queue/machine state`.
async fn exclusions(cluster: &Cluster) -> Vec<String> {
    let row = |row: &Value| {
        let [queue, machine, state] = ["queue", "machine", "state"].map(|key| row[key].as_str().unwrap());
        format!("{queue}/{machine} {state}")
    };
    moso(cluster, "queue exclusions --output json").await.json().as_array().unwrap().iter().map(row).collect()
}

#[derive(Default)]
struct Machine {
    is_broken: AtomicBool,
    finished: AtomicU32,
}

/// Starts a worker that fails every job while its machine is broken, and those whose body says so anyway.
fn start(cluster: &Cluster, (queue, host): (&str, &str), is_broken: bool, all: &mut JoinSet<()>) -> Arc<Machine> {
    let machine = Arc::new(Machine { is_broken: is_broken.into(), ..Machine::default() });
    let (worker, own) = (Worker::new(&cluster.client).queue(queue).slots(2).name(format!("{host}:1")), machine.clone());
    let run = move |job: moso_client::Job| {
        let machine = own.clone();
        async move {
            if machine.is_broken.load(SeqCst) || job.body == "bad" {
                return JobOutcome::failed("exe", 1, "no <disk>");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
            machine.finished.fetch_add(1, SeqCst);
            JobOutcome::finished()
        }
    };
    all.spawn(async move { _ = worker.run(run).await.unwrap() });
    machine
}

async fn grid() -> Cluster {
    let cluster = Cluster::start().await;
    cluster.set("probe_every_s", 1).await;
    for queue in ["A", "B"] {
        cluster.queue(queue).await;
    }
    cluster
}

#[tokio::test]
async fn a_broken_queue_and_a_broken_machine_are_excluded_and_come_back() {
    let (mut cluster, mut workers) = (grid().await, JoinSet::new());
    start(&cluster, ("A", "good"), false, &mut workers);
    // A job waits only for a machine that its shard's leader knows.
    let mut sessions = Vec::new();
    for node in 0..3 {
        let options = moso_client::SessionOptions { worker: "good:2".into(), node: Some(node.into()) };
        common::takes_nothing(sessions.push_mut(cluster.client.session(options).await.unwrap()), "A").await;
    }
    let broken = [("A", "Bad"), ("B", "only")].map(|place| start(&cluster, place, true, &mut workers));
    let task = cluster.submit_array(common::task("*"), 100_000).await.task_id;
    until("both are excluded", async || exclusions(&cluster).await == ["A/bad failing", "B/ failing"]).await;

    assert!(moso(&cluster, "queue list").await.stdout.contains("the machine bad is excluded"));
    let shown = moso(&cluster, "queue show B").await.stdout;
    assert!(shown.contains("the last with exe 1 (job ") && !shown.contains("no <disk>"), "{shown}");
    let site = Site::start(&cluster).await;
    assert!(site.page("/").await.body.contains("B is excluded after job failures."));
    let page = site.page("/queue?name=A").await.body;
    assert!(page.contains("bad at A has received only single probe jobs") && !page.contains("<disk>"), "{page}");
    // A job without a spare attempt is not taken as a probe.
    let own = cluster.submit_one(TaskSpec { priority: 1, retry: common::retry(1, 0), ..common::task("B") }).await;
    assert!(moso(&cluster, &format!("explain {own}")).await.stdout.contains("moso queue include B"));
    assert!(!common::counts(&cluster.task(task).await).contains_key("failed"));

    for node in 1..=3 {
        cluster.kill_and_restart(node).await;
    }
    broken.iter().for_each(|machine| machine.is_broken.store(false, SeqCst));
    until("both are back", async || exclusions(&cluster).await.is_empty()).await;
    until("both work", async || broken.iter().all(|machine| machine.finished.load(SeqCst) > 20)).await;
}

#[tokio::test]
async fn a_task_that_fails_everywhere_blames_no_place() {
    let (cluster, mut workers) = (grid().await, JoinSet::new());
    for place in [("A", "a1"), ("A", "a2"), ("B", "b")] {
        start(&cluster, place, false, &mut workers);
    }
    let bad = cluster.submit_array(TaskSpec { body: "bad".into(), ..common::task("*") }, 60).await.task_id;
    assert_eq!(common::counts(&cluster.ended_task(bad).await), [("failed", 60)].into());
    let good = cluster.submit_array(common::task("*"), 60).await.task_id;
    assert_eq!(common::counts(&cluster.ended_task(good).await), [("finished", 60)].into());
    assert!(!moso(&cluster, "audit").await.stdout.contains("exclusion"));
}

#[tokio::test]
async fn an_operator_excludes_a_machine_and_overrules_the_cluster() {
    let cluster = grid().await;
    moso(&cluster, "queue exclude C").await.refused(&["no queue"]);
    assert!(moso(&cluster, "queue exclude A --dry-run").await.stdout.contains("A is excluded by an operator."));
    assert!(exclusions(&cluster).await.is_empty());
    moso(&cluster, "queue exclude A --machine WN1:77 --reason disk --output json").await.json();
    assert_eq!(exclusions(&cluster).await, ["A/wn1 excluded"]);
    moso(&cluster, "queue include A").await.refused(&["wn1 at A is excluded by an operator: disk"]);
    // Each node learns of the exclusion before it learns of a later queue.
    cluster.queue("later").await;
    cluster.submit_array(common::task("A"), 2).await;
    let (mut excluded, mut other) = (cluster.session("wn1:5").await, cluster.session("wn2:5").await);
    cluster.submit_one(common::task("later")).await;
    common::take_one(&mut excluded, "later").await;
    common::take_one(&mut other, "A").await;
    common::takes_nothing(&mut excluded, "A").await;
    moso(&cluster, "queue include A --machine wn1 --output json").await.json();
    common::take_one(&mut excluded, "A").await;

    let mut workers = JoinSet::new();
    start(&cluster, ("A", "good"), false, &mut workers);
    start(&cluster, ("B", "only"), true, &mut workers);
    let task = cluster.submit_array(common::task("*"), 100_000).await.task_id;
    until("B is excluded", async || exclusions(&cluster).await == ["B/ failing"]).await;
    moso(&cluster, "queue include B --for 1h --output json").await.json();
    let own = cluster.submit_array(TaskSpec { priority: 1_001, ..common::task("B") }, 300).await.task_id;
    assert_eq!(common::counts(&cluster.ended_task(own).await), [("failed", 300)].into(), "beside task {task}");
    assert_eq!(exclusions(&cluster).await, ["B/ included"]);
}
