//! Rights follow the author of the code, and the lease of a job.

use super::{HOUR, forbidden, own, raw, token, user};
use crate::common::{Cluster, report, result, retry, take_one, until};
use moso_client::schedules::ScheduleSpec;
use moso_client::v1::{Merge, Needs, Outcome, StepChange, StepSpec, Steps, TaskSpec, UpdateTaskRequest};
use moso_client::{Client, SessionOptions, StagedCommand, Submission};
use moso_data::Amendment;
use moso_local::LocalOptions;
use moso_proto::step::Role;
use serde_json::{Value, json};

/// A command that has inherited a variable.
const BODY: &str = r#"{"argv":["true"],"inherited":{"DBPASS":"hunter2"}}"#;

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
    let task = TaskSpec { group: "higgs".into(), body_type, retry: retry(1, 0), body: BODY.into(), ..own("Q") };
    let step = Some(StepSpec { body: "merge".into(), ..StepSpec::default() });
    let submission = Submission::new(task).array(1).steps(Steps {
        merge: Some(Merge { step, ..Merge::default() }),
        files: vec![anna.put_file("private".into()).await.unwrap().name],
        ..Steps::default()
    });
    let id = anna.submit(submission).await.unwrap().task_id;
    (anna, id)
}

#[tokio::test]
async fn a_production_manager_changes_the_needs_of_a_task_but_not_its_code() {
    let cluster = cluster().await;
    let (anna, task_id) = submit(&cluster).await;
    let carol = user(&cluster, "carol", &[], &["submitter", "production:higgs"]).await;
    let amendment = |change| UpdateTaskRequest { task_id, steps: vec![change], ..UpdateTaskRequest::default() };
    for step in ["work", "merge"] {
        let same = StepChange { step: step.into(), ..StepChange::default() };
        let needs = Some(Needs { memory_mib: 100, ..Needs::default() });
        carol.update_task(amendment(StepChange { needs, ..same.clone() })).await.unwrap();
        let code = amendment(StepChange { body: "other".into(), ..same });
        forbidden(carol.update_task(code.clone()).await);
        anna.update_task(code).await.unwrap();
    }
    let files = vec![carol.put_file("code".into()).await.unwrap().name];
    forbidden(carol.update_task(UpdateTaskRequest { task_id, files, ..UpdateTaskRequest::default() }).await);

    let mut session = cluster.session("wn").await;
    let lease = take_one(&mut session, "Q").await;
    report(&mut session, vec![result(&lease, Outcome::Failed)]).await;
    Amendment::default().needs(Needs { memory_mib: 200, ..Needs::default() }).retry(&carol, task_id, 0).await.unwrap();
    assert_eq!(take_one(&mut session, "Q").await.job_id, lease.job_id);
}

#[tokio::test]
async fn a_job_keeps_the_variables_that_the_manager_who_retries_it_cannot_see() {
    let cluster = cluster().await;
    let (_, task) = submit(&cluster).await;
    let carol = user(&cluster, "carol", &[], &["submitter", "production:higgs"]).await;
    let mut session = cluster.session("wn").await;
    let lease = take_one(&mut session, "Q").await;
    report(&mut session, vec![result(&lease, Outcome::Failed)]).await;
    Amendment::default().retry(&carol, task, 0).await.unwrap();
    assert_eq!(take_one(&mut session, "Q").await.body, BODY);
}

#[tokio::test]
async fn a_schedule_has_an_operators_rights_only_if_it_needs_them_and_until_it_must_be_renewed() {
    let cluster = cluster().await;
    let olga = user(&cluster, "olga", &[], &["operator"]).await;
    let put = async |name: &str, owner: &str, group: &str, priority| {
        let task = TaskSpec { owner: owner.into(), group: group.into(), priority, ..own("Q") };
        olga.put_schedule(ScheduleSpec::new(name, "0 0 29 2 *"), Submission::new(task).array(1)).await.unwrap()
    };
    assert_eq!(put("own", "olga", "", 0).await.rights_until_ms, None);
    for (name, owner, group, priority) in [("a", "anna", "", 0), ("b", "olga", "higgs", 0), ("c", "olga", "", 5_000)] {
        let schedule = put(name, owner, group, priority).await;
        let left_ms = schedule.rights_until_ms.unwrap() - schedule.created_ms;
        assert!(u128::from(left_ms) < (HOUR * 2).as_millis(), "{schedule:?}");
    }
    let former = user(&cluster, "olga", &[], &["submitter"]).await;
    forbidden(former.schedule("c").renew().await);
    assert!(olga.schedule("c").renew().await.unwrap().rights_until_ms.is_some());
    let anna = user(&cluster, "anna", &[], &["submitter"]).await;
    assert_eq!(anna.schedule("a").renew().await.unwrap().rights_until_ms, None);
}

#[tokio::test]
async fn only_those_who_may_read_a_panda_task_learn_the_name_of_its_upload() {
    const NAME: &str = "jobO.80c7f028-db3f-4a5e-9c1b-0123456789ab.tar.gz";
    let cluster = cluster().await;
    let (ca, address) = (&cluster.nodes.credentials().unwrap().ca, &cluster.nodes.panda_addrs()[0]);
    let post = async |who: &str, path: &str, body: Value| {
        raw::post(ca, address, &format!("/api/v1/{path}"), &body.to_string(), Some(who)).await.json()
    };
    let [anna, member] = ["anna", "bob"].map(|name| token(&cluster, name, &["higgs"], &["submitter"]));
    let stranger = token(&cluster, "eve", &["top"], &["submitter", "worker:R"]);
    let pilot = token(&cluster, "pilot", &[], &["worker:Q"]);
    let task = json!({"taskName": "t", "site": "Q", "workingGroup": "higgs", "noInput": true, "maxAttempt": 1,
        "prodSourceLabel": "user", "transPath": "run", "jobParameters": [{"type": "constant", "value": format!("-a {NAME}")}]});
    let id = post(&anna, "task/submit", json!({"task_parameters": task})).await["data"].as_u64().unwrap();
    let sees = async |who: &str, path: &str| {
        raw::get(ca, address, &format!("/api/v1/{path}"), Some(who)).await.body.contains(NAME)
    };
    let job = format!("job/get_description?job_ids={}", id + 1);
    assert!(!sees(&pilot, &job).await);
    let wanted = json!({"site_name": "Q", "prod_source_label": "user"});
    until("the pilot gets the job", async || {
        post(&pilot, "pilot/acquire_jobs", wanted.clone()).await.to_string().contains(NAME)
    })
    .await;
    assert!(sees(&pilot, &job).await);
    let failure = json!({"job_id": id + 1, "attempt_nr": 1, "job_status": "failed", "pilot_error_code": 1305,
        "pilot_error_diag": NAME});
    post(&pilot, "pilot/update_job", failure).await;
    cluster.ended_task(id).await;
    let of_task = ["get_task_parameters", "get_details", "get_detailed_info", "get_job_descriptions"];
    for path in of_task.map(|call| format!("task/{call}?task_id={id}")).into_iter().chain([job]) {
        for (who, is_shown) in [(&anna, true), (&member, true), (&stranger, false), (&pilot, false)] {
            assert_eq!(sees(who, &path).await, is_shown, "{path}");
        }
    }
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
    assert_eq!(worker.inputs(merge.job_id).await.unwrap().body, BODY);
    assert_eq!(worker.task(task).await.unwrap().files.len(), 1);
    report(&mut session, vec![result(&merge, Outcome::Finished)]).await;
    forbidden(worker.inputs(merge.job_id).await);
    assert!(worker.task(task).await.unwrap().files.is_empty() && worker.files_of(task).await.unwrap().is_empty());
    assert_eq!(anna.inputs(merge.job_id).await.unwrap().body, BODY);

    let manager = user(&cluster, "carol", &[], &["production:higgs"]).await;
    for body in [
        manager.inputs(merge.job_id).await.unwrap().body,
        manager.step_body(task, Role::Work).await.unwrap().body,
        manager.job_with_body(work.job_id).await.unwrap().body,
    ] {
        let seen = StagedCommand::decode(StagedCommand::BODY_TYPE, &body).unwrap();
        assert_eq!((seen.command.argv, seen.inherited), (vec!["true".into()], Some([].into())));
    }
}
