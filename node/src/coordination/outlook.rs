//! Sums up the reports of all nodes into this node's [`Outlook`], and describes the moves in progress.

use crate::coordination::router::Router;
use crate::net::peer::Peers;
use crate::shared_state::NodeState;
use crate::shared_state::outlook::{ChangeProgress, Outlook};
use moso_proto::health::{DiskShortage, Move, NodeHealth};
use moso_proto::shards::node_of;
use moso_queue::meta::repair::Health;
use moso_shard::members::Step;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(500);
/// A shard counts as leaderless after this time, which is enough for an election and the new leader's report.
const LEADERLESS: Duration = Duration::from_secs(3);
/// A node that has taken no entries for this long may be full of jobs that have ended, which only a snapshot tells it.
const EXHAUSTED_S: u64 = 60;

pub async fn run(router: Arc<Router>) {
    let state = &router.node_state;
    loop {
        state.health.set_outlook(look(state, &router.peers));
        tokio::time::sleep_until(state.clock.beat_after(INTERVAL)).await;
    }
}

pub fn look(state: &NodeState, peers: &Peers) -> Outlook {
    let (mut health, mut joining) = (Health::default(), BTreeSet::new());
    let mut add = |node: u32, damaged: &[u16], unreadable: &[u16], stale: &[u16], moves: &[Move]| {
        health.up.insert(node);
        health.damaged.extend(damaged.iter().chain(unreadable).chain(stale).map(|&shard| (shard, node)));
        let lost = damaged.iter().filter(|shard| !unreadable.contains(shard)).chain(stale);
        health.lost.extend(lost.map(|&shard| (shard, node)));
        joining.extend(moves.iter().flat_map(|one| one.to.iter().map(|&to| (one.shard, to))));
    };
    let stale: Vec<u16> = state.health.stale();
    add(state.node, &state.health.lost(), &state.unreadable(), &stale, &moves_led_here(state, peers));
    let mut disks = vec![(state.node, state.health.disk_shortage())];
    let mut starved = 0;
    let mut down: Vec<u32> = peers.others().into_iter().filter(|&node| !peers.is_up(node)).collect();
    // A node without a voting replica holds no elections, and would go on naming a leader that has stepped down.
    let mut led: BTreeSet<u16> = state.led_here().map(|slot| slot.shard).collect();
    for (&node, report) in state.hints().iter().filter(|(node, _)| peers.is_connected(**node)) {
        let (vitals, report) = (report.vitals().unwrap_or_default(), report.load());
        let told = &vitals.health;
        add(node, &vitals.damaged_replicas, &told.unreadable_replicas, &told.stale_replicas, &told.moves);
        disks.push((node, told.disk.clone()));
        starved += usize::from(told.is_starved);
        down.retain(|other| told.disconnected.contains(other));
        led.extend(
            report.shards.iter().map(|hint| hint.status.shard).filter(|&shard| state.leader(shard) == Some(node)),
        );
    }
    led.extend(state.leader(0).filter(|leader| health.up.contains(leader)).map(|_| 0));
    let unled = || state.shards.with_new().filter(|slot| !led.contains(&slot.shard));
    let lacks_majority =
        |nodes: &[u32]| 2 * nodes.iter().filter(|node| down.contains(node)).count() >= nodes.len().max(1);
    let before = state.health.outlook();
    let unreached = before.unreached.update(unled().map(|slot| slot.shard).chain((!led.contains(&0)).then_some(0)));
    health.leaderless = unreached.at_least(LEADERLESS).collect();
    let without_majority = unled().filter(|slot| lacks_majority(&slot.replicas.load())).map(|slot| slot.shard);
    for (node, disk) in &disks {
        let all = state.shards.with_new().take_while(|_| disk.exhausted_s.is_some()).map(|slot| slot.shard);
        health.crowded.extend(all.chain(disk.crowded_shards.iter().copied()).map(|shard| (shard, *node)));
    }
    let nodes =
        |is: fn(&DiskShortage) -> bool| disks.iter().filter(|(_, disk)| is(disk)).map(|(node, _)| *node).collect();
    Outlook {
        refusing_leases: nodes(|disk| disk.refuses_leases),
        exhausted: nodes(|disk| disk.exhausted_s >= Some(EXHAUSTED_S)),
        are_many_starved: 2 * starved >= health.up.len(),
        health,
        unreached,
        without_majority: before.without_majority.update(without_majority),
        changing: before.changing.update(state.meta.load().shards().changing()),
        joining,
    }
}

/// What every node knows of a move.
fn describe(state: &NodeState, shard: u16) -> Move {
    let mut one = Move::default();
    one.from = state.meta.load().shards().leaving(shard).iter().copied().map(node_of).collect();
    (one.shard, one.age_s) = (shard, state.health.outlook().changing.age(shard).unwrap_or_default().as_secs());
    one
}

pub fn moves_led_here(state: &NodeState, peers: &Peers) -> Vec<Move> {
    let meta = state.meta.load();
    let slots =
        meta.shards().changing().filter_map(|shard| state.shard(shard)).filter(|slot| slot.leader() == state.node);
    let moves = slots.map(|slot| {
        let (mut one, wanted) = (describe(state, slot.shard), meta.shards().wanted(slot.shard));
        let ChangeProgress { voters, step, failed_snapshot } = slot.change.lock().clone();
        let new: Vec<u64> = wanted.iter().copied().filter(|peer| step.is_some() && !voters.contains(peer)).collect();
        one.to = new.iter().copied().map(node_of).collect();
        let is_down = |node: &u32| *node != state.node && !peers.is_connected(*node);
        let has_majority = 2 * wanted.iter().copied().map(node_of).filter(is_down).count() < wanted.len();
        let failed = failed_snapshot.filter(|(peer, _)| new.contains(peer));
        (one.is_stuck, one.waits_for) = match (one.to.iter().copied().find(is_down), failed, step) {
            (Some(node), ..) => (true, format!("node {node} cannot be reached from node {}", state.node)),
            (_, Some((peer, error)), _) => {
                (true, format!("copying the shard to node {} failed: {error}", node_of(peer)))
            }
            (.., Some(Step::Wait(reason))) => (!has_majority, reason.to_owned()),
            (.., Some(Step::GiveAway(peer))) => {
                (false, format!("leadership is being transferred to node {}", node_of(peer)))
            }
            (.., Some(Step::Change(_))) => (false, "the shard's membership is being changed".to_owned()),
            (.., Some(Step::Done) | None) => (false, "the meta group has not answered yet".to_owned()),
        };
        one
    });
    moves.collect()
}

/// All moves, with what their shards' leaders have reported.
pub fn all_moves(state: &NodeState, health: &[NodeHealth]) -> Vec<Move> {
    let told = |shard: u16| {
        let (mut own, is_leaderless) =
            (describe(state, shard), state.health.outlook().health.leaderless.contains(&shard));
        let leader = health.iter().find(|of| state.leader(shard) == Some(of.node) && !is_leaderless);
        let Some(mut told) = leader.and_then(|of| of.moves.iter().find(|one| one.shard == shard)).cloned() else {
            let reason = if is_leaderless { "the shard has no leader" } else { "its leader has not reported yet" };
            (own.is_stuck, own.waits_for) = (is_leaderless, reason.to_owned());
            return own;
        };
        told.age_s = told.age_s.max(own.age_s);
        told
    };
    state.meta.load().shards().changing().map(told).collect()
}
