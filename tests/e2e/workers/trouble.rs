//! A worker's own trouble is not the failure of its jobs.

use super::{command, shell, waits_in};
use crate::common::{Cluster, Program, program, retry, run, until};
use moso_client::v1::TaskSpec;
use moso_needs::needs;
use moso_proto::pilot::error::OUT_OF_MEMORY;
use nix::sys::signal::Signal;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// A worker for the queue `Q` that a shell starts after it has run `setup`.
fn worker_after(setup: &str, cluster: &Cluster, options: &str) -> Command {
    let mut worker = Command::new("sh");
    worker.args(["-ec", &format!("{setup}; exec \"$0\" \"$@\"")]).arg(program("moso"));
    worker.args(command(cluster, options).as_std().get_args()).current_dir(cluster.nodes.folder());
    worker
}

/// A cgroup with a memory limit, removed when dropped.
struct Limited(PathBuf);

impl Limited {
    fn to(bytes: &str) -> Limited {
        let v1 = Path::new("/sys/fs/cgroup/memory");
        let (root, file) =
            if v1.exists() { (v1, "memory.limit_in_bytes") } else { (v1.parent().unwrap(), "memory.max") };
        let group = Limited(root.join(format!("moso-test-{}", std::process::id())));
        fs::create_dir(&group.0).and_then(|()| fs::write(group.0.join(file), bytes)).expect("root may create a cgroup");
        // Without swap accounting there is no such file.
        let _ = fs::write(group.0.join("memory.swap.max"), "0");
        let _ = fs::write(group.0.join("memory.memsw.limit_in_bytes"), bytes);
        group
    }
}

impl Drop for Limited {
    fn drop(&mut self) {
        let _ = (fs::remove_dir(self.0.join("moso-worker")), fs::remove_dir(&self.0));
    }
}

#[needs(root)]
#[tokio::test]
async fn a_job_that_fills_a_tmpfs_does_not_kill_its_worker() {
    let (cluster, shared) = (Cluster::single().await, tempfile::tempdir_in("/dev/shm").unwrap());
    cluster.queue("Q").await;
    let (group, files) = (Limited::to("200M"), shared.path().display());
    let setup = format!("echo $$ > {}/cgroup.procs", group.0.display());
    let worker = Program::start(&mut worker_after(&setup, &cluster, "--slots 2"));
    let once = async |script: &str| {
        cluster.submit_array(TaskSpec { retry: retry(1, 0), ..shell("Q", script) }, 1).await.first_job_id
    };
    let confined = "until grep -q moso-job- /proc/$$/cgroup; do sleep 0.05; done";
    let greedy = once(&format!("{confined}; exec head -c 400M /dev/zero > {files}/file")).await;
    assert_eq!(cluster.job_in(greedy, "failed").await.errors[0].code, OUT_OF_MEMORY);

    let next = once("true").await;
    until("the next job says why it waits", async || cluster.job(next).await.waits.contains("tmpfs")).await;
    drop(shared);
    cluster.job_in(next, "finished").await;
    worker.signal(Signal::SIGTERM);
    assert_eq!(worker.end().await.json()["failed"], 1);
    assert!(!fs::read_dir(&group.0).unwrap().any(|entry| entry.unwrap().path().to_string_lossy().contains("moso-job")));
}

#[needs(root)]
#[tokio::test]
async fn jobs_wait_for_scratch_space_without_losing_an_attempt() {
    let (cluster, directory) = (Cluster::single().await, tempfile::tempdir().unwrap());
    cluster.queue("Q").await;
    let (disk, signals) = (directory.path().join("disk"), directory.path().display());
    fs::create_dir(&disk).unwrap();
    let setup = format!(
        "mount -t tmpfs -o size=4M tmpfs {0}; head -c 3900K /dev/zero > {0}/full; echo $$ > {signals}/worker",
        disk.display()
    );
    let inner = worker_after(&setup, &cluster, &format!("--slots 2 --scratch {}", disk.display()));
    let mut worker = Command::new("unshare");
    let _worker = Program::start(worker.args(["--mount", "sh"]).args(inner.as_std().get_args()));
    let task = TaskSpec { retry: retry(1, 0), ..shell("Q", &waits_in(directory.path())) };
    let job = cluster.submit_array(task, 1).await.first_job_id;
    until("the job says why it waits", async || cluster.job(job).await.waits.contains("less than 1 MiB free")).await;
    assert!(!directory.path().join("began-1").exists());

    let pid = fs::read_to_string(directory.path().join("worker")).unwrap();
    fs::remove_file(format!("/proc/{}/root{}/full", pid.trim(), disk.display())).unwrap();
    fs::write(directory.path().join("go"), "").unwrap();
    cluster.job_in(job, "finished").await;
}

#[tokio::test]
async fn a_worker_raises_its_limit_on_open_files_and_is_killed_for_memory_after_its_jobs() {
    let (cluster, directory) = (Cluster::single().await, tempfile::tempdir().unwrap());
    cluster.queue("Q").await;
    let _worker = Program::start(worker_after("ulimit -Sn 64", &cluster, "--slots 24").current_dir(directory.path()));
    let script = ": > job-$MOSO_JOB_ID; until set -- job-*; read score < /proc/self/oom_score_adj; \
                  [ $#,$score = 24,1000 ]; do sleep 0.5; done; [ $(ulimit -n) = 64 ]";
    let task = cluster.submit_array(TaskSpec { retry: retry(1, 0), ..shell("Q", script) }, 24).await;
    assert_eq!(cluster.ended_task(task.task_id).await.state, "done");
}

/// A script stands for Apptainer, which needs rights that a test may lack.
#[tokio::test]
async fn jobs_wait_for_a_registry_without_losing_an_attempt_and_share_one_pull() {
    let (cluster, directory) = (Cluster::single().await, tempfile::tempdir().unwrap());
    cluster.queue("Q").await;
    let path = |name| directory.path().join(name);
    let script = r#"#!/bin/sh
        [ $3 = pull ] || case "$*" in *docker://*) exit 1 ;; *) exit 0 ;; esac
        [ -e "$PATH/up" ] || { echo 'FATAL: dial tcp: connect: connection refused'; exit 255; }
        echo "$6" >> "$PATH/pulls""#;
    fs::write(path("apptainer"), script).unwrap();
    fs::set_permissions(path("apptainer"), fs::Permissions::from_mode(0o755)).unwrap();
    let _worker = Program::start(command(&cluster, "--slots 3").env("PATH", directory.path()));
    let mut submit = Command::new(program("moso"));
    submit.args(["--json", "--connect", &cluster.nodes.addrs()[0], "submit", "--queue=Q", "--count=3"]);
    let task = run(submit.args(["--max-attempts=1", "--image=docker://a/b", "--", "true"])).await.json();
    let job = task["first_job_id"].as_u64().unwrap();
    until("the job says why it waits", async || cluster.job(job).await.waits.contains("connection refused")).await;
    fs::write(path("up"), "").unwrap();
    assert_eq!(cluster.ended_task(task["task_id"].as_u64().unwrap()).await.state, "done");
    assert_eq!(fs::read_to_string(path("pulls")).unwrap(), "docker://a/b\n");
}

/// Submits to the queue `Q` from the cluster's directory, and returns the task.
async fn submit(cluster: &Cluster, options: &str, script: &str) -> u64 {
    let mut submit = Command::new(program("moso"));
    submit.args(["--json", "--connect", &cluster.nodes.addrs()[0], "submit", "--queue=Q", "--max-attempts=1"]);
    submit.args(options.split(' ')).args(["--", "sh", "-c", script]).current_dir(cluster.nodes.folder());
    run(&mut submit).await.json()["task_id"].as_u64().unwrap()
}

#[tokio::test]
async fn jobs_with_output_files_wait_for_descriptors() {
    let (cluster, scratch) = (Cluster::single().await, tempfile::tempdir().unwrap());
    cluster.queue("Q").await;
    let files =
        format!("--count=12 --stdout=logs/ --stderr=logs/ --output=file:{}/out", cluster.nodes.folder().display());
    let task = submit(&cluster, &files, "sleep 0.5; : > {output}").await;
    let options = format!("--slots 16 --scratch {}", scratch.path().display());
    let _worker = Program::start(&mut worker_after("ulimit -n 100", &cluster, &options));
    assert_eq!(cluster.ended_task(task).await.state, "done");
    assert!(fs::read_dir(scratch.path()).unwrap().count() <= 17, "a directory for each slot, and the worker's");
}

/// A restored cluster repeats attempt numbers in the same way as these two do.
#[tokio::test]
async fn attempts_with_the_same_number_do_not_share_an_output() {
    let directory = tempfile::tempdir().unwrap();
    let (path, mut running) = (directory.path().display(), Vec::new());
    for name in ["old", "new"] {
        let cluster = Cluster::start_with(moso_local::LocalOptions { nodes: 1, shards: 1, ..Default::default() }).await;
        cluster.queue("Q").await;
        let script = format!("echo {name} >> {{output}}; touch {path}/{name}; [ {name} = new ] || sleep 600");
        let task = submit(&cluster, &format!("--output=file:{path}/out/{{index}}"), &script).await;
        let worker = Program::start(&mut command(&cluster, "--slots 1"));
        until("the job has written", async || {
            let job = cluster.job(task + 1).await;
            assert!(job.errors.is_empty(), "{job:?}");
            directory.path().join(name).exists()
        })
        .await;
        running.push((worker, cluster, task));
    }
    let (_, cluster, task) = &running[1];
    assert_eq!((*task, &*cluster.ended_task(*task).await.state), (running[0].2, "done"));
    assert_eq!(fs::read_to_string(directory.path().join("out/0")).unwrap(), "new\n");
}

#[needs(root)]
#[tokio::test]
async fn cached_archives_make_room_for_the_next_task() {
    let (cluster, disk) = (Cluster::single().await, tempfile::tempdir().unwrap());
    cluster.queue("Q").await;
    let setup = format!("mount -t tmpfs -o size=4M tmpfs {}", disk.path().display());
    let inner = worker_after(&setup, &cluster, &format!("--slots 1 --scratch {}", disk.path().display()));
    let _worker = Program::start(Command::new("unshare").args(["--mount", "sh"]).args(inner.as_std().get_args()));
    for _ in 0..2 {
        let mut bytes = vec![0; 1_400 << 10];
        rand::fill(&mut bytes[..]);
        fs::write(cluster.nodes.folder().join("sent"), bytes).unwrap();
        assert_eq!(cluster.ended_task(submit(&cluster, "--send=sent", "true").await).await.state, "done");
    }
}
