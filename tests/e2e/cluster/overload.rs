//! What a cluster still does while submissions have used up their share of every node's memory.

use crate::common::{Cluster, DEADLINE, heartbeat, refusal, report, result, take_one, task};
use crate::security::raw;
use moso_client::v1::jobs_client::JobsClient;
use moso_client::v1::{JobSpec, Outcome, Selector, SubmitAnswers, SubmitFrame};
use moso_client::{Client, ClientOptions, Code, Error, JobKind, Submission};
use std::time::Duration;
use tokio::sync::mpsc::{Sender, channel};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Streaming};

/// A job whose return value is so large that the worker must upload it.
#[derive(serde::Serialize, serde::Deserialize)]
struct Pad;

impl JobKind for Pad {
    const NAME: &str = "pad";
    type Output = String;
}

const LARGE_BYTES: usize = 300_000;

/// Opens streams for submissions until every node refuses them. Unlike a flood, this does not depend on the machine's
/// speed, and the overload lasts until the streams are dropped.
async fn overload(cluster: &Cluster) -> Vec<(Sender<SubmitFrame>, Streaming<SubmitAnswers>)> {
    let token = std::fs::read_to_string(&cluster.nodes.credentials().unwrap().token).unwrap();
    let mut streams = Vec::new();
    for node in 0..cluster.nodes.addrs().len() {
        let mut jobs = JobsClient::new(raw::channel(cluster, node).await);
        let refused = loop {
            let (sender, frames) = channel(1);
            let mut request = Request::new(ReceiverStream::new(frames));
            request.metadata_mut().insert("authorization", format!("Bearer {}", token.trim()).parse().unwrap());
            match jobs.submit_stream(request).await {
                Ok(stream) => streams.push((sender, stream.into_inner())),
                Err(status) => break status,
            }
        };
        assert!(refused.message().contains("no memory left"), "{refused}");
    }
    streams
}

async fn connect(cluster: &Cluster, retry_budget: Duration) -> Client {
    let options = cluster.nodes.client_options(ClientOptions { retry_budget, ..ClientOptions::default() });
    Client::connect_with(cluster.nodes.addrs(), options).await.unwrap()
}

fn large_submission() -> Submission {
    Submission::new(task("Q")).jobs(vec![JobSpec { body: vec![0; LARGE_BYTES / 10].into(), ..JobSpec::default() }; 10])
}

#[tokio::test]
async fn submissions_are_refused_while_workers_and_operators_continue() {
    let mut options = Cluster::production_options();
    options.env.push(("MOSO_NODE_API_MEMORY_MIB".into(), "32".into()));
    let cluster = Cluster::start_with(options).await;
    cluster.queue("Q").await;
    cluster.queue("typed").await;
    cluster.submit_one(task("Q")).await;
    let mut session = cluster.session("early").await;
    let running = [take_one(&mut session, "Q").await];
    let waiting = cluster.client.queue("typed").enqueue(Pad).await.unwrap();

    let streams = overload(&cluster).await;

    // The request for inputs gets its proper answer: this job has none.
    assert_eq!(refusal(cluster.client.inputs(running[0].job_id).await).0, Code::NotFound);
    heartbeat(&mut session, &running, &Default::default()).await;
    report(&mut session, vec![result(&running[0], Outcome::Finished)]).await;

    let late = connect(&cluster, DEADLINE).await;
    let worker = late.queue("typed").worker().handle(|_: Pad, _ctx| async { Ok("x".repeat(LARGE_BYTES)) });
    let worker = tokio::spawn(worker.run());
    assert_eq!(tokio::time::timeout(DEADLINE, waiting.output()).await.unwrap().unwrap().len(), LARGE_BYTES);

    cluster.queue("made-during-overload").await;
    cluster.list(Selector::default(), 10).await;

    let user = connect(&cluster, Duration::ZERO).await;
    for error in [user.submit(large_submission()).await.err(), user.put_file("input".into()).await.err()] {
        assert!(matches!(error, Some(Error::Unavailable { code: Code::Busy, retry_after: Some(_), .. })), "{error:?}");
    }

    drop(streams);
    late.submit(large_submission()).await.unwrap();
    worker.abort();
}

#[tokio::test]
async fn a_starting_worker_waits_for_a_busy_node_but_not_for_one_that_is_down() {
    use moso_client::{Client, ClientOptions, JobOutcome, Worker};
    let options = moso_local::LocalOptions { nodes: 1, shards: 1, ..Default::default() };
    let mut cluster = Cluster::start_with(options).await;
    cluster.queue("Q").await;
    let (job, budget) = (cluster.submit_one(task("Q")).await, Duration::from_secs(2));
    let options = ClientOptions { retry_budget: budget, call_deadline: budget, ..Default::default() };
    let client = crate::common::eventually("it connects", async || {
        Client::connect_with(cluster.nodes.addrs(), options.clone()).await.ok()
    })
    .await;
    let work = || Worker::new(&client).queue("Q").run(|_| async { JobOutcome::finished() });
    cluster.nodes.pause(1).unwrap();
    let mut worker = tokio::spawn(work());
    assert!(tokio::time::timeout(3 * budget, &mut worker).await.is_err(), "the worker gave up");
    cluster.nodes.resume(1).unwrap();
    cluster.job_in(job, "finished").await;
    worker.abort();
    cluster.nodes.kill(1).unwrap();
    assert!(matches!(work().await, Err(moso_client::Error::Unreachable { .. })));
}
