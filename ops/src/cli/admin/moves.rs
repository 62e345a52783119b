//! Orders changes of the shard table, and waits for them.

use crate::cli::input;
use crate::cli::output::{Output, say};
use crate::format::text;
use anyhow::{Result, bail};
use moso_client::{Client, Code, Error};
use moso_proto::object::{Node, ShardTable, kind};
use moso_proto::shards::node_of;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// How often to check whether a change is complete.
const POLL: Duration = Duration::from_millis(500);
/// Maximum number of attempts at changing the shard table while others change it.
const TRIES: u32 = 20;

#[derive(Debug, clap::Args)]
pub struct Wait {
    /// Return immediately; the change continues in the background.
    #[arg(long)]
    pub no_wait: bool,
    /// Stop waiting after this time; the change continues in the background.
    #[arg(long, default_value = "1h", value_parser = input::duration, value_name = "TIME")]
    timeout: Duration,
}

pub async fn remove_node(client: &Client, node: u32, wait: &Wait) -> Result<()> {
    if !drain_if_there(client, node).await? {
        bail!("there is no node {node}");
    }
    emptied(client, node, wait).await?;
    if !is_empty(&table(client).await?.0, node) {
        bail!(
            "node {node} cannot be removed until it has finished draining: run `moso cluster remove-node \
         {node}` again later"
        );
    }
    match client.delete_object(kind::NODE, &node.to_string(), None).await {
        // An earlier request has deleted the node, and its reply was lost.
        Err(error) if error.code() == Some(Code::NotFound) => Ok(()),
        other => Ok(other.map(drop)?),
    }
}

pub async fn move_replica(client: &Client, shard: u16, (from, to): (u32, u32), wait: &Wait) -> Result<()> {
    let order = if from == to { ShardTable::replace } else { ShardTable::redirect };
    change(client, |table| order(table, shard, Some(from), Some(to))).await?;
    let is_wanted = |table: &ShardTable| table.wanted(shard).into_iter().any(|replica| node_of(replica) == to);
    settled(client, wait, |table| !table.leaving.contains_key(&shard) || !is_wanted(table)).await?;
    if !is_wanted(&table(client).await?.0) {
        if !able(client).await?.contains(&to) {
            bail!("the move of shard {shard} was abandoned because node {to} is down or draining");
        }
        say(format!(
            "shard {shard} is now moving away from node {to}: either the cluster is rebalancing or the move was \
         cancelled"
        ));
    }
    Ok(())
}

/// Returns the node on which the replica stays.
pub async fn cancel(client: &Client, shard: u16, wait: &Wait) -> Result<u32> {
    for _ in 0..TRIES {
        let Some(origin) = table(client).await?.0.origins(shard).next() else {
            bail!("no replica of shard {shard} is moving to another node");
        };
        let moves = client.status().await?.moves;
        if let Some(&target) = moves.iter().filter(|one| one.shard == shard).find_map(|one| one.to.first()) {
            return move_replica(client, shard, (target, origin), wait).await.map(|()| origin);
        }
        tokio::time::sleep(POLL).await;
    }
    bail!(
        "cannot cancel the move, because the leader of shard {shard} did not report the destination node: move the \
         replica back with `moso cluster \
     move`"
    )
}

pub async fn drain(client: &Client, node: u32, drain: bool) -> Result<()> {
    let change = |object: &mut Node| {
        object.drain = drain;
        Ok(())
    };
    client.change_object(kind::NODE, &node.to_string(), change).await.map(drop)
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

pub async fn emptied(client: &Client, node: u32, wait: &Wait) -> Result<()> {
    let (table, _) = table(client).await?;
    let stuck = nowhere_to_go(&table, node, &able(client).await?);
    if stuck > 0 {
        eprintln!(
            "moso: {} a replica on node {node} because no other node can take it: add a \
             node with `moso cluster add-node`, or cancel with `moso cluster drain {node} --undo`. Shard \
             leadership is already being transferred",
            text::plural(stuck, "shard still has", "shards still have")
        );
    }
    settled(client, wait, |table| is_empty(table, node)).await
}

fn is_empty(table: &ShardTable, node: u32) -> bool {
    let replicas = |shard: u16| table.wanted(shard).into_iter().chain(table.leaving(shard).iter().copied());
    (1..=table.replicas.len() as u16).all(|shard| replicas(shard).all(|replica| node_of(replica) != node))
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
    let (start, mut said) = (Instant::now(), BTreeSet::new());
    loop {
        match table(client).await {
            Ok((table, _)) if done(&table) => return Ok(()),
            // The change outlasts an outage, so the wait does too.
            Err(error) if !error.downcast_ref::<Error>().is_some_and(Error::is_retryable) => return Err(error),
            _ => {}
        }
        let stuck = client.status().await.into_iter().flat_map(|status| status.moves).filter(|one| one.is_stuck);
        for one in stuck.filter(|one| said.insert(one.waits_for.clone())) {
            say(format!("the move of shard {} is waiting: {}", one.shard, one.waits_for));
        }
        if start.elapsed() > wait.timeout {
            bail!(
                "timed out after {:?}; the change continues in the background: run `moso cluster` to see what \
                 it is waiting for",
                wait.timeout
            );
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Turns on the meta leader's rebalancing and waits until no two nodes differ by more than one replica or leadership.
pub async fn rebalance(client: &Client, out: &Output, wait: &Wait) -> Result<()> {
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
        true => format!("replicas are being spread over {}\n", text::counted(able.len(), "node")),
        false => format!("replicas are spread evenly over {}\n", text::counted(able.len(), "node")),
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
