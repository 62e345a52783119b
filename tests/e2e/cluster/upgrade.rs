//! Upgrades a loaded cluster of a real release, in the production setup. `tests/upgrade` provides the release.
//!
//! This version's client refuses the old cluster, so the release's own `moso` submits the jobs and runs them.

use crate::common::{Cluster, eventually, installed, run, until};
use futures::TryStreamExt as _;
use moso_client::proto::grant::Grants;
use moso_client::proto::level::LEVEL;
use moso_client::v1::Selector;
use moso_client::{Client, ClientOptions, Code};
use moso_local::{LocalCluster, LocalOptions};
use moso_needs::needs;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// Workers that hold long jobs, and the slots of each.
const WORKERS: usize = 3;
const SLOTS: usize = 4;
/// Tasks that are acknowledged before the nodes begin to stop. More follow while they stop.
const TASKS: usize = 8;

/// The programs of the release, and a directory in which their jobs note each start.
struct Release {
    programs: PathBuf,
    directory: TempDir,
    addresses: String,
    ca: PathBuf,
    tokens: BTreeMap<&'static str, String>,
}

impl Release {
    fn new(programs: PathBuf, nodes: &LocalCluster) -> Release {
        let credentials = nodes.credentials().unwrap();
        let token = |(user, role): (&'static str, &str)| {
            let grants = Grants { user: user.into(), groups: Vec::new(), roles: vec![role.parse().unwrap()] };
            (user, credentials.authority().unwrap().token(grants, Duration::from_hours(1)).unwrap())
        };
        let tokens = [("operator", "operator"), ("ann", "submitter"), ("site", "worker:*")].map(token).into();
        let (directory, addresses) = (tempfile::tempdir().unwrap(), nodes.addrs().join(","));
        Release { programs, directory, addresses, ca: credentials.ca.clone(), tokens }
    }

    fn moso(&self, user: &str, line: &str) -> Command {
        let mut command = Command::new(self.programs.join("moso"));
        command.args(["--connect", &self.addresses]).args(line.split(' ')).current_dir(self.directory.path());
        command.env("MOSO_CA", &self.ca).env("MOSO_TOKEN", &self.tokens[user]).kill_on_drop(true);
        command
    }

    fn worker(&self, queue: &str, slots: usize) -> Child {
        let mut worker = self.moso("site", &format!("worker --queue {queue} --slots {slots}"));
        worker.env("MOSO_NO_ISOLATE", "true").stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap()
    }

    /// Submits jobs that note their start in the queue's file, and then wait while that is locked. Returns the task if
    /// it was acknowledged.
    async fn submit(&self, queue: &str, jobs: usize) -> Option<u64> {
        let script = r#"echo $MOSO_JOB_ID $$ >> "$0"; exec flock --shared "$0" true"#;
        let mut submit = self.moso("ann", &format!("submit --queue {queue} --count {jobs} -- sh -c"));
        let done = run(submit.arg(script).arg(self.file(queue))).await;
        eprint!("{}", done.stderr);
        (done.code == Some(0)).then(|| done.stdout.trim().parse().unwrap())
    }

    fn file(&self, queue: &str) -> PathBuf {
        self.directory.path().join(queue)
    }

    /// The processes that each job of a queue has had.
    fn starts(&self, queue: &str) -> BTreeMap<u64, Vec<u32>> {
        let mut all = BTreeMap::<u64, Vec<u32>>::new();
        for line in fs::read_to_string(self.file(queue)).unwrap_or_default().lines() {
            let (job, pid) = line.split_once(' ').unwrap();
            all.entry(job.parse().unwrap()).or_default().push(pid.parse().unwrap());
        }
        all
    }

    /// The number of long jobs whose process exists and is not suspended.
    fn running(&self) -> usize {
        let status = |pids: &Vec<u32>| fs::read_to_string(format!("/proc/{}/status", pids.last()?)).ok();
        self.starts("long").values().filter_map(status).filter(|status| !status.contains("T (stopped)")).count()
    }
}

/// Every file below a directory, with its content.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| if path.is_dir() { files(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() })
        .collect()
}

/// Starts a node that must exit with an error, and returns the end of its log.
async fn fails_to_start(nodes: &mut LocalCluster, node: u32) -> String {
    nodes.start_node(node).unwrap();
    let ended = eventually("the node exits", async || nodes.take_ended(node).unwrap()).await;
    assert!(!ended.success(), "{ended}");
    nodes.log_tail(node)
}

/// An operator tries to upgrade node by node, and goes back.
async fn a_single_new_node_changes_nothing(nodes: &mut LocalCluster, old_node: &Path) {
    assert!(nodes.stop_node(3).await.unwrap(), "node 3 did not stop cleanly");
    let before = files(&nodes.data(3));
    nodes.set_binary(None).unwrap();
    let said = fails_to_start(nodes, 3).await;
    assert!(said.contains("stop all nodes"), "{said}");
    let after = files(&nodes.data(3));
    let changed: Vec<_> =
        before.keys().chain(after.keys()).filter(|path| before.get(*path) != after.get(*path)).collect();
    assert!(changed.is_empty(), "the refused node has changed {changed:?}");
    nodes.set_binary(Some(old_node)).unwrap();
    nodes.restart(3).await.unwrap();
}

/// Stops all nodes while a user submits. Returns the acknowledged tasks of the queues `short` and `waiting`.
async fn stop_under_load(nodes: &mut LocalCluster, release: &Release) -> Vec<u64> {
    let acknowledged = RefCell::new(Vec::new());
    let submitting = async |queue: &str| -> Infallible {
        loop {
            let task = release.submit(queue, 3).await;
            acknowledged.borrow_mut().extend(task);
        }
    };
    let stopping = async {
        let is_busy = async || acknowledged.borrow().len() >= TASKS && !release.starts("short").is_empty();
        until("tasks are submitted and run", is_busy).await;
        nodes.stop().await.unwrap();
    };
    tokio::select! {
        _ = futures::future::join(submitting("short"), submitting("waiting")) => unreachable!("they submit for ever"),
        () = stopping => {}
    }
    acknowledged.into_inner()
}

#[needs(release, time)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_is_upgraded_by_stopping_all_nodes_once() {
    let programs = installed("release").await;
    let old_node = programs.join("moso-node");
    let options = LocalOptions { binary: Some(old_node.clone()), ..Cluster::production_options() };
    let mut nodes = LocalCluster::prepare(LocalOptions { ready_timeout: crate::common::DEADLINE, ..options }).unwrap();
    let release = Release::new(programs, &nodes);
    // Version 0.1 keeps no history, and refuses the key for it.
    if run(&mut release.moso("operator", "history --help")).await.code != Some(0) {
        for config in (1..=nodes.nodes()).map(|node| nodes.config(node)) {
            let text = fs::read_to_string(&config).unwrap();
            let others: Vec<_> = text.lines().filter(|line| !line.starts_with("history =")).collect();
            fs::write(config, others.join("\n")).unwrap();
        }
    }
    nodes.start_nodes().await.unwrap();
    let refusal =
        Client::connect_with(nodes.addrs(), nodes.client_options(ClientOptions::default())).await.err().unwrap();
    assert!(refusal.code() == Some(Code::WrongState) && refusal.to_string().contains("stop all nodes"), "{refusal}");

    for queue in ["long", "short", "waiting"] {
        let created = run(&mut release.moso("operator", &format!("queue create {queue}"))).await;
        assert_eq!(created.code, Some(0), "{created:?}");
    }
    // Workers before 0.4 stop their jobs when the leases are no longer confirmed.
    let suspends = run(&mut release.moso("site", "worker --help")).await.stdout.contains("--outage-grace");
    let lock = File::create(release.file("long")).unwrap();
    lock.lock().unwrap();
    let mut workers: Vec<_> = (0..WORKERS).map(|_| release.worker("long", SLOTS)).collect();
    workers.push(release.worker("short", 2));
    let mut tasks = Vec::new();
    for _ in 0..WORKERS {
        tasks.push(release.submit("long", SLOTS).await.unwrap());
    }
    let all_run = async || release.running() == WORKERS * SLOTS;
    until("the long jobs run", all_run).await;

    a_single_new_node_changes_nothing(&mut nodes, &old_node).await;
    tasks.extend(stop_under_load(&mut nodes, &release).await);
    until("the stop has outlasted the leases", async || release.running() == 0).await;

    // A majority suffices.
    nodes.set_binary(None).unwrap();
    nodes.start_node(1).unwrap();
    nodes.restart(2).await.unwrap();
    let mut cluster = Cluster::of(nodes).await;
    assert_eq!(cluster.client.cluster().await.unwrap().feature_level, LEVEL);
    until("the long jobs go on", all_run).await;
    cluster.nodes.restart(3).await.unwrap();

    // There is no way back. After this start, the old jobs of node 1 also come from data that the new version has written.
    assert!(cluster.nodes.stop_node(1).await.unwrap(), "node 1 did not stop cleanly");
    cluster.nodes.set_binary(Some(&old_node)).unwrap();
    fails_to_start(&mut cluster.nodes, 1).await;
    cluster.nodes.set_binary(None).unwrap();
    cluster.nodes.restart(1).await.unwrap();

    lock.unlock().unwrap();
    let current = Release { programs: crate::common::program("moso").parent().unwrap().to_owned(), ..release };
    workers.push(current.worker("waiting", 2));
    for &task in &tasks {
        let ended = cluster.ended_task(task).await;
        assert_eq!(ended.state, "done", "task {task}: {:?}", ended.counts);
    }
    let starts: BTreeMap<_, _> =
        ["long", "short", "waiting"].into_iter().flat_map(|queue| current.starts(queue)).collect();
    let jobs: Vec<_> =
        cluster.client.stream_jobs(Selector { tasks, ..Selector::default() }).try_collect().await.unwrap();
    assert!(jobs.len() >= WORKERS * SLOTS + 3 * TASKS, "only {} jobs are listed", jobs.len());
    for job in &jobs {
        let (id, times) = (job.job_id, starts.get(&job.job_id).map_or(0, Vec::len));
        assert!(times == 1 || times > 1 && !suspends, "job {id} was started {times} times");
        // A short job may lose an attempt whose lease never reached its worker.
        assert!(job.attempt == 1 || job.queue != "long" || !suspends, "job {id} needed {} attempts", job.attempt);
    }
    let again = starts.values().filter(|pids| pids.len() > 1).count();
    eprintln!("{} acknowledged jobs have finished; {again} were started again", jobs.len());
    for worker in &mut workers {
        assert_eq!(worker.try_wait().unwrap(), None, "a worker has exited");
    }
    cluster.nodes.check().unwrap();
}
