//! Caps of users and groups, across nodes and shards.

use super::ways::amendment;
use super::{Caller, Site, own, says};
use crate::common::{eventually, in_shard, report, result, take, take_one, takes_nothing, until};
use moso_client::proto::object::kind;
use moso_client::v1::{Lease, Needs, Outcome, StepChange, TaskSpec};
use moso_client::{Session, Submission};
use serde_json::{Value, json};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caps_hold_for_users_groups_and_cores_in_all_shards() {
    let site = Site::start(3).await;
    for queue in ["INHERIT", "GROUP", "CORES", "LIVE"] {
        site.cluster.queue(queue).await;
    }
    site.configure(&[
        "user set * max_running=2 max_priority=1500",
        "user set group:* max_running=3",
        "user set group:small max_live=3",
        "user set wide max_running=0 max_cores=10",
    ])
    .await;
    a_user_is_one_object(&site).await;
    let parts = (inheritance(&site), groups(&site), cores(&site), live_jobs(&site));
    tokio::join!(Box::pin(parts.0), Box::pin(parts.1), Box::pin(parts.2), Box::pin(parts.3));
}

async fn a_user_is_one_object(site: &Site) {
    let client = &site.cluster.client;
    site.run("user set one max_running=0 max_cores=2 max_gpus=3 own_workers=CORES").await.json();
    let expected = json!({
        "max_running": 0, "banned": false, "max_cores": 2, "max_gpus": 3, "own_workers": ["CORES"], "exempt": ["max_running"],
    });
    // A change with one invalid field changes no other.
    let refused = site.run("user set one max_cores=9 max_live=9 usage_factor=5000").await;
    assert!(refused.stderr.contains("usage_factor is a number from 0 to 1000"), "{}", refused.stderr);
    assert_eq!(client.require_object::<Value>(kind::USER, "one").await.unwrap().0, expected);
    for old in ["account", "quota"] {
        let error = client.put_object(old, "one", &json!({}), None).await.unwrap_err();
        assert!(error.to_string().contains("moso user set"), "{error}");
    }
}

/// Submits tasks of one job to the shards in turn.
async fn scatter(who: &Caller, task: TaskSpec, tasks: usize) -> Vec<u64> {
    let mut jobs = Vec::new();
    for shard in (1..=6).cycle().take(tasks) {
        let submission = in_shard(Submission::new(task.clone()).array(1), shard);
        jobs.push(who.client.submit(submission).await.unwrap().first_job_id);
    }
    jobs
}

async fn takes_only(worker: &mut Session, queue: &str, jobs: usize) -> Vec<Lease> {
    let leases = take(worker, queue, jobs).await;
    takes_nothing(worker, queue).await;
    leases
}

/// Waits until a job that has no worker is explained with this condition.
async fn explains(site: &Site, jobs: &[u64], leases: &[Lease], gate: &str, words: &str) {
    let job = *jobs.iter().find(|job| leases.iter().all(|lease| lease.job_id != **job)).unwrap();
    until(words, async || {
        let gates = site.cluster.client.explain(job).await.unwrap().gates;
        gates.iter().any(|has| has.name == gate && !has.passed && has.detail.contains(words))
    })
    .await;
}

async fn inheritance(site: &Site) {
    let (ann, mut worker) = (site.submitter("ann", &[]).await, site.cluster.session("inherit").await);
    site.configure(&["user set ann max_live=50"]).await;
    says(ann.submit(TaskSpec { priority: 1_501, ..own("INHERIT", "") }, 1).await, "above 1500");
    scatter(&ann, TaskSpec { priority: 1_500, ..own("INHERIT", "") }, 8).await;
    let mut leases = takes_only(&mut worker, "INHERIT", 2).await;
    let limits = site.run("user ann").await.json()["limits"].clone();
    assert_eq!((&limits["max_live"], &limits["inherited"]), (&json!(50), &json!(["max_running", "max_priority"])));

    let effects = site.run("user set ann max_running=1 --dry-run").await.json();
    assert_eq!(effects[0]["changes"], json!(["max_running 2 -> 1"]));
    assert_eq!(site.run("user ann").await.json()["limits"], limits);

    site.configure(&["user set ann max_running=3"]).await;
    leases.extend(takes_only(&mut worker, "INHERIT", 1).await);
    site.configure(&["user set ann max_running=0"]).await;
    leases.extend(take(&mut worker, "INHERIT", 2).await);
    site.configure(&["user set ann max_running="]).await;
    report(&mut worker, leases.iter().map(|lease| result(lease, Outcome::Finished)).collect()).await;
    takes_only(&mut worker, "INHERIT", 2).await;
}

async fn groups(site: &Site) {
    let (mut worker, mut jobs) = (site.cluster.session("group").await, Vec::new());
    for name in ["bob", "cat", "dan"] {
        jobs.extend(scatter(&site.submitter(name, &["higgs"]).await, own("GROUP", "higgs"), 2).await);
    }
    let leases = takes_only(&mut worker, "GROUP", 3).await;
    explains(site, &jobs, &leases, "group cap", "group higgs may run 3 jobs at once and is running 3").await;

    let fay = site.submitter("fay", &["higgs", "top"]).await;
    let task_id = fay.submit(own("GROUP", "top"), 1).await.unwrap().task_id;
    assert_eq!(take_one(&mut worker, "GROUP").await.job_id, task_id + 1, "each group has a cap of its own");
    let change = StepChange { group: Some("higgs".into()), ..StepChange::default() };
    fay.client.update_task(amendment(task_id, change, false)).await.unwrap();
    assert_eq!(site.cluster.job(task_id + 1).await.group, "top", "a running job counts where it began");

    report(&mut worker, vec![result(&leases[0], Outcome::Finished)]).await;
    takes_only(&mut worker, "GROUP", 1).await;
}

async fn cores(site: &Site) {
    let (wide, mut worker) = (site.submitter("wide", &[]).await, site.cluster.session("cores").await);
    let needs = |cores| Some(Needs { cores, ..Needs::default() });
    let never = scatter(&wide, TaskSpec { needs: needs(11), ..own("CORES", "") }, 1).await;
    let jobs = scatter(&wide, TaskSpec { needs: needs(3), ..own("CORES", "") }, 6).await;
    let leases = takes_only(&mut worker, "CORES", 3).await;
    explains(site, &jobs, &leases, "user cores", "may use 10 cores at once and is using 9").await;
    explains(site, &never, &leases, "user cores", "so it will never start").await;

    let narrower = |task_id| amendment(task_id, StepChange { needs: needs(1), ..StepChange::default() }, false);
    let running = site.cluster.job(leases[0].job_id).await.task_id;
    wide.client.update_task(narrower(running)).await.unwrap();
    assert_eq!(site.cluster.job(leases[0].job_id).await.needs, needs(3), "a running job keeps its cores");
    report(&mut worker, vec![result(&leases[0], Outcome::Finished)]).await;
    let mut leases = [&leases[1..], &takes_only(&mut worker, "CORES", 1).await].concat();

    wide.client.update_task(narrower(site.cluster.job(never[0]).await.task_id)).await.unwrap();
    report(&mut worker, leases.drain(..).map(|lease| result(&lease, Outcome::Finished)).collect()).await;
    assert!(take(&mut worker, "CORES", 3).await.iter().any(|lease| lease.job_id == never[0]));
}

async fn live_jobs(site: &Site) {
    let gil = site.submitter("gil", &["small"]).await;
    gil.submit(own("LIVE", "small"), 2).await.unwrap();
    let token = site.submitter("hal", &["small"]).await.token;
    let hal = site.caller(token, Duration::ZERO).await;
    let outside = gil.submit(own("LIVE", ""), 4).await.unwrap().task_id;
    let change = StepChange { group: Some("small".into()), ..StepChange::default() };
    says(gil.client.update_task(amendment(outside, change, false)).await, "group small is limited to 3 live jobs");
    // Other nodes hear of the first jobs a moment later.
    let refusal = eventually("the group is full", async || hal.submit(own("LIVE", "small"), 2).await.err()).await;
    assert!(refusal.contains("group small has"), "{refusal}");
    site.submitter("hal", &[]).await.submit(own("LIVE", ""), 2).await.unwrap();
}
