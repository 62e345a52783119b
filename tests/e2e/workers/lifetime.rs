//! Workers that end by themselves, at a batch system's signals, or when somebody asks them to.

use super::{shell, start, waits_in};
use crate::common::{Cluster, Program, eventually, program, refusal, retry, until};
use crate::security::{secure, token, user};
use moso_client::v1::{Needs, TaskSpec, WorkersRequest};
use moso_client::{Code, Job, JobOutcome, Worker};
use moso_local::LocalOptions;
use nix::sys::signal::Signal;
use std::path::Path;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

async fn cluster() -> Cluster {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    cluster
}

/// Submits a job without an attempt to lose, and waits until it runs.
async fn begun(cluster: &Cluster, folder: &Path) -> u64 {
    let task = TaskSpec { retry: retry(1, 0), ..shell("Q", &waits_in(folder)) };
    let job = cluster.submit_array(task, 1).await.first_job_id;
    until("the job runs", async || folder.join("began-1").exists()).await;
    job
}

async fn is_draining(cluster: &Cluster) -> bool {
    let workers = cluster.client.workers(WorkersRequest::default()).await.unwrap().workers;
    workers.iter().any(|worker| worker.status.as_ref().is_some_and(|status| status.draining))
}

#[tokio::test]
async fn a_job_that_has_outlasted_a_worker_waits_for_one_that_stays_longer() {
    let (cluster, folder) = (cluster().await, tempfile::tempdir().unwrap());
    let script = format!("test $MOSO_ATTEMPT -gt 1 || {{ {}; }}", waits_in(folder.path()));
    let job = cluster.submit_array(TaskSpec { retry: retry(1, 0), ..shell("Q", &script) }, 1).await.first_job_id;
    let needs = Some(Needs { wall_time_s: 3_600, ..Needs::default() });
    let long = cluster.submit_array(TaskSpec { needs, ..shell("Q", "true") }, 1).await.first_job_id;
    let ended = start(&cluster, "--slots 2 --time-limit 35s").end().await;
    assert_eq!(ended.json()["released"], 1, "{ended:?}");
    let view = cluster.job_in(job, "activated").await;
    assert!(view.needs.as_ref().is_some_and(|needs| (1..35).contains(&needs.expected_s)), "{view:?}");
    assert!(view.log.iter().any(|row| row.reason.contains("its worker's time was up")), "{view:?}");
    assert_eq!(cluster.job(long).await.attempt, 0);

    let _longer = start(&cluster, "--time-limit 2h");
    cluster.job_in(job, "finished").await;
    cluster.job_in(long, "finished").await;
}

#[tokio::test]
async fn a_warning_drains_a_worker_and_its_time_out_gives_the_jobs_back() {
    let (cluster, folder) = (cluster().await, tempfile::tempdir().unwrap());
    let worker = start(&cluster, "--slots 2 --drain-timeout 0");
    let job = begun(&cluster, folder.path()).await;
    worker.signal(Signal::SIGUSR1);
    until("the worker drains", async || is_draining(&cluster).await).await;
    assert_eq!(cluster.job_in(job, "running").await.attempt, 1);
    worker.signal(Signal::SIGTERM);
    assert_eq!(worker.end().await.json()["released"], 1);
    std::fs::write(folder.path().join("go"), "").unwrap();
    let idle = start(&cluster, "--idle-timeout 10s").end().await;
    assert!(idle.json()["finished"] == 1 && idle.stderr.contains("--idle-timeout"), "{idle:?}");
}

#[tokio::test]
async fn a_worker_that_is_cut_off_fails_and_ends_its_jobs() {
    let mut cluster = Cluster::start_with(LocalOptions { nodes: 1, shards: 1, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    let (worker, folder) = (start(&cluster, "--cut-off-timeout 10s"), tempfile::tempdir().unwrap());
    begun(&cluster, folder.path()).await;
    cluster.nodes.kill(1).unwrap();
    worker.end().await.refused(&["--cut-off-timeout"]);
    let process = std::fs::read_to_string(folder.path().join("began-1")).unwrap();
    until("its job ends too", async || !Path::new("/proc").join(process.trim()).exists()).await;
}

#[tokio::test]
async fn a_drained_worker_finishes_its_job_and_a_stopped_one_gives_it_back() {
    let cluster = cluster().await;
    for (drains, outcome) in [(true, "finished"), (false, "released")] {
        let (worker, folder) = (start(&cluster, &format!("--node-name {outcome}")), tempfile::tempdir().unwrap());
        begun(&cluster, folder.path()).await;
        if drains {
            assert_eq!(cluster.client.drain_workers(outcome).await.unwrap().len(), 1);
            until("the worker drains", async || is_draining(&cluster).await).await;
            std::fs::write(folder.path().join("go"), "").unwrap();
        } else {
            assert_eq!(cluster.client.stop_workers(outcome).await.unwrap().len(), 1);
        }
        assert_eq!(worker.end().await.json()[outcome], 1);
    }
    assert_eq!(refusal(cluster.client.stop_workers("nowhere").await).0, Code::NotFound);
}

#[tokio::test]
async fn a_worker_works_through_a_tunnel_and_only_its_own_user_stops_it() {
    let cluster = secure().await;
    cluster.queue("Q").await;
    let (tunnel, node) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), cluster.nodes.addrs()[0].clone());
    let mut command = Command::new(program("moso"));
    // Nothing listens on that port, so only the tunnel leads to the cluster.
    command.args(["--json", "--connect", &crate::common::nowhere().to_string(), "--ca"]);
    command.arg(&cluster.nodes.credentials().unwrap().ca).env("MOSO_TOKEN", token(&cluster, "ann", &[], &["worker:Q"]));
    command.args(["worker", "--queue=Q", "--node-name=far", &format!("--via={}", tunnel.local_addr().unwrap())]);
    let worker = Program::start(command.arg("--no-isolate"));
    let relay = tokio::spawn(async move {
        loop {
            let (mut from, mut to) = (tunnel.accept().await.unwrap().0, TcpStream::connect(&node).await.unwrap());
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut from, &mut to).await });
        }
    });
    let task = cluster.submit_array(shell("Q", "true"), 20).await.task_id;
    assert_eq!(cluster.ended_task(task).await.state, "done");

    let bob = user(&cluster, "bob", &[], &["worker:Q"]).await;
    assert_eq!(refusal(bob.stop_workers("far").await).0, Code::Forbidden);
    let ann = user(&cluster, "ann", &[], &["worker:Q"]).await;
    eventually("the worker is told", async || ann.stop_workers("far").await.ok()).await;
    assert_eq!(worker.end().await.json()["finished"], 20);
    relay.abort();
}

#[tokio::test]
async fn a_withheld_result_frees_its_slot_and_an_eviction_takes_it_back() {
    let cluster = cluster().await;
    let task = TaskSpec { retry: retry(1, 0), ..crate::common::task("Q") };
    let first = cluster.submit_array(task, 2).await.first_job_id;
    let worker = Worker::new(&cluster.client).queue("Q").slots(1);
    let handle = worker.handle();
    let pause = |job: &Job| if job.index == 0 { Duration::from_secs(3_600) } else { Duration::from_millis(10) };
    let run = move |job: Job| async move { JobOutcome::finished().unless_evicted_within(pause(&job)) };
    let working = tokio::spawn(worker.run(run));
    cluster.job_in(first + 1, "finished").await;
    handle.evict();
    let report = working.await.unwrap().unwrap();
    assert_eq!((report.finished, report.released), (1, 1));
    cluster.job_in(first, "activated").await;
}

#[tokio::test]
async fn a_job_that_exits_with_0_at_a_batch_systems_signal_is_reported_a_second_later() {
    // Several nodes agree on a time, which may be a little behind the machine's.
    let cluster = Cluster::start_with(LocalOptions { nodes: 1, shards: 1, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    let job = cluster.submit_array(shell("Q", "trap 'exit 0' TERM; date +%s%3N; kill $$; sleep 600"), 1).await;
    let _worker = Program::start(
        super::command(&cluster, "--slots 1").envs([("SLURM_JOB_ID", "7"), ("SLURM_CPUS_ON_NODE", "1")]),
    );
    let view = cluster.job_in(job.first_job_id, "finished").await;
    let signalled_ms: u64 = String::from_utf8_lossy(&view.output).trim().parse().unwrap();
    assert!(view.ended_ms >= signalled_ms + 1_000, "{view:?}");
}
