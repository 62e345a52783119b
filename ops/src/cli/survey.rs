//! Asks every node for its own state, because one node's view hides what only the others see.

use crate::format::health::{self, Problem};
use futures::future::join_all;
use moso_client::{Client, Error};
use moso_proto::health::Status;
use moso_proto::homes::{self, Homes};
use moso_proto::object::kind;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(3);

pub struct Survey {
    pub status: Status,
    pub problems: Vec<Problem>,
    /// Nodes that did not answer, although another node reports on them.
    pub unheard: Vec<u32>,
}

/// The stored table. In that of a node's status, other shards stand in for homes that are full or lost.
pub async fn stored_homes(client: &Client) -> Result<Homes, Error> {
    let found = client.find_object::<Homes>(kind::HOMES, homes::NAME).await?;
    Ok(found.map(|(homes, _)| homes).unwrap_or_default())
}

/// One node's status, with the [stored homes](stored_homes) if the meta group answers.
pub async fn status_with_homes(client: &Client) -> Result<Status, Error> {
    let mut status = client.status().await?;
    if status.cluster.shards.iter().any(|shard| shard.shard == 0 && shard.leader > 0)
        && let Ok(Ok(homes)) = tokio::time::timeout(TIMEOUT, stored_homes(client)).await
    {
        status.homes = homes;
    }
    Ok(status)
}

pub async fn survey(client: &Client) -> Result<Survey, Error> {
    let mut status = status_with_homes(client).await?;
    // A tunnel leads to one node only.
    let others = status.cluster.nodes.iter().filter(|node| node.id != status.cluster.node && client.options().discover);
    let answers =
        join_all(others.map(async |node| (node.id, node.up, client.status_at(&node.api, TIMEOUT).await))).await;
    let (mut answered, mut unheard, mut refusals) = (vec![status.cluster.node], Vec::new(), Vec::new());
    for (node, is_up, answer) in answers {
        match answer {
            Ok(own) if merge(&mut status, node, &own) => answered.push(node),
            Err(Error::Unavailable { message, .. }) if !is_up => {
                refusals.push(Problem::urgent(format!("Node {node} says: {message}."), ""));
            }
            _ => unheard.extend(is_up.then_some(node)),
        }
    }
    let mut problems = [health::problems(&status), refusals].concat();
    // Otherwise every node would repeat the cause.
    if !problems.iter().any(|problem| problem.urgent) {
        let not_ready = |&node: &u32| Some(format!("Node {node} is not ready: {}.", status.of(node).not_ready?));
        problems.extend(answered.iter().filter_map(not_ready).map(|text| Problem::urgent(text, "")));
    }
    Ok(Survey { status, problems, unheard })
}

/// Takes what a node says about itself and the shards that it leads. `false`: another node has answered at its address.
fn merge(status: &mut Status, node: u32, own: &Status) -> bool {
    let view = own.cluster.nodes.iter().find(|view| view.id == node && own.cluster.node == node);
    let Some(view) = view.filter(|_| own.cluster.cluster == status.cluster.cluster) else { return false };
    status.cluster.nodes.iter_mut().filter(|known| known.id == node).for_each(|known| known.clone_from(view));
    for known in status.health.iter_mut().filter(|known| known.node == node) {
        // A node cannot judge its own clock.
        let clock_off_ms = known.clock_off_ms;
        *known = own.of(node);
        known.clock_off_ms = clock_off_ms;
    }
    for (known, told) in status.cluster.shards.iter_mut().zip(&own.cluster.shards) {
        if told.leader == node {
            known.clone_from(told);
        }
    }
    true
}
