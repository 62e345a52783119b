//! Looks for running members of an earlier version, before this node converts its data.

use super::PeerConfig;
use super::handshake::{self, Failure, Greeted};
use futures::stream::{FuturesUnordered, StreamExt as _};
use moso_base::limits::{ACCEPT_PAUSE, PEER_BACKOFF_MAX, PEER_UNIDENTIFIED_MAX};
use moso_proto::level::LEVEL;
use std::collections::BTreeMap;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, sleep_until};

/// Returns a running member with a lower feature level. Nothing is written to disk.
///
/// It calls the `members` whose addresses are known. Others may have joined since this node's configuration was written,
/// so it also listens for long enough that each of them tries to reconnect.
pub async fn find_older_member(
    own: &PeerConfig,
    members: &BTreeMap<u32, String>,
    listener: &TcpListener,
) -> Option<u32> {
    let older = |greeted: Result<Greeted, Failure>| {
        let (other, ..) = greeted.ok()?;
        (other.cluster == own.cluster && other.level < LEVEL).then_some(other.node)
    };
    let mut calls: FuturesUnordered<_> = members.iter().map(|(&node, at)| call(own, node, at)).collect();
    let mut callers = FuturesUnordered::new();
    let (until, mut has_listened) = (Instant::now() + 2 * PEER_BACKOFF_MAX, false);
    while !(has_listened && calls.is_empty() && callers.is_empty()) {
        // Others that search at the same time would wait for this node if it fell silent.
        let accepts = !(has_listened && calls.is_empty()) && callers.len() < PEER_UNIDENTIFIED_MAX;
        let greeted = tokio::select! {
            Some(greeted) = calls.next() => greeted,
            Some(greeted) = callers.next() => greeted,
            accepted = listener.accept(), if accepts => {
                match accepted {
                    Ok((stream, _)) => callers.push(handshake::accept(own, stream)),
                    Err(_) => sleep(ACCEPT_PAUSE).await,
                }
                continue;
            }
            () = sleep_until(until), if !has_listened => {
                has_listened = true;
                continue;
            }
        };
        if let Some(node) = older(greeted) {
            return Some(node);
        }
    }
    None
}

/// A process that has the member's port open may be an earlier version that has stalled, so only an answer ends the wait.
async fn call(own: &PeerConfig, node: u32, at: &str) -> Result<Greeted, Failure> {
    loop {
        match handshake::connect(own, node, at).await {
            Err(Failure::Silent) => tracing::warn!(
                "node {node} at {at} accepts connections but does not answer, so it may still run an earlier version of \
                 moso: this node waits until that one answers or is stopped"
            ),
            answer => return answer,
        }
    }
}
