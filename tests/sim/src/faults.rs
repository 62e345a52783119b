//! Faults: what goes wrong, and when it ends.

use super::log::Key;
use super::network::CLIENTS;
use super::placement::replace_later;
use super::time::Span;
use super::violation::Check;
use super::{Env, World};
use rand::RngExt;
use rand::seq::{IteratorRandom, SliceRandom};
use std::collections::BTreeSet;

type Links = Vec<(usize, usize)>;
type Fault = (&'static str, fn(&mut World) -> Check);

/// All kinds of faults by name, and how each begins. Those that last schedule their own end.
pub const FAULTS: [Fault; 16] = [
    ("crash-one", |world| {
        let node = target(world);
        world.crash(&[node])
    }),
    ("crash-majority", |world| {
        let all = shuffled(world);
        world.crash(&all[..=all.len() / 2])
    }),
    ("crash-all", |world| {
        let all = shuffled(world);
        world.crash(&all)
    }),
    ("pause", pause),
    ("partition", |world| {
        let all = shuffled(world);
        let (left, right) = all.split_at(world.env.rng.random_range(0..all.len()));
        cut(world, apart(left, right))
    }),
    // Two partitions with one node that reaches both.
    ("bridge-partition", |world| {
        let all = shuffled(world);
        let (left, right) = all.split_at(world.env.rng.random_range(0..all.len()));
        cut(world, apart(left, &right[1..]))
    }),
    // Messages from one node to another are lost, but not the other way.
    ("one-way-partition", |world| {
        let (all, victim) = (shuffled(world), target(world));
        let others = all.into_iter().filter(|node| *node != victim);
        let mut links: Links =
            others.map(|other| if world.env.once_in(2) { (victim, other) } else { (other, victim) }).collect();
        links.truncate(if world.env.once_in(2) { 1 } else { usize::MAX });
        cut(world, links)
    }),
    // A node is cut off from clients, and perhaps from the other nodes.
    ("isolation", |world| {
        let (all, victim) = (shuffled(world), target(world));
        let others: Vec<usize> = all.into_iter().filter(|node| *node != victim).collect();
        let mut links = if world.env.once_in(2) { apart(&[victim], &others) } else { Vec::new() };
        links.push((victim, CLIENTS));
        cut(world, links)
    }),
    ("slow-disk", |world| {
        let (node, slowest) = (any(world), world.env.within((20, 2_000)));
        world.env.note(format!("disk of {node} takes up to {slowest} ms"));
        world.nodes[node].disk.slow_ms = Some((slowest / 10, slowest));
        end(&mut world.env, (1_000, 15_000), move |world| world.nodes[node].disk.slow_ms = None)
    }),
    // The next sync fails, which ends the process.
    ("failed-sync", |world| {
        let node = any(world);
        world.nodes[node].disk.fails = true;
        Ok(())
    }),
    ("wall-clock-jump", wall_clock_jump),
    ("leader-transfer", |world| {
        let (shard, to) = (world.env.shard(), any(world));
        let leader = world.leader(shard);
        let World { env, nodes, .. } = world;
        if leader.is_some_and(|leader| nodes[leader].transfer(env, shard, to)) {
            env.cover.count("transfers begun");
            env.note(format!("shard {shard} goes to {to}"));
        }
        Ok(())
    }),
    ("silent-workers", |world| {
        for client in &mut world.clients {
            if world.env.chance(0.9) {
                client.fall_silent(&mut world.env);
            }
        }
        Ok(())
    }),
    ("message-loss", |world| {
        world.env.net.extra_loss = 0.3;
        end(&mut world.env, (500, 10_000), |world| world.env.net.extra_loss = 0.0)
    }),
    ("lost-disk", lose_disk),
    ("damaged-replica", damage),
];

/// Schedules the end of a fault.
fn end(env: &mut Env, span: Span, end: impl FnOnce(&mut World) + 'static) -> Check {
    let ms = env.within(span);
    env.after(ms, move |world| {
        end(world);
        Ok(())
    });
    Ok(())
}

/// Ends all faults.
pub fn mend_all(world: &mut World) {
    let World { env, watch, nodes, .. } = world;
    env.net.mend_all();
    env.id_offset_ms = 0;
    for (at, node) in nodes.iter_mut().enumerate() {
        (node.disk.slow_ms, node.disk.fails, node.wall_offset_ms) = (None, false, 0);
        node.resume(env, watch);
        env.start(at as u64 * 10, at);
    }
}

fn any(world: &mut World) -> usize {
    world.env.rng.random_range(0..world.nodes.len())
}

/// A leader in more than half of the cases, otherwise any node.
fn target(world: &mut World) -> usize {
    let (shard, any, leads) = (world.env.shard(), any(world), world.env.chance(0.6));
    world.leader(shard).filter(|_| leads).unwrap_or(any)
}

fn shuffled(world: &mut World) -> Vec<usize> {
    let mut all: Vec<usize> = (0..world.nodes.len()).collect();
    all.shuffle(&mut world.env.rng);
    all
}

/// A node's process pauses for 0.2 to 60 s.
fn pause(world: &mut World) -> Check {
    let node = target(world);
    let World { env, nodes, .. } = world;
    let span = [(5_000, 60_000), (1_000, 8_000), (200, 2_500), (200, 2_500)][env.rng.random_range(0..4)];
    let ms = env.within(span);
    env.note(format!("pause of {node} for {ms} ms"));
    nodes[node].pause(env, ms);
    end(env, (ms, ms), move |world| world.nodes[node].resume(&mut world.env, &mut world.watch))
}

/// Links between two groups of nodes, in both directions.
fn apart(left: &[usize], right: &[usize]) -> Links {
    let pairs = left.iter().flat_map(|a| right.iter().map(move |b| (*a, *b)));
    pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect()
}

fn cut(world: &mut World, links: Links) -> Check {
    let fault = world.env.number();
    world.env.note(format!("cut {links:?}"));
    world.env.net.cut(fault, &links);
    end(&mut world.env, (300, 20_000), move |world| world.env.net.mend(fault))
}

/// A wall clock jumps by up to an hour.
fn wall_clock_jump(world: &mut World) -> Check {
    let (node, hour, rng) = (any(world), 3_600_000, &mut world.env.rng);
    let offset_ms = match rng.random_range(0..3) {
        0 => rng.random_range(-hour..=hour),
        1 => rng.random_range(-10_000..=10_000),
        _ => [-hour, hour][rng.random_range(0..2)],
    };
    world.env.note(format!("wall clock of {node} is off by {offset_ms} ms"));
    world.nodes[node].wall_offset_ms = offset_ms;
    end(&mut world.env, (500, 30_000), move |world| world.nodes[node].wall_offset_ms = 0)
}

/// Whether a replica may lose its data: only if all others have theirs, and are a quorum.
fn can_lose(world: &World, (shard, peer): Key) -> bool {
    let (meta, members) = (&world.env.meta, world.watch.oracle(shard).members.newest());
    let settled =
        meta.is_whole(shard) && members.outgoing.is_empty() && members.voters == meta.newest(shard).members.voters;
    !members.names(peer) || (settled && members.voters.len() > 2 && !super::placement::is_being_added(world, shard))
}

fn lose_disk(world: &mut World) -> Check {
    let node = target(world);
    let mut lost: BTreeSet<Key> = world.nodes[node].keys().into_iter().collect();
    for shard in 1..=world.env.plan.shards {
        let wanted = world.env.meta.newest(shard).of(node, world.nodes[node].disk.number);
        lost.extend(wanted.map(|peer| (shard, peer)));
    }
    if !lost.iter().all(|key| can_lose(world, *key)) {
        return Ok(());
    }
    world.env.cover.count("disks lost");
    world.env.note(format!("{node} loses its disk"));
    world.crash(&[node])?;
    let World { env, watch, nodes, .. } = world;
    nodes[node].wipe(watch);
    for (shard, peer) in
        lost.into_iter().filter(|(shard, peer)| env.meta.newest(*shard).names(*peer)).collect::<Vec<_>>()
    {
        if watch.oracle(shard).members.newest().names(peer) {
            env.meta.hurt(shard, peer);
        }
        replace_later(env, (shard, peer));
    }
    Ok(())
}

/// The log or the state of a replica is corrupted while its node is down. The node must open the others without it.
fn damage(world: &mut World) -> Check {
    let node = target(world);
    let Some((shard, peer)) = world.nodes[node].keys().into_iter().choose(&mut world.env.rng) else { return Ok(()) };
    let meta = &world.env.meta;
    if meta.newest(shard).names(peer) && meta.is_whole(shard) && can_lose(world, (shard, peer)) {
        world.crash(&[node])?;
        world.env.note(format!("shard {shard} is damaged on {node}"));
        world.env.meta.hurt(shard, peer);
        world.nodes[node].replicas.entry(shard).and_modify(|local| local.damaged = true);
    }
    Ok(())
}
