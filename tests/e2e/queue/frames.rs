//! Submissions that share a frame of a stream, and so a command.

use crate::common::{Cluster, shard_of, take, task};
use moso_client::proto::ShardId;
use moso_client::proto::id::name_shard;
use moso_client::v1::jobs_client::JobsClient;
use moso_client::v1::{JobSpec, NumberedSubmission, SubmitFrame, SubmitReply, SubmitRequest, TaskSpec};
use moso_client::{Code, Submission};
use std::collections::BTreeSet;

fn request(id: [u8; 16], task: TaskSpec, body: &str) -> SubmitRequest {
    let jobs = vec![JobSpec { body: body.to_owned().into(), ..JobSpec::default() }];
    SubmitRequest { submission_id: id.to_vec().into(), task: Some(task), jobs, ..SubmitRequest::default() }
}

fn keyed(key: &str) -> TaskSpec {
    TaskSpec { unique_key: key.into(), ..task("Q") }
}

/// Sends one frame to a node, and returns the answers in the order of the requests.
async fn send(cluster: &Cluster, node: usize, requests: &[SubmitRequest]) -> Vec<Result<SubmitReply, Code>> {
    let numbered = |(number, request)| NumberedSubmission { number, request: Some(request) };
    let frame = SubmitFrame { submissions: (0..).zip(requests.iter().cloned()).map(numbered).collect() };
    let mut jobs = JobsClient::connect(format!("http://{}", cluster.nodes.addrs()[node])).await.unwrap();
    let mut stream = jobs.submit_stream(tokio_stream::once(frame)).await.unwrap().into_inner();
    let mut answers = Vec::new();
    while let Some(frame) = stream.message().await.unwrap() {
        answers.extend(frame.answers);
    }
    answers.sort_by_key(|answer| answer.number);
    assert!(answers.iter().map(|answer| answer.number).eq(0..requests.len() as u64), "each is answered once");
    answers.into_iter().map(|answer| answer.reply.ok_or_else(|| answer.fault.unwrap().code.parse().unwrap())).collect()
}

#[tokio::test]
async fn each_submission_of_a_frame_gets_its_own_answer() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let id = || cluster.client.submission_id();
    let used = id();
    let requests = [
        request(used, task("Q"), "a"),
        request(used, task("Q"), "a"),
        request(used, task("Q"), "other"),
        request(id(), keyed("k"), "b"),
        request(id(), keyed("k"), "c"),
        request(id(), TaskSpec { priority: 10_001, ..task("Q") }, "d"),
        request(id(), task("missing"), "e"),
        request([0; 16], task("Q"), "f"),
        request(name_shard(id(), ShardId(1)), TaskSpec { priority: 7, ..task("Q") }, "g"),
    ];
    let answers = send(&cluster, 0, &requests).await;
    let kinds: Vec<_> = answers.iter().map(|answer| answer.map(|reply| (reply.repeated, reply.duplicate))).collect();
    let (new, repeated, duplicate) = (Ok((false, false)), Ok((true, false)), Ok((false, true)));
    let [conflict, invalid, missing, expired] =
        [Code::Conflict, Code::Invalid, Code::NotFound, Code::SubmissionExpired].map(Err);
    assert_eq!(kinds, [new, repeated, conflict, new, duplicate, invalid, missing, expired, new]);
    assert_eq!(cluster.job(answers[8].unwrap().first_job_id).await.priority, 7);

    let alone = cluster.client.submit(Submission::try_from(requests[0].clone()).unwrap()).await.unwrap();
    assert_eq!(alone, answers[1].unwrap(), "a repeat is recognised outside a frame too");
    let leases = take(&mut cluster.session("wn").await, "Q", 3).await;
    assert_eq!(leases.iter().map(|lease| lease.body[0]).collect::<BTreeSet<_>>(), BTreeSet::from(*b"abg"));
}

#[tokio::test]
async fn a_large_frame_is_recognised_after_its_home_has_split() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    cluster.set_homes("Q", &[1]).await;
    let make = |nth: usize| {
        let task = if nth.is_multiple_of(2) { keyed(&nth.to_string()) } else { task("Q") };
        request(cluster.client.submission_id(), task, &format!("{nth:1000}"))
    };
    let requests: Vec<_> = (0..200).map(make).collect();
    let first: Vec<_> = send(&cluster, 0, &requests).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(first.iter().map(|reply| reply.task_id).collect::<BTreeSet<_>>().len(), 200);

    cluster.set_homes("Q", &[2, 3]).await;
    let again: Vec<_> = requests.into_iter().chain((0..200).map(make)).collect();
    let answers: Vec<_> = send(&cluster, 1, &again).await.into_iter().map(Result::unwrap).collect();
    for (nth, first) in first.into_iter().enumerate() {
        assert_eq!(answers[nth], SubmitReply { repeated: true, ..first });
        match answers[200 + nth] {
            reply if nth % 2 == 0 => assert_eq!(reply, SubmitReply { duplicate: true, ..first }),
            reply => assert!(!reply.repeated && shard_of(reply.task_id) != 1, "{reply:?}"),
        }
    }
}
