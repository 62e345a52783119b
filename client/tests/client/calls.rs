//! Single calls: which failures are retried, on which node, and which errors are returned.

use crate::node::{Node, describe, options, status, within};
use futures::StreamExt;
use moso_client::proto::object::Queue;
use moso_client::v1::{ActRequest, TaskSpec, TaskView};
use moso_client::{Client, ClientOptions, Code, Error, Submission};
use std::time::Duration;
use tokio::net::TcpListener;

fn submission() -> Submission {
    Submission::new(TaskSpec::default()).array(3)
}

#[tokio::test]
async fn a_cluster_that_needs_an_upgrade_is_refused_but_one_that_is_starting_is_not() {
    let node = Node::start().await;
    node.pose_as("0.4.0", 9);
    let error = Client::connect([node.address.clone()]).await.err().unwrap();
    assert_eq!(error.code(), Some(Code::WrongState));
    assert!(error.to_string().contains("runs moso 0.4.0") && error.to_string().contains("stop all nodes"), "{error}");
    node.pose_as(env!("CARGO_PKG_VERSION"), 1);
    Client::connect([node.address.clone()]).await.unwrap();
}

#[tokio::test]
async fn a_submission_goes_to_the_leader_of_its_shard() {
    let (a, b) = (Node::start().await, Node::start().await);
    describe(&[&a, &b], 1);
    let client = Client::connect([a.address.clone()]).await.unwrap();
    assert_eq!(client.addresses(), [a.address.clone(), b.address.clone()]);
    for _ in 0..4 {
        within(client.submit(submission())).await.unwrap();
    }
    assert_eq!((a.submissions().len(), b.submissions().len()), (0, 4));
}

#[tokio::test]
async fn a_repeat_follows_the_hint_and_keeps_the_submission_id() {
    let (a, b) = (Node::start().await, Node::start().await);
    describe(&[&a, &b], 0);
    let client = Client::connect([a.address.clone()]).await.unwrap();
    a.refuse(status(Code::NotLeader, None, Some(&b.address)));
    b.refuse(status(Code::Busy, Some(1), None));
    let wanted = submission();
    let id = wanted.id();
    let reply = within(client.submit(wanted)).await.unwrap();
    // The hint is remembered, so the last attempt goes to b as well.
    assert!(reply.repeated);
    assert_eq!((a.submissions().len(), b.submissions().len()), (1, 2));
    let seen = [a.submissions(), b.submissions()].concat();
    assert!(seen.iter().all(|request| request.submission_id[..] == id));
}

#[tokio::test]
async fn submissions_made_together_share_a_stream_and_are_told_apart() {
    let node = Node::start().await;
    let client = Client::connect([node.address.clone()]).await.unwrap();
    let submit = |jobs| {
        let client = client.clone();
        async move { client.submit(Submission::new(TaskSpec::default()).array(jobs)).await }
    };
    let replies = within(futures::future::join_all((1..=500).map(submit))).await;
    let jobs: Vec<u32> = replies.into_iter().map(|reply| reply.unwrap().jobs).collect();
    assert_eq!(jobs, Vec::from_iter(1..=500));
    // Dropping one submission does not affect the others.
    drop(tokio::time::timeout(Duration::ZERO, submit(7)).await);
    assert_eq!(within(submit(8)).await.unwrap().jobs, 8);
    let large = Submission::new(TaskSpec::default()).job(vec![0; 100_000]).job(vec![1]);
    assert_eq!(within(client.submit(large)).await.unwrap().jobs, 2);
    assert_eq!(node.submission_streams(), 1);
}

#[tokio::test]
async fn a_stream_that_breaks_is_opened_again_and_the_submission_repeated() {
    let node = Node::start().await;
    let client = Client::connect([node.address.clone()]).await.unwrap();
    within(client.submit(submission())).await.unwrap();
    node.refuse(tonic::Status::aborted("the stream breaks"));
    let reply = within(client.submit(submission())).await.unwrap();
    assert!(reply.repeated, "the first attempt may have taken effect");
    assert_eq!((node.submissions().len(), node.submission_streams()), (3, 2));
}

#[tokio::test]
async fn a_repeated_action_says_that_its_counts_may_be_too_low() {
    let node = Node::start().await;
    let client = Client::connect([node.address.clone()]).await.unwrap();
    assert!(!within(client.act(ActRequest::default())).await.unwrap().interrupted);
    for dry_run in [false, true] {
        node.refuse(status(Code::NotLeader, None, None));
        let reply = within(client.act(ActRequest { dry_run, ..ActRequest::default() })).await.unwrap();
        assert_eq!(reply.interrupted, !dry_run);
    }
}

#[tokio::test]
async fn a_call_that_times_out_in_a_partial_outage_names_the_shard() {
    let node = Node::start().await;
    let options = ClientOptions { retry_budget: Duration::from_secs(2), ..options() };
    let client = Client::connect_with([node.address.clone()], options).await.unwrap();
    node.lose_leader();
    (0..100).for_each(|_| node.refuse(tonic::Status::cancelled("timeout expired")));
    let error = within(client.act(ActRequest::default())).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
    assert!(error.to_string().ends_with("shards without a leader (1): see `moso status`"), "{error}");
}

#[tokio::test]
async fn a_refusal_is_final() {
    let node = Node::start().await;
    let client = Client::connect([node.address.clone()]).await.unwrap();
    node.refuse(status(Code::Conflict, None, None));
    let error = within(client.submit(submission())).await.unwrap_err();
    assert!(matches!(error, Error::Refused { code: Code::Conflict, .. }));
    assert_eq!(node.submissions().len(), 1);
}

#[tokio::test]
async fn an_expired_id_leaves_the_outcome_unknown_only_after_an_attempt_without_an_answer() {
    let node = Node::start().await;
    let client = Client::connect([node.address.clone()]).await.unwrap();
    for (is_lost, expected) in [(false, Code::SubmissionExpired), (true, Code::OutcomeUnknown)] {
        if is_lost {
            node.refuse(tonic::Status::aborted("the stream breaks"));
        }
        node.refuse(status(Code::SubmissionExpired, None, None));
        let error = within(client.submit(submission())).await.unwrap_err();
        assert_eq!((error.code(), error.is_retryable()), (Some(expected), false), "{error}");
    }
    assert_eq!(node.submissions().len(), 3);
}

#[tokio::test]
async fn a_wait_beyond_the_budget_is_the_callers() {
    let node = Node::start().await;
    let options = ClientOptions { retry_budget: Duration::from_secs(5), ..options() };
    let client = Client::connect_with([node.address.clone()], options).await.unwrap();
    node.refuse(status(Code::Busy, Some(3_600_000), None));
    let error = within(client.submit(submission())).await.unwrap_err();
    assert_eq!(error.code(), Some(Code::Busy));
    assert_eq!(error.retry_after(), Some(Duration::from_secs(3600)));
    assert_eq!(node.submissions().len(), 1);
}

#[tokio::test]
async fn a_dead_node_is_passed_over() {
    let (dead, live) = (Node::start().await, Node::start().await);
    describe(&[&dead, &live], 0);
    let client = Client::connect([live.address.clone()]).await.unwrap();
    drop(dead);
    let reply = within(client.submit(submission())).await.unwrap();
    assert_eq!((reply.jobs, live.submissions().len()), (3, 1));
}

#[tokio::test]
async fn without_any_node_it_says_so() {
    // After binding and dropping, nobody listens on this address.
    let address = {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        listener.local_addr().unwrap().to_string()
    };
    let options = ClientOptions { retry_budget: Duration::ZERO, ..options() };
    let result = within(Client::connect_with([address.clone()], options)).await;
    let error = result.err().expect("nobody is there");
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
    assert_eq!(error.to_string().matches(&address).count(), 1, "{error}");
}

#[tokio::test]
async fn a_broken_watch_goes_on_until_the_task_has_ended() {
    let node = Node::start().await;
    let view = |state: &str| Ok(TaskView { state: state.into(), ..TaskView::default() });
    node.show_task(vec![view("ready"), Err(status(Code::NotLeader, None, None))]);
    node.show_task(vec![view("running")]);
    node.show_task(vec![view("running"), view("done")]);
    let client = Client::connect([node.address.clone()]).await.unwrap();
    let views: Vec<_> = within(client.watch_task(17).collect()).await;
    let states: Vec<_> = views.into_iter().map(|view| view.unwrap().state).collect();
    assert_eq!(states, ["ready", "running", "done"]);

    let views: Vec<_> = within(client.watch_task(17).collect()).await;
    assert_eq!(views.len(), 1);
    assert_eq!(views[0].as_ref().unwrap_err().code(), Some(Code::NotFound));
}

#[tokio::test]
async fn a_slow_reader_sees_the_end_of_a_task_that_is_retried_at_once() {
    let node = Node::start().await;
    let view = |state: &str| Ok(TaskView { state: state.into(), ..TaskView::default() });
    node.show_task(vec![view("running"), view("failed")]);
    let client = Client::connect([node.address.clone()]).await.unwrap();
    let mut slow = client.watch_task(17);
    let first = within(slow.next()).await.unwrap().unwrap();
    // This watch reads the remaining view at the latest, and then learns that the task is gone.
    while within(client.wait_for_task(17)).await.is_ok() {}
    let rest: Vec<_> = within(slow.collect()).await;
    assert_eq!(rest.into_iter().map(Result::unwrap).next_back().unwrap_or(first).state, "failed");
}

#[tokio::test]
async fn objects_carry_their_author_and_expectation() {
    let node = Node::start().await;
    let client = Client::connect_with([node.address.clone()], options()).await.unwrap();
    let queue = Queue::default();
    let stored = client.put_object("queue", "CERN", &queue, Some(0)).await.unwrap();
    assert_eq!(serde_json::from_str::<Queue>(&stored.json).unwrap(), queue);
    let seen = node.objects();
    assert_eq!(seen[0].expected_version, Some(0));
    assert_eq!(seen[0].author, "tester");
}

#[tokio::test]
async fn a_change_whose_answer_was_lost_does_not_conflict_with_itself() {
    let node = Node::start().await;
    let client = Client::connect_with([node.address.clone()], options()).await.unwrap();
    let create = async |max_running, is_lost: bool| {
        if is_lost {
            node.refuse(tonic::Status::aborted("the stream breaks"));
        }
        node.refuse(status(Code::VersionMismatch, None, None));
        client.put_object("queue", "CERN", &Queue { max_running, ..Queue::default() }, Some(0)).await
    };
    assert_eq!(create(5, true).await.unwrap().version, 1);
    assert_eq!(create(5, false).await.unwrap_err().code(), Some(Code::VersionMismatch));
    assert!(create(6, true).await.unwrap_err().to_string().contains("may have made this change"));
}

#[tokio::test]
async fn a_node_that_missed_the_upgrade_is_passed_over() {
    let (old, current) = (Node::start().await, Node::start().await);
    old.pose_as("0.5.0", 10);
    for addresses in [[&old, &current], [&current, &old]] {
        let client = Client::connect_with(addresses.map(|node| node.address.clone()), options()).await.unwrap();
        assert_eq!(client.addresses()[0], current.address);
    }
}

#[tokio::test]
async fn a_refusal_after_a_lost_answer_neither_hides_nor_doubles_jobs() {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Ping;
    impl moso_client::JobKind for Ping {
        const NAME: &str = "ping";
        type Output = ();
    }

    let node = Node::start().await;
    let queue = Client::connect([node.address.clone()]).await.unwrap().queue("pings-*");
    let enqueue = || within(queue.enqueue_all([Ping, Ping]).into_future());
    node.refuse(status(Code::Forbidden, None, None));
    assert_eq!(enqueue().await.unwrap_err().uncertain, 0);

    node.refuse(tonic::Status::aborted("the stream breaks"));
    node.refuse(status(Code::Forbidden, None, None));
    assert_eq!(enqueue().await.unwrap_err().uncertain, 2);

    node.refuse(tonic::Status::aborted("the stream breaks"));
    node.refuse(status(Code::NotFound, None, None));
    enqueue().await.unwrap();
    let sent = node.submissions();
    assert_eq!(sent[3].submission_id, sent[5].submission_id);
}
