//! A worker's own trouble is not the failure of its jobs.

use super::{command, shell};
use crate::common::{Cluster, Program, program, retry, run, until};
use moso_client::v1::TaskSpec;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use tokio::process::Command;

#[tokio::test]
async fn a_worker_raises_its_limit_on_open_files_and_is_killed_for_memory_after_its_jobs() {
    let (cluster, directory) = (Cluster::single().await, tempfile::tempdir().unwrap());
    cluster.queue("Q").await;
    let mut worker = Command::new("sh");
    worker.args(["-c", "ulimit -Sn 64; exec \"$0\" \"$@\""]).arg(program("moso")).current_dir(directory.path());
    let _worker = Program::start(worker.args(command(&cluster, "--slots 24").as_std().get_args()));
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
