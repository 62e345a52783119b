//! The standard gRPC services: health checks and reflection.

use super::{raw, secure, token};
use crate::common::{Cluster, DEADLINE};
use moso_local::LocalOptions;
use tonic::{Code, Request, Streaming};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

fn about(service: &str) -> HealthCheckRequest {
    HealthCheckRequest { service: service.into() }
}

async fn next(watch: &mut Streaming<HealthCheckResponse>) -> Option<ServingStatus> {
    tokio::time::timeout(DEADLINE, watch.message()).await.unwrap().unwrap().map(|reply| reply.status())
}

async fn single() -> Cluster {
    Cluster::start_with(LocalOptions { secure: true, nodes: 1, ..LocalOptions::default() }).await
}

#[tokio::test]
async fn grpc_health_needs_no_token_and_announces_a_shutdown() {
    let mut cluster = single().await;
    let mut health = HealthClient::new(raw::channel(&cluster, 0).await);
    for service in ["", "moso.v1.Jobs"] {
        assert_eq!(health.check(about(service)).await.unwrap().get_ref().status(), ServingStatus::Serving);
    }
    assert_eq!(health.check(about("moso.v1.Job")).await.unwrap_err().code(), Code::NotFound);

    let mut watch = health.watch(about("")).await.unwrap().into_inner();
    assert_eq!(next(&mut watch).await, Some(ServingStatus::Serving));
    let mut others = Vec::new();
    for _ in 1..256 {
        others.push(health.watch(about("other")).await.unwrap().into_inner());
    }
    assert_eq!(next(&mut others[0]).await, Some(ServingStatus::ServiceUnknown));
    assert_eq!(health.watch(about("")).await.unwrap_err().code(), Code::ResourceExhausted);

    assert!(cluster.nodes.stop_node(1).await.unwrap());
    assert_eq!(next(&mut watch).await, Some(ServingStatus::NotServing));
    assert_eq!(next(&mut watch).await, None);
}

#[tokio::test]
async fn grpc_health_fails_without_a_majority() {
    let mut cluster = secure().await;
    let mut health = HealthClient::new(raw::channel(&cluster, 0).await);
    let mut watch = health.watch(about("")).await.unwrap().into_inner();
    while next(&mut watch).await.unwrap() != ServingStatus::Serving {}
    cluster.nodes.kill(2).unwrap();
    cluster.nodes.kill(3).unwrap();
    assert_eq!(next(&mut watch).await, Some(ServingStatus::NotServing));
}

#[tokio::test]
async fn grpc_reflection_describes_the_api_to_users() {
    let cluster = single().await;
    let bearer = format!("Bearer {}", token(&cluster, "anna", &[], &["submitter"]));
    // The two versions have the same messages, but as different types.
    macro_rules! check {
        ($version:ident) => {{
            use pb::server_reflection_request::MessageRequest::{FileContainingSymbol, ListServices};
            use pb::server_reflection_response::MessageResponse::FileDescriptorResponse;
            use tonic_reflection::pb::$version as pb;

            let mut client = pb::server_reflection_client::ServerReflectionClient::new(raw::channel(&cluster, 0).await);
            let questions = [ListServices(String::new()), FileContainingSymbol("moso.v1.Jobs.Submit".into())]
                .map(|question| pb::ServerReflectionRequest { host: String::new(), message_request: Some(question) });
            let anonymous = client.server_reflection_info(tokio_stream::iter(questions.clone())).await;
            assert_eq!(anonymous.unwrap_err().code(), Code::Unauthenticated);

            let mut request = Request::new(tokio_stream::iter(questions));
            request.metadata_mut().insert("authorization", bearer.parse().unwrap());
            let mut replies = client.server_reflection_info(request).await.unwrap().into_inner();
            let services = format!("{:?}", replies.message().await.unwrap());
            assert!(services.contains("moso.v1.Workers") && services.contains("grpc.health.v1.Health"), "{services}");
            let reply = replies.message().await.unwrap().unwrap().message_response;
            let Some(FileDescriptorResponse(files)) = reply else { panic!("{reply:?}") };
            assert!(String::from_utf8_lossy(&files.file_descriptor_proto[0]).contains("SubmitRequest"));
        }};
    }
    check!(v1);
    check!(v1alpha);
}
