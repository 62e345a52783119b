//! `moso cluster add-node`, `drain`, `remove-node`, `move`, `rebalance`: the nodes of a cluster and their replicas.

use super::{cluster, setup};
use crate::cli::input;
use crate::cli::output::{Output, say};
use anyhow::{Result, bail};
use clap::Subcommand;
use moso_client::{Client, Code, Error};
use moso_proto::object::{Node, ShardTable, kind};
use moso_proto::shards::node_of;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How often to check whether a change is complete.
const POLL: Duration = Duration::from_millis(500);
/// Maximum number of attempts at changing the shard table while others change it.
const TRIES: u32 = 20;

#[derive(Debug, Subcommand)]
pub enum Cluster {
    /// Show nodes, shards and queues.
    Show,
    #[command(flatten)]
    Setup(setup::Setup),
    /// Admit a new node whose files you write yourself; `add-host` does both. Its configuration must have `join = true`
    /// and list some nodes of the cluster. Replicas move to it automatically.
    AddNode {
        /// Number of the node; must never have been used before.
        node: u32,
        /// host:port for clients and workers.
        #[arg(long)]
        api: String,
        /// host:port for the other nodes.
        #[arg(long)]
        peer: String,
        /// host:port for pages and metrics.
        #[arg(long)]
        http: String,
        /// Failure zone: machines that fail together, such as a rack or a room.
        #[arg(long, default_value = "")]
        zone: String,
    },
    /// Move all replicas and leaderships off a node, whether it is running or lost.
    Drain {
        node: u32,
        /// Let the node have replicas again.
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
    /// Move a shard's replica from one node to another. Name the same node twice to rebuild a damaged replica in place.
    Move {
        shard: u16,
        #[arg(long)]
        from: u32,
        #[arg(long)]
        to: u32,
        #[command(flatten)]
        wait: Wait,
    },
    /// Spread replicas and leaderships evenly over the nodes.
    Rebalance {
        #[command(flatten)]
        wait: Wait,
    },
}

#[derive(Debug, clap::Args)]
pub struct Wait {
    /// Return at once; the change continues.
    #[arg(long)]
    no_wait: bool,
    /// Stop waiting after this time; the change continues.
    #[arg(long, default_value = "1h", value_parser = input::duration, value_name = "TIME")]
    timeout: Duration,
}

impl Cluster {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        match self {
            Cluster::Show => cluster::run(client, out).await,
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
                    (true, _) => format!("node {node} may have replicas again\n"),
                    (false, true) => format!("node {node} is being emptied\n"),
                    (false, false) => format!("node {node} is empty\n"),
                })
            }
            Cluster::RemoveNode { node, wait } => {
                if !drain_if_there(client, node).await? {
                    bail!("there is no node {node}");
                }
                emptied(client, node, &wait).await?;
                match client.delete_object(kind::NODE, &node.to_string(), None).await {
                    // An earlier request has deleted the node, and its reply was lost.
                    Err(error) if error.code() == Some(Code::NotFound) => {}
                    other => drop(other?),
                }
                out.show(&node, |node| format!("node {node} has been removed from the cluster: stop it\n"))
            }
            Cluster::Move { shard, from, to, wait } => {
                change(client, |table| table.replace(shard, Some(from), Some(to))).await?;
                settled(client, &wait, |table| !table.changing().any(|changing| changing == shard)).await?;
                out.show(&shard, |shard| match wait.no_wait {
                    true => format!("shard {shard} is moving from node {from} to node {to}\n"),
                    false => format!("shard {shard} is on node {to} instead of node {from}\n"),
                })
            }
            Cluster::Rebalance { wait } => rebalance(client, out, &wait).await,
        }
    }
}

async fn add_node(client: &Client, node: u32, new: &Node, out: &Output) -> Result<()> {
    let members = client.list_objects(kind::NODE).await?;
    match client.put_object(kind::NODE, &node.to_string(), new, Some(0)).await {
        Err(Error::Refused { code: Code::VersionMismatch, .. }) => {
            bail!(
                "the cluster has a node {node} already: to change its addresses, remove it and add it under a new number"
            )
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
    out.show(new, |_| format!("node {node} may join; start it with join = true\n"))
}

async fn drain(client: &Client, node: u32, drain: bool) -> Result<()> {
    let name = node.to_string();
    let (object, version) = client.require_object::<Node>(kind::NODE, &name).await?;
    client.put_object(kind::NODE, &name, &Node { drain, ..object }, Some(version)).await?;
    Ok(())
}

async fn drain_if_there(client: &Client, node: u32) -> Result<bool> {
    let found = client.find_object::<Node>(kind::NODE, &node.to_string()).await?;
    if found.as_ref().is_some_and(|(object, _)| !object.drain) {
        drain(client, node, true).await?;
    }
    Ok(found.is_some())
}

async fn table(client: &Client) -> Result<(ShardTable, u64)> {
    let object = client.get_object(kind::SHARDS, "table").await?;
    Ok((serde_json::from_str(&object.json)?, object.version))
}

/// Changes the shard table, and tries again if somebody else changed it first.
async fn change(client: &Client, make: impl Fn(&mut ShardTable) -> Result<(), String>) -> Result<()> {
    for _ in 0..TRIES {
        let (mut table, version) = table(client).await?;
        make(&mut table).map_err(anyhow::Error::msg)?;
        match client.put_object(kind::SHARDS, "table", &table, Some(version)).await {
            Err(Error::Refused { code: Code::VersionMismatch, .. }) => tokio::time::sleep(POLL).await,
            other => return other.map(drop).map_err(Into::into),
        }
    }
    bail!("the shard table kept changing during the update: try again")
}

async fn emptied(client: &Client, node: u32, wait: &Wait) -> Result<()> {
    let (table, _) = table(client).await?;
    let stuck = nowhere_to_go(&table, node, &able(client).await?);
    if stuck > 0 {
        eprintln!(
            "moso: {stuck} shards keep their replica on node {node}, because no other node can take it: add one with \
             `moso cluster add-node`, or cancel with `moso cluster drain {node} --undo`. Leaderships move away already"
        );
    }
    settled(client, wait, |table| {
        let replicas = |shard: u16| table.wanted(shard).into_iter().chain(table.leaving(shard).iter().copied());
        (1..=table.replicas.len() as u16).all(|shard| replicas(shard).all(|replica| node_of(replica) != node))
    })
    .await
}

/// Number of shards whose replica on `node` has nowhere to go: every node in `able` has one already.
fn nowhere_to_go(table: &ShardTable, node: u32, able: &[u32]) -> usize {
    let stuck = |nodes: &&Vec<u32>| nodes.contains(&node) && able.iter().all(|other| nodes.contains(other));
    table.replicas.iter().filter(stuck).count()
}

/// Nodes that are up and may have replicas.
async fn able(client: &Client) -> Result<Vec<u32>> {
    let mut able = Vec::new();
    for object in client.list_objects(kind::NODE).await? {
        let node: Node = serde_json::from_str(&object.json)?;
        able.extend((!node.drain).then_some(object.id));
    }
    let up: Vec<u32> = client.cluster().await?.nodes.iter().filter(|node| node.up).map(|node| node.id).collect();
    able.retain(|node| up.contains(node));
    Ok(able)
}

/// Waits until `done` holds for the shard table.
async fn settled(client: &Client, wait: &Wait, done: impl Fn(&ShardTable) -> bool) -> Result<()> {
    if wait.no_wait {
        return Ok(());
    }
    let start = Instant::now();
    loop {
        let (table, _) = table(client).await?;
        if done(&table) {
            return Ok(());
        }
        if start.elapsed() > wait.timeout {
            bail!("not complete after {:?}; the change continues, and `moso cluster` shows the replicas", wait.timeout);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Turns on the meta leader's rebalancing and waits until no two nodes differ by more than one replica or leadership.
async fn rebalance(client: &Client, out: &Output, wait: &Wait) -> Result<()> {
    let on = moso_proto::object::Setting { value: 1 };
    client.put_object(kind::SETTING, moso_proto::setting::REBALANCE.name, &on, None).await?;
    let able = able(client).await?;
    let even = |counts: BTreeMap<u32, usize>| {
        let counts = able.iter().map(|node| counts.get(node).copied().unwrap_or(0));
        counts.clone().max().unwrap_or(0) <= counts.min().unwrap_or(0) + 1
    };
    settled(client, wait, |table| {
        let mut replicas = BTreeMap::new();
        let mut leaders = BTreeMap::new();
        for nodes in &table.replicas {
            nodes.iter().for_each(|node| *replicas.entry(*node).or_default() += 1);
            nodes.iter().take(1).for_each(|node| *leaders.entry(*node).or_default() += 1);
        }
        table.leaving.is_empty() && even(replicas) && even(leaders)
    })
    .await?;
    out.show(&able, |able| match wait.no_wait {
        true => format!("replicas are being spread over {} nodes\n", able.len()),
        false => format!("replicas are spread evenly over {} nodes\n", able.len()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_are_stuck_where_every_other_node_has_one() {
        let table = ShardTable { replicas: vec![vec![1, 2, 3], vec![2, 3, 4], vec![1, 3, 4]], ..Default::default() };
        assert_eq!(nowhere_to_go(&table, 2, &[1, 3]), 1);
        assert_eq!(nowhere_to_go(&table, 2, &[1, 3, 4]), 0);
        assert_eq!(nowhere_to_go(&table, 2, &[]), 2);
    }
}
