//! Unique keys of tasks that are not in the shard of their home.

use super::{Shards, find_home, pause, propose, propose_for_reply, unexpected};
use crate::Fault;
use crate::records::home::{Claim, HomeCommand, HomeFacts, HomeQuery, HomeReply, LiveKey, Rounds};
use crate::records::origin::UniqueKey;
use moso_proto::homes::position;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Reads the keys that a shard has at these points, in `round` or a later one.
async fn read_from(shards: &impl Shards, shard: u16, round: u64, points: Vec<u64>) -> Result<HomeFacts, Fault> {
    let facts = shards.read(shard, HomeQuery::Keys(points.clone())).await?;
    if facts.round >= round {
        return Ok(facts);
    }
    propose(shards, shard, HomeCommand::Fence { round }).await?;
    shards.read(shard, HomeQuery::Keys(points)).await
}

/// By shard: its claimed points, and the latest round of these claims.
fn by_shard(claims: Vec<Claim>) -> BTreeMap<u16, (Vec<u64>, u64)> {
    let mut all: BTreeMap<u16, (Vec<u64>, u64)> = BTreeMap::new();
    for claim in claims {
        let (points, round) = all.entry(claim.shard).or_default();
        points.push(claim.point);
        *round = claim.round.max(*round);
    }
    all
}

/// The live keys that a home has found, together with those of the shards that have claims there, by key and age.
pub(super) async fn all_live(shards: &impl Shards, at_home: HomeFacts) -> Result<Vec<LiveKey>, Fault> {
    let mut live = at_home.live;
    for (shard, (points, _)) in by_shard(at_home.claims) {
        live.extend(shards.read(shard, HomeQuery::Keys(points)).await?.live);
    }
    // The home may have a claim of its own.
    live.sort_by(|a, b| (&a.key, a.created_ms, a.task).cmp(&(&b.key, b.created_ms, b.task)));
    live.dedup_by_key(|live| live.task);
    Ok(live)
}

/// The ID of the live task that has this key.
///
/// # Errors
/// If a shard that may have it does not answer.
pub async fn find_key(shards: &impl Shards, key: &UniqueKey) -> Result<Option<u64>, Fault> {
    let (_, facts) = find_home(shards, key.point(), &mut 0).await?;
    Ok(all_live(shards, facts).await?.iter().find(|live| *live.key == *key).map(|live| live.task))
}

/// Lets `shard` reopen tasks with these keys while it is in `round`. Returns the keys that it must not take, with the IDs
/// of the tasks in other shards that hold them.
///
/// # Errors
/// If a home, or a shard that may hold a key, does not answer.
pub async fn claim_keys(
    shards: &impl Shards,
    (shard, round): (u16, u64),
    mut keys: BTreeSet<Arc<UniqueKey>>,
) -> Result<BTreeMap<Arc<UniqueKey>, u64>, Fault> {
    let (mut taken, mut asked, mut nth) = (BTreeMap::new(), Rounds::new(), 0);
    while let Some(first) = keys.first() {
        let (home, _) = find_home(shards, first.point(), &mut nth).await?;
        let is_there = |key: &&Arc<UniqueKey>| *key == first || shards.home(position(key.point())) == Some(home);
        let batch: Vec<_> = keys.iter().filter(is_there).cloned().collect();
        let claim = HomeCommand::Claim { shard, round, keys: batch.clone(), asked: asked.clone() };
        match propose_for_reply(shards, home, claim).await? {
            HomeReply::Taken(held) => {
                taken.extend(
                    held.into_iter().filter_map(|(index, task)| Some((batch.get(index as usize)?.clone(), task))),
                );
                keys.retain(|key| batch.binary_search(key).is_err());
                continue;
            }
            HomeReply::Ask(others) => {
                for (other, round) in others {
                    // An answer must cover all keys that are left, because they may be in the next batch.
                    let facts = read_from(shards, other, round, keys.iter().map(|key| key.point()).collect()).await?;
                    taken.extend(
                        facts.live.into_iter().filter(|live| keys.remove(&live.key)).map(|live| (live.key, live.task)),
                    );
                    asked.insert(other, facts.round);
                }
            }
            HomeReply::NotHome => {}
            other => return Err(unexpected(&other)),
        }
        pause(shards, &mut nth).await?;
    }
    Ok(taken)
}

/// Checks a page of a shard's claims, and drops those whose tasks have ended. Returns how many these were, and where the
/// next page begins.
///
/// # Errors
/// If the shard does not answer. The claims of other shards that do not answer stay.
pub async fn release_claims(shards: &impl Shards, home: u16, from: u64) -> Result<(usize, Option<u64>), Fault> {
    let page = shards.read(home, HomeQuery::Claims { from }).await?;
    let mut released = 0;
    for (shard, (mut points, round)) in by_shard(page.claims) {
        let Ok(facts) = read_from(shards, shard, round, points.clone()).await else { continue };
        let live: BTreeSet<u64> = facts.live.iter().map(|live| live.key.point()).collect();
        points.retain(|point| !live.contains(point));
        if !points.is_empty() {
            released += points.len();
            propose(shards, home, HomeCommand::Release { shard, round: facts.round, points }).await?;
        }
    }
    Ok((released, page.next))
}
