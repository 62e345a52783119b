//! A direct connection has the rights and limits of a gRPC session.

use super::raw::{direct, hello, key_exchange, read};
use super::token;
use crate::common::{Cluster, run};
use moso_client::v1::{Hello, LeaseRequest, WorkerFrame};
use moso_local::LocalOptions;
use moso_proto::MESSAGE_BYTES_MAX;
use moso_proto::direct::Record;
use rustls::{HandshakeKind, NamedGroup};

async fn node() -> Cluster {
    Cluster::start_with(LocalOptions { nodes: 1, shards: 1, secure: true, ..LocalOptions::default() }).await
}

#[tokio::test]
async fn the_key_exchange_is_post_quantum_and_takes_one_round_trip() {
    let cluster = node().await;
    let agreed = key_exchange(&cluster.nodes.credentials().unwrap().ca, &cluster.nodes.addrs()[0]).await;
    assert_eq!(agreed, (NamedGroup::X25519MLKEM768, HandshakeKind::Full));
}

#[tokio::test]
async fn a_caller_without_valid_credentials_is_told_so_and_disconnected() {
    let cluster = node().await;
    for authorization in ["", "Bearer forged", "Bearer a\nb"] {
        let (mut connection, answer) = direct(&cluster, authorization).await;
        assert!(answer.contains("token"), "{authorization:?}: {answer:?}");
        assert_eq!(read(&mut connection).await, None);
    }
}

#[tokio::test]
async fn a_session_gets_only_its_own_queues_and_ends_when_its_user_is_locked_out() {
    let cluster = node().await;
    cluster.queue("Q").await;
    let token = token(&cluster, "site", &[], &["worker:OTHER"]);
    let (mut connection, answer) = direct(&cluster, &format!("Bearer {token}")).await;
    assert_eq!(answer, "");
    let lease = LeaseRequest { request_id: 1, queues: vec!["Q".into()], max_jobs: 1, ..LeaseRequest::default() };
    connection.queue(&WorkerFrame { hello: Some(hello(7, 0)), lease: Some(lease), ..WorkerFrame::default() });
    let reply = loop {
        let Some(Record::Message(frame)) = read(&mut connection).await else { panic!("the session has ended") };
        if let Some(reply) = frame.lease {
            break reply;
        }
    };
    assert_eq!(reply.fault.unwrap().code, "forbidden");
    run(crate::web::moso(&cluster).args(["--json", "user", "offboard", "site"])).await.json();
    assert!(matches!(read(&mut connection).await, Some(Record::Text(reason)) if reason.contains("expired")));
}

#[tokio::test]
async fn a_message_that_is_too_large_ends_the_connection() {
    let cluster = node().await;
    let (mut connection, _) =
        direct(&cluster, &format!("Bearer {}", token(&cluster, "site", &[], &["worker:Q"]))).await;
    let hello = Hello { worker: "w".repeat(MESSAGE_BYTES_MAX), ..hello(7, 0) };
    connection.queue(&WorkerFrame { hello: Some(hello), ..WorkerFrame::default() });
    assert_eq!(read(&mut connection).await, None);
}
