//! Invalid requests are refused with a code and a message that names the mistake, and harm nobody else.

use crate::common::{Cluster, refusal, refused, report, result, take_one, task};
use moso_client::Code;
use moso_client::v1::{JobResult, ListRequest, Outcome, Selector};

#[tokio::test]
async fn unknown_ids_and_forged_results_change_nothing() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let id = cluster.submit_one(task("Q")).await;
    // A shard that does not exist, an id not yet in use, the task's id, and the largest number.
    for job in [0, 17, 4_095 << 40 | 5, id + 1_000_000, id - 1, u64::MAX] {
        assert_eq!(refusal(cluster.client.job(job).await).0, Code::NotFound, "job {job}");
        assert_eq!(refusal(cluster.client.explain(job).await).0, Code::NotFound, "job {job}");
    }
    for task in [0, 17, id, id + 1_000_000, u64::MAX] {
        assert_eq!(refusal(cluster.client.task(task).await).0, Code::NotFound, "task {task}");
    }
    let list = |selector, cursor: &str| {
        cluster.client.list_jobs(ListRequest {
            selector: Some(selector),
            limit: 5,
            cursor: cursor.into(),
            ..ListRequest::default()
        })
    };
    let of_queue = |queue: &str| Selector { queue: queue.into(), ..Selector::default() };
    assert_eq!(refusal(list(of_queue("none"), "").await).0, Code::NotFound);
    assert_eq!(refusal(list(of_queue("Q"), "nonsense").await).0, Code::Invalid);
    let states = Selector { states: vec!["asleep".into()], ..Selector::default() };
    assert!(refusal(list(states, "").await).1.contains("asleep"));

    let (mut holder, mut other) = (cluster.session("holder").await, cluster.session("other").await);
    let lease = take_one(&mut holder, "Q").await;
    let done =
        |job_id, attempt| JobResult { job_id, attempt, outcome: Outcome::Finished.into(), ..JobResult::default() };
    assert_eq!(refused(&mut other, done(id, 1)).await, Code::ForeignLease);
    assert_eq!(refused(&mut holder, done(id, 0)).await, Code::StaleAttempt);
    assert_eq!(refused(&mut holder, done(id, 2)).await, Code::NotFound);
    for job in [0, 17, 4_095 << 40 | 5, id + 1_000_000, u64::MAX] {
        assert_eq!(refused(&mut holder, done(job, 1)).await, Code::NotFound, "job {job}");
    }
    let nothing = JobResult { outcome: 0, ..done(id, 1) };
    assert_eq!(refused(&mut holder, nothing).await, Code::Invalid);
    let long = JobResult { output: vec![b'x'; 5_000].into(), ..done(id, 1) };
    assert_eq!(refused(&mut holder, long).await, Code::TooLarge);
    assert_eq!(cluster.job(id).await.state, "sent");
    report(&mut holder, vec![result(&lease, Outcome::Finished)]).await;
    assert_eq!(cluster.job(id).await.state, "finished");
}
