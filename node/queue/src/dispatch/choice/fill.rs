//! Fills a large request from further shards, if the chosen one has too few of the next jobs.

use super::batch::Turns;
use super::ledger::WINDOW_MS;
use super::order::{Candidate, TOLERANCE_MS};
use crate::dispatch::query::LeaseQuery;
use moso_proto::v1::Resources;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The maximum number of shards that one step asks. The reply waits for the slowest of them.
pub const SHARDS_MAX: usize = 32;

/// A further shard, and how many jobs it may give.
pub(super) struct Filler {
    pub shard: u16,
    pub max: u32,
    pub turns: Turns,
}

/// How many jobs the worker can take, whichever of these they are. Shards that answer at the same time cannot see what
/// the others have used up.
pub(super) fn sure_jobs(query: &LeaseQuery, pool: &[&Candidate]) -> u32 {
    let amounts = |of: Resources| [of.cores, of.memory_mib, of.disk_mib];
    let each = pool.iter().flat_map(|of| amounts(query.total).into_iter().zip(amounts(of.hint.size.needs)));
    each.filter(|(total, _)| *total > 0).map(|(total, needs)| total / needs.max(1)).fold(query.max, u32::min)
}

/// The resources for `jobs` of `all` jobs.
pub(super) fn part_of(total: Resources, jobs: u32, all: u32) -> Resources {
    let part = |amount: u32| (u64::from(amount) * u64::from(jobs) / u64::from(all.max(1))) as u32;
    Resources { cores: part(total.cores), memory_mib: part(total.memory_mib), disk_mib: part(total.disk_mib) }
}

fn expected(turns: &Turns) -> u64 {
    turns.iter().map(|(of, _)| of.hint.ready).sum()
}

/// Chooses few shards for up to `jobs` jobs, because each costs a log entry for the lease and another for the results.
pub(super) fn choose(first: &Turns, elsewhere: BTreeMap<u16, Turns>, jobs: u32, now_ms: u64) -> Vec<Filler> {
    let is_local = first.iter().all(|(of, _)| of.is_local);
    // New jobs at another node are probably being taken by its own workers.
    let is_worth_asking =
        |of: &Candidate| of.is_local || !is_local || of.hint.due_ms < now_ms.saturating_sub(WINDOW_MS);
    let mut shards: Vec<_> =
        elsewhere.into_iter().filter(|(_, turns)| turns.iter().any(|(of, _)| is_worth_asking(of))).collect();
    // A lease that begins with the oldest task continues by age, so that newer jobs cannot keep passing a small shard.
    let Some((begun, _)) = first.first() else { return Vec::new() };
    let is_older =
        |of: &Candidate| of.is_sibling(begun) && of.hint.due_ms.saturating_add(TOLERANCE_MS) < begun.hint.due_ms;
    let by_age = !shards.iter().any(|(_, turns)| is_older(&turns[0].0));
    shards.sort_by_cached_key(|(_, turns)| {
        let (of, _) = &turns[0];
        let later = if by_age { of.hint.due_ms.saturating_sub(begun.hint.due_ms) / TOLERANCE_MS } else { 0 };
        (Reverse(of.rank), later, !of.is_local, Reverse(expected(turns)))
    });
    let (mut left, mut fillers) = (u64::from(jobs).saturating_sub(expected(first).max(1)), Vec::new());
    for (shard, turns) in shards.into_iter().take(SHARDS_MAX - 1) {
        let max = expected(&turns).min(left);
        // A small rest is better left to the worker's next request.
        if left <= u64::from(jobs) / 4 {
            break;
        }
        left -= max;
        fillers.push(Filler { shard, max: max as u32, turns });
    }
    fillers
}
