//! Changes the shard table with the product's own rules, after random commands of an operator.

use super::log::Key;
use super::violation::Check;
use super::{Env, World, meta, node_of};
use moso_queue::meta::placement::{self, Change, Facts, Layout};
use moso_queue::meta::repair::{self, Health};
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;

/// An operator gives a command, and the meta group's leader plans.
pub fn change(world: &mut World) {
    let shard = world.env.shard();
    let (leader, is_free) = (world.leader(shard), !is_being_added(world, shard));
    let env = &mut world.env;
    let any = env.within((1, env.plan.nodes as u64)) as u32;
    // The leader's own replica is chosen half of the time.
    let own = env.meta.table.replicas[usize::from(shard) - 1].choose(&mut env.rng).copied();
    let from = leader.filter(|_| env.once_in(2)).map(|node| node as u32 + 1).or(own);
    match env.within((0, 3)) {
        0 => env.meta.replicas = [1, 3, 5][env.within((0, 2)) as usize],
        1 => env.meta.nodes.iter_mut().for_each(|(id, node)| node.drain = Some(*id) == from),
        // This redirects or cancels a move in progress.
        _ if is_free && from != Some(any) => order(world, &Change::Replace { shard, from, to: Some(any) }),
        _ => {}
    }
    for _ in 0..world.env.plan.shards {
        let meta = &world.env.meta;
        let new_shards = (1..=world.env.plan.shards).filter(|shard| is_being_added(world, *shard)).collect();
        let (table, nodes, replicas) = (&meta.table, &meta.nodes, meta.replicas);
        let layout = Layout { table, nodes, new_shards, replicas, rebalance: true, moves_max: 2 };
        placement::next(&layout, &facts(world)).into_iter().for_each(|change| order(world, &change));
    }
}

fn facts(world: &World) -> Facts {
    let (up, absent) = (1..=world.nodes.len() as u32).partition(|node| world.nodes[*node as usize - 1].is_up());
    let mut joining = BTreeSet::new();
    for shard in world.env.meta.table.changing() {
        let voters = &world.watch.oracle(shard).members.newest().voters;
        let new = world.env.meta.newest(shard).members.voters.difference(voters);
        joining.extend(new.map(|peer| (shard, node_of(*peer) as u32 + 1)));
    }
    Facts { health: Health { up, ..Health::default() }, absent, joining, ..Facts::default() }
}

fn order(world: &mut World, change: &Change) {
    let was_changing = world.env.meta.table.leaving.clone();
    // Faults spare the last majority of a shard, which they can tell only while no other change is in progress.
    let is_spared = matches!(change, Change::Replace { shard, .. } if !world.env.meta.is_unhurt(*shard) || is_being_added(world, *shard));
    if !is_spared
        && change.apply(&mut world.env.meta.table).is_ok()
        && let Change::Replace { shard, .. } = *change
    {
        world.env.cover.count(if was_changing.contains_key(&shard) {
            "members: moves redirected"
        } else {
            "members: asked to change"
        });
        publish(world, shard);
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

/// Rebuilds a replica that lost its data, once its node has noticed.
pub fn replace_later(env: &mut Env, (shard, peer): Key) {
    let delay_ms = meta::delay(env);
    env.after(delay_ms, move |world| {
        let (meta, node) = (&mut world.env.meta, node_of(peer) as u32 + 1);
        let health = Health { lost: [(shard, node)].into(), ..Health::default() };
        if meta.newest(shard).names(peer) && repair::rebuild(&mut meta.table, shard, node, &health).is_ok() {
            world.env.cover.count("members: asked to replace what is lost");
            publish(world, shard);
        }
        Ok(())
    });
}

/// A leader reports that the members match a target.
pub fn settled(world: &mut World, shard: u16, version: u64) -> Check {
    let World { env, watch, nodes, .. } = world;
    if env.meta.truth(shard).settled < version && env.meta.newest(shard).version == version {
        let known = |key: Key| nodes[node_of(key.1)].known_committed(key);
        watch.settled(shard, env.meta.members(shard, version), known)?;
        env.cover.count("members: targets reached");
        env.note(format!("shard {shard}: target {version} is reached"));
        env.meta.settle(shard, version);
        meta::publish(env, shard);
    }
    Ok(())
}

fn publish(world: &mut World, shard: u16) {
    let World { env, nodes, .. } = world;
    env.meta.set_target(shard, |node| nodes[node].disk.number);
    let disks = env.meta.newest(shard).disks.clone();
    env.note(format!("shard {shard} should have {:x?}", disks.keys()));
    meta::publish(env, shard);
    // A replica that is taken back may have been lost while it was leaving.
    for (peer, _) in disks.into_iter().filter(|(peer, disk)| nodes[node_of(*peer)].disk.number != *disk) {
        replace_later(env, (shard, peer));
    }
}
