//! Jobs that may run in any of several queues.

use crate::common::http::{get, post};
use crate::common::{
    Cluster, eventually, failure, now_ms, refusal, report, result, retry, take_one, takes_nothing, task, until,
};
use moso_client::proto::object::{Queue, QueueState, kind};
use moso_client::v1::retry_rule::Then;
use moso_client::v1::{Explanation, Needs, Outcome, Plan, RetryRule, TaskSpec};
use moso_client::{Code, JobOutcome, Submission, Worker};
use serde_json::json;

const POOL: &str = "CERN*,BNL";

/// `CERN`, `CERN-2`, and `BNL`, which is offline.
async fn cluster() -> Cluster {
    let cluster = Cluster::start().await;
    cluster.queue("CERN").await;
    cluster.queue("CERN-2").await;
    let reason = "power cut".to_owned();
    cluster.queue_with("BNL", Queue { state: QueueState::Offline, reason, ..Queue::default() }).await;
    cluster
}

/// What each queue of the pool says, after the conditions of the job itself.
fn queues(explanation: &Explanation) -> Vec<(&str, bool, &str)> {
    let gates = explanation.gates.iter().filter(|gate| ["CERN", "CERN-2", "BNL"].contains(&gate.name.as_str()));
    gates.map(|gate| (gate.name.as_str(), gate.passed, gate.detail.as_str())).collect()
}

#[tokio::test]
async fn a_job_runs_where_a_worker_has_room_first() {
    let cluster = cluster().await;
    let several = cluster.submit_array(task("cern*, bnl"), 30).await;
    let (id, job) = (several.task_id, several.first_job_id);
    until("all nodes know the pool", async || {
        cluster.task(id).await.queue == POOL && cluster.job(job).await.queue == POOL
    })
    .await;
    let own = cluster.submit_array(task("CERN"), 30).await.task_id;

    let worker = Worker::new(&cluster.client).queue("CERN").slots(4);
    let handle = worker.handle();
    let running = tokio::spawn(worker.run(async |_| JobOutcome::finished()));
    for task in [id, own] {
        cluster.ended_task(task).await;
    }
    // This job wakes a worker that waits.
    let late = cluster.submit_one(task(POOL)).await;
    assert_eq!(cluster.job_in(late, "finished").await.queue, "CERN");
    handle.drain();
    running.await.unwrap().unwrap();
    for job in job..job + 30 {
        let job = cluster.job(job).await;
        assert_eq!((job.state.as_str(), job.queue.as_str()), ("finished", "CERN"), "{job:?}");
    }
}

#[tokio::test]
async fn a_retry_may_run_at_another_queue() {
    let cluster = cluster().await;
    let job = cluster.submit_one(TaskSpec { retry: retry(2, 0), ..task(POOL) }).await;
    let (mut first, mut second) = (cluster.session("wn1").await, cluster.session("wn2").await);
    let lease = take_one(&mut first, "CERN").await;
    assert_eq!((lease.queue.as_str(), cluster.job(job).await.queue.as_str()), ("CERN", "CERN"));
    report(&mut first, vec![failure(&lease, 7, "no disk")]).await;
    assert_eq!(cluster.job_in(job, "activated").await.queue, POOL);
    // The other queue has not had a worker yet.
    takes_nothing(&mut first, "CERN").await;
    let gates = cluster.client.explain(job).await.unwrap().gates;
    assert!(gates.iter().any(|gate| gate.detail.contains("no worker arrives at CERN-2 within 600 s")), "{gates:?}");
    let lease = take_one(&mut second, "CERN-2").await;
    assert_eq!((lease.job_id, lease.attempt, lease.queue.as_str()), (job, 2, "CERN-2"));
    report(&mut second, vec![result(&lease, Outcome::Finished)]).await;
    assert_eq!(cluster.job_in(job, "finished").await.queue, "CERN-2");
}

#[tokio::test]
async fn a_job_that_failed_runs_elsewhere_if_it_can() {
    let cluster = cluster().await;
    let (mut first, mut second) = (cluster.session("wn1").await, cluster.session("wn2").await);
    takes_nothing(&mut second, "CERN-2").await;
    let rule = RetryRule { code: Some(7), then: Some(Then::Elsewhere(true)), ..RetryRule::default() };
    let submission = Submission::new(TaskSpec { retry: retry(4, 0), ..task(POOL) }).array(1);
    let submitted = cluster.client.submit(submission.plan(Plan { rules: vec![rule], ..Plan::default() })).await;
    let job = submitted.unwrap().first_job_id;
    let lease = take_one(&mut first, "CERN").await;
    report(&mut first, vec![failure(&lease, 7, "no disk")]).await;
    let left = (
        "CERN",
        false,
        "it failed at CERN, so its next attempt goes to another queue; it may run here if no similar job starts there within 60 s",
    );
    until("the other queue's workers are known", async || {
        queues(&cluster.client.explain(job).await.unwrap()).contains(&left)
    })
    .await;
    takes_nothing(&mut first, "CERN").await;
    let lease = take_one(&mut second, "CERN-2").await;
    assert_eq!((lease.job_id, lease.attempt), (job, 2));

    cluster.queue_with("CERN", Queue { state: QueueState::Offline, ..Queue::default() }).await;
    report(&mut second, vec![failure(&lease, 7, "no disk")]).await;
    let back = "it failed at CERN-2, and will run there again because no other queue can take it now";
    until("there is no other queue", async || cluster.client.explain(job).await.unwrap().verdict == back).await;
    assert_eq!(take_one(&mut second, "CERN-2").await.attempt, 3);
}

#[tokio::test]
async fn explain_says_what_each_queue_would_do() {
    let cluster = cluster().await;
    // The pool is created later, so a node that knows the pool knows this limit too.
    cluster.queue_with("CERN", Queue { max_memory_mib: 32_000, ..Queue::default() }).await;
    let needs = Some(Needs { memory_mib: 64_000, ..Needs::default() });
    let job = cluster.submit_one(TaskSpec { needs: needs.clone(), ..task(POOL) }).await;
    let explain = async |job| {
        let known = |told: &Explanation| queues(told).len() == 3;
        eventually("all nodes know the pool", async || cluster.client.explain(job).await.ok().filter(known)).await
    };
    let told = explain(job).await;
    let memory = "no worker at CERN offers 64,000 MiB of memory; the largest has 32,000";
    let nobody = "no workers have asked CERN-2 for work";
    assert_eq!((told.cause(), &*told.verdict), (moso_client::v1::WaitCause::NoFittingWorker, memory));
    match queues(&told)[..] {
        [("CERN", false, first), ("CERN-2", false, second), ("BNL", false, "BNL is offline: power cut")] => {
            assert!(first == memory && second.starts_with(nobody), "{told:?}");
        }
        _ => panic!("{told:?}"),
    }
    // A worker that says nothing of its memory has what its queue says.
    let mut session = cluster.session("wn").await;
    takes_nothing(&mut session, "CERN").await;
    takes_nothing(&mut session, "BNL").await;
    let later = cluster.submit_one(TaskSpec { needs, not_before_ms: now_ms() + 3_600_000, ..task(POOL) }).await;
    assert_eq!(take_one(&mut session, "CERN-2").await.job_id, job);
    let told = explain(later).await;
    assert!(matches!(queues(&told)[..], [("CERN-2", true, _), ("CERN", false, _), ("BNL", false, _)]), "{told:?}");
}

#[tokio::test]
async fn lists_of_queues_are_checked_and_are_no_queues() {
    let cluster = cluster().await;
    let submit = async |queue: &str| cluster.client.submit(Submission::new(task(queue)).array(1)).await;
    submit("*").await.unwrap();
    for (queue, code, part) in [
        ("CERN*,RAL", Code::NotFound, "no queue matches \"RAL\"; available queues: BNL, CERN, CERN-2"),
        ("BNL,!B*", Code::NotFound, "BNL,!B*"),
        ("CERN/*", Code::NotFound, "CERN/*"),
    ] {
        let (found, message) = refusal(submit(queue).await);
        assert!(found == code && message.contains(part), "{queue}: {found} {message}");
    }
    let mut session = cluster.session("wn").await;
    let error = session.lease(&["*"], 1, std::time::Duration::ZERO).await.unwrap_err();
    assert_eq!(error.code(), Some(Code::Invalid), "{error}");
    let changed =
        cluster.client.put_object(kind::QUEUE, "*", &Queue { max_running: 1, ..Queue::default() }, None).await;
    assert_eq!(refusal(changed).0, Code::Invalid);
}

/// PanDA's programs know queues only: a pool's jobs are counted for one of them, and a pilot gets them as its queue's
/// own.
#[tokio::test]
async fn pilots_get_the_jobs_of_pools() {
    let cluster = cluster().await;
    cluster.submit_array(TaskSpec { body_type: "panda".into(), ..task("*") }, 3).await;
    let address = &cluster.nodes.panda_addrs()[0];
    let stats = async || get(address, "/api/v1/statistics/active_job_stats_by_site").await.json();
    until("the jobs are counted where they may run", async || {
        let sites = stats().await["data"].clone();
        let of = |site: &str| sites[site]["activated"].as_u64();
        sites.get("*").is_none() && of("CERN").zip(of("CERN-2")).is_some_and(|(one, other)| one + other == 3)
    })
    .await;
    let job = json!({"computingSite": "cern*", "prodSourceLabel": "user", "jobDefinitionID": 1});
    let id = post(address, "/api/v1/job/submit", &json!({ "jobs": [job] })).await.json()["data"][0][0].clone();
    until("a pilot gets the job", async || {
        let wanted = json!({"site_name": "CERN-2", "prod_source_label": "user"});
        post(address, "/api/v1/pilot/acquire_jobs", &wanted).await.json()["data"]["jobs"][0]["PandaID"] == id
    })
    .await;
    assert_eq!(cluster.job(id.as_u64().unwrap()).await.queue, "CERN-2");
}
