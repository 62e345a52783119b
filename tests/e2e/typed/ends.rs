//! The ends that nodes push, and reads of jobs that are not in the store yet.

use crate::common::{Cluster, DEADLINE, task, until};
use crate::security::{raw, secure, token, user};
use moso_client::v1::act_request::Action;
use moso_client::v1::ends_client::EndsClient;
use moso_client::v1::{ActRequest, AwaitFrame, Kill, Selector, TaskSpec};
use moso_client::{Client, Submission};
use moso_proto::id::{ShardId, name_shard};
use tokio::time::timeout;

async fn kill(client: &Client, jobs: &[u64]) {
    let selector = Some(Selector { jobs: jobs.to_vec(), ..Selector::default() });
    client
        .act(ActRequest { selector, action: Some(Action::Kill(Kill::default())), ..ActRequest::default() })
        .await
        .unwrap();
}

async fn submit(client: &Client) -> u64 {
    let id = name_shard(client.submission_id(), ShardId(1));
    client
        .submit(Submission::new(TaskSpec { owner: String::new(), ..task("Q") }).job("body").with_id(id))
        .await
        .unwrap()
        .first_job_id
}

#[tokio::test]
async fn a_stream_reports_the_ends_of_its_callers_jobs_only() {
    let cluster = secure().await;
    cluster.queue("Q").await;
    let (ann, bob) =
        (user(&cluster, "ann", &[], &["submitter"]).await, user(&cluster, "bob", &[], &["submitter"]).await);
    let bearer = format!("Bearer {}", token(&cluster, "ann", &[], &["submitter"]));
    // A node also declines a job if the shard's leader changes.
    until("the end of ann's job is pushed", async || {
        let (own, foreign) = (submit(&ann).await, submit(&bob).await);
        let shards = cluster.client.cluster().await.unwrap().shards;
        let leader = shards.iter().find(|view| view.shard == 1).unwrap().leader.max(1);
        let mut request =
            tonic::Request::new(tokio_stream::once(AwaitFrame { job_ids: vec![own, foreign, own + 999] }));
        request.metadata_mut().insert("authorization", bearer.parse().unwrap());
        let mut stub = EndsClient::new(raw::channel(&cluster, leader as usize - 1).await);
        let (mut stream, mut answers) = (stub.await_stream(request).await.unwrap().into_inner(), Vec::new());
        // The answer for the unknown job shows that the shard has seen the frame.
        while let Some(frame) = timeout(DEADLINE, stream.message()).await.unwrap().unwrap() {
            answers.extend(frame.answers);
            kill(&cluster.client, &[own, foreign]).await;
        }
        answers.sort_by_key(|answer| answer.position);
        assert!(answers.len() == 3 && answers[1..].iter().all(|answer| answer.end.is_none()), "{answers:?}");
        answers[0].end.as_ref().is_some_and(|end| end.job_id == own && end.state == "cancelled")
    })
    .await;
}

#[tokio::test]
async fn a_job_and_its_task_look_the_same_before_and_after_they_are_written() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let id = submit(&cluster.client).await;
    kill(&cluster.client, &[id]).await;
    let job = cluster.job(id).await;
    let task = cluster.task(job.task_id).await;
    assert_eq!(job.log.last().unwrap().state, "cancelled");
    // A list writes the state.
    cluster.client.list_jobs(Default::default()).await.unwrap();
    assert_eq!((cluster.job(id).await, cluster.task(job.task_id).await), (job, task));
}
