//! Finding, retrying and deleting typed jobs.

use super::enqueue::{Echo, echo, output, single_node};
use crate::common::{Cluster, program, refusal, run, take_one, until};
use crate::security::{secure, user};
use futures::TryStreamExt;
use moso_client::{Code, JobError, JobHandle, JobKind, JobState, Queue};
use serde::{Deserialize, Serialize};
use std::time::{Duration, SystemTime};

const HOUR: Duration = Duration::from_hours(1);

#[derive(Serialize, Deserialize)]
pub struct Invoice {
    fails_with: String,
}

impl JobKind for Invoice {
    const NAME: &str = "invoice";
    type Output = ();
}

/// Enqueues a job for each error, and waits until all have failed.
pub async fn fail(queue: &Queue, errors: &[&str]) -> Vec<JobHandle<Invoice>> {
    let mut jobs = Vec::new();
    for &error in errors {
        jobs.push(queue.enqueue(Invoice { fails_with: error.into() }).await.unwrap());
    }
    let worker = queue.worker().handle(|job: Invoice, _| async { Err(JobError::permanent(job.fails_with)) });
    let awaited = jobs.clone();
    let ended = async move {
        for job in &awaited {
            output(job).await.unwrap_err();
        }
    };
    worker.shutdown_on(ended).run().await.unwrap();
    jobs
}

async fn groups(queue: &Queue) -> Vec<(String, u64)> {
    queue.jobs().failures().await.unwrap().into_iter().map(|group| (group.failure, group.jobs)).collect()
}

async fn moso(cluster: &Cluster, line: &str) -> String {
    let mut command = tokio::process::Command::new(program("moso"));
    let done = run(command.args(["--connect", &cluster.nodes.addrs()[0]]).args(line.split(' '))).await;
    assert_eq!(done.code, Some(0), "{line}: {}", done.stderr);
    done.stdout + &done.stderr
}

#[tokio::test]
async fn owners_group_retry_and_delete_their_failures_and_others_cannot() {
    let cluster = secure().await;
    cluster.queue("app").await;
    cluster.set_homes("app", &[1, 2, 3]).await;
    let queue = user(&cluster, "ann", &[], &["submitter", "worker:app"]).await.queue("app");
    let jobs = fail(&queue, &["secret order 1", "secret order 2", "declined"]).await;
    let [(largest, 2), (_, 1)] = &groups(&queue).await[..] else { panic!("expected two groups") };
    assert!(largest.ends_with("secret order #"), "{largest}");

    let other = user(&cluster, "bob", &[], &["submitter"]).await.queue("app");
    assert!(matches!(&groups(&other).await[..], [(text, 3)] if !text.contains("secret")));
    assert_eq!(other.jobs().failure(largest).count().await.unwrap(), 0);
    assert_eq!(other.jobs().retry().await.unwrap().skipped["it belongs to another user"], 3);
    assert_eq!(other.jobs().delete().await.unwrap().skipped["it belongs to another user"], 3);

    assert_eq!(queue.jobs().kind("other").retry().await.unwrap().jobs, 0);
    assert_eq!(queue.jobs().failure(largest).retry().await.unwrap().jobs, 2);
    let failed: Vec<_> = queue.jobs().state(JobState::Failed).list().try_collect().await.unwrap();
    assert!(matches!(&failed[..], [job] if job.id == jobs[2].id() && job.kind == "invoice"), "{failed:?}");
    assert_eq!(jobs[2].payload().await.unwrap().unwrap().fails_with, "declined");

    assert_eq!(queue.jobs().of::<Invoice>().delete().await.unwrap().jobs, 1);
    assert_eq!(refusal(jobs[2].status().await).0, Code::NotFound);
    let counts = queue.counts().await.unwrap();
    assert_eq!((counts[0].ready, counts[0].failed), (2, 0));
}

#[tokio::test]
async fn commands_select_by_kind_and_release_only_held_jobs() {
    let (cluster, queue) = single_node().await;
    fail(&queue, &["declined"; 2]).await;
    let later = queue.enqueue(Echo("later".into())).delay(HOUR).await.unwrap();
    for action in ["delete", "kill", "hold", "release", "retry"] {
        for option in ["--queue", "--owner", "--group", "--share", "--label"] {
            let empty = ["--connect", &cluster.nodes.addrs()[0], action, option, "", "--state", "failed"];
            let ran = run(tokio::process::Command::new(program("moso")).args(empty)).await;
            ran.refused(&[&format!("{option} is empty")]);
        }
    }
    for (line, expected) in [
        ("queue show jobs", "--kind invoice --by-failure"),
        ("jobs --kind invoice --by-failure", "declined"),
        ("delete --kind invoice --dry-run", "2 would be deleted"),
        ("delete --queue jobs --state failed", "2 deleted"),
        ("hold --kind echo", "1 changed"),
        ("release --queue jobs", "1 changed"),
        ("release --queue jobs --held", "add --now"),
        ("release --queue jobs --now --dry-run", "1 would change"),
    ] {
        let printed = moso(&cluster, line).await;
        assert!(printed.contains(expected), "{line}: {printed}");
    }
    assert_eq!(later.status().await.unwrap().state, JobState::Scheduled);
}

#[tokio::test]
async fn a_waiting_job_is_found_and_rescheduled_and_passes_its_key_on_once_it_runs() {
    let (cluster, queue) = single_node().await;
    let enqueue = async || queue.enqueue(Echo("x".into())).delay(HOUR).unique_until_started(7).await.unwrap();
    let first = enqueue().await;
    assert!(enqueue().await.is_duplicate() && queue.find::<Echo>(8).await.unwrap().is_none());
    queue.find::<Echo>(7).await.unwrap().unwrap().reschedule(SystemTime::now()).await.unwrap();
    let mut session = cluster.session("worker").await;
    assert_eq!(take_one(&mut session, "jobs").await.job_id, first.id());
    assert_eq!(refusal(first.reschedule(SystemTime::now()).await).0, Code::WrongState);
    let second = enqueue().await;
    assert!(!second.is_duplicate());
    assert_eq!(enqueue().await.id(), second.id());
}

#[tokio::test]
async fn a_full_quota_delays_outputs_until_earlier_jobs_are_deleted_and_only_successes_expire() {
    let cluster = Cluster::start_with(moso_local::LocalOptions { nodes: 1, shards: 1, ..Default::default() }).await;
    let queue = cluster.client.queue("app");
    let failed = fail(&queue, &["declined"]).await;
    cluster.set("body_bytes_max", 1 << 20).await;
    cluster.set("user_files_mib", 1).await;
    let _worker = echo(&queue);
    let first = queue.enqueue(Echo("a".repeat(700_000))).await.unwrap();
    output(&first).await.unwrap();
    let second = queue.enqueue(Echo("b".repeat(700_000))).await.unwrap();
    until("the upload waits", async || cluster.job(second.id()).await.waits.contains("user_files_mib")).await;

    first.delete().await.unwrap();
    assert_eq!(output(&second).await.unwrap().len(), 700_000);
    assert_eq!(second.status().await.unwrap().attempt, 1);

    cluster.set("keep_finished_s", 1).await;
    until("the job expires", async || second.status().await.is_err_and(|error| error.code() == Some(Code::NotFound)))
        .await;
    assert_eq!(failed[0].status().await.unwrap().state, JobState::Failed);
}

#[tokio::test]
async fn deletion_spares_a_large_array_with_a_job_in_another_queue_and_does_not_end_the_event_stream() {
    let cluster = Cluster::start_with(moso_local::LocalOptions { nodes: 1, shards: 1, ..Default::default() }).await;
    let queue = cluster.client.queue("app");
    queue.enqueue_all((0..2_100).map(|_| Echo(String::new()))).await.unwrap();
    cluster.queue("other").await;
    let array = cluster.submit_array(crate::common::task("app"), 5_000).await;
    cluster.submit_array(crate::common::task("app"), 5_000).await;
    let moved = array.first_job_id + 4_999;
    for line in [&format!("move --job {moved} --to other"), "kill --queue app", "kill --queue other"] {
        moso(&cluster, line).await;
    }
    let deleted = queue.jobs().delete().await.unwrap();
    assert_eq!((deleted.jobs, deleted.skipped.values().sum()), (7_100, 4_999));
    assert_eq!(cluster.client.list_ended(Default::default()).await.unwrap().jobs[0].job_id, moved);
}

#[tokio::test]
async fn an_owner_at_the_limit_of_live_jobs_does_not_hold_up_the_retries_of_others() {
    let cluster = secure().await;
    cluster.queue("app").await;
    cluster.set_homes("app", &[1, 2, 3]).await;
    for name in ["bob", "ann"] {
        fail(&user(&cluster, name, &[], &["submitter", "worker:app"]).await.queue("app"), &["declined"; 12]).await;
    }
    let limit = moso_proto::object::User { max_live: 1, ..Default::default() };
    cluster.client.put_object(moso_proto::object::kind::USER, "ann", &limit, None).await.unwrap();
    let queue = cluster.client.queue("app");
    let jobs = queue.jobs();
    let _retry = tokio::task::JoinSet::from_iter([async move { jobs.retry().await }]);
    until("Bob's jobs are retried", async || queue.counts().await.unwrap()[0].ready >= 13).await;
}

#[tokio::test]
async fn a_full_quota_of_payloads_stops_only_the_submissions_of_its_owner() {
    let cluster = secure().await;
    cluster.queue("app").await;
    cluster.set_homes("app", &[1, 2, 3]).await;
    cluster.set("user_failed_mib", 1).await;
    let queue = user(&cluster, "ann", &[], &["submitter"]).await.queue("app");
    // Different keys spread the jobs over the shards.
    for key in 0..20 {
        queue.enqueue(Echo("a".repeat(60_000))).unique_key(key).await.unwrap();
    }
    assert_eq!(queue.jobs().cancel().await.unwrap().jobs, 20);
    let submit = async || queue.enqueue(Echo(String::new())).await.map(drop);
    until("the submission is refused", async || {
        submit().await.is_err_and(|error| error.to_string().contains("user_failed_mib"))
    })
    .await;
    until("the status names the owner", async || {
        cluster.client.status().await.unwrap().failed_payloads.iter().any(|kept| kept.owner == "ann")
    })
    .await;
    user(&cluster, "bob", &[], &["submitter"]).await.queue("app").enqueue(Echo(String::new())).await.unwrap();
    assert_eq!(queue.jobs().state(JobState::Cancelled).retry().await.unwrap().jobs, 20);
    until("the quota is free", async || submit().await.is_ok()).await;
}

#[tokio::test]
async fn only_a_forced_deletion_takes_jobs_that_the_history_cannot() {
    let folder = tempfile::tempdir().unwrap();
    let history = folder.path().join("history");
    std::fs::create_dir(&history).unwrap();
    let env = [("MOSO_NODE_HISTORY".to_owned(), history.to_str().unwrap().to_owned())].into();
    let cluster =
        Cluster::start_with(moso_local::LocalOptions { nodes: 1, shards: 1, env, ..Default::default() }).await;
    until("a file has replaced the directory", async || {
        std::fs::remove_dir_all(&history).and_then(|()| std::fs::write(&history, "")).is_ok()
    })
    .await;
    let queue = cluster.client.queue("app");
    let jobs = fail(&queue, &["declined"; 2]).await;
    assert!(refusal(jobs[0].delete().await).1.contains("--force"));
    jobs[0].force_delete().await.unwrap();
    assert!(moso(&cluster, "delete --queue app --force").await.contains("1 deleted"));
}
