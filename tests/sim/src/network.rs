//! Links between nodes, and between clients and nodes: cuts and delays.

use super::state::Records;
use super::violation::{Check, Violation};
use super::{Env, node_of};
use moso_shard::{ConfState, Message, Position, wire};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Stands for all clients in a link.
pub const CLIENTS: usize = usize::MAX;

/// A snapshot on its way to a follower.
#[derive(Clone)]
pub struct Snapshot {
    /// The replica that it is for.
    pub peer: u64,
    /// The node that sends it.
    pub from: usize,
    pub records: Arc<Records>,
    /// Complete, not truncated on the way.
    pub whole: bool,
}

/// A follower's report that it holds a complete snapshot.
#[derive(Clone, Debug)]
pub struct Held {
    pub peer: u64,
    pub at: Position,
    pub members: ConfState,
}

pub struct Network {
    nodes: usize,
    /// Cut links: fault, from, to.
    cuts: Vec<(u64, usize, usize)>,
    /// When the last message on a link arrives.
    last_ms: BTreeMap<(usize, usize), u64>,
    pub extra_loss: f64,
}

impl Network {
    pub fn new(nodes: usize) -> Network {
        Network { nodes, cuts: Vec::new(), last_ms: BTreeMap::new(), extra_loss: 0.0 }
    }

    pub fn cut(&mut self, fault: u64, links: &[(usize, usize)]) {
        self.cuts.extend(links.iter().map(|&(from, to)| (fault, from, to)));
    }

    /// Restores what a fault cut.
    pub fn mend(&mut self, fault: u64) {
        self.cuts.retain(|cut| cut.0 != fault);
    }

    pub fn mend_all(&mut self) {
        self.cuts.clear();
        self.extra_loss = 0.0;
    }

    /// Whether messages get from one node to another.
    pub fn passes(&self, from: usize, to: usize) -> bool {
        !self.cuts.iter().any(|cut| (cut.1, cut.2) == (from, to))
    }

    pub fn others(&self, node: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.nodes).filter(move |other| *other != node)
    }
}

/// Sends a Raft message, encoded as on the wire.
pub fn send(env: &mut Env, from: usize, shard: u16, message: &Message) -> Check {
    let to = node_of(message.to);
    let coded = wire::message_parts(message).and_then(|parts| wire::decode_message(parts.concat().into()));
    let message = coded.map_err(|error| Violation {
        invariant: "messages are well formed",
        detail: format!("{error}: {message:?}"),
    })?;
    if !env.net.passes(from, to) || lost(env) {
        env.cover.count("network: lost");
        env.detail(format!("shard {shard}: a message from node {from} to {to} is lost"));
        return Ok(());
    }
    let copies = if !env.calm && env.chance(env.plan.duplicates) { 2 } else { 1 };
    env.cover.count_n("network: duplicated", copies - 1);
    for _ in 0..copies {
        let mut delay_ms = delay(env);
        if env.plan.ordered {
            let last_ms = env.net.last_ms.entry((from, to)).or_default();
            *last_ms = (*last_ms).max(env.now_ms + delay_ms);
            delay_ms = *last_ms - env.now_ms;
        }
        let message = message.clone();
        env.tell(delay_ms, to, shard, |group, around, _| group.step(around, message));
    }
    Ok(())
}

/// Sends a snapshot, separately from the messages. It is slow, and may be lost, truncated or duplicated.
pub fn snapshot(env: &mut Env, to: usize, shard: u16, mut snapshot: Snapshot) {
    if !env.net.passes(snapshot.from, to)
        || !env.net.passes(to, snapshot.from)
        || (!env.calm && env.chance(env.plan.snapshots_lost))
    {
        env.cover.count("snapshots: lost");
        return;
    }
    let span = if env.calm { (5, 50) } else { env.plan.snapshot_ms };
    snapshot.whole = env.calm || !env.chance(env.plan.snapshots_cut);
    let times = if !env.calm && env.chance(env.plan.snapshots_twice) { 2 } else { 1 };
    for time in 1..=times {
        let (delay_ms, snapshot) = (env.within(span) * time, snapshot.clone());
        env.tell(delay_ms, to, shard, |group, around, folders| group.receive(around, folders, snapshot));
    }
}

/// Tells a leader that a snapshot arrived complete. It may hear of it again much later.
pub fn held(env: &mut Env, from: usize, to: usize, shard: u16, held: Held) {
    let late_ms = (!env.calm && env.once_in(4)).then(|| env.within((0, 20_000)));
    for late_ms in [Some(0), late_ms].into_iter().flatten() {
        if env.net.passes(from, to) && !lost(env) {
            let (delay_ms, held) = (delay(env) + late_ms, held.clone());
            env.tell(delay_ms, to, shard, |group, around, _| group.held(around, held));
        }
    }
}

/// Delay of a message between a client and a node. `None`: it is lost.
pub fn client_delay(env: &mut Env, node: usize) -> Option<u64> {
    (env.net.passes(node, CLIENTS) && !lost(env)).then(|| delay(env))
}

fn lost(env: &mut Env) -> bool {
    let loss = (env.plan.loss + env.net.extra_loss).min(0.3);
    !env.calm && env.chance(loss)
}

fn delay(env: &mut Env) -> u64 {
    if env.calm {
        return env.within((0, 2));
    }
    let delay_ms = env.within(env.plan.delay_ms);
    if env.chance(env.plan.slow) { (delay_ms + 1) * 20 } else { delay_ms }
}
