//! Tasks weeks after their end, and while the meta group has no leader.

use crate::common::{Cluster, http, report, result, retry, run, take_one, task, until};
use moso_client::proto::object::{Setting, ShardTable, kind};
use moso_client::v1::act_request::Action;
use moso_client::v1::{Hold, Kill, ListOrder, ListRequest, Outcome, Parent, Plan, Selector, Steps, TaskSpec};
use moso_client::{Code, Submission};
use moso_local::LocalOptions;
use moso_needs::needs;
use serde_json::json;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::process::Command;

/// For how many seconds tasks are submitted while the meta group has no leader. Default: one of each kind.
const LEADERLESS_S: &str = "MOSO_LEADERLESS_S";

/// A task of one job with a file of its own. Returns its id and the file's name.
async fn submit(cluster: &Cluster, queue: &str, parent: Option<u64>) -> (u64, String) {
    let file = cluster.client.put_file("list".into()).await.unwrap().name;
    let work = Submission::new(task(queue)).array(parent.is_none().into());
    let parent = parent.map(|task_id| Parent { task_id, jobs_per_job: 1, any_end: false });
    let task = work.steps(Steps { parent, files: vec![file.clone()], ..Steps::default() });
    (cluster.client.submit(task).await.unwrap().task_id, file)
}

fn set_clock(folder: &Path, days: u32) {
    std::fs::write(folder.join("later"), format!("+{days}d\n")).unwrap();
    std::fs::rename(folder.join("later"), folder.join("clock")).unwrap();
}

/// A node that deletes by the date of a clock in this folder.
async fn start_with_clock(folder: &Path) -> Cluster {
    let clock = folder.join("clock");
    set_clock(folder, 0);
    let library = run(Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"])).await.stdout;
    let env = [
        ("LD_PRELOAD", library.trim()),
        ("FAKETIME_TIMESTAMP_FILE", clock.to_str().unwrap()),
        ("FAKETIME_CACHE_DURATION", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("FAKETIME_FORCE_MONOTONIC_FIX", "0"),
        ("MOSO_NODE_PANDA_UPLOAD_S", "20"),
        ("MOSO_NODE_LOG_KEEP_MIB", "1"),
    ];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let cluster = Cluster::start_with(LocalOptions { nodes: 1, shards: 1, env, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    cluster.queue("OTHER").await;
    cluster.set("delete_by_date", 1).await;
    cluster.set("body_bytes_max", 1 << 20).await;
    cluster
}

/// Causes flushes, after which old days expire, until only so many jobs are left in this state.
async fn expire_until(cluster: &Cluster, state: &str, jobs: usize) {
    until("the day has expired", async || {
        cluster.client.submit(Submission::new(task("OTHER")).job(vec![7; 600_000])).await.unwrap();
        cluster.list(Selector { states: vec![state.into()], ..Selector::default() }, 10).await.len() == jobs
    })
    .await;
}

#[needs(faketime)]
#[tokio::test]
async fn unsuccessful_jobs_stay_for_a_month_and_while_a_task_waits_under_libfaketime() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = start_with_clock(folder.path()).await;
    let (mut session, once) = (cluster.session("w").await, || TaskSpec { retry: retry(1, 0), ..task("Q") });
    let mut run_one = async |outcome| {
        let lease = take_one(&mut session, "Q").await;
        report(&mut session, vec![result(&lease, outcome)]).await;
    };
    let upload = async || cluster.client.put_file("code".into()).await.unwrap().name;
    let (own, shared) = (upload().await, upload().await);
    let array = cluster.submit_array(TaskSpec { files: vec![own.clone()], ..once() }, 3).await.task_id;
    run_one(Outcome::Finished).await;
    run_one(Outcome::Failed).await;
    cluster.act(Selector { tasks: vec![array], ..Selector::default() }, Action::Kill(Kill::default())).await;
    for outcome in [Outcome::Failed, Outcome::Finished] {
        cluster.submit_one(TaskSpec { files: vec![shared.clone()], ..once() }).await;
        run_one(outcome).await;
    }
    let plan = Plan { after: vec![array], ..Plan::default() };
    cluster.client.submit(Submission::new(task("OTHER")).array(1).plan(plan)).await.unwrap();

    // Files are examined in the order of their expiry, so this one comes last.
    let unneeded = upload().await;
    set_clock(folder.path(), 5);
    expire_until(&cluster, "finished", 1).await;
    let queue = cluster.client.queue("Q");
    assert_eq!(queue.counts().await.unwrap().iter().map(|kind| kind.failed).sum::<u64>(), 2);
    until("the unneeded file is deleted", async || cluster.client.get_file(&unneeded, 0, 0).await.is_err()).await;
    for file in [&own, &shared] {
        assert_eq!(cluster.client.get_file(file, 0, 0).await.unwrap(), "code", "a retry needs it");
    }

    set_clock(folder.path(), 40);
    expire_until(&cluster, "failed", 1).await;
    assert_eq!(queue.jobs().retry().await.unwrap().jobs, 2, "the failed job, and the one that never started");
    cluster.nodes.stop().await.unwrap();
}

#[needs(faketime)]
#[tokio::test]
async fn what_nothing_needs_any_more_is_deleted_under_libfaketime() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = start_with_clock(folder.path()).await;
    let only = |task| Selector { tasks: vec![task], ..Selector::default() };
    let (parent, kept) = submit(&cluster, "Q", None).await;
    let mut session = cluster.session("w").await;
    let lease = take_one(&mut session, "Q").await;
    report(&mut session, vec![result(&lease, Outcome::Finished)]).await;
    let ((follower, _), (lone, unneeded)) =
        (submit(&cluster, "Q*", Some(parent)).await, submit(&cluster, "?", None).await);
    until("the follower has its job", async || cluster.task(follower).await.jobs == 1).await;
    cluster.act(only(follower), Action::Hold(Hold::default())).await;
    cluster.act(only(lone), Action::Kill(Kill::default())).await;

    set_clock(folder.path(), 40);
    let is_gone = |error: Option<moso_client::Error>| error.is_some_and(|error| error.code() == Some(Code::NotFound));
    until("the task's file is deleted", async || is_gone(cluster.client.get_file(&unneeded, 0, 0).await.err())).await;
    until("its pool is deleted", async || is_gone(cluster.client.get_object(kind::QUEUE, "?").await.err())).await;
    let known = cluster.client.list_tasks(ListRequest::first_page(None, ListOrder::WithSteps, 0)).await.unwrap().tasks;
    assert_eq!(
        known.iter().map(|task| (task.task_id, &*task.queue)).collect::<Vec<_>>(),
        [(follower, "Q*"), (parent, "Q")]
    );
    assert_eq!(cluster.client.inputs(follower + 1).await.unwrap().jobs[0].job_id, lease.job_id);
    assert_eq!(cluster.client.get_file(&kept, 0, 0).await.unwrap(), "list");

    // A flush drops the parent's day from the archive. A selector must still find the parent, and spare it.
    expire_until(&cluster, "finished", 0).await;
    let deleted = cluster.client.queue("Q").jobs().delete().await.unwrap();
    assert!(deleted.jobs == 0 && deleted.skipped.keys().any(|why| why.contains("reads its outputs")), "{deleted:?}");
    cluster.nodes.stop().await.unwrap();
}

#[tokio::test]
async fn tasks_are_accepted_and_their_files_fetched_while_the_meta_group_has_no_leader() {
    // All five nodes vote in the meta group, and three have the shard.
    let mut cluster = Cluster::start_with(LocalOptions { nodes: 5, shards: 1, ..LocalOptions::default() }).await;
    // Otherwise the cluster would add shards, on nodes that are killed below.
    cluster.client.put_object(kind::SETTING, "rebalance", &Setting { value: 0 }, None).await.unwrap();
    cluster.queue("Q").await;
    let table: ShardTable =
        serde_json::from_str(&cluster.client.get_object(kind::SHARDS, "table").await.unwrap().json).unwrap();
    let left = &table.replicas[0][..2];
    let addresses: Vec<String> =
        left.iter().map(|&node| cluster.nodes.panda_addrs()[node as usize - 1].clone()).collect();
    for address in &addresses {
        until("the node knows the queue", async || {
            http::get(address, "/cache/schedconfig/Q.all.json").await.code == 200
        })
        .await;
    }
    (1..=5).filter(|node| !left.contains(node)).for_each(|node| cluster.nodes.kill(node).unwrap());
    let time = Duration::from_secs(std::env::var(LEADERLESS_S).map_or(0, |seconds| seconds.parse().unwrap()));
    let (started, mut session) = (Instant::now(), cluster.session("w").await);
    for round in (0..).take_while(|round| *round == 0 || started.elapsed() < time) {
        let (id, file) = submit(&cluster, "Q", None).await;
        let lease = take_one(&mut session, "Q").await;
        assert_eq!((lease.task_id, cluster.client.get_file(&file, 0, 0).await.unwrap()), (id, "list".into()));
        report(&mut session, vec![result(&lease, Outcome::Finished)]).await;

        let name = format!("jobO.{round}.tar.gz");
        let uploaded = http::upload(&addresses[0], "/api/v1/file_server/upload_cache_file", &name, b"code", "").await;
        assert_eq!(uploaded.json()["success"], true, "{uploaded:?}");
        let task = json!({"task_parameters": {"taskName": name, "uniqueTaskName": true, "userName": "ann", "noInput": true,
            "site": "Q", "jobParameters": [{"type": "constant", "value": format!("-a {name}")}]}});
        let id = http::post(&addresses[0], "/api/v1/task/submit", &task).await.json()["data"].clone();
        let lease = take_one(&mut session, "Q").await;
        assert_eq!(
            (json!(lease.task_id), http::get(&addresses[1], &format!("/cache/{name}")).await.body),
            (id, "code".into())
        );
        report(&mut session, vec![result(&lease, Outcome::Finished)]).await;
    }
}
