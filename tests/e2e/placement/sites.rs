//! Operators describe sites.

use crate::common::http::get;
use crate::common::{Cluster, Run, eventually, program, run, take_one, task, until};
use moso_client::proto::object::{Queue, QueueState, Timeouts, kind};
use moso_client::v1::{Needs, TaskSpec};
use moso_local::LocalOptions;
use moso_needs::needs;
use serde_json::{Map, Value, json};

async fn cluster() -> Cluster {
    Cluster::start_with(LocalOptions { nodes: 1, ..LocalOptions::default() }).await
}

pub async fn moso(cluster: &Cluster, line: &str) -> Run {
    let mut command = tokio::process::Command::new(program("moso"));
    run(command.args(["--connect", &cluster.nodes.addrs().join(",")]).args(line.split_whitespace())).await
}

pub async fn json(cluster: &Cluster, line: &str) -> Value {
    moso(cluster, &format!("--output json {line}")).await.json()
}

/// Runs a command that must succeed and print all these words.
pub async fn says(cluster: &Cluster, line: &str, words: &[&str]) {
    let run = moso(cluster, line).await;
    assert!(run.code == Some(0) && words.iter().all(|word| run.stdout.contains(word)), "{line}: {words:?}: {run:?}");
}

/// The number of the last change of a queue or of its data.
async fn version(cluster: &Cluster) -> u64 {
    let (queues, data) = (cluster.client.list_objects(kind::QUEUE), cluster.client.list_objects(kind::PANDA_QUEUE));
    [queues.await.unwrap(), data.await.unwrap()].concat().iter().map(|object| object.version).max().unwrap_or(0)
}

/// Waits until pilots read what `moso queue show` prints, and returns that.
async fn pilots_read(cluster: &Cluster, queue: &str) -> Value {
    let shown = json(cluster, &format!("queue show {queue}")).await["pilot_data"].take();
    let (address, path) = (&cluster.nodes.panda_addrs()[0], format!("/cache/schedconfig/{queue}.all.json"));
    let is_same = async || serde_json::from_str(&get(address, &path).await.body).is_ok_and(|read: Value| read == shown);
    until("pilots read what is shown", is_same).await;
    shown
}

#[tokio::test]
async fn pilots_read_what_an_operator_sets() {
    let cluster = cluster().await;
    json(&cluster, "queue create CERN tags=rse:CERN_DISK corecount=8 maxrss=16G maxtime=2d").await;
    json(&cluster, "queue set CERN astorages.read_lan=A,B catchall=curlgetjob params.maxWorkers=7").await;
    let data = pilots_read(&cluster, "CERN").await;
    assert_eq!([&data["corecount"], &data["maxrss"], &data["maxtime"]], [8, 16_384, 172_800]);
    assert_eq!([&data["astorages"]["read_lan"], &data["astorages"]["pw"]], [&json!(["A", "B"]), &json!(["CERN_DISK"])]);
    assert_eq!(data["params"], json!({"maxWorkers": 7}));
    says(&cluster, "queue show CERN", &["curlgetjob", "operator"]).await;
    says(&cluster, "queue show CERN --all", &["timefloor", "default"]).await;

    let before = version(&cluster).await;
    moso(&cluster, "queue set CERN max_running=5 corecont=4").await.refused(&["corecont", "corecount"]);
    moso(&cluster, "queue set CERN corecount=4 lease_ttl_ms=1s").await.refused(&["lease_ttl_ms"]);
    moso(&cluster, "queue set CERN lease_ttl_ms=1s --dry-run").await.refused(&["lease_ttl_ms"]);
    moso(&cluster, "queue set CREN corecount=4").await.refused(&["CREN"]);
    assert_eq!(version(&cluster).await, before, "a refused command changes nothing");

    json(&cluster, "queue set CERN colour=red --new-field").await;
    json(&cluster, "queue unset CERN corecount tags").await;
    let data = pilots_read(&cluster, "CERN").await;
    assert_eq!([&data["corecount"], &data["colour"], &data["copytool"]], [&json!(1), &json!("red"), &json!("mv")]);
    json(&cluster, "queue remove CERN").await;
    assert_eq!(json(&cluster, "queue create CERN").await["pilot_data"]["catchall"], "");
}

#[tokio::test]
async fn a_new_state_does_not_end_with_an_old_pause() {
    let cluster = cluster().await;
    let over = Queue { state: QueueState::Paused, until_ms: 1, reason: "power".into(), ..Queue::default() };
    cluster.queue_with("Q", over).await;
    let listed = json(&cluster, "queue list").await;
    assert_eq!([&listed[0]["state"], &listed[0]["reason"]], ["online", ""]);
    json(&cluster, "queue set Q state=offline").await;
    assert_eq!(pilots_read(&cluster, "Q").await["status"], "offline");
}

/// Queues in the form of CRIC's list.
fn cric(queues: u32) -> Map<String, Value> {
    let queue = |n: u32| {
        let entry = json!({"nickname": format!("Q{n}"), "corecount": "8", "maxrss": 16_000, "maxtime": null, "maxwdir": 0,
            "status": if n == 1 { "brokeroff" } else { "online" }, "state": "ACTIVE", "is_virtual": false,
            "astorages": {"pr": [format!("Q{n}_DISK")]}, "hc_suite": ["AFT", "PFT"], "corepower": 14.54});
        (format!("Q{n}"), entry)
    };
    (0..queues).map(queue).collect()
}

#[needs(time)]
#[tokio::test]
async fn an_import_follows_its_source_and_keeps_what_operators_have_set() {
    let (cluster, folder) = (cluster().await, tempfile::tempdir().unwrap());
    let file = folder.path().join("cric.json");
    let save = |queues: &Map<String, Value>| std::fs::write(&file, format!("\u{feff}{:#}\r\n", json!(queues))).unwrap();
    let (import, mut queues) = (format!("queue import {}", file.display()), cric(300));
    let state = async |queue: &str| json(&cluster, &format!("queue show {queue}")).await["state"].take();
    save(&queues);
    json(&cluster, "queue create OWN").await;
    json(&cluster, "queue create Q2 maxrss=4000").await;
    let before = version(&cluster).await;
    says(&cluster, &format!("{import} --dry-run"), &["299 created, 1 changed", "keeps the locally set maxrss"]).await;
    assert_eq!(version(&cluster).await, before);
    says(&cluster, &import, &["299 created, 1 changed"]).await;
    assert_eq!(json(&cluster, &format!("{import} --only Q1")).await["queues"][0]["unsupported"], json!([]));
    let data = pilots_read(&cluster, "Q1").await;
    assert_eq!([&data["corecount"], &data["maxtime"], &data["maxwdir"]], [8, 0, 100_000_000]);
    assert_eq!((&data["status"], &data["hc_suite"]), (&json!("brokeroff"), &json!(["AFT", "PFT"])));
    let before = version(&cluster).await;
    says(&cluster, &import, &["0 created, 0 changed, 300 unchanged, 0 missing"]).await;
    assert_eq!(version(&cluster).await, before, "a second import writes nothing");

    for line in ["pause Q3 --reason cooling", "resume Q1", "set Q4 corecount=2"] {
        json(&cluster, &format!("queue {line}")).await;
    }
    (queues["Q3"]["status"], queues["Q4"]["corecount"], queues["Q5"]["state"]) =
        (json!("test"), json!(16), json!("DISABLED"));
    queues["Q6"].as_object_mut().unwrap().remove("maxrss");
    queues.remove("Q7");
    save(&queues);
    says(&cluster, &import, &["2 changed", "1 missing", "stays paused (the source has test)"]).await;
    let states = [state("Q1").await, state("Q3").await, state("Q5").await, state("Q7").await];
    assert_eq!(states, ["online", "paused", "offline", "online"]);
    assert_eq!([&pilots_read(&cluster, "Q4").await["corecount"], &pilots_read(&cluster, "Q6").await["maxrss"]], [2, 0]);
    assert_eq!(json(&cluster, "queue unset Q4 corecount").await["pilot_data"]["corecount"], 16);
    json(&cluster, "queue resume Q3").await;
    says(&cluster, &format!("{import} --drain-missing --only Q?,OWN"), &["1 changed", "1 missing"]).await;
    assert_eq!([state("Q3").await, state("Q7").await, state("OWN").await], ["test", "brokeroff", "online"]);

    queues = cric(8);
    queues["Q0"]["maxrss"] = "lots".into();
    save(&queues);
    moso(&cluster, &import).await.refused(&["Q0", "maxrss", "lots"]);
    assert_eq!(
        (state("Q7").await, pilots_read(&cluster, "Q0").await["maxrss"].take()),
        (json!("online"), json!(16_000))
    );
    save(json!({"error": {"message": "denied"}}).as_object().unwrap());
    moso(&cluster, &format!("{import} --drain-missing")).await.refused(&["nothing was changed"]);
    assert_eq!(state("Q7").await, "online");
    let address = format!("http://{}/cache/schedconfig", cluster.nodes.panda_addrs()[0]);
    says(&cluster, &format!("queue import {address}/OWN.all.json --dry-run"), &["OWN", "1 changed"]).await;
    moso(&cluster, &format!("queue import {address}/NONE.all.json")).await.refused(&["404"]);
}

#[tokio::test]
async fn dry_runs_say_what_would_happen_to_jobs_and_a_queues_own_time_out_wins() {
    let cluster = cluster().await;
    for queue in ["A", "B"] {
        cluster.queue(queue).await;
    }
    let large = Some(Needs { memory_mib: 8_000, ..Needs::default() });
    let own = cluster.submit_array(task("A"), 4).await;
    // Before the pool has jobs, because some leases ignore priorities.
    take_one(&mut cluster.session("w").await, "A").await;
    cluster.submit_array(TaskSpec { needs: large, ..task("A,B") }, 50_000).await;
    let other = cluster.submit_one(task("B")).await;
    let told = async |line: &str| {
        let all = json(&cluster, &format!("{line} --dry-run")).await["consequences"].take();
        let one = |one: &Value| format!("{} {} {}", one["queue"], one["jobs"], one["text"]).replace('"', "");
        all.as_array().unwrap().iter().map(one).collect::<Vec<_>>()
    };
    let before = version(&cluster).await;
    let elsewhere = "A,B 50000 are waiting, and would have to run at other queues in their pool";
    let paused = [
        "A 1 are running, and would keep running",
        "A 3 are waiting, and no queue would be able to start them",
        elsewhere,
    ];
    assert_eq!(told("queue pause A").await, paused);
    assert_eq!(told("queue set B max_memory_mib=4G").await, [elsewhere]);
    assert!(told("queue create C").await.is_empty());
    says(&cluster, "queue drain A --dry-run", &["brokeroff", "50000", "nothing was changed"]).await;
    says(&cluster, "settings set archive_days 1 --dry-run", &["3 days", "deleted permanently"]).await;
    assert_eq!(json(&cluster, "settings get archive_days").await["value"], 3);
    assert_eq!(version(&cluster).await, before);

    moso(&cluster, "timeouts set activated 0s --queue C").await.refused(&["no queue", "C"]);
    json(&cluster, "timeouts set activated 0s --queue A").await;
    let late = |queue: &str| format!("{queue} have been activated for too long: they would be closed");
    let expected = [late("B 1"), late("A,B 50000")];
    until("the other jobs are late", async || told("timeouts set activated 1s").await == expected).await;
    json(&cluster, "timeouts set activated 0s --queue a,b").await;
    // As a program may store it: the general row first.
    let mut table: Timeouts = serde_json::from_value(json(&cluster, "timeouts show").await).unwrap();
    let mut general = table.rows[0].clone();
    (general.queue, general.limit_s) = (String::new(), 1);
    table.rows.insert(0, general);
    cluster.client.put_object(kind::TIMEOUTS, "default", &table, None).await.unwrap();
    cluster.job_in(other, "closed").await;
    assert_eq!(told("timeouts remove activated --queue A").await, [late("A 3")]);
    json(&cluster, "timeouts remove activated --queue A").await;
    let closed = async || cluster.task(own.task_id).await.counts.into_iter().find(|count| count.state == "closed");
    assert_eq!(eventually("the general row applies", closed).await.jobs, 3);
    moso(&cluster, "timeouts remove activated --queue A").await.refused(&["no timeout"]);
}
