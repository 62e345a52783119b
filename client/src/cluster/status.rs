//! Asks how the cluster is, and not only a node that is cut off from it.

use crate::client::Client;
use crate::error::Unreached;
use crate::error::{Error, Result};
use crate::net::retry::Failure;
use crate::net::stubs::admin;
use crate::net::view::parse;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use moso_proto::health::Status;
use moso_proto::v1::ClusterRequest;
use rand::seq::SliceRandom as _;
use std::time::{Duration, Instant};

/// Maximum number of nodes that are asked for a second opinion, and how long they have.
const OTHERS_MAX: usize = 4;
const PATIENCE: Duration = Duration::from_secs(2);
/// How long calls avoid a node that the others cannot reach. It would accept them, and then wait in vain.
const AVOID: Duration = Duration::from_secs(3);

impl Client {
    /// Like [`cluster`](Self::cluster), with the ends of the nodes' certificates and the state of their clocks.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn status(&self) -> Result<Status> {
        let request = ClusterRequest { local: false };
        let ask = |node: crate::net::pool::Node, call| async move {
            admin(&node).cluster(call).await.map(|reply| reply.map(|reply| (node.address, reply)))
        };
        let (asked, reply) = self.call(None, request, ask).await?;
        let mut status = match parse(&asked, &reply.json) {
            Ok(status) => status,
            // One node may have missed the upgrade of its cluster.
            Err(error) => self.second_opinion(&asked).await.ok_or(error)?,
        };
        self.pool().adopt(&status, Instant::now());
        if is_cut_off(&status)
            && let Some(other) = self.second_opinion(&asked).await
        {
            self.pool().adopt(&other, Instant::now());
            status = other;
        }
        if !is_cut_off(&status) {
            let lost = status.cluster.nodes.iter().filter(|node| !node.up);
            lost.for_each(|node| self.pool().mark_down_for(&node.api, Instant::now(), AVOID));
        }
        Ok(status)
    }

    /// The cluster as the node at this address sees it. The node is asked only once.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if it does not answer within `timeout`, or else its refusal.
    pub async fn status_at(&self, address: &str, timeout: Duration) -> Result<Status> {
        let unreachable = |cause, reason| Error::Unreachable { addresses: address.to_owned(), cause, reason };
        let mut node = admin(&self.pool().named(address)?);
        let reply = tokio::time::timeout(timeout, node.cluster(ClusterRequest { local: false })).await;
        let reply = reply.map_err(|_| unreachable(Unreached::Timeout, format!("no answer within {timeout:?}")))?;
        let reply = reply.map_err(|status| match Failure::of(&status, address) {
            Failure::Transport(cause, reason) => unreachable(cause, reason),
            Failure::Final(error) | Failure::Later(error) | Failure::Moved { error, .. } => error,
        })?;
        parse(address, &reply.get_ref().json)
    }

    /// Updates the table of homes if this client has been idle, so that a new task avoids shards that have lost
    /// their majority since. Once a submission may have been stored, it must stay with its shard.
    pub(crate) async fn refresh_if_idle(&self) {
        if self.pool().is_outdated(Instant::now()) && self.pool().claim_refresh(Instant::now()) {
            let _ = tokio::time::timeout(PATIENCE, Box::pin(self.status())).await;
        }
    }

    /// Adds to [`Error::Unreachable`] the outage that a responding node reports, if any. A healthy node that waits for a
    /// shard's leader looks just as silent to a call as a failed one.
    pub(crate) async fn diagnose(&self, error: Error) -> Error {
        let Error::Unreachable { addresses: tried, cause, reason } = &error else { return error };
        let has_connected = self.pool().shards() > 0;
        if !has_connected {
            return error;
        }
        let (patience, mut addresses) = (PATIENCE.min(self.options().retry_budget), self.pool().addresses());
        addresses.shuffle(&mut rand::rng());
        let mut answers = FuturesUnordered::new();
        for address in addresses.iter().take(OTHERS_MAX) {
            answers.push(self.status_at(address, patience));
        }
        let mut is_up = false;
        while let Some(answer) = answers.next().await {
            is_up |= answer.is_ok();
            if let Some(outage) = answer.ok().as_ref().and_then(outage) {
                let reason = format!("{reason}; {outage}: see `moso status`");
                let cause = Unreached::Outage { timed_out: cause.is_timeout() };
                return Error::Unreachable { addresses: tried.clone(), cause, reason };
            }
        }
        if is_up && cause.is_timeout() {
            let message = format!("the cluster is running, but the request timed out ({reason}): see `moso status`");
            return Error::Unavailable { code: crate::Code::Timeout, message, retry_after: None };
        }
        error
    }

    async fn second_opinion(&self, asked: &str) -> Option<Status> {
        let ask =
            async |address: String| self.status_at(&address, PATIENCE).await.ok().filter(|status| !is_cut_off(status));
        let others = self.pool().addresses().into_iter().filter(|address| address != asked);
        let mut answers: FuturesUnordered<_> = others.take(OTHERS_MAX).map(ask).collect();
        while let Some(answer) = answers.next().await {
            if answer.is_some() {
                return answer;
            }
        }
        None
    }
}

/// Describes the nodes that are down and the shards that have no leader, if there are any.
fn outage(status: &Status) -> Option<String> {
    let (nodes, shards) = (&status.cluster.nodes, &status.cluster.shards);
    let down: Vec<u32> = nodes.iter().filter(|node| !node.up).map(|node| node.id).collect();
    let leaderless = shards.iter().filter(|shard| shard.leader == 0 || down.contains(&shard.leader));
    let leaderless: Vec<String> = leaderless.map(|shard| shard.shard.to_string()).collect();
    let down: Vec<String> = down.iter().map(u32::to_string).collect();
    let parts = [("unreachable nodes", down), ("shards without a leader", leaderless)];
    let parts = parts.iter().filter(|(_, ids)| !ids.is_empty());
    let parts: Vec<String> = parts.map(|(what, ids)| format!("{what} ({})", ids.join(", "))).collect();
    (!parts.is_empty()).then(|| format!("node {} is up, but reports {}", status.cluster.node, parts.join(" and ")))
}

/// Whether the node reaches at most half of the nodes, or hears no leader. One that has lost its disk knows no nodes.
fn is_cut_off(status: &Status) -> bool {
    let (nodes, shards) = (&status.cluster.nodes, &status.cluster.shards);
    let is_deaf = !shards.is_empty() && shards.iter().all(|shard| shard.leader == 0);
    is_deaf || 2 * nodes.iter().filter(|node| node.up).count() <= nodes.len()
}
