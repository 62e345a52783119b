//! Changes the target members of shards, as operators and the meta group do: moves, growth, shrinking, and replacement
//! of replicas that lost their data.

use super::env::Env;
use super::log::Key;
use super::watch::Check;
use super::world::World;
use super::{faults, meta, node_of};
use rand::seq::{IndexedRandom, IteratorRandom};
use std::collections::BTreeMap;

/// Changes a random shard's target, sometimes before the previous one is reached.
pub fn change(world: &mut World) {
    let shard = world.env.shard();
    if is_being_added(world, shard) {
        return;
    }
    let env = &mut world.env;
    let hurried = env.once_in(4) && env.meta.is_unhurt(shard);
    if !env.meta.is_whole(shard) && !hurried {
        return;
    }
    let mut disks = env.meta.newest(shard).disks.clone();
    let (what, size) = match env.within((0, 3)) {
        0 => ("members: asked to shrink", [1, 3].choose(&mut env.rng).copied().unwrap_or(1).min(disks.len())),
        1 => ("members: asked to grow", [3, 5].choose(&mut env.rng).copied().unwrap_or(3).min(env.plan.nodes | 1)),
        _ => ("members: asked to move", disks.len()),
    };
    let goes = if size < disks.len() { disks.len() - size } else { usize::from(size == disks.len()) };
    // The leader's own replica is removed half of the time.
    let leader = faults::leader(&world.nodes, shard).filter(|_| env.once_in(2));
    let mut first = disks.keys().copied().find(|peer| Some(node_of(*peer)) == leader);
    for _ in 0..goes {
        let any = disks.keys().copied().choose(&mut env.rng);
        if let Some(peer) = first.take().or(any) {
            disks.remove(&peer);
        }
    }
    while disks.len() < size {
        if !add(world, shard, &mut disks, None) {
            return;
        }
    }
    if disks != world.env.meta.newest(shard).disks {
        world.env.cover.count(what);
        set_target(&mut world.env, shard, disks);
    }
}

/// Whether some of an added shard's first replicas may not exist yet. The meta group leaves such a shard alone.
pub fn is_being_added(world: &World, shard: u16) -> bool {
    let World { env, nodes, .. } = world;
    let has_state = |peer: &u64| {
        let group = nodes[node_of(*peer)].group(shard).map(|group| group.core().replica_ref());
        group.is_some_and(|replica| replica.peer() == *peer && replica.applied_index() > 0)
    };
    let mut first = env.meta.initial_voters(shard).iter().filter(|peer| env.meta.newest(shard).names(**peer));
    env.plan.last_is_added && shard == env.plan.shards && !first.all(has_state)
}

/// Replaces a replica that lost its data, once the operators have noticed.
pub fn replace_later(env: &mut Env, (shard, peer): Key) {
    let delay_ms = meta::delay(env);
    env.after(delay_ms, move |world| {
        let mut disks = world.env.meta.newest(shard).disks.clone();
        if disks.remove(&peer).is_some() && add(world, shard, &mut disks, Some(node_of(peer))) {
            world.env.cover.count("members: asked to replace what is lost");
            set_target(&mut world.env, shard, disks);
        }
        Ok(())
    });
}

/// A leader reports that the members match a target.
pub fn settled(world: &mut World, shard: u16, version: u64) -> Check {
    let World { env, watch, nodes, .. } = world;
    if env.meta.truth(shard).settled < version {
        let known = |key: Key| nodes[node_of(key.1)].known_committed(key);
        watch.settled(shard, env.meta.members(shard, version), known)?;
        env.cover.count("members: targets reached");
        env.note(format!("shard {shard}: target {version} is reached"));
        env.meta.settle(shard, version);
        meta::publish(env, shard);
    }
    Ok(())
}

fn set_target(env: &mut Env, shard: u16, disks: BTreeMap<u64, u32>) {
    env.note(format!("shard {shard} should have {:x?}", disks.keys()));
    env.meta.set_target(shard, disks);
    meta::publish(env, shard);
}

/// Adds a replica on a node that has none of the shard, not even one still to come. `lost` is a node whose replica
/// cannot run, which does not count. Returns whether there is such a node.
fn add(world: &mut World, shard: u16, disks: &mut BTreeMap<u64, u32>, lost: Option<usize>) -> bool {
    let World { env, nodes, .. } = world;
    let lately: Vec<usize> = env.meta.lately_wanted(shard).map(node_of).collect();
    let free = |node: &usize| {
        let taken = disks.keys().any(|peer| node_of(*peer) == *node);
        !taken && (lost == Some(*node) || !(lately.contains(node) || nodes[*node].replicas.contains_key(&shard)))
    };
    let Some(node) = (0..nodes.len()).filter(free).choose(&mut env.rng) else { return false };
    disks.insert(env.meta.new_peer(node), nodes[node].disk.number);
    true
}
