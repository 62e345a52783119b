//! Rights follow the author of the code, and the lease of a job.

use super::{forbidden, own, raw, token, user};
use crate::common::{Cluster, report, result, retry, take_one};
use moso_client::v1::{
    AmendRequest, Merge, Needs, Outcome, StepChange, StepSpec, SubmitRequest, TaskSpec, TaskSubmission,
};
use moso_client::{Client, SessionOptions, StagedCommand};
use moso_data::Amendment;
use moso_local::LocalOptions;
use serde_json::{Value, json};

async fn cluster() -> Cluster {
    let cluster =
        Cluster::start_with(LocalOptions { nodes: 1, shards: 1, secure: true, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    cluster
}

/// Submits one job and its merge for anna's group.
async fn submit(cluster: &Cluster) -> (Client, u64) {
    let anna = user(cluster, "anna", &["higgs"], &["submitter"]).await;
    let body_type = StagedCommand::BODY_TYPE.into();
    let task =
        Some(TaskSpec { group: "higgs".into(), body_type, retry: retry(1, 0), body: "secret".into(), ..own("Q") });
    let step = Some(StepSpec { body: "merge".into(), ..StepSpec::default() });
    let submission = TaskSubmission {
        work: Some(SubmitRequest { task, array: 1, ..SubmitRequest::default() }),
        merge: Some(Merge { step, ..Merge::default() }),
        files: vec![anna.put_file("private".into()).await.unwrap().name],
        ..TaskSubmission::default()
    };
    let id = anna.submit_task(submission).await.unwrap().task_id;
    (anna, id)
}

#[tokio::test]
async fn a_production_manager_changes_the_needs_of_a_task_but_not_its_code() {
    let cluster = cluster().await;
    let (anna, task_id) = submit(&cluster).await;
    let carol = user(&cluster, "carol", &[], &["submitter", "production:higgs"]).await;
    let amendment = |change| AmendRequest { task_id, steps: vec![change], ..AmendRequest::default() };
    for step in ["work", "merge"] {
        let same = StepChange { step: step.into(), ..StepChange::default() };
        let needs = Some(Needs { memory_mib: 100, ..Needs::default() });
        carol.amend(amendment(StepChange { needs, ..same.clone() })).await.unwrap();
        let code = amendment(StepChange { body: "other".into(), ..same });
        forbidden(carol.amend(code.clone()).await);
        anna.amend(code).await.unwrap();
    }
    let files = vec![carol.put_file("code".into()).await.unwrap().name];
    forbidden(carol.amend(AmendRequest { task_id, files, ..AmendRequest::default() }).await);

    let mut session = cluster.session("wn").await;
    let lease = take_one(&mut session, "Q").await;
    report(&mut session, vec![result(&lease, Outcome::Failed)]).await;
    Amendment::default().needs(Needs { memory_mib: 200, ..Needs::default() }).retry(&carol, task_id, 0).await.unwrap();
    assert_eq!(take_one(&mut session, "Q").await.job_id, lease.job_id);
}

#[tokio::test]
async fn a_production_manager_retries_a_panda_task_but_not_with_other_code() {
    let cluster = cluster().await;
    let (ca, address) = (&cluster.nodes.credentials().unwrap().ca, &cluster.nodes.panda_addrs()[0]);
    let call = async |who: &str, path: &str, body: Value| {
        raw::post(ca, address, &format!("/api/v1/{path}"), &body.to_string(), Some(who)).await.json()
    };
    let anna = token(&cluster, "anna", &["higgs"], &["submitter"]);
    let carol = token(&cluster, "carol", &[], &["production:higgs"]);
    let task = json!({"taskName": "t", "site": "Q", "workingGroup": "higgs", "noInput": true, "transPath": "run"});
    let id = call(&anna, "task/submit", json!({"task_parameters": task})).await["data"].as_u64().unwrap();
    for (who, command, is_allowed) in [(&carol, "gdb -x a", false), (&carol, "ls -l", true), (&anna, "gdb -x a", true)]
    {
        let reply = call(who, "job/set_command", json!({"job_id": id + 1, "command": command})).await;
        assert_eq!(reply["success"], is_allowed, "{reply}");
    }
    call(&anna, "task/kill", json!({"task_id": id})).await;
    cluster.ended_task(id).await;
    let retry = async |new| call(&carol, "task/retry", json!({"task_id": id, "new_parameters": new})).await;
    let refused = retry(json!({"transPath": "other"})).await;
    assert!(refused["success"] == false && refused.to_string().contains("may change transPath"), "{refused}");
    let accepted = retry(json!({"ramCount": 3_000})).await;
    assert_eq!(accepted["success"], true, "{accepted}");
}

#[tokio::test]
async fn a_worker_reads_the_inputs_of_a_job_only_while_that_is_leased() {
    let cluster = cluster().await;
    let (anna, task) = submit(&cluster).await;
    let worker = user(&cluster, "site", &[], &["worker:*"]).await;
    let mut session = worker.session(SessionOptions { worker: "wn".into(), node: None }).await.unwrap();
    let work = take_one(&mut session, "Q").await;
    report(&mut session, vec![result(&work, Outcome::Finished)]).await;
    let merge = take_one(&mut session, "Q").await;
    assert_eq!(worker.inputs(merge.job_id).await.unwrap().body, "secret");
    assert_eq!(worker.task(task).await.unwrap().files.len(), 1);
    report(&mut session, vec![result(&merge, Outcome::Finished)]).await;
    forbidden(worker.inputs(merge.job_id).await);
    assert!(worker.task(task).await.unwrap().files.is_empty() && worker.files_of(task).await.unwrap().is_empty());
    assert_eq!(anna.inputs(merge.job_id).await.unwrap().body, "secret");
}
