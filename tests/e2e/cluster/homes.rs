//! Unique keys and submission IDs hold while the home of their queue moves and splits.

use super::backup::{moso, restored};
use crate::common::{Cluster, DEADLINE, eventually, failure, refusal, report, shard_of, take, task, until};
use crate::security::{secure, user};
use futures::future::join_all;
use moso_client::v1::act_request::Action;
use moso_client::v1::{Selector, TaskSpec};
use moso_client::{Client, ClientOptions, Code, JobHandle, JobKind, JobOutcome, JobState, Queue, Submission, Worker};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::task::JoinSet;

const QUEUE: &str = "app";
const YEAR: Duration = Duration::from_hours(365 * 24);
/// Some lie in each half of the queue's range.
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

#[derive(Serialize, Deserialize)]
struct Ping;

impl JobKind for Ping {
    const NAME: &str = "ping";
    type Output = ();
}

/// Creates the queue, and leaves all moves to the test.
async fn prepare(cluster: Cluster) -> Cluster {
    cluster.set("rebalance", 0).await;
    cluster.queue(QUEUE).await;
    cluster
}

async fn enqueue_for_next_year(queue: &Queue, key: &str) -> JobHandle<Ping> {
    queue.enqueue(Ping).delay(YEAR).unique_key(key).await.unwrap()
}

async fn assert_holds(queue: &Queue, key: &str, job: &JobHandle<Ping>) {
    let (found, again) = (queue.find::<Ping>(key).await.unwrap(), enqueue_for_next_year(queue, key).await);
    assert_eq!(found.map(|found| found.id()), Some(job.id()), "key {key}");
    assert_eq!((again.is_duplicate(), again.id()), (true, job.id()), "key {key}");
}

#[tokio::test]
async fn a_job_that_is_delayed_by_a_year_keeps_its_key_through_a_move_and_a_split() {
    let cluster = prepare(Cluster::production().await).await;
    let queue = user(&cluster, "ann", &[], &["submitter"]).await.queue(QUEUE);
    let jobs = join_all(KEYS.map(|key| enqueue_for_next_year(&queue, key))).await;
    for homes in [&[2][..], &[3, 4][..]] {
        cluster.set_homes(QUEUE, homes).await;
        for (key, job) in KEYS.into_iter().zip(&jobs) {
            assert_holds(&queue, key, job).await;
        }
    }
    let mut shards = BTreeSet::new();
    for (key, job) in KEYS.into_iter().zip(&jobs) {
        job.cancel().await.unwrap();
        assert!(queue.find::<Ping>(key).await.unwrap().is_none(), "key {key}");
        let next = enqueue_for_next_year(&queue, key).await;
        assert!(!next.is_duplicate(), "key {key}");
        shards.insert((shard_of(job.id()), shard_of(next.id())));
    }
    assert_eq!(shards, BTreeSet::from([(1, 3), (1, 4)]));
}

#[tokio::test]
async fn a_job_that_is_retried_in_its_old_shard_takes_its_key_again_unless_another_has_it() {
    const TAKEN: &str = "has the same unique key";
    let cluster = prepare(secure().await).await;
    let queue = user(&cluster, "ann", &[], &["submitter"]).await.queue(QUEUE);
    let enqueue = async |key: &str| queue.enqueue(Ping).max_attempts(1).unique_key(key).await.unwrap();
    let (single, bulk, replaced) = (enqueue("single").await, enqueue("bulk").await, enqueue("taken").await);
    let mut session = cluster.session("wn1").await;
    let leases = take(&mut session, QUEUE, 3).await;
    report(&mut session, leases.iter().map(|lease| failure(lease, 1, "down")).collect()).await;
    session.close().await.unwrap();
    cluster.set_homes(QUEUE, &[2]).await;
    let rival = enqueue_for_next_year(&queue, "taken").await;
    assert_eq!((shard_of(replaced.id()), shard_of(rival.id())), (1, 2));

    assert!(single.retry().await.unwrap());
    let (_, message) = refusal(replaced.retry().await);
    assert!(message.contains(TAKEN), "{message}");
    let retried = queue.jobs().state(JobState::Failed).retry().await.unwrap();
    let skipped: Vec<_> = retried.skipped.iter().map(|(why, jobs)| (why.contains(TAKEN), *jobs)).collect();
    assert_eq!((retried.jobs, skipped), (1, vec![(true, 1)]), "{:?}", retried.skipped);
    for (key, job) in [("single", &single), ("bulk", &bulk), ("taken", &rival)] {
        assert_holds(&queue, key, job).await;
    }

    rival.cancel().await.unwrap();
    assert!(replaced.retry().await.unwrap());
    assert_holds(&queue, "taken", &replaced).await;
}

/// An empty key is none.
fn with_key(key: &str) -> Submission {
    Submission::new(TaskSpec { unique_key: key.into(), ..task(QUEUE) }).job("x")
}

/// Submits a new task with an ID that names no shard, as a program chooses it.
async fn submit_with_id(client: &Client, key: &str) -> (Submission, u64) {
    let submission = with_key(key).with_id(client.submission_id());
    let reply = client.submit(submission.clone()).await.unwrap();
    assert!(!reply.duplicate, "{reply:?}");
    (submission, reply.task_id)
}

async fn assert_is_recognised(client: &Client, (submission, task): &(Submission, u64)) {
    let again = client.submit(submission.clone()).await.unwrap();
    assert_eq!((again.repeated, again.task_id), (true, *task));
}

async fn kill(cluster: &Cluster, selector: Selector) {
    cluster.act(selector, Action::Kill(Default::default())).await;
}

fn whole_queue() -> Selector {
    Selector { queue: QUEUE.into(), ..Selector::default() }
}

#[tokio::test]
async fn a_repeat_returns_the_first_task_after_two_moves_and_the_loss_of_a_leader() {
    let mut cluster = prepare(Cluster::production().await).await;
    let (ann, mut made) = (user(&cluster, "ann", &[], &["submitter"]).await, Vec::new());
    for (home, keys) in [(1, ["", "a"]), (2, ["", "b"])] {
        for key in keys {
            let (submission, task) = submit_with_id(&ann, key).await;
            assert_eq!(shard_of(task), home);
            made.push((submission, task));
        }
        cluster.set_homes(QUEUE, &[home + 1]).await;
    }
    // Its key is then free, so only the ID can prevent a second task.
    kill(&cluster, Selector::of_tasks([made[1].1])).await;
    let leader = async || Some(ann.cluster().await.ok()?.shards[1].leader).filter(|node| *node > 0);
    cluster.nodes.kill(eventually("the first home has a leader", leader).await).unwrap();

    for first in &made {
        assert_is_recognised(&ann, first).await;
    }
    let other = with_key("").job("y").with_id(made[0].0.id());
    assert_eq!(refusal(ann.submit(other).await).0, Code::Conflict);
    assert_eq!(cluster.list(whole_queue(), 100).await.len(), made.len());
}

/// Moves the queue, and passes each key on to a new task. Returns the new tasks, of which one has no key.
async fn replace_tasks(cluster: &Cluster, home: u16) -> Vec<(Submission, u64)> {
    cluster.set_homes(QUEUE, &[home, home % cluster.nodes.shards() + 1]).await;
    kill(cluster, whole_queue()).await;
    join_all(KEYS.into_iter().chain([""]).map(|key| submit_with_id(&cluster.client, key))).await
}

#[tokio::test]
async fn a_backup_that_is_made_while_ranges_move_keeps_keys_unique_and_recognises_repeats() {
    let (cluster, folder) = (prepare(Cluster::single().await).await, tempfile::tempdir().unwrap());
    let (backup, is_done) = (folder.path().join("backup"), Cell::new(false));
    let (before, mut during) = (replace_tasks(&cluster, 1).await, Vec::new());
    let replace = async {
        for home in (1..=cluster.nodes.shards()).cycle().skip(1).take_while(|_| !is_done.get()) {
            during.extend(replace_tasks(&cluster, home).await);
        }
    };
    let create = async {
        moso(&cluster.nodes.addrs()[0], &["backup", "create", backup.to_str().unwrap()]).await.json();
        is_done.set(true);
    };
    tokio::join!(replace, create);
    drop(cluster);

    let (copy, mut holders) = (restored(&backup, "copy", 1).await, BTreeMap::new());
    copy.settled_homes().await;
    for (nth, made) in before.iter().chain(&during).enumerate() {
        let view = match copy.client.task(made.1).await {
            Err(error) if error.code() == Some(Code::NotFound) && nth >= before.len() => continue,
            view => view.unwrap(),
        };
        assert_is_recognised(&copy.client, made).await;
        if view.ended_ms == 0 && !view.unique_key.is_empty() {
            assert_eq!(holders.insert(view.unique_key, made.1), None, "task {} shares its key", made.1);
        }
    }
    for key in KEYS {
        let reply = copy.client.submit(with_key(key)).await.unwrap();
        assert_eq!(reply.duplicate.then_some(reply.task_id), holders.get(key).copied(), "key {key}");
    }
}

#[tokio::test]
async fn a_home_leaves_a_large_backlog_and_a_client_needs_only_one_node() {
    let cluster = Cluster::start().await;
    cluster.queue(QUEUE).await;
    cluster.set("shard_jobs_max", 1_000).await;
    let options = ClientOptions { discover: false, retry_budget: DEADLINE, ..ClientOptions::default() };
    let alone = Client::connect_with([cluster.nodes.addrs()[2].clone()], options).await.unwrap();
    let first = alone.submit(with_key("first")).await.unwrap().task_id;
    // More than a quarter of the limit makes a home leave. The shard is not full, so nothing else sends tasks elsewhere.
    let backlog = alone.submit(Submission::new(task(QUEUE)).array(300)).await.unwrap().task_id;
    let mut tasks = vec![first, backlog];
    for has_key in [true, false] {
        until("new tasks go to another shard", async || {
            let key = if has_key { tasks.len().to_string() } else { String::new() };
            let task = alone.submit(with_key(&key)).await.unwrap().task_id;
            tasks.push(task);
            shard_of(task) != shard_of(backlog)
        })
        .await;
    }
    let again = alone.submit(with_key("first")).await.unwrap();
    assert_eq!((again.duplicate, again.task_id), (true, first));

    let worker = Worker::new(&alone).queue(QUEUE).slots(64);
    let _worker = JoinSet::from_iter([worker.run(|_| async { JobOutcome::finished() })]);
    for task in tasks {
        assert_eq!(cluster.ended_task(task).await.state, "done");
    }
}

#[tokio::test]
async fn a_client_with_only_large_submissions_follows_its_home() {
    let cluster = prepare(Cluster::start().await).await;
    let client = Client::connect(cluster.nodes.addrs()).await.unwrap();
    let submit = async || client.submit(Submission::new(task(QUEUE)).job(vec![0; 20_000])).await.unwrap().task_id;
    assert_eq!(shard_of(submit().await), 1);
    cluster.set_homes(QUEUE, &[2]).await;
    // A client also asks for the homes twice a minute, which would take three times as many submissions.
    for _ in 0..100 {
        if shard_of(submit().await) == 2 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("the client still submits to the old home");
}
