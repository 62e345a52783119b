use super::*;
use crate::OldTasks;
use crate::fake::Api;
use crate::parts::{TaskPart, sweep};
use crate::rules::tests::object;
use moso_panda::job::steps;
use moso_proto::v1::act_request::Action;
use moso_queue::leader::rights::Principal;
use serde_json::{Value, json};
use std::sync::atomic::Ordering;

/// A cluster with the stored task 1000, whose first job has finished and whose second has failed.
async fn with_ended_task() -> Api {
    let api = Api::with(Principal::anyone(), Some(&OldTasks));
    let params = object(json!({"taskName": "user.ann.x/", "site": "Q", "jobParameters": [{"value": "-p ${SN}"}]}));
    let (name, user, part) = ("user.ann.x/".into(), "ann".into(), TaskPart { task: 1_000, ..TaskPart::default() });
    let task = PartedTask { id: 1_000, name, user, jobs: 2, parts: vec![part], ..PartedTask::default() };
    let spec = steps::spec(&api.service.view(), &task.body_of(params.clone(), &task.parts[0]), None);
    api.node.submitted.lock().unwrap().push(v1::SubmitRequest { task: Some(spec), array: 2, ..Default::default() });
    api.node.ended.lock().unwrap().insert(1_000, vec!["finished", "failed"]);
    for (kind, map) in [(kind::PANDA_PARAMS, params), (kind::PANDA_TASK, task.map())] {
        api.service.put(kind, "1000", &map, None, "ann").await.unwrap();
    }
    api
}

async fn retry(api: &Api) -> Value {
    serde_json::from_str(&api.post("/api/v1/task/retry", json!({"task_id": 1_000}).to_string()).await.1).unwrap()
}

/// The node ends between the submission of the jobs and the record of their part.
async fn lose_node(api: &Api) {
    *api.node.ends_at.lock().unwrap() = kind::PANDA_TASK;
    tokio::select! {
        reply = retry(api) => panic!("{reply}"),
        () = api.node.lost.notified() => {}
    }
    *api.node.ends_at.lock().unwrap() = "";
}

#[tokio::test]
async fn a_node_that_ends_during_a_retry_leaves_no_jobs() {
    let api = with_ended_task().await;
    lose_node(&api).await;
    api.service.sweep_claims().await.unwrap();
    assert_eq!(api.node.live(), [1_000, 2_000], "the call may still be under way");
    api.node.now_ms.fetch_add(100_000, Ordering::Relaxed);
    api.service.sweep_claims().await.unwrap();
    assert_eq!(api.node.live(), [1_000], "only the jobs of a recorded part are left");
    let acts = api.node.acts.lock().unwrap().clone();
    assert!(matches!(&acts[0].1, Action::Hold(hold) if hold.reason.contains("not completed")), "{acts:?}");
    assert_eq!(api.service.objects(kind::PANDA_FILE).await.unwrap().len(), 0);
}

#[tokio::test]
async fn the_next_retry_cleans_up_after_a_lost_node() {
    let api = with_ended_task().await;
    lose_node(&api).await;
    api.node.now_ms.fetch_add(100_000, Ordering::Relaxed);
    let reply = retry(&api).await;
    assert_eq!(reply["success"], true, "{reply}");
    assert_eq!(api.node.live(), [1_000, 3_000]);
}

#[tokio::test]
async fn a_retry_knows_what_is_missing_when_the_archive_has_forgotten_it() {
    let api = with_ended_task().await;
    sweep(&api.service).await.unwrap();
    api.node.ended.lock().unwrap().insert(1_000, Vec::new());
    let reply = retry(&api).await;
    assert!(reply["message"].as_str().unwrap().contains("1 job(s) will be retried"), "{reply}");
    let request = api.node.submitted.lock().unwrap()[1].clone();
    let job = api.service.decode(&request.task.unwrap().body).unwrap().spec(2_000, 0, 1, "");
    assert_eq!((request.array, &job["jediTaskID"], &job["jobParameters"]), (1, &json!(1_000), &json!("-p 000002")));
}
