//! Every attempt is kept.

use crate::common::{self, Cluster, Run, eventually, failure, http, program, report, result, take_one, until};
use crate::web::Site;
use moso_client::proto::object::Queue;
use moso_client::v1::{JobResult, Kill, Measures, Outcome, Selector, TaskSpec, act_request::Action};
use moso_local::LocalOptions;
use moso_needs::needs;
use serde_json::{Value, json};
use std::path::Path;
use tokio::process::Command;

const HOUR_MS: u64 = 3_600_000;

async fn moso(cluster: &Cluster, words: &[&str]) -> Run {
    common::run(Command::new(program("moso")).args(["--connect", &cluster.nodes.addrs().join(",")]).args(words)).await
}

/// Waits until `moso usage` has these groups: the column's value, jobs, attempts, failed attempts and CPU hours.
async fn uses(cluster: &Cluster, by: &str, wanted: Value) {
    until(&format!("the usage by {by} is {wanted}"), async || {
        let rows = moso(cluster, &["usage", "--by", by, "--output", "json"]).await.json();
        let row =
            |row: &Value| json!([row[by], row["jobs"], row["attempts"], row["failed_attempts"], row["cpu_hours"]]);
        rows.as_array().unwrap().iter().map(row).collect::<Value>() == wanted
    })
    .await;
}

fn days(folder: &Path) -> impl Iterator<Item = std::path::PathBuf> {
    folder.read_dir().unwrap().map(|day| day.unwrap().path())
}

#[needs(duckdb)]
#[tokio::test]
async fn failed_attempts_and_earlier_rounds_count_once_whoever_leads() {
    let mut cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let job = cluster.submit_one(TaskSpec { retry: common::retry(2, 0), ..common::task("Q") }).await;
    let mut bad = cluster.session("bad.example:17").await;
    for attempt in 1..=2 {
        let lease = take_one(&mut bad, "Q").await;
        let (output, failed) = (format!("words of {attempt}").into(), failure(&lease, 7, "no <disk>"));
        report(&mut bad, vec![JobResult { cpu_ms: HOUR_MS, memory_peak_kib: 2_048, output, ..failed }]).await;
    }
    let selector = Selector { tasks: vec![cluster.job(job).await.task_id], ..Selector::default() };
    cluster.client.retry(selector).await.unwrap();
    for node in 1..=3 {
        cluster.kill_and_restart(node).await;
    }
    let mut good = cluster.session("good.example:18").await;
    let lease = take_one(&mut good, "Q").await;
    report(&mut good, vec![JobResult { cpu_ms: HOUR_MS / 2, ..result(&lease, Outcome::Finished) }]).await;

    let attempts = cluster.job(job).await.attempts;
    let found: Vec<_> = attempts.iter().map(|a| (a.number, &*a.state, &*a.machine, a.cpu_ms, a.counted)).collect();
    let failed = |number| (number, "failed", "bad.example", HOUR_MS, true);
    assert_eq!(found, [failed(1), failed(2), (3, "finished", "good.example", HOUR_MS / 2, true)]);
    let id = job.to_string();
    assert!(moso(&cluster, &["job", &id]).await.stdout.contains("exe 7: no <disk>"));
    assert_eq!(moso(&cluster, &["logs", &id, "--attempt", "1"]).await.stdout.trim(), "words of 1");
    moso(&cluster, &["logs", &id, "--attempt", "4"]).await.refused(&["no attempt 4"]);
    assert_eq!(moso(&cluster, &["rules", "test", "--output", "json"]).await.json()["failed"], 2);

    // Whether the first end of the job was written before its leader was killed is open, so jobs are not compared.
    let by_machine = ["usage", "--by", "machine", "--output", "json"];
    until("the history has each attempt once", async || {
        let rows = moso(&cluster, &by_machine).await.json();
        let row = |row: &Value| json!([row["machine"], row["attempts"], row["failed_attempts"], row["cpu_hours"]]);
        let rows: Vec<_> = rows.as_array().unwrap().iter().map(row).collect();
        rows.contains(&json!(["bad.example", 2, 2, 2.0])) && rows.contains(&json!(["good.example", 1, 0, 0.5]))
    })
    .await;
    let site = Site::start(&cluster).await;
    let errors = site.page("/errors?json").await.json();
    assert_eq!((&errors["errors"][0]["jobs"], &errors["machines"][0]["name"]), (&json!(2), &json!("bad.example")));
    assert!(site.page(errors["errors"][0]["address"].as_str().unwrap()).await.body.contains(&id));
    assert!(site.page("/queue?name=Q").await.body.contains("<b>66 %</b> of 3 attempts failed"));
    let page = site.page(&format!("/job/{job}")).await.body;
    assert!(page.contains("exe 7: no ") && !page.contains("<disk>"), "{page}");

    // The table of attempts goes along to wherever the days are copied, and days without it still give their sums.
    let folder = cluster.client.cluster().await.unwrap().history;
    cluster.nodes.stop().await.unwrap();
    let read = async |words: &[&str]| {
        let mut command = Command::new(program("moso"));
        command.args(["usage", "--output", "json", "--folder", &folder]).args(words);
        common::run(command.env("PATH", crate::history::duckdb().await)).await.json()
    };
    let sql = ["--query", "SELECT count(*) AS n, max(attempt) AS last FROM attempts WHERE state = 'finished'"];
    for has_attempts in [true, false] {
        let rows = read(&["--where", "state=finished"]).await;
        assert_eq!(json!([rows[0]["jobs"], rows[0]["attempts"], rows[0]["cpu_hours"]]), json!([1, 1, 0.5]));
        assert_eq!(read(&sql).await, json!([{ "n": 1, "last": 3 }]));
        if has_attempts {
            days(folder.as_ref()).for_each(|day| std::fs::remove_dir_all(day.join("_attempts")).unwrap());
        }
    }
}

#[tokio::test]
async fn a_lost_or_killed_attempt_keeps_the_cpu_time_of_its_last_heartbeat() {
    let cluster = Cluster::start_with(LocalOptions { nodes: 1, shards: 1, ..LocalOptions::default() }).await;
    let tags = vec!["logs:file:/data/logs/".into()];
    cluster.queue_with("Q", Queue { lease_ttl_ms: 15_000, heartbeat_ms: 5_000, tags, ..Queue::default() }).await;
    cluster.submit_array(TaskSpec { retry: common::retry(2, 0), ..common::task("Q") }, 2).await;
    let mut session = cluster.session("wn1:17").await;
    let leases = common::take(&mut session, "Q", 2).await;
    let (lost, killed) = (&leases[0], &leases[1]);
    assert_eq!(cluster.job(killed.job_id).await.heartbeat_ms, 0);
    let measures = Measures {
        jobs: vec![lost.job_id, killed.job_id],
        attempts: vec![1, 1],
        cpu_ms: vec![HOUR_MS, 4 * HOUR_MS],
        memory_peak_kib: vec![9, 9],
        ..Measures::default()
    };
    common::heartbeat(&mut session, &leases, &measures).await;
    assert!(cluster.job(killed.job_id).await.heartbeat_ms > 0);
    let selector = Selector { jobs: vec![killed.job_id], ..Selector::default() };
    cluster.act(selector, Action::Kill(Kill { code: 99 })).await;
    assert_eq!(cluster.job_in(killed.job_id, "cancelled").await.cpu_ms, 4 * HOUR_MS);

    let attempt = cluster.job_in(lost.job_id, "activated").await.attempts.remove(0);
    assert_eq!((&*attempt.reason, attempt.cpu_ms, attempt.counted), ("lost heartbeat", HOUR_MS, false));
    assert_eq!(attempt.log_url, format!("file:/data/logs/{}/{}.1.log", lost.task_id, lost.job_id));
    report(&mut session, vec![JobResult { cpu_ms: 2 * HOUR_MS, ..result(lost, Outcome::Finished) }]).await;
    let attempts = cluster.job(lost.job_id).await.attempts;
    let found: Vec<_> = attempts.iter().map(|a| (&*a.state, &*a.machine, a.cpu_ms, a.late)).collect();
    assert_eq!(found, [("finished", "wn1", 2 * HOUR_MS, true)]);
    uses(&cluster, "queue", json!([["Q", 2, 2, 1, 6.0]])).await;
}

#[tokio::test]
async fn a_pilots_log_is_known_from_any_update() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let addresses = cluster.nodes.panda_addrs();
    let call = async |node: usize, name: &str, body: Value| {
        let path = format!("/api/v1/{name}");
        eventually(name, async || {
            let reply = http::post(&addresses[node], &path, &body).await;
            (reply.code == 200).then(|| reply.json()).filter(|reply| reply["success"] == true)
        })
        .await
    };
    call(0, "job/submit", json!({ "jobs": [{ "computingSite": "Q", "prodUserName": "ann", "prodSourceLabel": "user", "maxAttempt": 3 }] })).await;
    // One attempt through each node, so that some updates are passed on to the leader.
    for node in 0..3 {
        let leased = call(
            node,
            "pilot/acquire_jobs",
            json!({ "site_name": "Q", "prod_source_label": "user", "node": "slot1@wn7" }),
        )
        .await;
        let (job, url) = (&leased["data"]["jobs"][0], format!("https://logs.example/{node}.out"));
        let update = async |mut update: Value| {
            (update["job_id"], update["attempt_nr"]) = (job["PandaID"].clone(), (node + 1).into());
            call(node, "pilot/update_job", update).await;
            let path = format!("/api/v1/job/get_description?job_ids={}", job["PandaID"]);
            http::get(&addresses[node], &path).await.json()["data"][0].clone()
        };
        let said = json!({ "job_status": "running", "pilot_id": format!("{url}|PR|3"), "cpu_consumption_time": 60 });
        assert_eq!(update(said).await["pilotID"], *url);
        let described = update(json!({ "job_status": "failed", "pilot_error_code": -1137 })).await;
        let fields = ["pilotID", "cpuConsumptionTime", "pilotErrorCode", "modificationHost"];
        let attempt = fields.map(|name| described["attempts"][node][name].clone());
        assert_eq!(json!(attempt), json!([url, 60, -1137, "wn7"]), "{described}");
    }
}
