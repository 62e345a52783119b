//! An operator changes the cluster's members under load. These are not faults, but nothing may be lost by them either.

use crate::args::FaultKind;
use crate::chaos::site::Site;
use crate::cluster::{set_drain, shard_table};
use anyhow::Result;
use moso_client::proto::homes::Range;
use moso_client::proto::object::kind;
use moso_client::{Client, ClientOptions, Code, Error};
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::{Duration, Instant};

const DONE_MAX: Duration = Duration::from_secs(120);
/// How long a node stays without leaderships, s.
const DRAINED_S: (f64, f64) = (2.0, 15.0);
const POLL: Duration = Duration::from_millis(200);

pub(super) async fn client(site: &Site) -> Result<Client> {
    let options = ClientOptions { retry_budget: DONE_MAX, author: "chaos".into(), ..ClientOptions::default() };
    Ok(Client::connect_with(site.cluster.addrs(), site.cluster.client_options(options)).await?)
}

/// Destroys a replica of a shard with live jobs in place; a new one is built from a snapshot.
pub(super) async fn replace(site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let client = client(site).await?;
    let (known, _) = shard_table(&client).await?;
    let mut views = client.cluster().await?.shards;
    views.retain(|view| (1..=known.replicas.len()).contains(&usize::from(view.shard)) && view.live > 0);
    let drawn = rng.random::<u32>() as usize;
    let shard = drawn.checked_rem(views.len()).map_or(1, |at| views[at].shard);
    let nodes = &known.replicas[usize::from(shard) - 1];
    let node = nodes[rng.random_range(0..nodes.len())];
    site.begin(FaultKind::ReplaceReplica, format!("shard {shard} on node {node}"));
    let started = Instant::now();
    let mut asked = false;
    while started.elapsed() < DONE_MAX {
        let (mut table, version) = shard_table(&client).await?;
        if asked && !table.changing().any(|changing| changing == shard) {
            return Ok(());
        }
        if !asked && table.replace(shard, Some(node), Some(node)).is_ok() {
            asked = match client.put_object(kind::SHARDS, "table", &table, Some(version)).await {
                Ok(_) => true,
                // Another change came first, or the reply to this one was lost.
                Err(Error::Refused { code: Code::VersionMismatch, .. }) => false,
                // The node has not yet heard that the last fault is over.
                Err(Error::Refused { code: Code::WrongState, .. }) => false,
                Err(error) => return Err(error.into()),
            };
        }
        site.pass(POLL).await?;
    }
    site.problem(format!("the new replica of shard {shard} on node {node} is still not ready after {DONE_MAX:?}"));
    Ok(())
}

/// Starts and admits further nodes, without waiting for what the cluster makes of them.
pub async fn add_nodes(site: &mut Site, nodes: u32) -> Result<()> {
    let client = client(site).await?;
    while site.cluster.nodes() < nodes {
        let node = site.cluster.add_node()?;
        client.put_object(kind::NODE, &node.to_string(), &site.cluster.object(node)?, None).await?;
        println!("           node {node} joins");
    }
    Ok(())
}

/// Waits until each node has led a home. They need not do so at once, because the homes keep moving.
pub async fn await_parts(site: &mut Site) -> Result<()> {
    let (client, started, mut idle) = (client(site).await?, Instant::now(), site.members());
    loop {
        let status = client.status().await?;
        let (shards, homes) = (&status.cluster.shards, status.homes.shards_in(Range::ALL));
        idle.retain(|node| !shards.iter().any(|view| view.leader == *node && homes.contains(&view.shard)));
        if idle.is_empty() {
            println!("           {} shards in total; every node has led a home", shards.len() - 1);
            return Ok(());
        }
        if started.elapsed() > site.recovery_max {
            site.problem(format!("after {:?}, the nodes {idle:?} have still not led any home", site.recovery_max));
            return Ok(());
        }
        site.pass(POLL).await?;
    }
}

pub(super) async fn drain(site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let node = site.draw_node(rng);
    let hold = site.draw_hold(rng, DRAINED_S);
    let client = client(site).await?;
    site.begin_for(FaultKind::Drain, format!("node {node}"), hold);
    set_drain(&client, node, true).await?;
    let passed = site.pass(hold).await;
    set_drain(&client, node, false).await?;
    passed
}
