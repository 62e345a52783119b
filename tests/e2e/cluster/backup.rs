//! Backups made under load are restored into clusters of other sizes. Damaged and incomplete ones are refused.

use crate::common::load::{Load, QUEUE, TASK_JOBS};
use crate::common::{
    self, Cluster, DEADLINE, Program, Run, after, eventually, failure, program, report, result, running, take, task,
    until,
};
use futures::StreamExt;
use moso_client::proto::object::{Queue, ShardTable, Share, User, kind};
use moso_client::v1::act_request::Action;
use moso_client::v1::{
    JobSpec, JobView, Lease, ListRequest, Object, Outcome, Selector, SubmitReply, TaskSpec, TaskView,
};
use moso_client::{JobOutcome, Submission, Worker};
use moso_local::{LocalCluster, LocalOptions};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;
use tokio::process::Command;

/// Queues whose jobs do not change while the backup is made.
const STILL: [&str; 4] = ["wait", "depend", "array", "ended"];
/// The queue whose jobs are leased at that time.
const LEASED: &str = "leased";
const KINDS: [&str; 5] = [kind::QUEUE, kind::SHARE, kind::USER, kind::TIMEOUTS, kind::SETTING];
/// Jobs of the load that run before the backup, and again after it.
const JOBS: u64 = 200;
/// Jobs and tasks that are read at a time.
const READS: usize = 16;

/// The contents of the cluster before the backup.
struct Before {
    jobs: BTreeMap<u64, JobView>,
    leased: BTreeMap<u64, JobView>,
    tasks: BTreeMap<u64, TaskView>,
    objects: Vec<Vec<Object>>,
    history: Vec<Object>,
    submissions: Vec<(Submission, SubmitReply)>,
    load: Vec<SubmitReply>,
}

pub async fn moso(connect: &str, line: &[&str]) -> Run {
    common::run(Command::new(program("moso")).args(["--connect", connect, "--output", "json"]).args(line)).await
}

pub async fn restore(backup: &Path, config: &Path) -> Run {
    let mut command = Command::new(program("moso-node"));
    common::run(command.arg("restore").arg("--backup").arg(backup).arg("--config").arg(config)).await
}

async fn make_objects(cluster: &Cluster) {
    for queue in STILL {
        cluster.queue(queue).await;
    }
    cluster.queue("gone").await;
    cluster.client.delete_object(kind::QUEUE, "gone", None).await.unwrap();
    cluster.short_lease_queue(LEASED).await;
    let paused = Queue { max_running: 1_000, reason: "twice".into(), ..Queue::default() };
    cluster.queue_with("wait", paused).await;
    cluster.client.put_object(kind::SHARE, "Analysis", &Share { target: 2.5 }, None).await.unwrap();
    cluster.client.put_object(kind::USER, "bob", &User { max_running: 77, ..User::default() }, None).await.unwrap();
    cluster.set("archive_days", 9).await;
}

async fn jobs_of(cluster: &Cluster, queue: &str) -> BTreeMap<u64, JobView> {
    let listed = cluster.list(Selector { queue: queue.into(), ..Selector::default() }, 1_000).await;
    let views = listed.iter().map(|job| cluster.client.job_with_body(job.job_id));
    let views: Vec<JobView> = futures::stream::iter(views).buffered(READS).map(Result::unwrap).collect().await;
    views.into_iter().map(|view| (view.job_id, view)).collect()
}

async fn objects(cluster: &Cluster) -> Vec<Vec<Object>> {
    let mut all = Vec::new();
    for kind in KINDS {
        all.push(cluster.client.list_objects(kind).await.unwrap());
    }
    all
}

/// Makes jobs in every state.
async fn make_jobs(cluster: &Cluster) -> (Vec<(Submission, SubmitReply)>, Vec<Lease>, moso_client::Session) {
    let body = |queue: &str, n: usize| JobSpec { body: format!("{queue} {n}").into(), ..JobSpec::default() };
    let mut submissions = Vec::new();
    let submit = async |submission: Submission| {
        let submission = cluster.spread(submission);
        let reply = cluster.client.submit(submission.clone()).await.unwrap();
        (submission, reply)
    };
    for n in 0..12 {
        let spec = TaskSpec { share: "Analysis".into(), owner: "bob".into(), ..task("wait") };
        submissions.push(submit(Submission::new(spec).jobs(vec![body("wait", n), body("wait", n + 100)])).await);
        submissions.push(submit(Submission::new(task(LEASED)).jobs(vec![body(LEASED, n)])).await);
        submissions.push(submit(Submission::new(task("ended")).jobs(vec![body("ended", n)])).await);
        let depending = vec![body("depend", n), after(&[0]), after(&[0, 1])];
        submissions.push(submit(Submission::new(task("depend")).jobs(depending)).await);
    }
    let spec = TaskSpec { body: "of all".into(), ..task("array") };
    submissions.push(submit(Submission::new(spec).array(60)).await);
    let mut session = cluster.session("old worker").await;
    let ended = take(&mut session, "ended", 10).await;
    let outcome = |(n, lease): (usize, &Lease)| match n % 2 {
        0 => moso_client::v1::JobResult { output: "well".into(), ..result(lease, Outcome::Finished) },
        _ => failure(lease, 7, "badly"),
    };
    report(&mut session, ended.iter().enumerate().map(outcome).collect()).await;
    let some = take(&mut session, "array", 7).await;
    report(&mut session, some.iter().map(|lease| result(lease, Outcome::Finished)).collect()).await;
    let cancelled = Selector { queue: "ended".into(), states: vec!["activated".into()], ..Selector::default() };
    cluster.act(cancelled, Action::Kill(Default::default())).await;
    let leases = take(&mut session, LEASED, 12).await;
    common::heartbeat(&mut session, &leases, &Default::default()).await;
    (submissions, leases, session)
}

async fn look(cluster: &Cluster, submissions: Vec<(Submission, SubmitReply)>, load: &Load) -> Before {
    let mut jobs = BTreeMap::new();
    for queue in STILL {
        jobs.extend(jobs_of(cluster, queue).await);
    }
    let mut tasks = BTreeMap::new();
    for (_, reply) in &submissions {
        tasks.insert(reply.task_id, cluster.task(reply.task_id).await);
    }
    let states: BTreeSet<&str> = jobs.values().map(|job| job.state.as_str()).collect();
    for state in ["activated", "waiting", "finished", "cancelled"] {
        assert!(states.contains(state), "no job is {state}: {states:?}");
    }
    Before {
        jobs,
        leased: jobs_of(cluster, LEASED).await,
        tasks,
        objects: objects(cluster).await,
        history: cluster.client.object_history(kind::QUEUE, "wait").await.unwrap(),
        submissions,
        load: load.accepted(),
    }
}

/// A new cluster whose folders are restored before its first start.
pub async fn restored(backup: &Path, name: &str, nodes: u32) -> Cluster {
    restored_with(backup, LocalOptions { nodes, cluster: name.into(), ..LocalOptions::default() }).await
}

pub async fn restored_with(backup: &Path, options: LocalOptions) -> Cluster {
    let nodes = options.nodes;
    let mut local = LocalCluster::prepare(options).unwrap();
    for node in 1..=nodes {
        let run = restore(backup, &local.config(node)).await;
        assert_eq!(run.code, Some(0), "{run:?}");
    }
    local.start_nodes().await.unwrap();
    Cluster::of(local).await
}

/// Everything is as before, and the jobs can go on.
async fn check(cluster: &Cluster, before: &Before, name: &str, nodes: u32) {
    let view = cluster.client.cluster().await.unwrap();
    assert_eq!((view.cluster.as_str(), view.nodes.len()), (name, nodes as usize));
    assert_eq!(objects(cluster).await, before.objects);
    assert_eq!(cluster.client.object_history(kind::QUEUE, "wait").await.unwrap(), before.history);
    let known = cluster.client.list_objects(kind::NODE).await.unwrap();
    assert_eq!(known.iter().map(|node| node.id).collect::<Vec<_>>(), (1..=nodes).collect::<Vec<_>>());
    let table = cluster.client.get_object(kind::SHARDS, "table").await.unwrap();
    let table: ShardTable = serde_json::from_str(&table.json).unwrap();
    assert!(table.replicas.iter().all(|of| of.len() == nodes.min(3) as usize), "{table:?}");

    for queue in STILL {
        for (id, job) in jobs_of(cluster, queue).await {
            assert_eq!(Some(&job), before.jobs.get(&id), "job {id} of {queue}");
        }
    }
    let ids = before.jobs.keys().map(|id| cluster.client.job(*id));
    let there: Vec<_> = futures::stream::iter(ids).buffered(READS).collect().await;
    there.into_iter().for_each(|job| drop(job.unwrap()));
    for (id, task) in &before.tasks {
        let leased = task.queue == LEASED;
        assert!(leased || cluster.task(*id).await == *task, "task {id}: {task:?}");
    }
    for (submission, reply) in &before.submissions {
        let again = cluster.client.submit(submission.clone()).await.unwrap();
        assert_eq!((again.repeated, again.task_id, again.jobs), (true, reply.task_id, reply.jobs));
    }
    let next = cluster.client.submit(Submission::new(task("wait")).job("new")).await.unwrap();
    assert!(!before.tasks.contains_key(&next.task_id) && !next.repeated);
    lease_waiting(cluster, before).await;
    lease_leased(cluster, before).await;
    run_to_the_end(cluster, before).await;
}

/// Jobs that waited have kept their bodies.
async fn lease_waiting(cluster: &Cluster, before: &Before) {
    let waiting = before.jobs.values().filter(|job| job.queue == "wait").count();
    let mut session = cluster.session("new worker").await;
    let leases = take(&mut session, "wait", waiting + 1).await;
    let known = leases.iter().filter(|lease| before.jobs.contains_key(&lease.job_id));
    let mut same = 0;
    for lease in known {
        assert_eq!((&lease.body, lease.attempt), (&before.jobs[&lease.job_id].body, 1));
        same += 1;
    }
    assert_eq!(same, waiting);
    report(&mut session, leases.iter().map(|lease| result(lease, Outcome::Finished)).collect()).await;
}

/// Jobs that ran on workers of the old cluster run again once their leases have expired.
async fn lease_leased(cluster: &Cluster, before: &Before) {
    let mut session = cluster.session("new worker").await;
    let leases = take(&mut session, LEASED, before.leased.len()).await;
    let ids: BTreeSet<u64> = leases.iter().map(|lease| lease.job_id).collect();
    assert_eq!(ids, before.leased.keys().copied().collect());
    for lease in &leases {
        assert_eq!((&lease.body, lease.attempt), (&before.leased[&lease.job_id].body, 2));
    }
    report(&mut session, leases.iter().map(|lease| result(lease, Outcome::Finished)).collect()).await;
}

async fn run_to_the_end(cluster: &Cluster, before: &Before) {
    let queues = STILL.iter().chain([&QUEUE]);
    let worker = queues.fold(Worker::new(&cluster.client), |worker, queue| worker.queue(*queue)).slots(50);
    let handle = worker.handle();
    let run = worker.run(|_| async move { JobOutcome::finished().output("done") });
    let worker = tokio::spawn(run);
    let tasks = before.tasks.keys().copied().chain(before.load.iter().map(|reply| reply.task_id));
    let mut ended = futures::stream::iter(tasks.map(|id| cluster.ended_task(id))).buffer_unordered(READS);
    while let Some(task) = ended.next().await {
        assert!(task.queue == "ended" || task.state == "done", "{task:?}");
    }
    // A task that was submitted during the backup is there with all its jobs, or not at all.
    let request = ListRequest {
        selector: Some(Selector { queue: QUEUE.into(), ..Selector::default() }),
        limit: 10_000,
        ..ListRequest::default()
    };
    until("these tasks end, too", async || {
        let all = cluster.client.list_tasks(request.clone()).await.unwrap().tasks;
        assert!(all.len() >= before.load.len() && all.iter().all(|task| task.jobs == TASK_JOBS));
        all.iter().all(|task| task.state == "done")
    })
    .await;
    let mut jobs = BTreeMap::new();
    for job in cluster.list(Selector { queue: QUEUE.into(), ..Selector::default() }, 250).await {
        assert_eq!((job.state.as_str(), &job.output[..]), ("finished", &b"done"[..]), "job {}", job.job_id);
        assert!(jobs.insert(job.job_id, ()).is_none(), "job {} is listed twice", job.job_id);
    }
    handle.drain();
    tokio::time::timeout(DEADLINE, worker).await.unwrap().unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_under_load_is_restored_into_smaller_and_larger_ones() {
    let mut cluster = Cluster::start().await;
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("backup");
    let path = dir.to_str().unwrap().to_owned();
    make_objects(&cluster).await;
    let (submissions, leases, mut session) = make_jobs(&cluster).await;
    let alive = tokio::spawn(async move {
        while session.turn(running(&leases)).await.is_ok() {
            tokio::time::sleep(Duration::from_secs(3)).await;
        }
    });
    let load = Load::start(&cluster).await;
    load.progress(JOBS).await;
    let before = look(&cluster, submissions, &load).await;

    let connect = cluster.nodes.addrs().join(",");
    let made = moso(&connect, &["backup", "create", &path]).await.json();
    assert_eq!((made["shards"].as_u64(), made["parts"].as_array().map(Vec::len)), (Some(6), Some(7)));
    let live: u64 = made["parts"].as_array().unwrap().iter().map(|part| part["live_jobs"].as_u64().unwrap()).sum();
    assert!(live >= 24 + 12 + 36, "{made}");
    // Commands that read only a folder connect to no node.
    assert_eq!(moso(&common::nowhere().to_string(), &["backup", "verify", &path]).await.json(), made);
    assert_eq!(moso(&common::nowhere().to_string(), &["backup", "show", &path]).await.json(), made);
    moso(&connect, &["backup", "create", &path]).await.refused(&["is not empty", &path]);

    load.progress(JOBS).await;
    load.settle(&cluster).await;
    alive.abort();
    cluster.nodes.stop().await.unwrap();
    drop(cluster);

    let one = async {
        let mut cluster = restored(&dir, "one", 1).await;
        check(&cluster, &before, "one", 1).await;
        cluster.nodes.restart(1).await.unwrap();
        assert_eq!(objects(&cluster).await, before.objects);
        cluster.nodes.stop().await.unwrap();
    };
    let four = async {
        let mut cluster = restored(&dir, "four", 4).await;
        check(&cluster, &before, "four", 4).await;
        cluster.nodes.check().unwrap();
        cluster.nodes.stop().await.unwrap();
    };
    tokio::join!(one, four);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_backups_and_used_folders_are_refused() {
    let prepare = |shards| LocalCluster::prepare(LocalOptions { nodes: 1, shards, ..LocalOptions::default() }).unwrap();
    let mut source = prepare(2);
    source.start_nodes().await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("backup");
    let path = dir.to_str().unwrap();
    moso(&source.addrs()[0], &["backup", "create", path]).await.json();
    source.stop().await.unwrap();

    let files = std::fs::read_dir(dir.join("shard-1")).unwrap().map(|file| file.unwrap().path());
    let file = files.max_by_key(|file| file.metadata().unwrap().len()).unwrap();
    let name = file.to_str().unwrap();
    let good = std::fs::read(&file).unwrap();
    let mut damaged = good.clone();
    damaged[good.len() / 2] ^= 1;
    std::fs::write(&file, damaged).unwrap();
    moso(&common::nowhere().to_string(), &["backup", "verify", path]).await.refused(&[name]);
    let target = prepare(2);
    let config = target.config(1);
    restore(&dir, &config).await.refused(&[name, "is damaged: wrong checksum"]);
    // Neither a start nor another restore may use what is left.
    let data = target.data(1);
    let start = common::run(Command::new(program("moso-node")).arg("--config").arg(&config)).await;
    for run in [start, restore(&dir, &config).await] {
        run.refused(&["a restore into it was interrupted", data.to_str().unwrap()]);
    }
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::write(&file, good).unwrap();

    restore(&dir, &prepare(3).config(1)).await.refused(&["2 shards", "shards = 3", "must be the same"]);
    let joins = folder.path().join("joins.toml");
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(&joins, text.replace("join = false", "join = true")).unwrap();
    restore(&dir, &joins).await.refused(&["join = true"]);
    let run = restore(&dir, &config).await;
    assert_eq!(run.code, Some(0), "a good backup into a new folder: {run:?}");
    restore(&dir, &config).await.refused(&["belongs to node 1 of cluster", data.to_str().unwrap()]);
}

const BODIES: u64 = 96;
const BODY_BYTES: usize = 64 << 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_survives_its_leader_and_leaves_nothing_if_cancelled() {
    // Slow enough for each shard to take a few seconds.
    let env = vec![("MOSO_NODE_SNAPSHOT_MIB_PER_S".to_owned(), "1".to_owned())];
    let mut cluster = Cluster::start_with(LocalOptions { env, shards: 2, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    for _ in 0..BODIES {
        // Random, so that it cannot be compressed.
        let mut body = vec![0; BODY_BYTES];
        rand::rng().fill_bytes(&mut body);
        cluster.submit(task("Q"), vec![JobSpec { body: body.into(), ..JobSpec::default() }]).await;
    }
    let folder = tempfile::tempdir().unwrap();
    let connect = cluster.nodes.addrs().join(",");
    let start = |name: &str| {
        let dir = folder.path().join(name);
        let mut command = Command::new(program("moso"));
        (Program::start(command.args(["--connect", &connect, "backup", "create"]).arg(&dir)), dir)
    };
    let snapshots = |cluster: &Cluster| {
        let count = |node| std::fs::read_dir(cluster.nodes.data(node).join("outgoing")).map_or(0, Iterator::count);
        (1..=3).map(count).sum::<usize>()
    };
    let comes = async |dir: &Path| {
        let first = dir.join("shard-1");
        eventually("data of shard 1 arrives", async || {
            let files = std::fs::read_dir(&first).ok()?;
            files.flatten().any(|file| file.metadata().is_ok_and(|data| data.len() > 0)).then_some(())
        })
        .await;
    };
    let (cancelled, dir) = start("cancelled");
    comes(&dir).await;
    assert_eq!(snapshots(&cluster), 1);
    drop(cancelled);
    until("the node deletes its snapshot", async || snapshots(&cluster) == 0).await;
    let target = LocalCluster::prepare(LocalOptions { nodes: 1, shards: 2, ..LocalOptions::default() }).unwrap();
    restore(&dir, &target.config(1)).await.refused(&["BACKUP.json", "never completed"]);

    let (made, dir) = start("made");
    comes(&dir).await;
    let view = cluster.client.cluster().await.unwrap();
    let leader = view.shards.iter().find(|shard| shard.shard == 1).unwrap().leader;
    cluster.nodes.kill(leader).unwrap();
    let run = made.end().await;
    assert_eq!(run.code, Some(0), "{run:?}");
    let verified = moso(&common::nowhere().to_string(), &["backup", "verify", dir.to_str().unwrap()]).await;
    let parts = verified.json()["parts"].clone();
    let live: u64 = parts.as_array().unwrap().iter().map(|part| part["live_jobs"].as_u64().unwrap()).sum();
    assert_eq!(live, BODIES);
    cluster.nodes.restart(leader).await.unwrap();
    until("the leader's snapshot is deleted", async || snapshots(&cluster) == 0).await;
    cluster.nodes.stop().await.unwrap();
}
