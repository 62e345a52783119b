//! The lists of a task's jobs are complete, or refused.

use super::tasks::{call, submit, task};
use super::{QUEUE, panda_cluster_with};
use crate::common::{http, report, result, take};
use moso_client::v1::{JobResult, Outcome};
use moso_local::LocalOptions;
use moso_needs::needs;
use serde_json::json;

/// A node has 30 s for a reply, and an unoptimised one needs several of them for these.
#[needs(cores)]
#[tokio::test]
async fn no_list_of_a_large_task_is_cut() {
    let cluster = panda_cluster_with(LocalOptions { nodes: 1, ..LocalOptions::default() }).await;
    let address = &cluster.nodes.panda_addrs()[0];
    let with_jobs = async |jobs: u32| {
        let task = task(&format!("user.ann.{jobs}/"), json!({"nJobs": jobs, "skipScout": true, "maxAttempt": 1}));
        submit(address, &task).await["data"].as_u64().unwrap()
    };
    let get = async |call: &str, id: u64| http::get(address, &format!("/api/v1/{call}task_id={id}")).await.json();

    let id = with_jobs(2_030).await;
    let mut session = cluster.session("wn1").await;
    for (jobs, outcome) in
        [(1_000, Outcome::Finished), (1_000, Outcome::Finished), (10, Outcome::Finished), (5, Outcome::Failed)]
    {
        let leases = take(&mut session, QUEUE, jobs).await;
        report(
            &mut session,
            leases
                .iter()
                .map(|lease| JobResult { details: r#"{"meta_data": {}}"#.into(), ..result(lease, outcome) })
                .collect(),
        )
        .await;
    }
    call(address, "kill", json!({"task_id": id})).await;
    cluster.ended_task(id).await;
    for (call, length) in [
        ("task/get_job_descriptions?", 2_030),
        ("task/get_job_descriptions?unsuccessful_only=True&", 20),
        ("job/get_metadata_for_analysis_jobs?", 2_010),
    ] {
        let reply = get(call, id).await;
        assert_eq!(
            (
                reply["data"].as_array().map(Vec::len).or(reply["data"].as_object().map(|by_id| by_id.len())),
                reply["message"].as_str()
            ),
            (Some(length), Some("")),
            "{call}"
        );
    }

    let id = with_jobs(100_001).await;
    for (call, success, words) in [
        ("task/get_job_descriptions?", false, "more than 10000 jobs"),
        ("task/get_job_ids?", false, "more than 100000 jobs"),
        ("task/get_details?", true, "only the first 100000"),
    ] {
        let reply = get(call, id).await;
        let message = reply["message"].as_str().unwrap();
        assert!(reply["success"] == success && message.contains(words), "{call}: {message}");
    }
}
