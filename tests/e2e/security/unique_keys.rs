//! A unique key belongs to its owner. The other rules are tested in `node/queue/scripts`.

use super::{own, secure, user};
use crate::common::{failure, in_shard, refusal, report, result, retry, take_one};
use moso_client::v1::{JobResult, Outcome, Selector, TaskSpec, TraceContext};
use moso_client::{Code, Submission};

#[tokio::test]
async fn a_unique_key_is_private_and_held_until_its_task_ends() {
    let cluster = secure().await;
    cluster.queue("Q").await;
    let anna = user(&cluster, "anna", &[], &["submitter"]).await;
    let bob = user(&cluster, "bob", &[], &["submitter"]).await;
    let traceparent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".into();
    let trace_context = Some(TraceContext { traceparent, tracestate: "a=1".into() });
    let spec = TaskSpec { unique_key: "cat.png".into(), trace_context, retry: retry(1, 0), ..own("Q") };
    let submission = || Submission::new(spec.clone()).job("x");

    // The key decides, although the submission IDs name different shards.
    let racing = (1..=6).cycle().take(20).map(|shard| anna.submit(in_shard(submission(), shard)));
    let replies = futures::future::try_join_all(racing).await.unwrap();
    let task = replies[0].task_id;
    assert!(replies.iter().all(|reply| reply.task_id == task), "{replies:?}");
    assert_eq!(replies.iter().filter(|reply| !reply.duplicate).count(), 1);
    assert_eq!(anna.task(task).await.unwrap().unique_key, "cat.png");
    assert_eq!(bob.task(task).await.unwrap().unique_key, "");

    let mut session = cluster.session("wn1").await;
    let lease = take_one(&mut session, "Q").await;
    assert_eq!(lease.trace_context, spec.trace_context);
    report(&mut session, vec![JobResult { retry_after_ms: Some(3_600_000), ..result(&lease, Outcome::Released) }])
        .await;
    let verdict = anna.explain(lease.job_id).await.unwrap().verdict;
    assert!(verdict.contains("asked to run again later"), "{verdict}");
    assert!(anna.submit(submission()).await.unwrap().duplicate);

    let again = Selector { tasks: vec![task], ..Selector::default() };
    anna.retry(again.clone()).await.unwrap();
    let lease = take_one(&mut session, "Q").await;
    report(&mut session, vec![failure(&lease, 1, "broken")]).await;
    for client in [&anna, &bob] {
        assert!(!client.submit(submission()).await.unwrap().duplicate);
    }
    assert_eq!(refusal(anna.retry(again).await).0, Code::Conflict);
}
