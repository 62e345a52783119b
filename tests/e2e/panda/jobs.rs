//! Which jobs pilots get, and what comes with them.

use super::{QUEUE, panda_cluster, pilots};
use crate::common::http::{get, post, request};
use crate::common::until;
use moso_client::proto::object::{Queue, QueueState, Share, kind};
use serde_json::{Value, json};

/// A token with the claims {"name": "ann"}.
const ANN: &str = "Authorization: Bearer x.eyJuYW1lIjoiYW5uIn0.x";

#[tokio::test]
async fn hammerclouds_tests_run_at_a_queue_in_test_with_their_owners_secrets() {
    let cluster = panda_cluster().await;
    let addresses = cluster.nodes.panda_addrs();
    cluster.client.put_object(kind::SHARE, "user", &Share { target: 1.0 }, None).await.unwrap();
    cluster.queue_with(QUEUE, Queue { state: QueueState::Test, ..pilots() }).await;
    until("every node knows the queue's state", async || {
        let path = format!("/cache/schedconfig/{QUEUE}.all.json");
        let all = futures::future::join_all(addresses.iter().map(|address| get(address, &path))).await;
        all.iter().all(|reply| reply.json()["status"] == "test")
    })
    .await;
    let by_ann = async |path: &str, body: Value| {
        let lines = ["Content-Type: application/json", ANN];
        let reply = request(&addresses[0], "POST", path, &lines, body.to_string().as_bytes()).await.json();
        assert_eq!(reply["success"], true, "{reply}");
        reply["data"].clone()
    };
    by_ann("/api/v1/creds/set_user_secrets", json!({"key": "K", "value": "V"})).await;
    let job = |kind: &str| {
        json!({"computingSite": QUEUE, "prodSourceLabel": "user", "processingType": kind, "jobDefinitionID": 1,
            "prodUserName": "bob", "specialHandling": "ddm:rucio,us"})
    };
    let ids = by_ann("/api/v1/job/submit", json!({"jobs": [job("panda-client"), job("gangarobot")]})).await;
    let job = cluster.client.job(ids[0][0].as_u64().unwrap()).await.unwrap();
    assert_eq!(job.share, "user", "jobs without a task belong to a share as well");
    let task = json!({"taskName": "user.ann.x/", "site": QUEUE, "noInput": true, "jobParameters": []});
    let task = by_ann("/api/v1/task/submit", json!({"task_parameters": task})).await;
    assert_eq!(cluster.task(task.as_u64().unwrap()).await.share, "user");
    // Minutes after its start in which a pilot may begin further jobs. 0 would be none.
    let data = get(&addresses[0], &format!("/cache/schedconfig/{QUEUE}.all.json")).await.json();
    assert_eq!(data["timefloor"], 60);
    let wanted = json!({"site_name": QUEUE, "prod_source_label": "user", "n_jobs": 2});
    let mut jobs = Value::Null;
    until("a job comes", async || {
        jobs = post(&addresses[1], "/api/v1/pilot/acquire_jobs", &wanted).await.json()["data"]["jobs"].clone();
        jobs.is_array()
    })
    .await;
    assert_eq!((jobs.as_array().unwrap().len(), &jobs[0]["PandaID"]), (1, &ids[1][0]), "{jobs}");
    assert_eq!((&jobs[0]["secrets"], &jobs[0]["prodSourceLabel"]), (&json!(r#"{"K":"V"}"#), &json!("user")));
}

/// A pilot repeats its final report after a 503, and takes any other reply as delivered.
#[tokio::test]
async fn a_final_report_that_no_leader_takes_is_to_be_repeated() {
    let mut cluster = panda_cluster().await;
    let address = cluster.nodes.panda_addrs()[0].clone();
    let job = json!({"computingSite": QUEUE, "prodSourceLabel": "user", "jobDefinitionID": 1});
    let id = post(&address, "/api/v1/job/submit", &json!({ "jobs": [job] })).await.json()["data"][0][0].clone();
    until("the job comes", async || {
        let wanted = json!({"siteName": QUEUE, "prodSourceLabel": "user"});
        post(&address, "/server/panda/getJob", &wanted).await.pair("PandaID") == Some(id.to_string())
    })
    .await;
    let beat =
        json!({"job_id": id, "job_status": "running", "attempt_nr": 1, "cpu_consumption_time": 12, "max_pss": 3_000});
    post(&address, "/api/v1/pilot/update_job", &beat).await;
    let running = cluster.job(id.as_u64().unwrap()).await;
    assert_eq!((running.cpu_ms, running.memory_peak_kib), (12_000, 3_000), "{running:?}");
    for node in [2, 3] {
        cluster.nodes.kill(node).unwrap();
    }
    // A pilot may end with this state. It then says when the job ended.
    let old = json!({"jobId": id, "state": "holding", "attemptNr": 1, "endTime": 1_795_463_728});
    let new = json!({"job_id": id, "job_status": "finished", "attempt_nr": 1});
    let (old, new) = (("/server/panda/updateJob", old), ("/api/v1/pilot/update_job", new));
    let answers = tokio::join!(post(&address, old.0, &old.1), post(&address, new.0, &new.1));
    assert_eq!((answers.0.code, answers.1.code), (503, 503), "{answers:?}");
    for node in [2, 3] {
        cluster.nodes.restart(node).await.unwrap();
    }
    until("the report is taken", async || post(&address, old.0, &old.1).await.code == 200).await;
    let job = cluster.job(id.as_u64().unwrap()).await;
    assert_eq!((job.state.as_str(), job.attempt), ("finished", 1), "{job:?}");
}
