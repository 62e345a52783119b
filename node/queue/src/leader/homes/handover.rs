//! Hands a range over to its new home.

use super::keys::all_live;
use super::{Shards, propose, propose_for_reply, unexpected};
use crate::Fault;
use crate::records::home::{Former, HomeCommand, HomeQuery, HomeReply};
use moso_proto::TaskId;
use moso_proto::homes::{Handover, Homes};
use std::collections::BTreeMap;

/// Carries out the handover in a table, if it has one. `usable` is the number of shards that may have tasks. Afterwards,
/// the table may be [settled](Homes::settled).
///
/// # Errors
/// If a shard does not answer. The handover must then be carried out again.
pub async fn hand_over(shards: &impl Shards, homes: &Homes, usable: u16) -> Result<(), Fault> {
    let Some(Handover { range, from }) = homes.handover else { return Ok(()) };
    let (epoch, to) = (homes.epoch, homes.of(range.first));
    if let Some(from) = from {
        propose(shards, from, HomeCommand::Leave { epoch, range }).await?;
    }
    let mut former = BTreeMap::new();
    for source in from.map_or(1..=usable, |from| from..=from) {
        let mut next = Some(0);
        while let Some(point) = next {
            let page = shards.read(source, HomeQuery::Handover { range, from: point }).await?;
            Former::merge(&mut former, page.former);
            next = page.next.filter(|_| source != to);
            if page.claims.is_empty() || source == to {
                continue;
            }
            match propose_for_reply(shards, to, HomeCommand::Import { epoch, claims: page.claims }).await? {
                HomeReply::Shared(points) if from.is_none() && !points.is_empty() => {
                    separate(shards, to, points).await?
                }
                HomeReply::Shared(_) => {}
                other => return Err(unexpected(&other)),
            }
        }
    }
    propose(shards, to, HomeCommand::Enter { epoch, range, former }).await.map(drop)
}

/// Lets the old home drop its claims after [`hand_over`]. Otherwise they only take memory until their tasks have ended.
///
/// # Errors
/// If it does not answer.
pub async fn forget(shards: &impl Shards, homes: &Homes) -> Result<(), Fault> {
    let Some(Handover { range, from: Some(from) }) = homes.handover else { return Ok(()) };
    propose(shards, from, HomeCommand::Forget { epoch: homes.epoch, range }).await.map(drop)
}

/// A backup copies shards at different moments, so it can have a task and its successor. The newest one keeps the key.
async fn separate(shards: &impl Shards, home: u16, points: Vec<u64>) -> Result<(), Fault> {
    let live = all_live(shards, shards.read(home, HomeQuery::Keys(points)).await?).await?;
    for [older, newer] in live.array_windows() {
        let task = TaskId(older.task);
        if let Some(shard) = task.shard().filter(|_| older.key == newer.key) {
            propose(shards, shard.0, HomeCommand::DropKey { task: task.seq() }).await?;
        }
    }
    Ok(())
}
