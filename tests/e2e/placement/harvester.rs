//! Harvester's workers are followed.

use super::sites::{json as command, moso, says};
use crate::common::http::{get, post};
use crate::common::{Cluster, eventually, task, until};
use crate::security::raw;
use moso_client::proto::grant::Grants;
use moso_client::proto::object::Queue;
use moso_client::v1::JobView;
use moso_local::LocalOptions;
use serde_json::{Value, json};
use std::time::Duration;

/// A cluster whose last node serves PanDA's programs, with the queues A and B.
struct Grid(Cluster);

impl Grid {
    async fn start(nodes: u32) -> Grid {
        let grid = Grid(Cluster::start_with(LocalOptions { nodes, ..LocalOptions::default() }).await);
        for queue in ["A", "B"] {
            grid.0.queue(queue).await;
        }
        until("the node serves and knows the queues", async || {
            get(&grid.address(), "/api/v1/system/is_alive").await.code == 200
                && get(&grid.address(), "/cache/schedconfig/B.all.json").await.code == 200
        })
        .await;
        grid
    }

    fn address(&self) -> String {
        self.0.nodes.panda_addrs().pop().unwrap()
    }

    /// Makes a call, and repeats it after a 503 as PanDA's programs do.
    async fn call(&self, name: &str, body: Value) -> Value {
        let (address, path) = (self.address(), format!("/api/v1/{name}"));
        eventually(name, async || Some(post(&address, &path, &body).await).filter(|reply| reply.code != 503))
            .await
            .json()
    }

    async fn submit(&self, site: &str, more: Value) -> u64 {
        let job = with(json!({"computingSite": site, "prodSourceLabel": "user"}), more);
        self.call("job/submit", json!({"jobs": [job]})).await["data"][0][0].as_u64().unwrap()
    }

    /// Asks for a job until one comes. Returns how updates name it.
    async fn take(&self, site: &str, more: Value) -> Value {
        let wanted = with(json!({"site_name": site, "prod_source_label": "user", "node": "wn1"}), more);
        let ask = async || self.call("pilot/acquire_jobs", wanted.clone()).await["data"]["jobs"].get(0).cloned();
        let job = eventually("a job comes", ask).await;
        // Later attempts have numbers of their own.
        let id = job["PandaID"].as_u64().unwrap() % 10_000_000_000_000_000;
        assert_eq!(job["currentPriority"], self.0.job(id).await.priority);
        json!({"job_id": job["PandaID"], "attempt_nr": job["attemptNr"]})
    }

    /// Sends a pilot's update, and returns the command for it.
    async fn update(&self, job: &Value, state: &str, more: Value) -> Value {
        let update = with(with(job.clone(), json!({"job_status": state})), more);
        self.call("pilot/update_job", update).await["data"]["command"].take()
    }

    /// Reports a worker of the queue A until that is accepted, as Harvester does.
    async fn report(&self, harvester: &str, id: u32, state: &str, more: Value) {
        let worker = with(json!({"workerID": id, "status": state, "computingSite": "A"}), more);
        let body = json!({"harvester_id": harvester, "workers": [worker]});
        until("it is accepted", async || {
            self.call("harvester/update_workers", body.clone()).await["data"] == json!([true])
        })
        .await;
    }

    async fn describe(&self, job: u64) -> Value {
        self.call("job/get_description", json!({"job_ids": [job]})).await["data"][0].take()
    }

    async fn state(&self, job: u64) -> (String, u32) {
        let JobView { state, attempt, .. } = self.0.job(job).await;
        (state, attempt)
    }
}

fn with(mut object: Value, more: Value) -> Value {
    object.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());
    object
}

fn pilot_of(worker: u32) -> Value {
    json!({"harvester_id": "h", "worker_id": worker.to_string(), "computing_element": "ce1"})
}

const NONE: Value = Value::Null;

#[tokio::test]
async fn an_attempt_ends_with_its_worker_and_shows_it_after_a_change_of_leaders() {
    let mut grid = Grid::start(3).await;
    let logs = json!({"batchID": "901.0", "stdOut": "https://logs.example/901.out", "syncLevel": 1,
        "submitTime": "datetime/2026-11-23 20:00:28.246586"});
    grid.report("h", 7, "submitted", logs).await;
    let first = grid.submit("A", NONE).await;
    let job = grid.take("A", pilot_of(7)).await;
    grid.update(&job, "finished", NONE).await;
    let second = grid.submit("A", json!({"maxAttempt": 2})).await;
    let job = grid.take("A", pilot_of(7)).await;
    assert_eq!(
        grid.update(&job, "running", json!({"batch_id": "s55", "n_events": 12, "cpu_consumption_time": 9})).await,
        "NULL"
    );
    assert_eq!(grid.update(&job, "failed", json!({"batch_id": "s56"})).await, "tobekilled", "another batch job");
    let row = grid.describe(second).await;
    let shown = ["jobStatus", "batchID", "modificationHost", "computingElement"].map(|field| row[field].clone());
    assert_eq!((shown, &row["nEvents"]), (["running", "901.0", "wn1", "ce1"].map(Value::from), &json!(12)));

    grid.0.kill_and_restart(1).await;
    grid.0.kill_and_restart(2).await;
    grid.report("other", 7, "failed", NONE).await;
    grid.report("h", 77, "failed", NONE).await;
    assert!(grid.0.job(second).await.worker.contains("h/7"), "other workers have ended");
    let end = json!({"diagMessage": "node\u{1b}[2J lost\npower", "nativeExitCode": 0, "errorCode": 9000});
    grid.report("h", 7, "failed", end.clone()).await;
    let lost = grid.0.job(second).await;
    assert_eq!((lost.state.as_str(), lost.max_attempts), ("activated", 3), "the attempt does not count: {lost:?}");
    assert!(lost.log.iter().any(|row| row.reason.contains("The worker was failed")), "{lost:?}");
    assert_eq!(grid.state(first).await, ("finished".into(), 1));

    let again = grid.take("A", pilot_of(8)).await;
    grid.report("h", 7, "running", NONE).await;
    grid.report("h", 7, "failed", end).await;
    assert_eq!(grid.update(&job, "running", NONE).await, "tobekilled");
    assert_eq!(grid.update(&again, "running", NONE).await, "NULL", "late reports are about the first attempt");
    // The pilot's last update is overtaken.
    grid.report("h", 8, "finished", NONE).await;
    grid.update(&again, "finished", NONE).await;
    let done = grid.0.job(second).await;
    let states: Vec<_> = done.batch_jobs.iter().map(|batch| (batch.attempt, batch.state.as_str())).collect();
    assert_eq!((done.state.as_str(), states), ("finished", vec![(1, "failed"), (2, "finished")]));
    assert_eq!((done.batch_jobs[0].exit_code, done.batch_jobs[0].submitted_ms), (Some(0), 1_795_464_028_246));
    says(&grid.0, &format!("job {second}"), &["901.0", "s55", "https://logs.example/901.out", "node [2J lost power"])
        .await;
    for (name, jobs) in [("901.0", 2), ("h/7", 2), ("s55", 1), ("h/8", 1)] {
        assert_eq!(
            command(&grid.0, &format!("jobs --batch-job {name}")).await.as_array().unwrap().len(),
            jobs,
            "{name}"
        );
    }
    moso(&grid.0, "jobs --batch-job 901").await.refused(&["901"]);
}

#[tokio::test]
async fn a_pushed_job_ends_with_its_worker_only_if_harvester_does_not_report_it() {
    let grid = Grid::start(1).await;
    let id = grid.submit("A", NONE).await;
    let fetch = async || grid.take("A", json!({"scheduler_id": "harvester-h"})).await;
    let listed = |job: &Value, level: Value| json!({"pandaid_list": [job["job_id"]], "syncLevel": level});
    let job = fetch().await;
    grid.report("other", 1, "failed", listed(&job, 1.into())).await;
    grid.report("h", 1, "missed", listed(&job, 1.into())).await;
    grid.report("h", 2, "finished", listed(&job, NONE)).await;
    assert_eq!(grid.state(id).await, ("sent".into(), 1));
    assert_eq!(grid.0.job(id).await.batch_jobs[0].worker_id, Some(2));
    let passed_on = with(job.clone(), json!({"job_status": "starting", "batch_id": "12.0"}));
    grid.call("pilot/update_jobs_bulk", json!({"job_list": [passed_on], "harvester_id": "h"})).await;
    assert_eq!(grid.update(&job, "running", json!({"batch_id": "777"})).await, "NULL", "the pilot has its own id");
    grid.update(&job, "failed", json!({"pilot_error_code": 1201})).await;

    let again = fetch().await;
    grid.report("h", 2, "cancelled", listed(&job, 1.into())).await;
    assert_eq!(grid.state(id).await, ("sent".into(), 2), "a job without task and maxAttempt is retried");
    grid.report("h", 3, "cancelled", listed(&again, 1.into())).await;
    assert_eq!(grid.state(id).await, ("activated".into(), 2));

    let once = grid.submit("B", json!({"maxAttempt": 1})).await;
    grid.take("B", pilot_of(4)).await;
    grid.report("h", 4, "failed", json!({"computingSite": "B", "errorCode": 9000, "diagMessage": "held"})).await;
    let row = grid.describe(once).await;
    assert_eq!([&row["taskBufferErrorCode"], &row["supErrorCode"]], [300, 9_000], "it must not run twice: {row}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_reports_only_its_own_workers() {
    let cluster = Cluster::start_with(LocalOptions { nodes: 1, secure: true, ..LocalOptions::default() }).await;
    cluster.queue_with("A", Queue::default()).await;
    let (credentials, address) = (cluster.nodes.credentials().unwrap(), &cluster.nodes.panda_addrs()[0]);
    let call = async |role: &str, name: &str, body: Value| {
        let grants = Grants { user: "site".into(), groups: Vec::new(), roles: vec![role.parse().unwrap()] };
        let token = credentials.authority().unwrap().token(grants, Duration::from_secs(3600)).unwrap();
        raw::post(&credentials.ca, address, &format!("/api/v1/{name}"), &body.to_string(), Some(&token)).await.json()
    };
    let id = call("submitter", "job/submit", json!({"jobs": [{"computingSite": "A"}]})).await["data"][0][0].clone();
    let wanted = with(json!({"site_name": "A", "prod_source_label": "user"}), pilot_of(1));
    until("the job comes", async || call("worker:A", "pilot/acquire_jobs", wanted.clone()).await["success"] == true)
        .await;
    let report = async |role: &str, site: &str, state: &str| {
        let worker =
            json!({"workerID": 1, "status": state, "computingSite": site, "pandaid_list": [id], "syncLevel": 1});
        let reply = call(role, "harvester/update_workers", json!({"harvester_id": "h", "workers": [worker]})).await;
        (reply["data"][0] == true, cluster.job(id.as_u64().unwrap()).await.state)
    };
    assert_eq!(report("submitter", "A", "failed").await, (false, "sent".into()));
    assert_eq!(report("worker:B", "A", "failed").await, (false, "sent".into()));
    assert_eq!(report("worker:B", "B", "failed").await, (true, "sent".into()));
    assert_eq!(report("worker:*", "A", "running").await, (true, "sent".into()));
    assert_eq!(report("worker:A", "A", "failed").await, (true, "activated".into()));
    let statistics = json!({"harvester_id": "h", "panda_queue": "A", "statistics": "{}"});
    assert_eq!(call("worker:B", "harvester/report_worker_statistics", statistics).await["success"], false);
}

#[tokio::test]
async fn harvester_is_told_the_workers_that_jobs_can_use() {
    let grid = Grid::start(1).await;
    command(&grid.0, "queue set B max_memory_mib=4000").await;
    command(&grid.0, "queue create C harvester=other").await;
    let jobs = |site: &str, cores: u32, jobs: usize| {
        vec![json!({"computingSite": site, "coreCount": cores, "minRamCount": cores * 2_000}); jobs]
    };
    let all = [jobs("A,B", 1, 10), jobs("A,B", 8, 3), jobs("B", 1, 2), jobs("B", 8, 4), jobs("C", 1, 1)].concat();
    assert_eq!(grid.call("job/submit", json!({"jobs": all})).await["success"], true);
    grid.0.submit_array(task("A,B"), 100).await;
    let report = async |queue: &str, states: Value| {
        let statistics = json!({"managed": {"SCORE": states}}).to_string();
        let body = json!({"harvester_id": "h", "panda_queue": queue, "statistics": statistics});
        assert_eq!(grid.call("harvester/report_worker_statistics", body).await["success"], true);
    };
    let commands = async || {
        let all = grid.call("harvester/acquire_commands", json!({"harvester_id": "h", "n_commands": 20})).await;
        let one = |one: &Value| (one["command"].as_str().unwrap().to_owned(), one["params"]["managed"].clone());
        Value::Object(all["data"].as_array().unwrap().iter().map(one).collect())
    };
    for (queue, submitted) in [("A", 1), ("B", 0), ("C", 0)] {
        report(queue, json!({"running": 0, "submitted": submitted, "to_submit": 0})).await;
    }
    let expected =
        json!({"SET_N_WORKERS_JOBTYPE:A": {"SCORE": 4, "MCORE": 3}, "SET_N_WORKERS_JOBTYPE:B": {"SCORE": 7}});
    assert_eq!(commands().await, expected);
    assert_eq!(commands().await, json!({}), "Harvester would submit them again");
    command(&grid.0, "user set * max_cores=1").await;
    until("the pool and B each get a worker for the one job that the cap lets start", async || {
        for queue in ["A", "B"] {
            report(queue, json!({"submitted": 0, "to_submit": 1})).await;
        }
        let all = commands().await;
        let orders = all.as_object().unwrap().values().flat_map(|order| order.as_object().unwrap().values());
        orders.map(|workers| workers.as_u64().unwrap()).sum::<u64>() == 2 && all.as_object().unwrap().len() == 2
    })
    .await;
    let sites = get(&grid.address(), "/api/v1/statistics/job_stats_by_site_share_and_resource_type").await.json();
    assert_eq!(sites["data"]["A"]["Undefined"]["MCORE"]["activated"], 3, "{sites}");
    command(&grid.0, "queue pause A").await;
    until("what was ordered for a paused queue is withdrawn", async || {
        report("A", json!({"submitted": 1, "to_submit": 4})).await;
        commands().await == json!({"SET_N_WORKERS_JOBTYPE:A": {"SCORE": 0}})
    })
    .await;
}

#[tokio::test]
async fn reassigned_jobs_run_again_and_a_kill_shows_in_the_status() {
    let grid = Grid::start(1).await;
    let id = grid.submit("A,B", json!({"maxAttempt": 1})).await;
    let reassign = async |jobs: &[u64]| grid.call("job/reassign", json!({"job_ids": jobs})).await["success"] == true;
    command(&grid.0, &format!("move --job {id} --to B")).await;
    assert!(reassign(&[id]).await);
    let job = grid.take("A", NONE).await;
    assert!(!reassign(&[id, id + 1_000]).await && grid.state(id).await.0 == "sent");
    assert!(reassign(&[id]).await);
    assert_eq!(grid.update(&job, "running", NONE).await, "tobekilled");
    command(&grid.0, &format!("priority 200 --job {id}")).await;
    let job = grid.take("B", NONE).await;
    let status =
        async || get(&grid.address(), &format!("/api/v1/job/get_status?job_ids={id}")).await.json()["data"].take();
    assert_eq!(status().await, json!([{"status": "sent", "command": null}]));
    grid.call("job/kill", json!({"job_ids": [id]})).await;
    assert_eq!([&status().await[0]["command"], &grid.describe(id).await["commandToPilot"]], ["tobekilled"; 2]);
    grid.update(&job, "failed", NONE).await;
    let row = grid.describe(id).await;
    assert_eq!(
        [&row["jobStatus"], &row["taskBufferErrorCode"], &row["commandToPilot"]],
        [&json!("cancelled"), &json!(103), &NONE]
    );
    assert!(!reassign(&[id]).await);
}

#[tokio::test]
async fn a_retry_leaves_an_excluded_site_or_is_refused() {
    let grid = Grid::start(1).await;
    let task = json!({"taskName": "user.ann.t/", "userName": "ann", "noInput": true, "site": "B", "jobParameters": [],
        "disableAutoRetry": 1});
    let task = grid.call("task/submit", json!({"task_parameters": task})).await["data"].take();
    grid.update(&grid.take("B", NONE).await, "failed", json!({"pilot_error_code": 1305})).await;
    grid.0.ended_task(task.as_u64().unwrap()).await;
    let retry = async |new: Value| grid.call("task/retry", json!({"task_id": task, "new_parameters": new})).await;
    let refused = retry(json!({"excludedSite": ["b*"]})).await;
    assert!(refused["success"] == false && refused["message"].as_str().unwrap().contains("--site"), "{refused}");
    assert_eq!(retry(json!({"excludedSite": "B", "site": "*"})).await["success"], true);
    assert_eq!(grid.0.task(task.as_u64().unwrap()).await.queue, "*,!B");
    grid.take("A", NONE).await;
}
