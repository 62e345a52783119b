//! Workers: commands, killed workers, draining.

mod alike;
mod direct;
mod isolation;
mod lifetime;
mod locality;
pub mod outages;
mod output;
mod progress;
pub mod python;
mod resources;
mod trouble;

use crate::common::{Cluster, Program, checkout, failure, program, report, retry, run, take_one, task, until};
use crate::security::{token, user};
use moso_client::v1::{Needs, Selector, TaskSpec};
use moso_client::{Command, Submission};
use moso_local::LocalOptions;
use nix::sys::signal::Signal;
use std::path::Path;

pub fn worker(cluster: &Cluster, queue: &str, slots: &str) -> Program {
    Program::start(of_queue(cluster, queue).args(["--slots", slots]))
}

fn of_queue(cluster: &Cluster, queue: &str) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(program("moso"));
    command.args(["--output", "json", "--connect", &cluster.nodes.addrs().join(","), "worker", "--queue", queue]);
    // Jobs get their directories in that of the worker, and its user may not write to the checkout.
    command.current_dir(cluster.nodes.folder());
    command
}

/// A worker for the queue `Q`.
fn command(cluster: &Cluster, options: &str) -> tokio::process::Command {
    let mut command = of_queue(cluster, "Q");
    command.args(options.split_whitespace());
    command
}

/// A worker for the queue `Q` of a cluster with TLS. It has no other rights, and needs no bubblewrap.
fn with_token(cluster: &Cluster, options: &str) -> tokio::process::Command {
    let mut command = command(cluster, options);
    command.args(["--no-isolate", "--ca"]).arg(&cluster.nodes.credentials().unwrap().ca);
    command.env("MOSO_TOKEN", token(cluster, "site", &[], &["worker:Q"]));
    command
}

fn start(cluster: &Cluster, options: &str) -> Program {
    Program::start(&mut command(cluster, options))
}

/// A task whose jobs run a shell script.
pub fn shell(queue: &str, script: &str) -> TaskSpec {
    let body = Command::new(["sh", "-c", script]).encode();
    TaskSpec { body_type: Command::BODY_TYPE.into(), body, ..task(queue) }
}

/// A script that writes its process id to the file `began-ATTEMPT`, and ends once the file `go` exists.
pub fn waits_in(folder: &Path) -> String {
    let folder = folder.display();
    format!("echo $$ > {folder}/began-$MOSO_ATTEMPT; until [ -e {folder}/go ]; do sleep 0.05; done; echo went")
}

#[tokio::test]
async fn commands_run_and_their_results_are_kept() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let worker = worker(&cluster, "Q", "4");
    let hello =
        "echo hello from $MOSO_QUEUE attempt $MOSO_ATTEMPT index $MOSO_ARRAY_INDEX$MOSO_LOG; echo $MOSO_JOB_ID >&2";
    let good = cluster.submit_array(shell("Q", hello), 10).await;
    let bad = cluster.submit_array(TaskSpec { retry: retry(2, 0), ..shell("Q", "echo oops; exit 7") }, 1).await;
    let needs = Some(Needs { wall_time_s: 1, ..Needs::default() });
    let spec = TaskSpec { retry: retry(1, 0), needs, ..shell("Q", "echo begun; exec sleep 600") };
    let long = cluster.submit_array(spec, 1).await;
    let none = TaskSpec {
        body_type: Command::BODY_TYPE.into(),
        body: Command::new(["/nowhere/program"]).encode(),
        retry: retry(1, 0),
        ..task("Q")
    };
    let none = cluster.submit_array(none, 1).await;
    let noise = cluster.submit_array(shell("Q", "yes 0123456789 | head -c 100000; echo end"), 1).await;

    assert_eq!(cluster.ended_task(good.task_id).await.state, "done");
    let view = cluster.job(good.first_job_id + 9).await;
    let output = String::from_utf8(view.output.to_vec()).unwrap();
    assert_eq!(output, format!("hello from Q attempt 1 index 9\n{}\n", view.job_id));
    assert!(view.exit_code == 0 && view.started_ms > 0, "{view:?}");

    assert_eq!(cluster.ended_task(bad.task_id).await.state, "failed");
    let view = cluster.job(bad.first_job_id).await;
    assert_eq!((view.attempt, view.exit_code, &view.output[..]), (2, 7, &b"oops\n"[..]));
    assert_eq!((view.errors[0].source.as_str(), view.errors[0].code), ("exe", 7));

    // The pilot's code for a job that ran too long. Its output is kept.
    assert_eq!(cluster.ended_task(long.task_id).await.state, "failed");
    let view = cluster.job(long.first_job_id).await;
    assert_eq!((view.errors[0].code, &view.output[..]), (1213, &b"begun\n"[..]));
    assert!(view.memory_peak_kib > 0, "{view:?}");

    cluster.ended_task(none.task_id).await;
    let error = &cluster.job(none.first_job_id).await.errors[0];
    assert!(error.code == 1305 && error.text.contains("/nowhere/program"), "{error:?}");

    cluster.ended_task(noise.task_id).await;
    let output = cluster.job(noise.first_job_id).await.output;
    assert!(output.len() == 4_096 && output.ends_with(b"end\n"), "{} bytes", output.len());

    worker.signal(Signal::SIGTERM);
    let ended = worker.end().await;
    let report = ended.json();
    assert_eq!((&report["finished"], &report["failed"]), (&11.into(), &4.into()), "{ended:?}");
}

#[tokio::test]
async fn a_worker_drains_on_sigterm() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let folder = tempfile::tempdir().unwrap();
    let worker = worker(&cluster, "Q", "1");
    let running = cluster.submit_array(shell("Q", &waits_in(folder.path())), 1).await;
    until("the job runs", async || folder.path().join("began-1").exists()).await;
    let waiting = cluster.submit_array(shell("Q", "echo no"), 1).await;
    worker.signal(Signal::SIGTERM);
    std::fs::write(folder.path().join("go"), "").unwrap();
    let ended = worker.end().await;
    assert_eq!(ended.json()["finished"], 1, "{ended:?}");
    let view = cluster.job(running.first_job_id).await;
    assert_eq!((view.state.as_str(), view.attempt, &view.output[..]), ("finished", 1, &b"went\n"[..]));
    assert_eq!(cluster.job(waiting.first_job_id).await.state, "activated");
}

#[tokio::test]
async fn a_kill_ends_the_process() {
    let cluster = Cluster::start().await;
    cluster.short_lease_queue("Q").await;
    let folder = tempfile::tempdir().unwrap();
    let worker = worker(&cluster, "Q", "2");
    let spec = |label: &str| TaskSpec { label: label.into(), ..shell("Q", &waits_in(folder.path())) };
    // A user's job is asked to end. A production job ends at once, and its worker has lost it.
    let asked = cluster.submit_array(spec("user"), 1).await.first_job_id;
    let forced = cluster.submit_array(spec("managed"), 1).await.first_job_id;
    for id in [asked, forced] {
        cluster.job_in(id, "running").await;
    }
    let selector = Selector { jobs: vec![asked, forced], ..Selector::default() };
    let kill = moso_client::v1::act_request::Action::Kill(moso_client::v1::Kill { code: 9 });
    assert_eq!(cluster.act(selector, kill).await.changed, 2);
    for id in [asked, forced] {
        cluster.job_in(id, "cancelled").await;
    }
    // The worker would wait for its processes if they still ran.
    worker.signal(Signal::SIGTERM);
    let report = worker.end().await.json();
    assert_eq!((&report["cancelled"], &report["lost"]), (&1.into(), &1.into()), "{report}");
}

#[tokio::test]
async fn jobs_of_a_killed_worker_run_again_elsewhere() {
    let cluster = Cluster::production().await;
    cluster.short_lease_queue("Q").await;
    let folder = tempfile::tempdir().unwrap();
    let ann = user(&cluster, "ann", &[], &["submitter"]).await;
    let reply = ann.submit(Submission::new(shell("Q", &waits_in(folder.path()))).array(1)).await.unwrap();
    let first = Program::start(&mut with_token(&cluster, "--slots 1"));
    until("the job runs", async || folder.path().join("began-1").exists()).await;
    let began = cluster.job_in(reply.first_job_id, "running").await;
    first.signal(Signal::SIGKILL);
    assert_eq!(first.end().await.code, None);
    let process = std::fs::read_to_string(folder.path().join("began-1")).unwrap();
    until("its job ends too", async || !Path::new("/proc").join(process.trim()).exists()).await;
    let second = Program::start(&mut with_token(&cluster, "--slots 1"));
    until("it runs again", async || folder.path().join("began-2").exists()).await;
    std::fs::write(folder.path().join("go"), "").unwrap();
    let view = cluster.job_in(reply.first_job_id, "finished").await;
    assert_eq!(view.attempt, 2);
    assert!(view.worker != began.worker && view.session != began.session, "{view:?}");
    assert!(view.log.iter().any(|row| row.reason.contains("lost heartbeat")), "{:?}", view.log);
    second.signal(Signal::SIGTERM);
    assert_eq!(second.end().await.json()["finished"], 1);
}

#[tokio::test]
async fn a_worker_waits_for_its_cluster() {
    let mut cluster = Cluster::start_with(LocalOptions { nodes: 1, shards: 1, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    let job = cluster.submit_array(shell("Q", "true"), 1).await.first_job_id;
    cluster.nodes.kill(1).unwrap();
    let (log, connect) = (tempfile::NamedTempFile::new().unwrap(), cluster.nodes.addrs().join(","));
    let mut command = tokio::process::Command::new("sh");
    command.args(["-c", "exec \"$0\" --connect \"$1\" worker --queue Q 2> \"$2\""]);
    let _worker = Program::start(command.arg(program("moso")).arg(connect).arg(log.path()));
    until("the worker says what it waits for", async || {
        std::fs::read_to_string(log.path()).unwrap().contains("waiting for the cluster")
    })
    .await;
    cluster.nodes.restart(1).await.unwrap();
    cluster.job_in(job, "finished").await;
}

#[tokio::test]
async fn a_lease_says_whether_another_attempt_may_follow() {
    let cluster = Cluster::single().await;
    cluster.queue("SPARE").await;
    cluster.submit_one(TaskSpec { retry: retry(2, 1), ..task("SPARE") }).await;
    let mut session = cluster.session("worker").await;
    for spare in [true, false] {
        let lease = take_one(&mut session, "SPARE").await;
        assert_eq!((lease.spare_attempt, lease.runs_once), (spare, false), "attempt {}", lease.attempt);
        report(&mut session, vec![failure(&lease, 1, "failed")]).await;
    }
}

#[tokio::test]
async fn a_worker_runs_jobs_on_linux_before_6_4() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let (wrapper, source) =
        (cluster.nodes.folder().join("old_kernel"), checkout().join("tests/e2e/workers/old_kernel.c"));
    let compiled = run(tokio::process::Command::new("cc").arg("-o").arg(&wrapper).arg(source)).await;
    assert_eq!(compiled.code, Some(0), "{compiled:?}");
    let mut old = tokio::process::Command::new(wrapper);
    old.arg(program("moso")).args(command(&cluster, "").as_std().get_args()).current_dir(cluster.nodes.folder());
    let _worker = Program::start(&mut old);
    // The job lasts long enough to be measured.
    let task = cluster.submit_array(TaskSpec { retry: retry(1, 0), ..shell("Q", "sleep 1") }, 1).await;
    assert_eq!(cluster.ended_task(task.task_id).await.state, "done");
}

#[tokio::test]
async fn a_relative_working_directory_is_the_submitters() {
    let (cluster, own) = (Cluster::single().await, tempfile::tempdir().unwrap());
    cluster.queue("Q").await;
    let _worker = start(&cluster, "");
    let mut submit = tokio::process::Command::new(program("moso"));
    submit
        .args(["--connect", &cluster.nodes.addrs()[0]])
        .args("submit --queue Q --cwd . --wait -- touch ran".split(' '));
    let submitted = run(submit.current_dir(&own)).await;
    assert!(own.path().join("ran").exists(), "{submitted:?}");
}
