//! `moso cluster add-node`, `drain`, `remove-node`, `move`, `rebalance`: the nodes of a cluster and their replicas.

use super::cluster;
use super::moves::{self, Wait, drain, emptied, rebalance};
use crate::cli::output::{Output, say};
use anyhow::{Result, bail};
use clap::Subcommand;
use moso_client::{Client, Code, Error};
use moso_proto::object::{Node, kind};

#[derive(Debug, Subcommand)]
pub enum Cluster {
    /// Show nodes, shards and queues.
    Show,
    #[command(flatten)]
    #[cfg(feature = "server")]
    Setup(super::setup::Setup),
    /// Add a node that you configure by hand (`add-host` also generates the files). Its configuration must have `join =
    /// true` and list some nodes of the cluster. Replicas move to it automatically.
    AddNode {
        /// Number of the node; must never have been used before.
        node: u32,
        /// host:port for clients and workers.
        #[arg(long)]
        api: String,
        /// host:port for the other nodes.
        #[arg(long)]
        peer: String,
        /// host:port for status pages and metrics.
        #[arg(long)]
        http: String,
        /// Failure zone: machines that fail together, such as a rack or a room.
        #[arg(long, default_value = "")]
        zone: String,
    },
    /// Move all replicas and leaderships off a node, whether it is running or lost.
    Drain {
        node: u32,
        /// Stop draining, so that the node can hold replicas again.
        #[arg(long)]
        undo: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Drain a node and remove it from the cluster. Its number can never be used again.
    RemoveNode {
        node: u32,
        #[command(flatten)]
        wait: Wait,
    },
    /// Move a shard's replica from one node to another. Specify the same node twice to rebuild a damaged replica in
    /// place. To redirect a move in progress, give its target as --from.
    Move {
        shard: u16,
        #[arg(long)]
        from: u32,
        #[arg(long)]
        to: u32,
        #[command(flatten)]
        wait: Wait,
    },
    /// Cancel a shard's move. A drain or rebalancing may start it again.
    CancelMove {
        shard: u16,
        #[command(flatten)]
        wait: Wait,
    },
    /// Spread replicas and leaderships evenly over the nodes.
    Rebalance {
        #[command(flatten)]
        wait: Wait,
    },
}

impl Cluster {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        match self {
            Cluster::Show => cluster::run(client, out).await,
            #[cfg(feature = "server")]
            Cluster::Setup(_) => unreachable!("these commands find their cluster themselves"),
            Cluster::AddNode { node, api, peer, http, zone } => {
                add_node(client, node, &Node { api, peer, http, zone, drain: false }, out).await
            }
            Cluster::Drain { node, undo, wait } => {
                drain(client, node, !undo).await?;
                if !undo {
                    emptied(client, node, &wait).await?;
                }
                out.show(&node, |node| match (undo, wait.no_wait) {
                    (true, _) => format!("node {node} can hold replicas again\n"),
                    (false, true) => format!("node {node} is being drained\n"),
                    (false, false) => format!("node {node} is empty\n"),
                })
            }
            Cluster::RemoveNode { node, wait } => {
                moves::remove_node(client, node, &wait).await?;
                out.show(&node, |node| format!("node {node} has been removed from the cluster: stop it\n"))
            }
            Cluster::Move { shard, from, to, wait } => {
                moves::move_replica(client, shard, (from, to), &wait).await?;
                out.show(&shard, |shard| match wait.no_wait {
                    true => format!("shard {shard} is moving from node {from} to node {to}\n"),
                    false if from == to => format!("the replica of shard {shard} on node {to} has been rebuilt\n"),
                    false => format!("shard {shard} has moved from node {from} to node {to}\n"),
                })
            }
            Cluster::CancelMove { shard, wait } => {
                let node = moves::cancel(client, shard, &wait).await?;
                out.show(&shard, |shard| format!("shard {shard} stays on node {node}\n"))
            }
            Cluster::Rebalance { wait } => rebalance(client, out, &wait).await,
        }
    }
}

async fn add_node(client: &Client, node: u32, new: &Node, out: &Output) -> Result<()> {
    let members = client.list_objects(kind::NODE).await?;
    let name = node.to_string();
    match client.put_object(kind::NODE, &name, new, Some(0)).await {
        Err(Error::Refused { code: Code::VersionMismatch, .. }) => {
            // If a reply was lost, the repeated request conflicts with the first one.
            let existed = members.iter().any(|member| member.name == name);
            if existed || client.find_object::<Node>(kind::NODE, &name).await?.is_none_or(|(found, _)| found != *new) {
                bail!("node {node} already exists: to change its addresses, remove it and add it under a new number")
            }
        }
        added => drop(added?),
    }
    // No refusal, because a node may take the place of one that has lost its disk.
    for member in members {
        let old: Node = serde_json::from_str(&member.json)?;
        if let Some(address) = [&new.api, &new.peer].into_iter().find(|new| [&old.api, &old.peer].contains(new)) {
            say(format!(
                "{address} is also the address of node {}: remove one of the two with `moso cluster remove-node`",
                member.name
            ));
        }
    }
    out.show(new, |_| format!("node {node} can now join the cluster; start it with join = true\n"))
}
