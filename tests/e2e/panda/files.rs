//! Files: their names in later attempts, slow uploads, and uploads that expire.

use super::{QUEUE, panda_cluster, panda_cluster_with};
use crate::common::http::{self, raw};
use crate::common::{Cluster, eventually, until};
use moso_client::v1::{Selector, TaskSpec, act_request::Action};
use moso_local::LocalOptions;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Waits until a pilot gets a job.
pub async fn acquired(address: &str) -> Value {
    acquired_at(address, QUEUE).await
}

pub async fn acquired_at(address: &str, queue: &str) -> Value {
    let wanted = json!({"site_name": queue, "prod_source_label": "user"});
    eventually("a job comes", async || {
        let reply = http::post(address, "/api/v1/pilot/acquire_jobs", &wanted).await.json();
        reply["data"]["jobs"].get(0).cloned()
    })
    .await
}

pub async fn update(address: &str, job: &Value, more: Value) {
    let mut body = json!({"job_id": job["PandaID"], "attempt_nr": job["attemptNr"]});
    body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let reply = http::post(address, "/api/v1/pilot/update_job", &body).await.json();
    assert_eq!(reply["data"]["command"], "NULL", "{reply}");
}

#[tokio::test]
async fn a_second_attempt_has_files_of_its_own() {
    let cluster = panda_cluster().await;
    let addresses = cluster.nodes.panda_addrs();
    let parameters = json!({"taskName": "user.me.x/", "site": QUEUE, "noInput": true, "nEvents": 1, "nEventsPerJob": 1,
        "prodSourceLabel": "user", "maxFailure": 2, "log": {"dataset": "user.me.x.log/", "value": "user.me.${SN}.log.tgz"},
        "jobParameters": [{"type": "template", "param_type": "output", "value": "user.me._${SN/P}.out", "hidden": true,
            "dataset": "user.me.x_out/"}, {"type": "constant", "value": "-o \"{'out': 'user.me._${SN/P}.out'}\""}]});
    let submit = json!({"task_parameters": parameters});
    let task = http::post(&addresses[0], "/api/v1/task/submit", &submit).await.json()["data"].clone();
    let first = acquired(&addresses[1]).await;
    assert_eq!(first["outFiles"], "user.me._000001.out,user.me.000001.log.tgz", "{first}");
    update(&addresses[2], &first, json!({"job_status": "failed", "pilot_error_code": 1305})).await;
    let second = acquired(&addresses[0]).await;
    let id = first["PandaID"].as_u64().unwrap();
    // A pilot cannot run the same number twice.
    let number = id + 10_000_000_000_000_000;
    assert_eq!((&second["PandaID"], &second["attemptNr"]), (&json!(number), &json!(2)), "{second}");
    assert_eq!(second["outFiles"], "user.me._000001.out.2,user.me.000001.log.tgz.2", "{second}");
    assert_eq!(second["logFile"], "user.me.000001.log.tgz.2");
    assert_eq!(second["jobPars"], "-o \"{'out': 'user.me._000001.out.2'}\"");
    assert_ne!(second["logGUID"], first["logGUID"]);
    let report = json!({"user.me._000001.out.2": {"guid": "G", "fsize": 7, "adler32": "0a0b0c0d"}}).to_string();
    update(&addresses[1], &second, json!({"job_status": "finished", "job_output_report": report})).await;
    let path = format!("/api/v1/job/get_description?job_ids={}", second["PandaID"]);
    let row = http::get(&addresses[2], &path).await.json()["data"][0].clone();
    let files: Vec<_> =
        row["Files"].as_array().unwrap().iter().map(|f| (f["lfn"].clone(), f["GUID"].clone())).collect();
    assert_eq!(files[0], (json!("user.me._000001.out.2"), json!("G")), "{row}");
    assert_eq!((files.len(), &row["jobStatus"]), (2, &json!("finished")), "each file is listed once: {row}");
    let status = http::get(&addresses[0], &format!("/api/v1/task/get_status?task_id={task}")).await.json();
    assert_eq!(status["data"], "done", "{status}");
}

#[tokio::test]
async fn a_job_names_the_storage_of_its_queues_data() {
    let cluster = panda_cluster().await;
    let address = &cluster.nodes.panda_addrs()[0];
    let parameters = json!({"taskName": "user.me.x/", "site": QUEUE, "noInput": true, "nEvents": 1, "nEventsPerJob": 1,
        "log": {"dataset": "user.me.x.log/", "value": "log.tgz"},
        "jobParameters": [{"type": "template", "param_type": "output", "value": "out", "dataset": "user.me.x_out/"}]});
    let submitted = http::post(address, "/api/v1/task/submit", &json!({"task_parameters": parameters})).await.json();
    assert_eq!(submitted["success"], true, "{submitted}");
    let data = http::get(address, &format!("/cache/schedconfig/{QUEUE}.all.json")).await.json();
    let storage = data["astorages"]["pw"][0].as_str().unwrap();
    assert_eq!(acquired(address).await["ddmEndPointOut"], format!("{storage},{storage}"));
}

#[tokio::test]
async fn slow_bodies_are_refused_and_old_uploads_deleted() {
    let env = [("MOSO_NODE_PANDA_BODY_S", "1"), ("MOSO_NODE_PANDA_UPLOAD_S", "8")];
    let env = env.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec();
    let cluster = panda_cluster_with(LocalOptions { env, ..LocalOptions::default() }).await;
    let addresses = cluster.nodes.panda_addrs();
    let head = "POST /api/v1/pilot/update_job HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 10\r\n\r\n";
    let cut = raw(&addresses[0], head, b"{").await.expect("the server answers before it hangs up");
    assert_eq!((cut.code, cut.body.as_str()), (408, "ERROR : reading the request body timed out after 1s"));
    for name in ["jobO.x.tgz", "jobO.needed.tgz"] {
        let uploaded =
            http::upload(&addresses[1], "/api/v1/file_server/upload_cache_file", name, name.as_bytes(), "").await;
        assert_eq!(uploaded.json(), json!({"success": true, "message": "", "data": null}));
    }
    let task = json!({"taskName": "user.me.x/", "site": QUEUE, "jobParameters": [{"value": "-a jobO.needed.tgz"}]});
    let submitted = http::post(&addresses[0], "/api/v1/task/submit", &json!({"task_parameters": task})).await.json();
    assert_eq!(submitted["success"], true, "{submitted}");
    until("the upload is forgotten", async || {
        let found = http::get(&addresses[2], "/cache/jobO.x.tgz").await;
        found.code == 404
    })
    .await;
    until("the upload that a task needs is served", async || {
        http::get(&addresses[0], "/cache/jobO.needed.tgz").await.body == "jobO.needed.tgz"
    })
    .await;
    // The name can be used again.
    let again = http::upload(&addresses[0], "/api/v1/file_server/upload_cache_file", "jobO.x.tgz", b"new", "").await;
    assert_eq!(again.json()["success"], true, "{again:?}");
}

#[tokio::test]
async fn slow_uploads_do_not_hold_up_a_small_file() {
    let cluster = Cluster::start_with(LocalOptions { nodes: 1, ..LocalOptions::default() }).await;
    let (address, path) = (&cluster.nodes.panda_addrs()[0], "/api/v1/file_server/upload_cache_file");
    let part = "--b7f\r\nContent-Disposition: form-data; name=\"file\"; filename=\"sources.slow.tar.gz\"\r\n\r\n";
    let headers = ["Content-Type: multipart/form-data; boundary=b7f", "Expect: 100-continue"];
    let (head, mut slow) = (http::head(address, "POST", path, &headers, 64 << 20), Vec::new());
    until("all slots are taken", async || {
        let (mut stream, mut status) = (tokio::net::TcpStream::connect(address).await.unwrap(), [0; 12]);
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.read_exact(&mut status).await.unwrap();
        // The node asks for the body once the upload has a slot, and allows two minutes for this much of it.
        if &status == b"HTTP/1.1 100" {
            stream.write_all(&[part.as_bytes(), &vec![b'x'; 4 << 20]].concat()).await.unwrap();
            slow.push(stream);
        }
        slow.len() == 8
    })
    .await;
    // Sandboxes need a slot, and wait for one.
    let sandboxes =
        (0..20).map(|n| async move { http::upload(address, path, &format!("jobO.{n}.tar.gz"), b"x", "").await });
    let small = async {
        let name = cluster.client.put_file("list".into()).await.unwrap().name;
        assert_eq!(cluster.client.get_file(&name, 0, 0).await.unwrap(), "list");
        drop(slow);
    };
    let (replies, ()) = tokio::join!(futures::future::join_all(sandboxes), small);
    assert!(replies.iter().all(|reply| reply.json()["success"] == true), "{replies:?}");
}

#[tokio::test]
async fn a_file_stays_while_a_plain_task_that_shares_it_is_live_or_can_be_retried() {
    let env = vec![("MOSO_NODE_PANDA_UPLOAD_S".to_owned(), "6".to_owned())];
    let cluster = panda_cluster_with(LocalOptions { nodes: 1, shards: 1, env, ..LocalOptions::default() }).await;
    let upload = async || cluster.client.put_file("code".into()).await.unwrap();
    let (shared, mut tasks) = (upload().await.name, Vec::new());
    for _ in 0..2 {
        let spec = TaskSpec { files: vec![shared.clone()], ..crate::common::task(QUEUE) };
        tasks.push(cluster.submit_array(spec, 1).await.task_id);
    }
    let kill = async |task| {
        cluster.act(Selector { tasks: vec![task], ..Selector::default() }, Action::Kill(Default::default())).await
    };
    let is_gone = async |name: &str| cluster.client.get_file(name, 0, 0).await.is_err();
    let delete_ended = async || assert_eq!(cluster.client.queue(QUEUE).jobs().delete().await.unwrap().jobs, 1);
    let assert_kept = async || {
        let later = upload().await.name;
        until("a later file has expired", async || is_gone(&later).await).await;
        assert!(!is_gone(&shared).await);
    };
    kill(tasks[1]).await;
    delete_ended().await;
    assert_kept().await;
    kill(tasks[0]).await;
    assert_kept().await;
    delete_ended().await;
    until("the shared file has expired", async || is_gone(&shared).await).await;
}
