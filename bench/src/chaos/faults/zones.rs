//! The loss of a whole zone.

use crate::args::FaultKind;
use crate::chaos::site::Site;
use crate::cluster::links::LinkState;
use crate::cluster::shard_table;
use anyhow::{Result, bail};
use futures::future::join_all;
use moso_client::proto::ShardId;
use moso_client::proto::id::SEQ_MAX;
use moso_client::proto::object::kind;
use moso_client::{Client, ClientOptions, Code};
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::{Duration, Instant};

/// How long the zone stays away after all shards serve again, s.
const AWAY_S: (f64, f64) = (1.0, 20.0);
/// Time limit of one question to a shard. It is short, so that the next one goes to the new leader.
const ASK_MAX: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_millis(100);

/// All nodes of a zone are killed, or cut off from the others.
pub(super) async fn lose(site: &mut Site, rng: &mut StdRng) -> Result<()> {
    let (zone, is_killed) = (site.zone_of(site.draw_node(rng)), rng.random_bool(0.5));
    let away = site.draw_hold(rng, AWAY_S);
    let (lost, left): (Vec<u32>, Vec<u32>) = (1..=site.cluster.nodes()).partition(|node| site.zone_of(*node) == zone);
    let addresses = site.cluster.addrs();
    let addresses = left.iter().map(|node| addresses[*node as usize - 1].clone());
    let client = Client::connect_with(
        addresses,
        site.cluster.client_options(ClientOptions { discover: false, ..ClientOptions::default() }),
    )
    .await?;
    let shards = await_spread(site, &client).await?;
    site.begin(FaultKind::LoseZone, format!("nodes {lost:?} are {}", if is_killed { "killed" } else { "cut off" }));
    let began = Instant::now();
    for &node in &lost {
        match is_killed {
            true => site.cluster.kill(node)?,
            false => left.iter().flat_map(|other| [(node, *other), (*other, node)]).for_each(|(from, to)| {
                site.links().set(from, to, LinkState { cut: true, ..LinkState::default() });
            }),
        }
    }
    let all = join_all((0..=shards).map(|shard| await_service(&client, shard)));
    match tokio::time::timeout(site.recovery_max, all).await {
        Ok(_) => site.served_again(began.elapsed()),
        Err(_) => {
            site.problem(format!("some shards are still unavailable {:?} after the loss of a zone", site.recovery_max))
        }
    }
    site.pass(away).await
}

/// Waits until no zone has most replicas of a shard. Returns the number of shards.
async fn await_spread(site: &mut Site, client: &Client) -> Result<u16> {
    let started = Instant::now();
    loop {
        let (table, shards) = (shard_table(client).await?.0, client.cluster().await?.shards);
        let is_spread = |nodes: &Vec<u32>| {
            let beside = |node: &u32| nodes.iter().filter(|other| site.zone_of(**other) == site.zone_of(*node)).count();
            nodes.iter().all(|node| 2 * beside(node) < nodes.len())
        };
        let is_known = shards.len() == table.replicas.len() + 1;
        if is_known && table.leaving.is_empty() && shards.iter().all(|shard| is_spread(&shard.replicas)) {
            return Ok(table.replicas.len() as u16);
        }
        if started.elapsed() > site.recovery_max {
            bail!("the replicas are still not spread across the zones after {:?}", site.recovery_max);
        }
        site.pass(POLL).await?;
    }
}

/// Waits until a shard answers a read, for which its leader needs a majority.
async fn await_service(client: &Client, shard: u16) {
    let ask = async || match shard {
        0 => client.get_object(kind::QUEUE, "none").await.err(),
        _ => client.job(ShardId(shard).id(SEQ_MAX)).await.err(),
    };
    while !matches!(tokio::time::timeout(ASK_MAX, ask()).await, Ok(Some(error)) if error.code() == Some(Code::NotFound))
    {
        tokio::time::sleep(POLL).await;
    }
}
