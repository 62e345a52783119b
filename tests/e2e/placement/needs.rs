//! What jobs need, and what scouts and failures teach.

use crate::common::{Cluster, eventually, http, program, run, until};
use crate::workers::worker;
use moso_client::proto::object::Queue;
use serde_json::{Value, json};

/// A cluster with the queue Q, and the address of PanDA's API.
async fn for_pilots() -> (Cluster, String) {
    let cluster = Cluster::start().await;
    cluster.queue_with("Q", Queue { lease_ttl_ms: 3_600_000, ..Queue::default() }).await;
    for address in cluster.nodes.panda_addrs() {
        until("the node serves pilots, and knows the queue", async || {
            let alive = http::get(&address, "/api/v1/system/is_alive").await;
            alive.code == 200 && http::get(&address, "/cache/schedconfig/Q.all.json").await.code == 200
        })
        .await;
    }
    let address = cluster.nodes.panda_addrs().remove(0);
    (cluster, address)
}

async fn post(address: &str, call: &str, mut body: Value, more: Value) -> Value {
    body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let body = if call == "task/submit" { json!({"task_parameters": body}) } else { body };
    http::post(address, &format!("/api/v1/{call}"), &body).await.json()
}

async fn submit(address: &str, more: Value) -> (u64, String) {
    let task = json!({"taskName": "user.ann.t/", "userName": "ann", "site": "Q", "jobParameters": []});
    let reply = post(address, "task/submit", task, more).await;
    (reply["data"].as_u64().unwrap_or_else(|| panic!("{reply}")), reply["message"].as_str().unwrap().to_owned())
}

async fn ask(address: &str, offer: &Value) -> Option<Value> {
    let wanted = json!({"site_name": "Q", "prod_source_label": "user"});
    post(address, "pilot/acquire_jobs", wanted, offer.clone()).await["data"]["jobs"].get(0).cloned()
}

async fn acquired(address: &str, offer: Value) -> Value {
    eventually("a job comes", async || ask(address, &offer).await).await
}

async fn update(address: &str, job: &Value, more: Value) {
    let reply =
        post(address, "pilot/update_job", json!({"job_id": job["PandaID"], "attempt_nr": job["attemptNr"]}), more)
            .await;
    assert_eq!(reply["data"]["command"], "NULL", "{reply}");
}

fn lacks_memory(code: i32) -> Value {
    json!({"job_status": "failed", "pilot_error_code": code, "max_pss": 600 * 1_024})
}

fn size(job: &Value) -> (u64, &str) {
    (job["minRamCount"].as_u64().unwrap(), job["resource_type"].as_str().unwrap())
}

#[tokio::test]
async fn a_huge_file_keeps_only_its_own_job_from_small_pilots() {
    let (_cluster, address) = for_pilots().await;
    let task = |gib: &[u64]| {
        let files = gib.iter().enumerate().map(|(at, gib)| json!({"lfn": format!("f{at}"), "fsize": gib << 30}));
        let input = json!({"param_type": "input", "value": "-i ${IN}", "dataset": "d", "files": Vec::from_iter(files)});
        json!({"uniqueTaskName": true, "nMaxFilesPerJob": 200, "jobParameters": [input]})
    };
    let (_, said) = submit(&address, task(&[4, 4, 100, 4, 4, 4])).await;
    assert!(said.contains("the file f2 alone is larger"), "{said}");
    let (_, said) = submit(&address, task(&[4, 4, 100, 4, 4, 4, 50, 1])).await;
    assert!(said.contains("2 new input file(s)"), "{said}");
    let small = json!({"disk_space": 14_336});
    let mut files = Vec::new();
    for _ in 0..4 {
        let job = acquired(&address, small.clone()).await;
        assert_eq!(job["maxDiskCount"], 8 * 1_024 + 512, "{job}");
        files.push(job["inFiles"].as_str().unwrap().to_owned());
    }
    files.sort();
    assert_eq!(files, ["f0,f1", "f3,f4", "f5", "f7"]);
    assert_eq!(ask(&address, &small).await, None);
    assert_eq!(acquired(&address, json!({"disk_space": 60_000})).await["inFiles"], "f6");
    assert_eq!(acquired(&address, json!({"disk_space": 200_000})).await["inFiles"], "f2");
}

#[tokio::test]
async fn each_lack_of_memory_brings_more_and_a_type_to_match() {
    let (_cluster, address) = for_pilots().await;
    let (id, _) = submit(&address, json!({"noInput": true, "maxAttempt": 2})).await;
    let job = acquired(&address, json!({"resource_type": "SCORE"})).await;
    assert_eq!(size(&job), (2_000, "SCORE"));
    update(&address, &job, lacks_memory(-1_235)).await;
    let job = acquired(&address, json!({"resource_type": "SCORE_HIMEM"})).await;
    assert_eq!(size(&job), (3_008, "SCORE_HIMEM"));
    update(&address, &job, lacks_memory(1_212)).await;
    let other = json!({"new_parameters": {"cpuTime": 900, "maxWalltime": 9}});
    assert_eq!(post(&address, "task/retry", json!({"task_id": id}), other).await["success"], true);
    let job = acquired(&address, json!({})).await;
    assert_eq!(size(&job), (4_544, "SCORE_HIMEM"));
    update(&address, &job, json!({"job_status": "finished"})).await;

    let lone = json!({"computingSite": "Q", "prodUserName": "ann", "transformation": "x", "maxAttempt": 2,
        "minRamCount": 3_000, "coreCount": 2});
    assert_eq!(post(&address, "job/submit", json!({"jobs": [lone]}), json!({})).await["success"], true);
    update(&address, &acquired(&address, json!({})).await, lacks_memory(1_212)).await;
    assert_eq!(size(&acquired(&address, json!({"resource_type": "MCORE_HIMEM"})).await), (4_544, "MCORE_HIMEM"));

    submit(&address, json!({"noInput": true, "ramCount": 900, "ramUnit": "MBPerCoreFixed"})).await;
    update(&address, &acquired(&address, json!({})).await, lacks_memory(-1_212)).await;
    assert_eq!(size(&acquired(&address, json!({})).await), (900, "SCORE"));
}

#[tokio::test]
async fn pilots_scouts_replace_the_defaults_that_an_operator_has_set() {
    let (cluster, address) = for_pilots().await;
    for (name, value) in [("panda_scouts", 1), ("panda_attempts", 7), ("panda_memory_mib", 4_000)] {
        cluster.set(name, value).await;
    }
    let task = json!({"noInput": true, "nEvents": 200, "nEventsPerJob": 100, "cpuTime": 90, "baseWalltime": 60});
    let id = eventually("the node knows the settings", async || {
        let (id, _) = submit(&address, task.clone()).await;
        (cluster.job(id + 1).await.needs?.memory_mib == 4_000).then_some(id)
    })
    .await;
    let scout = acquired(&address, json!({"task_id": id})).await;
    assert_eq!((size(&scout), &scout["maxWalltime"]), ((4_000, "SCORE_HIMEM"), &json!(0)), "an estimate is no limit");
    let used = json!({"job_status": "finished", "max_pss": 1_000 * 1_024, "job_metrics": "a=1 workDirSize=629145600",
        "job_output_report": json!({"out": {"fsize": 400 << 20}}).to_string()});
    update(&address, &scout, used).await;
    assert_eq!(cluster.job_in(id + 1, "finished").await.disk_peak_kib, 1_000 * 1_024);
    let next = cluster.job_in(id + 2, "activated").await;
    let needs = next.needs.unwrap();
    // Expected: 1,000 MiB in steps of 64, for memory with a tenth more; 100 events of 10 s, and a minute.
    assert_eq!((needs.memory_mib, needs.disk_mib, needs.expected_s), (1_152, 1_024, 1_060));
    assert_eq!((needs.resource_type.as_str(), next.max_attempts), ("SCORE", 7));
}

#[tokio::test]
async fn a_workers_scouts_teach_disk_and_run_time() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let _worker = worker(&cluster, "Q", "1");
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("job.sh"), "head -c 70M /dev/urandom > scratch; sleep 1").unwrap();
    let moso = async |line: &str| {
        let mut command = tokio::process::Command::new(program("moso"));
        command.args(["--connect", &cluster.nodes.addrs().join(",")]).args(line.split(' '));
        let ended = run(command.env("USER", "ann").current_dir(folder.path())).await;
        assert_eq!(ended.code, Some(0), "{ended:?}");
        ended.stdout
    };
    let said = moso("submit --queue Q --count 2 --scouts 1 --send job.sh --wait -- sh job.sh").await;
    let id: u64 = said.lines().next().unwrap().parse().unwrap();
    let needs = cluster.job(id + 2).await.needs.unwrap();
    assert!(needs.disk_mib == 128 && needs.expected_s > 0 && needs.wall_time_s == 0, "{needs:?}");
    let (task, job) = (moso(&format!("task {id}")).await, moso(&format!("job {}", id + 2)).await);
    assert!(task.contains("128 MiB of disk") && task.contains("s of run time"), "{task}");
    assert!(job.contains("128 MiB disk, about") && job.contains("disk peak"), "{job}");
}
