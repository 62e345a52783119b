//! Disks that stay slow while nodes restart. Other faults end before liveness is checked, so they cannot show that a
//! cluster works *during* one. These runs have no other faults, and check all the time that shards have leaders.

use super::World;
use super::plan::Plan;
use super::violation::Check;
use crate::ensure_that;
use rand::seq::IndexedRandom;
use std::collections::BTreeMap;

/// When the disks become slow, and when a node restarts, ms.
const SLOW_AT_MS: u64 = 5_000;
const RESTART_MS: [(u64, u64); 2] = [(15_000, 25_000), (40_000, 50_000)];
/// From this time until the disks recover, no leadership may move, ms.
const STEADY_MS: u64 = 120_000;
const END_MS: u64 = 150_000;
/// A node that shuts down has this long to hand over its leaderships, ms.
const DRAIN_MS: u64 = 3_000;
/// Maximum time without a leader that serves, ms: if a majority is healthy, and otherwise.
const LEADERLESS_MS: (u64, u64) = (20_000, 45_000);
const LOOK_MS: u64 = 250;

impl Plan {
    /// Uses a node's default timing, and a sound network.
    pub fn add_slow_disks(&mut self) {
        self.nodes = if self.nodes == 5 { 5 } else { 3 };
        (self.slow_disks, self.replicas, self.shards, self.faulty_ms) = (true, self.nodes, 3, END_MS);
        (self.election_ticks, self.heartbeat_ticks, self.delay_ms) = (20, 3, (0, 20));
        (self.faults, self.target_change_ms, self.last_is_added) = (Vec::new(), None, false);
        (self.loss, self.slow, self.ordered, self.floods, self.wrong_clocks) = (0.0, 0.0, true, false, false);
        // These runs are long, and need only enough clients to keep the disks busy.
        (self.submitters, self.workers, self.operators, self.workflows) = (1, 2, 1, false);
        (self.appends, self.append_bytes, self.pin_entries) = (64, 512 << 10, u64::MAX);
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    OneSlow,
    /// One write takes very long, and the later ones are slow.
    OneStalls,
    AllSlow,
    /// All are slow, and after the first restart only a bare majority runs.
    AllSlowFewLeft,
    /// The same, but only one is slow: the majority needs it.
    OneSlowFewLeft,
}

pub fn plan(world: &mut World) {
    use Kind::*;
    let (env, nodes) = (&mut world.env, world.nodes.len());
    let kind = *[OneSlow, OneStalls, AllSlow, AllSlowFewLeft, OneSlowFewLeft].choose(&mut env.rng).expect("not empty");
    let choices: &[u64] = match kind {
        OneSlow => &[700, 2_500, 5_000, 12_000, 50_000],
        OneStalls => &[700],
        AllSlow | AllSlowFewLeft | OneSlowFewLeft => &[300, 1_000, 2_000, 2_900],
    };
    let sync_ms = *choices.choose(&mut env.rng).expect("not empty");
    // Whatever the size of the cluster, a shard prefers this node.
    let victim = env.within((1, 2)) as usize;
    env.cover.count(&format!("slow disks: {kind:?}"));
    env.note(format!("{kind:?}: node {victim}, {sync_ms} ms"));

    let slow = if matches!(kind, AllSlow | AllSlowFewLeft) { 0..nodes } else { victim..victim + 1 };
    let stall_ms = if kind == OneStalls { env.within((3_500, 9_000)) } else { 0 };
    for (at_ms, ms) in [(SLOW_AT_MS, sync_ms.max(stall_ms)), (SLOW_AT_MS + stall_ms, sync_ms)] {
        let slow = slow.clone();
        env.after(at_ms, move |world| {
            slow.for_each(|node| world.nodes[node].disk.slow_ms = Some((ms * 9 / 10, ms)));
            Ok(())
        });
    }
    let is_majority_healthy = matches!(kind, OneSlow | OneStalls);
    let [first_ms, second_ms] = RESTART_MS.map(|span| env.within(span));
    match kind {
        OneSlow | OneStalls | AllSlow => {
            env.after(first_ms, move |world| restart(world, victim, is_majority_healthy));
            let second = env.within((0, nodes as u64 - 1)) as usize;
            // A majority may need a slow disk meanwhile, but not one that counts as hung.
            let second = if sync_ms > 3_000 { victim } else { second };
            env.after(second_ms, move |world| restart(world, second, is_majority_healthy && second == victim));
        }
        AllSlowFewLeft | OneSlowFewLeft => env.after(first_ms, move |world| {
            (1..=nodes / 2).try_for_each(|nth| world.nodes[(victim + nth) % nodes].crash(&mut world.env))
        }),
    }
    let limit_ms = if is_majority_healthy { LEADERLESS_MS.0 } else { LEADERLESS_MS.1 };
    env.after(SLOW_AT_MS, move |world| Watcher { kind, limit_ms, served: BTreeMap::new() }.look(world));
}

/// Shuts a node down or kills it, and starts it again. `is_slow`: from then on all know that only this node is slow.
fn restart(world: &mut World, node: usize, is_slow: bool) -> Check {
    let is_graceful = world.env.once_in(2);
    world.env.reports.stopping = is_graceful.then_some(node);
    world.env.after(if is_graceful { DRAIN_MS } else { 0 }, move |world| {
        let env = &mut world.env;
        world.nodes[node].crash(env)?;
        env.reports.stopping = None;
        // While another node is down, a slow one may be the best that is left.
        env.reports.slow = is_slow.then_some(node);
        let down_ms = env.within((50, 3_000));
        env.start(down_ms, node);
        Ok(())
    });
    Ok(())
}

struct Watcher {
    kind: Kind,
    limit_ms: u64,
    /// The last term in which each shard was served, and when.
    served: BTreeMap<u16, (u64, u64)>,
}

impl Watcher {
    fn look(mut self, world: &mut World) -> Check {
        let now_ms = world.env.now_ms;
        if world.env.calm {
            world.env.reports.slow = None;
            return Ok(());
        }
        for shard in 1..=world.env.plan.shards {
            let term_at = |node: usize| world.nodes[node].group(shard)?.core().replica_ref().serving_term();
            let serving = (0..world.nodes.len()).filter_map(|node| Some((term_at(node)?, node))).max();
            let (term, since_ms) = self.served.entry(shard).or_insert((0, now_ms));
            if now_ms >= STEADY_MS {
                let is_same = serving.is_some_and(|(now, _)| now == *term);
                ensure_that!("leaderships come to rest", is_same, "shard {shard}: {serving:?} after term {term}");
                let is_balanced = serving.map(|(_, node)| node) == world.env.meta.preferred(shard);
                let may_differ = self.kind != Kind::AllSlow;
                ensure_that!("equally slow nodes share the leaderships", is_balanced || may_differ, "shard {shard}");
            }
            if let Some((now, _)) = serving {
                (*term, *since_ms) = (now, now_ms);
            }
            let is_live = now_ms - *since_ms <= self.limit_ms;
            ensure_that!("slow disks leave no shard without a leader", is_live, "shard {shard} since {since_ms} ms");
        }
        world.env.after(LOOK_MS, move |world| self.look(world));
        Ok(())
    }
}
