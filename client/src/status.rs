//! Asks how the cluster is, and not only a node that is cut off from it.

use crate::client::{Client, admin};
use crate::error::{Error, Result};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use moso_proto::health::Status;
use moso_proto::v1::ClusterRequest;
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
        let mut status = Status::from_json(&reply.json).map_err(|error| Error::Defect {
            node: "any".into(),
            message: format!("cannot parse its view of the cluster: {error}"),
        })?;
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

    async fn second_opinion(&self, asked: &str) -> Option<Status> {
        let ask = async |address: String| {
            let node = self.pool().named(&address).ok()?;
            let reply = tokio::time::timeout(PATIENCE, admin(&node).cluster(ClusterRequest { local: false })).await;
            Status::from_json(&reply.ok()?.ok()?.get_ref().json).ok().filter(|status| !is_cut_off(status))
        };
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

/// Whether the node reaches at most half of the nodes, or hears no leader. One that has lost its disk knows no nodes.
fn is_cut_off(status: &Status) -> bool {
    let (nodes, shards) = (&status.cluster.nodes, &status.cluster.shards);
    let is_deaf = !shards.is_empty() && shards.iter().all(|shard| shard.leader == 0);
    is_deaf || 2 * nodes.iter().filter(|node| node.up).count() <= nodes.len()
}
