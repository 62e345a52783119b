//! Collects this node's full reports, and sends them to the nodes whose turn it is.

use crate::coordination::info::unreached_shards;
use crate::model::hint_frame::HintFrame;
use crate::model::hints::{Figures, NodeHints, ShardHint, ShardStatus, Vitals};
use crate::net::peer::{PeerCounts, Peers};
use crate::shared_state::NodeState;
use moso_queue::dispatch::share::ShareOrder;
use moso_queue::dispatch::spread::{CYCLE_MS_MAX, Repeats, Rotation, cycle_ms, is_targeted};
use moso_queue::dispatch::usage::Usage;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// Interval at which the node's own figures are read from the system and sent.
const FIGURES_EVERY: Duration = Duration::from_millis(500);
/// From this many other nodes on, that interval is this long for each, ms, because all nodes tell all others.
const MANY_PEERS: usize = 7;
const ROUND_MS_PER_NODE: u64 = 150;

/// The inputs of a report: for each shard led here its figures and the last entry applied, the objects, whether this
/// node drains, and the order of the shares.
type State = (Vec<(ShardStatus, u64)>, u64, bool, Arc<ShareOrder>);

fn state(node_state: &NodeState) -> State {
    let shards = node_state.led_here().map(|slot| (**slot.status.load(), slot.applied.load(Ordering::Relaxed)));
    let draining = node_state.is_draining(node_state.node);
    (shards.collect(), node_state.meta.load().version(), draining, node_state.accounting.order().clone())
}

fn collect(node_state: &NodeState) -> NodeHints {
    let facts = node_state.facts();
    let shards = node_state
        .led_here()
        .map(|slot| {
            let queues = slot.index.load().as_ref().map(|index| {
                index
                    .queues()
                    .map(|queue| node_state.hint_for_others(slot, queue, index, &facts))
                    .filter(|hint| hint.ready > 0)
                    .collect::<Vec<_>>()
            });
            ShardHint { status: **slot.status.load(), queues: queues.unwrap_or_default() }
        })
        .collect();
    let draining = node_state.is_draining(node_state.node);
    NodeHints { shards, usage: Some(own_usage(node_state)), node: None, draining, system_ms: 0 }
}

fn own_usage(node_state: &NodeState) -> Usage {
    let mut sum = Usage::default();
    node_state.used_here().for_each(|slot| sum.add(&slot.usage.load()));
    sum
}

/// Updates the cluster's usage and the order of the shares from all nodes' reports.
fn total(node_state: &NodeState, peers: &Peers) {
    let mut sum = own_usage(node_state);
    for (&node, hints) in node_state.hints().iter() {
        // The shards of a silent node have new leaders by now, which report their usage.
        if let Some(usage) = &hints.load().usage
            && peers.is_up(node)
        {
            sum.add(usage);
        }
    }
    node_state.accounting.live().add_told(&mut sum.user_live, |node| peers.is_up(node));
    let meta = node_state.meta.load();
    let order = ShareOrder::at(&meta, &sum);
    if **node_state.accounting.order() != order {
        node_state.accounting.set_order(order);
    }
    node_state.accounting.set_usage(sum);
}

/// Whether `every` has passed since this last returned `true`.
fn due(last: &mut Option<Instant>, every: Duration) -> bool {
    let now = Instant::now();
    let due = last.is_none_or(|last| now >= last + every);
    if due {
        *last = Some(now);
    }
    due
}

/// The interval between reports in a large cluster in which nothing changes, ms. `None`: the cluster is small.
fn resting_interval_ms(peers: usize) -> Option<u64> {
    (peers >= MANY_PEERS).then(|| (ROUND_MS_PER_NODE * peers as u64).min(CYCLE_MS_MAX))
}

/// A hash of all that other nodes act on: ready jobs, usage, vitals, and the queues for which requests wait.
fn digest(hints: &NodeHints, vitals: &Vitals, awaited: &[u32]) -> u64 {
    let work: Vec<_> = hints.shards.iter().map(|shard| &shard.queues).collect();
    let bytes = postcard::to_vec(&(work, &hints.usage, vitals, awaited));
    let mut hasher = DefaultHasher::new();
    hasher.write(&bytes.expect("numbers and texts encode into memory"));
    hasher.finish()
}

/// In a large cluster at rest, all nodes report their figures at the same moments, so that each wakes once for many
/// reports. Returns the number of the present round, and the time until the next.
pub(super) fn round(node_state: &NodeState) -> Option<(u64, Duration)> {
    let round_ms = resting_interval_ms(node_state.hints().len())?;
    let now = node_state.clock.read();
    now.is_idle.then(|| (now.wall_ms / round_ms, Duration::from_millis(round_ms - now.wall_ms % round_ms)))
}

/// Reports live jobs of capped users to the other nodes. When there are none left, it reports that once. These go to
/// all nodes whatever their number, because the accuracy of the cap depends on their age.
fn tell_live(node_state: &NodeState, peers: &Peers, told: &mut bool) {
    let jobs = own_usage(node_state).user_live;
    if jobs.is_empty() && !*told {
        return;
    }
    *told = !jobs.is_empty();
    let frame = HintFrame::Live(jobs).encode();
    node_state.hints().keys().for_each(|&to| peers.send_hints(to, frame.clone()));
}

/// Reports the lease requests that wait here, and the queues that recently had some. `told` records whether there have
/// ever been any.
fn tell_waiting(node_state: &NodeState, peers: &Peers, to: &[u32], told: &mut bool) {
    let asked = node_state.dispatch.offers().queues(node_state.clock.mono_ms());
    let mut served: BTreeMap<u32, u64> = asked.into_iter().map(|queue| (queue, 0)).collect();
    served.extend(node_state.dispatch.waiting().waiting());
    *told |= !served.is_empty();
    if *told {
        let frame = HintFrame::Waiting(served.into_iter().collect()).encode();
        to.iter().for_each(|&to| peers.send_hints(to, frame.clone()));
    }
}

/// Whether routing or the placement of replicas depends on the difference between two reports.
fn changes_roles(before: &NodeHints, now: &NodeHints) -> bool {
    let role = |shard: &ShardHint| (shard.status.shard, shard.status.term, shard.status.settled);
    before.draining != now.draining || before.shards.iter().map(role).ne(now.shards.iter().map(role))
}

/// What this node has reported.
pub(super) struct Reports {
    rotation: Rotation,
    repeats: Repeats,
    /// The vitals in the latest figures, and the queues for which requests waited then. Both travel with the figures.
    vitals: Vitals,
    awaited: Vec<u32>,
    /// The node's latest figures, when they were read, and the nodes that lack them.
    figures: String,
    figures_at: Option<Instant>,
    lack_figures: BTreeSet<u32>,
    /// The last [`round`] in which they were read.
    round: u64,
    live: bool,
    waiting: bool,
    /// The inputs of the last report.
    state: Option<State>,
    reached: PeerCounts,
}

impl Reports {
    pub(super) fn new(node: u32) -> Self {
        Reports {
            rotation: Rotation::new(node),
            repeats: Repeats::default(),
            vitals: Vitals::default(),
            awaited: Vec::new(),
            figures: String::new(),
            figures_at: None,
            lack_figures: BTreeSet::new(),
            round: 0,
            live: false,
            waiting: false,
            state: None,
            reached: PeerCounts::default(),
        }
    }

    /// The current report, and whether it differs from the last one.
    fn current(&mut self, node_state: &NodeState) -> (NodeHints, bool) {
        let (state, known) = (Some(state(node_state)), &node_state.dispatch.updates().known);
        if self.state == state && known.is_all() {
            return (NodeHints { node: None, ..NodeHints::clone(&known.load()) }, false);
        }
        self.state = state;
        let hints = collect(node_state);
        let is_new = !known.is(&hints);
        (hints, is_new)
    }

    /// Sends a full report to those of the `others` whose turn it is, unless they know its content, and returns them.
    /// `to_all` forces a report to all of them.
    pub(super) fn send(
        &mut self,
        node_state: &NodeState,
        peers: &Peers,
        others: &[u32],
        node: impl Fn() -> Figures,
        mut to_all: bool,
    ) -> Vec<u32> {
        total(node_state, peers);
        node_state.agree_on_time(|node| peers.is_up(node));
        tell_live(node_state, peers, &mut self.live);
        let (mut hints, mut is_new) = self.current(node_state);
        let interval = resting_interval_ms(others.len()).map(Duration::from_millis);
        let is_due = match round(node_state) {
            Some((number, _)) => std::mem::replace(&mut self.round, number) != number,
            None => due(&mut self.figures_at, interval.unwrap_or(FIGURES_EVERY)),
        };
        // Leaders must learn at once that a disk is nearly full.
        let disk = (node_state.is_nearly_full(node_state.node), node_state.health.disk().is_outgrown());
        // A node sends its workers away if it seems to be the only one that cannot reach a shard.
        let is_due = is_due
            || interval.is_some() && unreached_shards(node_state, peers) != self.vitals.health.unreached_shards
            || disk != (self.vitals.disk_low, self.vitals.health.disk.is_outgrown)
            || hints.draining != node_state.dispatch.updates().known.load().draining;
        if is_due {
            let figures = node();
            self.figures = serde_json::to_string(&figures).expect("numbers, texts and lists are JSON");
            self.vitals = figures.into();
            self.awaited = node_state.dispatch.waiting().waiting().into_iter().map(|(queue, _)| queue).collect();
            self.lack_figures = others.iter().copied().collect();
        }
        let before = std::mem::replace(&mut self.reached, peers.counts());
        is_new |= is_due || before != self.reached;
        // A node that has just connected knows nothing.
        to_all |= (before.connected, before.accepted) != (self.reached.connected, self.reached.accepted);
        to_all |= is_due && (interval.is_some() || node_state.clock.is_idle());
        to_all |= changes_roles(&node_state.dispatch.updates().known.load(), &hints);

        let now_ms = node_state.clock.mono_ms();
        let mut to = if to_all {
            self.rotation.sent_to_all(now_ms);
            others.to_vec()
        } else {
            self.rotation.turn(others, is_new, now_ms)
        };
        if let Some(every_ms) = resting_interval_ms(others.len())
            && is_targeted(others.len())
            && cycle_ms(others.len()) < every_ms
        {
            let digest = digest(&hints, &self.vitals, &self.awaited);
            // An idle node repeats its reports in rounds.
            if !to_all && !node_state.clock.is_idle() {
                to = self.repeats.recipients(others, &to, digest, every_ms, now_ms);
            }
            self.repeats.sent(&to, digest, now_ms);
        }
        if to.iter().any(|node| self.lack_figures.contains(node)) {
            self.lack_figures.retain(|node| !to.contains(node));
            tell_waiting(node_state, peers, &to, &mut self.waiting);
            hints.node = Some(self.figures.clone());
        }
        hints.system_ms = node_state.system_ms();
        let frame = HintFrame::Hints(Box::new(hints));
        if !to.is_empty() {
            let bytes = frame.encode();
            to.iter().for_each(|&to| peers.send_hints(to, bytes.clone()));
        }
        if let HintFrame::Hints(hints) = frame {
            node_state.dispatch.updates().known.all(*hints);
        }
        to
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local_shards::local::tests::leader;

    #[test]
    fn figures_that_change_without_an_entry_are_reported() {
        let node_state = leader().0.node_state.clone();
        let before = state(&node_state);
        assert!(state(&node_state) == before);
        // A replica has caught up, for example, or the log may be truncated.
        let status = ShardStatus { shard: 1, matched: 7, ..ShardStatus::default() };
        node_state.shard(1).unwrap().status.store(Arc::new(status));
        assert!(state(&node_state) != before);
    }

    #[test]
    fn work_usage_and_health_are_news_but_log_indexes_are_not() {
        let of = |change: fn(&mut NodeHints, &mut Vitals)| {
            let mut hints = NodeHints { shards: vec![ShardHint::default()], ..NodeHints::default() };
            let mut vitals = Vitals::default();
            change(&mut hints, &mut vitals);
            digest(&hints, &vitals, &[])
        };
        let before = of(|_, _| {});
        assert_eq!(of(|hints, _| hints.shards[0].status.commit = 9), before);
        assert_ne!(of(|hints, _| hints.shards[0].queues.push(Default::default())), before);
        assert_ne!(of(|hints, _| hints.usage = Some(Usage::default())), before);
        assert_ne!(of(|_, vitals| vitals.health.disconnected.push(2)), before);
    }

    #[test]
    fn new_roles_do_not_wait_for_a_turn() {
        let report = |term, commit| {
            let status = ShardStatus { shard: 1, term, commit, ..ShardStatus::default() };
            NodeHints { shards: vec![ShardHint { status, queues: Vec::new() }], ..NodeHints::default() }
        };
        assert!(!changes_roles(&report(1, 5), &report(1, 6)));
        for now in [report(2, 5), NodeHints::default(), NodeHints { draining: true, ..report(1, 5) }] {
            assert!(changes_roles(&report(1, 5), &now), "{now:?}");
        }
    }
}
