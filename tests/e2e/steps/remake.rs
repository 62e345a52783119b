//! Finished jobs that run again.

use super::{CAT, COPY, site};
use crate::common::{Cluster, report, result, take_one, task};
use moso_client::Code;
use moso_client::Submission;
use moso_client::proto::step::Role;
use moso_client::v1::{Lease, Outcome, StepChange, StepSpec, Steps, TaskSpec, UpdateTaskRequest};
use serde_json::json;
use std::fs;

#[tokio::test]
async fn a_lost_output_is_remade_with_all_that_was_derived_from_it() {
    let site = site(2).await;
    site.write("word", "old\n");
    let _worker = site.worker();
    let word = site.path("word").display().to_string();
    let line = "--input @/in --output @/out/{index} --merged @/all";
    let task = site.task(line, &["--merge", CAT, "--", "cp", &word, "{output}"]).await;
    let follower = site.task(&format!("--input task:{task} --output @/copy --"), &COPY).await;
    site.ends(follower, "done").await;
    let (job, merge) = (task + 2, site.ends(task, "done").await.steps[1].first_job_id);

    fs::remove_file(site.path("out/1")).unwrap();
    site.write("word", "newer\n");
    site.run("retry --finished --queue Q", &[]).await.refused(&["by their IDs"]);
    let retried = site.run(&format!("retry --finished --job {job} --output json"), &[]).await;
    assert_eq!(retried.json()["jobs"], json!([job, merge]));
    site.ends(task, "done").await;
    assert_eq!(site.read("all"), "old\nnewer\n");

    site.ends(follower, "done").await;
    assert_eq!(site.read("copy/all"), "old\nnewer\n");

    let changed = site.run(&format!("retry {task} --output json"), &["--merge", "sort {inputs} > {output}"]).await;
    assert_eq!(changed.json()["jobs"], json!([merge]));
    site.ends(follower, "done").await;
    assert_eq!(site.read("copy/all"), "newer\nold\n");
}

/// Submits a task with one work job, and returns a request that corrects this job.
async fn correctable(cluster: &Cluster, close: Option<StepSpec>) -> UpdateTaskRequest {
    let spec = TaskSpec { body: "old".into(), ..task("Q") };
    let work = Submission::new(spec).array(1);
    let submission = work.steps(Steps { key: format!("closes-{}", close.is_some()), close, ..Steps::default() });
    let task_id = cluster.client.submit(submission).await.unwrap().task_id;
    let steps = vec![StepChange { body: "new".into(), ..StepChange::default() }];
    UpdateTaskRequest { task_id, steps, retry: true, finished_jobs: vec![task_id + 1], ..UpdateTaskRequest::default() }
}

async fn finish_one(cluster: &Cluster) -> Lease {
    let mut session = cluster.session("w").await;
    let lease = take_one(&mut session, "Q").await;
    report(&mut session, vec![result(&lease, Outcome::Finished)]).await;
    lease
}

#[tokio::test]
async fn a_correction_reruns_its_jobs_once_or_changes_nothing() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let request = correctable(&cluster, None).await;
    let (id, job) = (request.task_id, finish_one(&cluster).await.job_id);
    cluster.ended_task(id).await;
    // The call itself reruns no job that ended after it was sent, but the cluster does.
    cluster.client.update_task(UpdateTaskRequest { asked_ago_ms: 3_600_000, ..request }).await.unwrap();
    assert_eq!(finish_one(&cluster).await.body, "new");
    assert_eq!((&*cluster.ended_task(id).await.state, cluster.job(job).await.attempt), ("done", 2));

    // The outputs of a task with a closing step are in a catalogue.
    let listed = correctable(&cluster, Some(StepSpec { body: "close".into(), ..StepSpec::default() })).await;
    let id = finish_one(&cluster).await.task_id;
    for request in [listed.clone(), UpdateTaskRequest { finished: true, finished_jobs: Vec::new(), ..listed }] {
        let error = cluster.client.update_task(request).await.unwrap_err();
        assert!(error.code() == Some(Code::WrongState) && error.to_string().contains("Rucio"), "{error}");
        assert_eq!(cluster.client.step_body(id, Role::Work).await.unwrap().body, "old");
    }
}
