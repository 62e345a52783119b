//! Callers with the certificates, tokens and sessions of others, or with forged ones, on a cluster with certificates.

use super::client::Seen;
use super::forged::{NO_NODE, Pairs};
use super::peer::greeting;
use super::probe::{Answer, Outcome, again, ask};
use super::secure;
use super::victim::Target;
use super::{Group, How::Node, How::Own, How::User};
use crate::samples::peers::encoded;
use anyhow::{Result, bail, ensure};
use moso_client::{Client, ClientOptions, Code, Error, Secret, TlsOptions, Token};
use moso_local::ca::Pair;
use moso_node::net::peer::frame::{Frame, Handshake};
use std::sync::Arc;
use std::time::{Duration, Instant};

const WIDTH: usize = 4;
/// Longest wait for the answer to a call.
const CALL: Duration = Duration::from_secs(20);

pub(super) const GROUPS: &[Group] = &[
    Group {
        port: "who",
        must: "refused",
        attacks: &[
            ("nobody", User(|_| None)),
            ("user_of_another_authority", User(|pairs| Some(&pairs.foreign_user))),
            ("user_of_another_cluster", User(|pairs| Some(&pairs.user_of_another_cluster))),
            ("node_as_user", User(|pairs| Some(&pairs.other_node))),
            ("bad_tokens", Own(|target, until| Box::pin(bad_tokens(target, until)))),
            ("bad_tokens_over_http", Own(|target, until| Box::pin(bad_tokens_over_http(target, until)))),
        ],
    },
    Group {
        port: "who",
        must: "refused as a node",
        attacks: &[
            ("no_certificate_as_node", Node(|_| None, None)),
            ("user_as_node", Node(|pairs| Some(&pairs.user), None)),
            ("node_of_another_authority", Node(|pairs| Some(&pairs.foreign_node), None)),
            // Signed by the same authority.
            ("node_of_another_cluster", Node(|pairs| Some(&pairs.node_of_another_cluster), None)),
            // The certificate is good, but the cluster has no such node.
            ("node_without_place", Node(|pairs| Some(&pairs.no_node), Some(NO_NODE))),
            ("node_under_another_number", Node(|pairs| Some(&pairs.no_node), None)),
            // The certificate is the node's own, but the id of its store is missing.
            ("node_without_its_store", Node(|pairs| Some(&pairs.other_node), None)),
        ],
    },
    Group {
        port: "who",
        must: "no result is accepted, and the worker keeps its lease",
        attacks: &[("lease_of_another", Own(|target, until| Box::pin(lease_of_another(target, until))))],
    },
];

/// Options of a client that does not retry.
fn options(target: &Target, pair: Option<&Pair>, token: Option<&str>) -> ClientOptions {
    let identity = pair.map(|pair| (pair.cert.clone(), pair.key.clone()));
    ClientOptions {
        tls: Some(TlsOptions { ca: target.ca().to_owned(), identity, server_name: None }),
        token: token.map(|token| Token::Text(Secret::new(token.to_owned()))),
        call_deadline: CALL,
        retry_budget: Duration::ZERO,
        discover: false,
        ..ClientOptions::default()
    }
}

/// Makes a call that the node must refuse.
async fn stranger(target: &Target, what: &str, pair: Option<&Pair>, token: Option<&str>) -> Result<Outcome> {
    let client = Client::connect_with([target.api.clone()], options(target, pair, token)).await;
    let called = match client {
        Ok(client) => client.cluster().await.map(drop),
        Err(error) => Err(error),
    };
    match called {
        Err(Error::Unreachable { .. } | Error::Disconnected { .. }) => Ok(Outcome::Cut),
        Err(error) if error.code() == Some(Code::Unauthenticated) => Ok(Outcome::Refused),
        Err(error) if error.is_retryable() => Ok(Outcome::Unconnected),
        Err(error) => bail!("{what}: refused with the wrong error: {error}"),
        Ok(()) => bail!("{what}: the node serves it"),
    }
}

pub(super) async fn as_user(target: Arc<Target>, pair: fn(&Pairs) -> Option<&Pair>, until: Instant) -> Result<Seen> {
    let attempt = move |_| {
        let target = target.clone();
        async move { stranger(&target, "a call", pair(&target.forged().pairs), None).await }
    };
    again(WIDTH, until, attempt).await
}

async fn bad_tokens(target: Arc<Target>, until: Instant) -> Result<Seen> {
    let tokens = target.forged().tokens.bad.len();
    let attempt = move |turn: usize| {
        let target = target.clone();
        async move {
            let (what, token) = &target.forged().tokens.bad[turn % tokens];
            stranger(&target, what, None, Some(token)).await
        }
    };
    again(tokens, until, attempt).await
}

/// The same tokens on the ports for PanDA's programs and for pages.
async fn bad_tokens_over_http(target: Arc<Target>, until: Instant) -> Result<Seen> {
    let tokens = target.forged().tokens.bad.len();
    let attempt = move |turn: usize| {
        let target = target.clone();
        async move {
            let (what, token) = &target.forged().tokens.bad[turn / 2 % tokens];
            // PanDA's server answers 403.
            let (port, path, code) = match turn % 2 {
                0 => (&target.panda, "/api/v1/pilot/get_job_status?job_ids=1", 403),
                _ => (&target.http, "/metrics", 401),
            };
            let request =
                format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nAuthorization: Bearer {token}\r\n\r\n");
            let Some(line) = secure::line(&target, port, None, b"http/1.1").await? else {
                return Ok(Outcome::Unconnected);
            };
            let answer = ask(line, request.as_bytes()).await;
            let text = String::from_utf8_lossy(&answer.bytes);
            ensure!(text.starts_with(&format!("HTTP/1.1 {code}")), "{what} at {path}: {text:.200}");
            Ok(Outcome::Refused)
        }
    };
    again(2 * tokens, until, attempt).await
}

/// Says that it is node `node` of the cluster, or the other node, with the certificate that `pair` chooses.
pub(super) async fn as_node(
    target: Arc<Target>,
    pair: fn(&Pairs) -> Option<&Pair>,
    node: Option<u32>,
    until: Instant,
) -> Result<Seen> {
    // Whoever has stolen a certificate still does not know the id of the node's store.
    let greeting = Handshake { node: node.unwrap_or(target.other), ..greeting(&target) };
    let hello: Arc<[u8]> = encoded(&Frame::Hello(greeting)).into();
    let attempt = move |_| {
        let (target, hello) = (target.clone(), hello.clone());
        async move {
            let Some(line) = secure::line(&target, &target.peer, pair(&target.forged().pairs), b"").await? else {
                return Ok(Outcome::Cut);
            };
            let answer = ask(line, &hello).await;
            ensure!(answer.closed, "the node keeps a connection that it should refuse");
            refused(&answer)
        }
    };
    again(WIDTH, until, attempt).await
}

/// Fails if the node sent anything but a refusal.
fn refused(answer: &Answer) -> Result<Outcome> {
    // A frame begins with length and checksum. Then comes its kind.
    let refusals = [Frame::Refused(String::new()), Frame::Lost(String::new())].map(|frame| encoded(&frame)[8]);
    match answer.bytes.get(8) {
        None => Ok(Outcome::Cut),
        Some(kind) if refusals.contains(kind) => Ok(Outcome::Refused),
        _ => bail!("a stranger was let in as a node"),
    }
}

/// Another worker of the same queue sends heartbeats and results for the bystander's jobs.
async fn lease_of_another(target: Arc<Target>, until: Instant) -> Result<Seen> {
    let as_thief = options(&target, None, Some(&target.forged().tokens.thief));
    let client =
        Client::connect_with([target.api.clone()], ClientOptions { retry_budget: CALL * 3, ..as_thief }).await?;
    super::calls::forge(&target, &client, until).await
}
