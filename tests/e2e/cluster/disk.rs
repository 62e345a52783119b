//! Disks that are low, full or hang: other nodes take over, nothing is lost, and the node recovers by itself.

use super::backup::moso;
use crate::common::load::Load;
use crate::common::{self, Cluster, DEADLINE, Program, http, in_shard, program, result, run, task, until};
use moso_client::proto::view::NodeView;
use moso_client::schedules::ScheduleSpec;
use moso_client::v1::{JobSpec, Outcome, Selector, TaskSpec};
use moso_client::{Client, ClientOptions, Code, Submission};
use moso_local::{Hooks, LocalCluster, LocalOptions};
use moso_needs::needs;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::process::Command;

/// Jobs that run between two faults.
const JOBS: u64 = 300;

fn env(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(key, value)| (format!("MOSO_NODE_{key}"), (*value).to_owned())).collect()
}

async fn node(client: &Client, id: u32) -> NodeView {
    let view = client.cluster().await.unwrap();
    view.nodes.into_iter().find(|node| node.id == id).unwrap()
}

/// Waits until the view of node 2 meets the condition.
async fn node_2(cluster: &Cluster, what: &str, is: impl Fn(&NodeView) -> bool) {
    until(what, async || is(&node(&cluster.client, 2).await)).await;
}

/// A client that knows only these nodes, and does not retry.
async fn without_retries(addrs: Vec<String>) -> Client {
    let options = ClientOptions { retry_budget: Duration::ZERO, discover: false, ..ClientOptions::default() };
    Client::connect_with(addrs, options).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_disk_is_low_refuses_submissions_and_lets_jobs_end() {
    let options = LocalOptions { nodes: 1, shards: 2, ..LocalOptions::default() };
    let folder = tempfile::tempdir().unwrap();
    let options = LocalOptions { data: Some(folder.path().to_owned()), ..options };
    let mut cluster = Cluster::start_with(options.clone()).await;
    cluster.queue("Q").await;
    cluster.submit_one(task("Q")).await;
    let declare = async |client: &Client, name: &str| {
        client.put_schedule(ScheduleSpec::new(name, "0 0 1 1 *"), Submission::new(task("Q")).job("x")).await
    };
    declare(&cluster.client, "old").await.unwrap();
    cluster.nodes.stop().await.unwrap();
    // No disk has that much free space.
    let low = LocalOptions { env: env(&[("DISK_LOW_MIB", "1048576")]), ..options };
    let mut cluster = Cluster::start_with(low).await;
    let alone = without_retries(cluster.nodes.addrs()).await;
    let refused = alone.submit(Submission::new(task("Q")).job("x")).await.unwrap_err();
    assert_eq!(refused.code(), Some(Code::Busy), "{refused}");
    for words in ["the disk of node 1 is nearly full", "try again later", "must free space for"] {
        assert!(refused.to_string().contains(words), "{refused}");
    }
    let refused = declare(&alone, "new").await.unwrap_err();
    assert!(refused.code() == Some(Code::Busy) && refused.to_string().contains("nearly full"), "{refused}");
    declare(&cluster.client, "old").await.unwrap();
    let schedule = cluster.client.schedule("old").owner("ann");
    schedule.pause().await.unwrap();
    assert!(schedule.remove().await.unwrap().paused);
    assert_eq!(cluster.client.schedules(None).await.unwrap(), []);
    assert!(node(&cluster.client, 1).await.disk_low);
    assert_eq!(cluster.metric(1, "moso_disk_low").await, 1.0);
    assert_eq!(http::get(&cluster.nodes.http_addrs()[0], "/readyz").await.code, 200);
    let mut session = cluster.session("wn").await;
    let lease = common::take_one(&mut session, "Q").await;
    common::report(&mut session, vec![result(&lease, Outcome::Finished)]).await;
    cluster.job_in(lease.job_id, "finished").await;
    cluster.nodes.check().unwrap();
    cluster.nodes.stop().await.unwrap();
}

/// The nodes up to this number start with a nearly full disk.
#[derive(Debug, Default)]
struct LowUpTo(AtomicU32);

impl Hooks for LowUpTo {
    fn env(&self, node: u32) -> Vec<(String, String)> {
        if node <= self.0.load(Ordering::Relaxed) { env(&[("DISK_LOW_MIB", "1048576")]) } else { Vec::new() }
    }
}

#[tokio::test]
async fn submissions_and_retries_need_space_on_a_majority() {
    let low = Arc::new(LowUpTo::default());
    let mut cluster =
        Cluster::start_with(LocalOptions { shards: 1, hooks: low.clone(), ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    let job = cluster.submit_one(TaskSpec { retry: common::retry(1, 0), ..task("Q") }).await;
    low.0.store(2, Ordering::Relaxed);
    for node in [1, 2] {
        cluster.kill_and_restart(node).await;
    }
    let mut session = cluster.session("wn").await;
    let lease = common::take_one(&mut session, "Q").await;
    common::report(&mut session, vec![result(&lease, Outcome::Failed)]).await;

    let alone = without_retries(cluster.nodes.addrs()[2..].to_vec()).await;
    let blames_followers = |error: moso_client::Error| {
        error.code() == Some(Code::Busy) && error.to_string().contains("the disks of nodes 1, 2 are nearly full")
    };
    let submit = async || alone.submit(Submission::new(task("Q")).job("x")).await;
    until("node 3 refuses submissions", async || submit().await.is_err_and(blames_followers)).await;
    let retry = Selector::of_tasks([cluster.job(job).await.task_id]);
    until("it refuses retries", async || alone.retry(retry.clone()).await.is_err_and(blames_followers)).await;
    assert_eq!(cluster.job(job).await.state, "failed");

    low.0.store(1, Ordering::Relaxed);
    cluster.kill_and_restart(2).await;
    until("submissions are accepted", async || submit().await.is_ok()).await;
    assert_eq!(cluster.client.retry(retry).await.unwrap().changed, 1);
}

#[tokio::test]
async fn a_nearly_full_node_with_the_only_replica_can_be_drained() {
    let low = Arc::new(LowUpTo::default());
    let options = LocalOptions { nodes: 1, shards: 1, hooks: low.clone(), ..LocalOptions::default() };
    let mut cluster = Cluster::start_with(options).await;
    cluster.queue("Q").await;

    let bodies: Vec<Vec<u8>> = (0..160_u32).map(|job| job.to_be_bytes().repeat(2_500)).collect();
    for batch in bodies.chunks(40) {
        let jobs = batch.iter().map(|body| JobSpec { body: body.clone().into(), ..JobSpec::default() });
        cluster.submit(task("Q"), jobs.collect()).await;
    }
    assert!(cluster.nodes.stop_node(1).await.unwrap());
    low.0.store(1, Ordering::Relaxed);
    cluster.nodes.restart(1).await.unwrap();
    until("the bodies are in the log", async || cluster.metric(1, "moso_log_body_bytes").await > 1_100_000.0).await;

    cluster.nodes.grow_to(2, None).await.unwrap();
    let drained = moso(&cluster.nodes.addrs()[0], &["cluster", "drain", "1"]).await;
    assert_eq!(drained.code, Some(0), "{drained:?}");
    until("node 2 leads", async || cluster.metric(2, "moso_shard_live_jobs{shard=\"1\"}").await == 160.0).await;
    let mut leases = common::take(&mut cluster.session("wn").await, "Q", bodies.len()).await;
    leases.sort_by_key(|lease| lease.job_id);
    assert!(leases.iter().map(|lease| &lease.body[..]).eq(bodies.iter().map(Vec::as_slice)));
}

/// A file system in memory, unmounted when dropped.
struct Mount(PathBuf);

impl Mount {
    fn new(at: &Path, mib: usize) -> Mount {
        fs::create_dir_all(at).unwrap();
        let size = format!("size={mib}m");
        let mounted = std::process::Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(at).output();
        assert!(mounted.as_ref().is_ok_and(|mounted| mounted.status.success()), "{mounted:?}");
        Mount(at.to_owned())
    }

    /// Uses up the space that is free now.
    fn fill(&self) {
        let mut file = fs::File::options().create(true).append(true).open(self.0.join("ballast")).unwrap();
        for block in [1 << 20, 4_096] {
            while file.write_all(&vec![1; block]).is_ok() {}
        }
    }

    fn free(&self) {
        fs::remove_file(self.0.join("ballast")).unwrap();
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[needs(root)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_stops_nobody_and_comes_back() {
    let folder = tempfile::tempdir().unwrap();
    let mount = Mount::new(&folder.path().join("node-2"), 256);
    let options = LocalOptions {
        data: Some(folder.path().to_owned()),
        env: env(&[("RESERVE_MIB", "16"), ("DISK_LOW_MIB", "48"), ("LOG_SEGMENT_MIB", "1")]),
        ..LocalOptions::default()
    };
    let mut cluster = Cluster::start_with(options).await;
    cluster.queue("OTHER").await;
    let load = Load::start(&cluster).await;
    load.progress(JOBS).await;
    let reserve = mount.0.join("RESERVE");
    assert!(fs::metadata(&reserve).unwrap().len() == 16 << 20);
    // The node frees space by itself, first the reserve and then its log, so one filling does not last.
    until("node 2 takes no entries", async || {
        mount.fill();
        cluster.client.status().await.unwrap().of(2).disk.exhausted_s.is_some()
    })
    .await;
    assert!(!reserve.exists());
    node_2(&cluster, "node 2 leads nothing", |node| node.disk_low && node.leaders == 0).await;
    load.progress(JOBS).await;
    // No shard is closed to submissions.
    let alone = without_retries(cluster.nodes.addrs()[..1].to_vec()).await;
    until("submissions to all shards are taken", async || {
        let mut taken = 0;
        for shard in (1..=6).cycle().take(30) {
            taken += usize::from(alone.submit(in_shard(Submission::new(task("OTHER")).array(1), shard)).await.is_ok());
        }
        taken == 30
    })
    .await;
    let refusal = common::eventually("node 3 must not stop", async || {
        mount.fill();
        Some(safe_to_stop(&cluster, "3").await).filter(|run| run.code != Some(0))
    });
    refusal.await.refused(&["shard", "the one on node 2"]);
    cluster.nodes.check().unwrap();
    cluster.nodes.kill(2).unwrap();
    mount.fill();
    cluster.nodes.start_node(2).unwrap();
    until("node 2 starts without free space", async || cluster.nodes.view(2).await.is_some()).await;
    mount.free();
    load.progress(JOBS).await;
    load.settle(&cluster).await;
    node_2(&cluster, "node 2 has recovered", |node| !node.disk_low && node.leaders == 2 && reserve.exists()).await;
    cluster.nodes.check().unwrap();
    cluster.nodes.stop().await.unwrap();
    verified(&cluster.nodes).await;
}

async fn safe_to_stop(cluster: &Cluster, node: &str) -> common::Run {
    moso(&cluster.nodes.addrs().join(","), &["doctor", "--safe-to-stop", node]).await
}

#[needs(root, time)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returning_node_makes_room_for_a_snapshot_whose_first_sender_dies() {
    let folder = tempfile::tempdir().unwrap();
    let _mounts = [1, 2, 3].map(|node| Mount::new(&folder.path().join(format!("node-{node}")), 64));
    let sizes = [
        ("RESERVE_MIB", "2"),
        ("DISK_LOW_MIB", "8"),
        ("LOG_SEGMENT_MIB", "1"),
        ("LOG_KEEP_MIB", "1"),
        ("SNAPSHOT_MIB_PER_S", "8"),
    ];
    let options =
        LocalOptions { shards: 1, data: Some(folder.path().to_owned()), env: env(&sizes), ..LocalOptions::default() };
    let mut cluster = Cluster::start_with(options).await;
    cluster.queue("Q").await;
    for mib in 0..34 {
        if mib == 26 {
            until("node 3 has the jobs", async || cluster.metric(3, "moso_log_body_bytes").await > 25e6).await;
            assert!(cluster.nodes.stop_node(3).await.unwrap());
        }
        let mut body = vec![0_u8; 64_000];
        rand::fill(&mut body[..]);
        cluster.submit(task("Q"), vec![JobSpec { body: body.into(), ..JobSpec::default() }; 16]).await;
    }
    for node in [1, 2] {
        until("the log is truncated", async || {
            cluster.submit_one(task("Q")).await;
            cluster.metric(node, "moso_log_retained_bytes").await > 28e6
        })
        .await;
    }
    cluster.nodes.restart(3).await.unwrap();
    safe_to_stop(&cluster, "2").await.refused(&["shard 1"]);
    let states = || {
        fs::read_dir(folder.path().join("node-3/shards"))
            .unwrap()
            .flatten()
            .map(|state| state.file_name().into_string().unwrap())
    };
    until("the snapshot is arriving", async || states().any(|name| name.starts_with("1-") && name.ends_with(".part")))
        .await;
    assert!(states().all(|name| name != format!("1-{}", 3_u64 << 32 | 1)), "the old replica has made room");
    let leader = cluster.client.cluster().await.unwrap().shards[1].leader;
    cluster.kill_and_restart(leader.max(1)).await;
    until("node 3 is current", async || {
        http::get(&cluster.nodes.http_addrs()[2], "/readyz?replicas=current").await.code == 200
    })
    .await;
    until("node 1 may stop", async || http::get(&cluster.nodes.http_addrs()[0], "/safe-to-stop").await.code == 200)
        .await;
    cluster.nodes.stop().await.unwrap();
    verified(&cluster.nodes).await;
}

/// The folders of a stopped cluster are undamaged, and the replicas agree.
async fn verified(nodes: &LocalCluster) {
    let folders = (1..=nodes.nodes()).map(|node| nodes.folder().join(format!("node-{node}")));
    let verified = run(Command::new(program("moso-node")).arg("verify").args(folders)).await;
    assert_eq!(verified.code, Some(0), "{}", verified.stdout);
    assert!(verified.stdout.contains("replicas agree"), "{}", verified.stdout);
}

/// Delays every sync of a process until the returned program ends.
fn slow_syncs(pid: u32) -> Program {
    let mut command = Command::new("strace");
    command.args(["-f", "-qq", "-o", "/dev/null", "-e", "trace=fdatasync"]);
    command.args(["-e", "inject=fdatasync:delay_enter=20000000", "-p"]).arg(pid.to_string());
    Program::start(&mut command)
}

#[needs(strace, root)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_hangs_does_not_lead() {
    let options = LocalOptions { env: env(&[("DISK_STUCK_MS", "1000")]), ..LocalOptions::default() };
    let mut cluster = Cluster::start_with(options).await;
    let load = Load::start(&cluster).await;
    load.progress(JOBS).await;
    let tracer = slow_syncs(cluster.nodes.pid(2).unwrap());
    until("node 2 leads nothing", async || {
        let view = cluster.client.cluster().await.unwrap();
        let told = view.nodes.iter().any(|node| node.id == 2 && node.disk_stuck);
        told && view.shards.iter().all(|shard| shard.leader != 2 && shard.leader != 0)
    })
    .await;
    load.progress(JOBS).await;
    tracer.signal(Signal::SIGINT);
    tokio::time::timeout(DEADLINE, tracer.end()).await.unwrap();
    node_2(&cluster, "node 2 leads again", |node| !node.disk_stuck && node.leaders == 2).await;
    load.progress(JOBS).await;
    load.finish(&mut cluster).await;
    verified(&cluster.nodes).await;
}

#[needs(time)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_whole_however_threads_share_the_work() {
    for (reactors, api_threads) in [("1", "1"), ("1", "2"), ("3", "2")] {
        let env = env(&[("REACTORS", reactors), ("API_THREADS", api_threads)]);
        let mut cluster = Cluster::start_with(LocalOptions { env, ..LocalOptions::default() }).await;
        let load = Load::start(&cluster).await;
        load.progress(JOBS).await;
        cluster.kill_and_restart(2).await;
        load.progress(JOBS).await;
        load.finish(&mut cluster).await;
        verified(&cluster.nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn folders_of_a_stopped_cluster_are_verified_and_printed() {
    let mut cluster = Cluster::start().await;
    let load = Load::start(&cluster).await;
    load.progress(JOBS).await;
    until("shard 1 has a task", async || load.accepted().iter().any(|reply| reply.task_id >> 40 == 1)).await;
    load.settle(&cluster).await;
    let data = cluster.nodes.folder().join("node-1");
    let refused = run(Command::new(program("moso-node")).arg("verify").arg(&data)).await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stdout.contains("a node is running on it: stop the node"), "{refused:?}");
    // One of the folders is left by a crash.
    cluster.nodes.kill(3).unwrap();
    cluster.nodes.stop().await.unwrap();
    verified(&cluster.nodes).await;
    let dump = run(Command::new(program("moso-node")).arg("dump").arg(&data).args(["--shard", "1", "--json"])).await;
    assert_eq!(dump.code, Some(0), "{}", dump.stderr);
    let lines: Vec<serde_json::Value> = dump.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let has = |what: &str| lines.iter().any(|line| line["what"] == what && line["shard"] == 1);
    assert!(["entry", "replica", "machine", "ended_job", "ended_task"].into_iter().all(has), "{}", dump.stdout);
}

/// A crash must not undo a new folder.
#[needs(strace)]
#[tokio::test]
async fn the_folder_around_a_new_one_is_synced() {
    let nodes = LocalCluster::prepare(LocalOptions { nodes: 1, shards: 1, ..LocalOptions::default() }).unwrap();
    let (data, trace) = (nodes.data(1), tempfile::NamedTempFile::new().unwrap());
    let mut command = Command::new("strace");
    command.args(["-f", "-y", "-qq", "-e", "trace=mkdir,fsync", "-o"]).arg(trace.path());
    let node = Program::start(command.arg(program("moso-node")).arg("--config").arg(nodes.config(1)));
    let made = format!("mkdir(\"{}\"", data.join("log").display());
    let next = common::eventually("the node makes the folder of its log", async || {
        let calls = fs::read_to_string(trace.path()).unwrap();
        let mut calls = calls.lines().skip_while(|call| !call.contains(&made));
        let thread = calls.next()?.split(' ').next()?;
        calls.find(|call| call.starts_with(thread)).map(str::to_owned)
    })
    .await;
    // Without strace, the node would run on.
    let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", node.pid())).unwrap();
    kill(Pid::from_raw(children.trim().parse().unwrap()), Signal::SIGTERM).unwrap();
    node.end().await;
    assert!(next.contains("fsync(") && next.contains(&format!("<{}>", data.display())), "{next}");
}
