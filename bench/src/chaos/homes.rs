//! An operator who moves, splits and joins the homes of the queues all the time. This also spreads the work over the shards.

use super::history::What;
use super::load::{Load, Phase, WAITING_QUEUE};
use super::{QUEUE, bystanders, keys, typed};
use crate::cluster::{homes_table, shard_table};
use anyhow::{Error, Result};
use moso_client::Client;
use moso_proto::homes::{Homes, NAME, QUEUE_BITS, Range};
use moso_proto::object::kind;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::Duration;

/// The queues with keys and with repeated submissions move most often.
const QUEUES: [&str; 8] =
    [keys::QUEUE, keys::QUEUE, keys::QUEUE, QUEUE, QUEUE, typed::QUEUE, WAITING_QUEUE, bystanders::QUEUE];
/// A queue is halved at most this many times.
const HALVINGS: u32 = 3;
/// Share of the moves that go to the home of a neighbouring range.
const JOINS: f64 = 0.4;
const PAUSE: Duration = Duration::from_millis(80);

/// Ends with the load, so that the replicas can catch up.
pub(super) async fn run(load: Arc<Load>, operator: Client, seed: u64) {
    let (mut rng, mut known) = (StdRng::seed_from_u64(seed), None);
    while load.phase() == Phase::Load {
        // Calls fail during faults, and the cluster's own moves may come first.
        if let Err(error) = step(&load, &operator, &mut known, &mut rng).await {
            tracing::debug!(%error, "a home was not moved");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Once the last move is complete, records it and begins another. `known` is the epoch of the last complete move.
async fn step(load: &Load, operator: &Client, known: &mut Option<u64>, rng: &mut StdRng) -> Result<()> {
    let (homes, version) = homes_table(operator).await?;
    if homes.handover.is_some() {
        return Ok(());
    }
    if known.replace(homes.epoch).is_some_and(|epoch| epoch < homes.epoch) {
        load.history.add(What::HomeMoved { epoch: homes.epoch });
    }
    let shards = shard_table(operator).await?.0.replicas.len() as u16;
    let (range, to) = draw(&homes, shards, rng);
    operator.put_object(kind::HOMES, NAME, &homes.moved(range, to).map_err(Error::msg)?, Some(version)).await?;
    Ok(())
}

/// A part of a queue that has one home, and another shard for it if there is any.
fn draw(homes: &Homes, shards: u16, rng: &mut StdRng) -> (Range, u16) {
    let queue = Range::of_queue(QUEUES[rng.random_range(0..QUEUES.len())]);
    let position = rng.random_range(queue.first..=queue.last);
    let mask: u32 = (1 << (QUEUE_BITS - rng.random_range(0..=HALVINGS))) - 1;
    let (own, from) = homes.iter().find(|(own, _)| own.contains(position)).expect("the ranges cover all positions");
    let range = Range { first: own.first.max(position & !mask), last: own.last.min(position | mask) };
    let beside = [range.first.wrapping_sub(1), range.last.wrapping_add(1)].map(|position| homes.of(position));
    let neighbour = beside.into_iter().find(|shard| *shard != from).filter(|_| rng.random_bool(JOINS));
    (range, neighbour.unwrap_or_else(|| (from + rng.random_range(0..shards.max(2) - 1)) % shards + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn homes_move_split_and_join() {
        let (mut homes, mut rng) = (Homes::default().settled(), StdRng::seed_from_u64(1));
        let mut changes = std::collections::BTreeSet::new();
        for _ in 0..200 {
            let (range, to) = draw(&homes, 6, &mut rng);
            let moved = homes.moved(range, to).unwrap().settled();
            changes.insert(moved.ranges.len().cmp(&homes.ranges.len()));
            homes = moved;
        }
        assert_eq!(changes.len(), 3);
        assert!(homes.shards_in(Range::ALL).iter().all(|shard| (1..=6).contains(shard)));
    }
}
