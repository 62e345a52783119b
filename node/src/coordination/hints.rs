//! Hints between nodes: which shards have work, and how much is running. They only say where to ask first, so they may
//! be late or lost without harm. A node sends a full report every 100 ms, or after 0.5 to 2 s if nothing changes, and
//! changes to a queue's work at once. [`moso_queue::dispatch::spread`] decides which nodes receive them.

mod reports;

use crate::model::hint_frame::HintFrame;
use crate::model::hints::{Figures, NodeHints};
use crate::net::peer::Peers;
use crate::shared_state::NodeState;
use crate::shared_state::dispatch::DispatchState;
use crate::shared_state::metadata::Metadata;
use crate::shared_state::rejections::Rejections;
use moso_base::process::slowdown;
use moso_queue::dispatch::hints::QueueHint;
use moso_queue::dispatch::spread::{Announcer, Damper, REPORT_INTERVAL_MS, Source, is_targeted};
use reports::{Reports, round};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_millis(REPORT_INTERVAL_MS);
/// A node spends at most one part in this many of its time on full reports. With very many queues and users, it sends
/// fewer.
const SHARE_OF_TIME: u32 = 50;
/// Minimum pause between two messages.
const SPACING: Duration = Duration::from_millis(2);
/// Interval between reports of rejected calls.
const REJECTED_EVERY: Duration = Duration::from_secs(3);

/// Stores another node's report, and wakes lease requests that wait for the work in it.
pub fn receive(node_state: &NodeState, from: u32, mut hints: NodeHints) {
    let others = node_state.hints();
    let Some(slot) = others.get(&from) else { return };
    if let Some(figures) = &hints.node {
        slot.set_vitals(figures);
    }
    let before = slot.load();
    hints.usage = hints.usage.or_else(|| before.usage.clone());
    hints.node = hints.node.or_else(|| before.node.clone());
    for shard in &hints.shards {
        if let Some(slot) = node_state.shard(shard.status.shard) {
            slot.matched.fetch_max(shard.status.matched, Ordering::Relaxed);
            // Nodes without a replica of the shard learn its leader only from hints.
            if slot.inbox.load().is_none() {
                slot.leader.store(from, Ordering::Relaxed);
            }
        }
    }
    node_state.time_told(from, hints.system_ms);
    // Stored first: a request on another thread that looked too early would wait for the next report.
    slot.all(hints);
    for hint in slot.load().shards.iter().flat_map(|shard| &shard.queues) {
        node_state.dispatch.wake(hint.queue);
    }
}

/// Stores changes to the work of another node's queues.
pub fn receive_updates(node_state: &NodeState, from: u32, updates: &[(u16, QueueHint)]) {
    if let Some(told) = node_state.hints().get(&from) {
        told.updates(updates);
        for (_, hint) in updates.iter().filter(|(_, hint)| hint.ready > 0) {
            node_state.dispatch.wake(hint.queue);
        }
    }
}

/// The current work of the changed queues, unless they have none and the other nodes know of none.
fn collect_updates(node_state: &NodeState, changed: BTreeSet<(u16, u32)>) -> Vec<(u16, QueueHint)> {
    let (facts, updates) = (node_state.facts(), node_state.dispatch.updates());
    let of = |(shard, queue)| {
        let slot = node_state.shard(shard)?;
        let hint = node_state.hint_for_others(slot, queue, slot.index.load().as_ref()?, &facts);
        (hint.ready > 0 || updates.known.has_work(shard, queue)).then_some((shard, hint))
    };
    changed.into_iter().filter_map(of).collect()
}

/// Reports to the other nodes which calls this one rejects, until it stops.
pub async fn tell_rejected(node_state: Arc<NodeState>, peers: Arc<Peers>, rejections: Arc<Rejections>) {
    let mut told = Vec::new();
    loop {
        tokio::time::sleep_until(node_state.clock.beat_after(REJECTED_EVERY)).await;
        let rows = rejections.top(node_state.node);
        // A node that joins in the meantime learns of them with the next change.
        if rows == told {
            continue;
        }
        let frame = HintFrame::Rejected(rows.clone()).encode();
        for &to in node_state.hints().keys() {
            peers.send_hints(to, frame.clone());
        }
        told = rows;
    }
}

/// Number of lease requests that wait in the cluster, by queue. Pools have none of their own.
pub fn waiting(metadata: &Metadata, dispatch: &DispatchState, peers: &Peers) -> BTreeMap<u32, u64> {
    let mut sum = dispatch.waiting().waiting().into_iter().collect();
    dispatch.offers().add_waiting(&mut sum, |node| peers.is_up(node));
    let meta = metadata.load();
    sum.retain(|&queue, waiting| *waiting > 0 && meta.queue_by_id(queue).is_none_or(|queue| !queue.is_pool()));
    sum
}

/// The number of ready jobs of each source that has any.
fn work_in(report: &NodeHints) -> BTreeMap<Source, u64> {
    let mut work = BTreeMap::new();
    for shard in &report.shards {
        let busy = shard.queues.iter().filter(|hint| hint.ready > 0);
        work.extend(busy.map(|hint| ((shard.status.shard, hint.queue), hint.ready)));
    }
    work
}

/// Sends the announcements that are due.
fn announce(node_state: &NodeState, peers: &Peers, others: &[u32], announcer: &mut Announcer) {
    if announcer.due_ms().is_none() {
        return;
    }
    let connected: Vec<u32> = others.iter().copied().filter(|&node| peers.is_connected(node)).collect();
    let waiting = |node, queue| node_state.dispatch.offers().waiting_at(node, queue);
    for (to, sources) in announcer.step(&connected, waiting, node_state.clock.mono_ms()) {
        let work =
            sources.into_iter().map(|(shard, queue)| (shard, node_state.dispatch.updates().known.hint(shard, queue)));
        peers.send_hints(to, HintFrame::Work(work.collect()).encode());
    }
}

/// Sends hints until the node stops.
pub async fn run(node_state: Arc<NodeState>, peers: Arc<Peers>, node: impl Fn() -> Figures) {
    let (mut all_at, mut reports) = (Instant::now(), Reports::new(node_state.node));
    let (mut announcer, mut damper) = (None::<Announcer>, Damper::default());
    loop {
        let (now, now_ms) = (Instant::now(), node_state.clock.mono_ms());
        let changed = node_state.dispatch.updates().take(now_ms);
        let others: Vec<u32> = node_state.hints().keys().copied().collect();
        let is_awaited =
            |queue| others.iter().any(|&node| node_state.dispatch.offers().waiting_at(node, queue) > Some(0));
        let asked_ms = node_state.dispatch.updates().asked_ms();
        let changed = changed.map(|changed| damper.pass(changed, asked_ms, is_awaited, now_ms));
        let mut to_all = changed.is_none();
        if is_targeted(others.len()) != announcer.is_some() {
            // The cluster's size has changed. After a report to all nodes, it is clear what each one knows.
            announcer = announcer.is_none().then(Announcer::default);
            to_all = true;
        }
        let is_report_due = to_all || now >= all_at;
        let changed = changed.filter(|changed| !others.is_empty() && !changed.is_empty());
        let updates = changed.map_or_else(Vec::new, |changed| collect_updates(&node_state, changed));
        if !updates.is_empty() {
            node_state.dispatch.updates().known.updates(&updates);
            if let Some(announcer) = &mut announcer {
                updates.iter().for_each(|(shard, hint)| announcer.changed((*shard, hint.queue), hint.ready, now_ms));
            } else if !is_report_due {
                // In a small cluster, a report goes to all nodes, and so makes updates unnecessary.
                let bytes = HintFrame::Work(updates).encode();
                others.iter().for_each(|&to| peers.send_hints(to, bytes.clone()));
            }
        }
        if is_report_due {
            let to = reports.send(&node_state, &peers, &others, &node, to_all);
            if let Some(announcer) = &mut announcer {
                announcer.reported(&work_in(&node_state.dispatch.updates().known.load()), &to, now_ms);
            }
            all_at = node_state.clock.beat_after(INTERVAL.max(now.elapsed() * SHARE_OF_TIME / slowdown() as u32));
            all_at = round(&node_state).map_or(all_at, |(_, left)| all_at.min(Instant::now() + left));
        }
        if let Some(announcer) = &mut announcer {
            announce(&node_state, &peers, &others, announcer);
        }
        let due_ms =
            [announcer.as_ref().and_then(Announcer::due_ms), damper.due_ms(), node_state.dispatch.updates().due_ms()];
        let due_ms = due_ms.into_iter().flatten().min();
        let wake_at = due_ms.map_or(all_at, |ms| all_at.min(now + Duration::from_millis(ms.saturating_sub(now_ms))));
        let _ = tokio::time::timeout_at(wake_at, node_state.dispatch.updates().come()).await;
        if now.elapsed() < SPACING {
            tokio::time::sleep_until(now + SPACING).await;
        } else if wake_at <= now {
            // Overdue announcements must not keep other tasks from this thread.
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local_shards::local::tests::leader;
    use crate::model::hints::{ShardHint, ShardStatus};
    use crate::shared_state::updates::NodeReport;
    use std::sync::OnceLock;
    use std::task::{Context, Wake, Waker};

    const QUEUE: u32 = 7;

    /// A lease request that looks for work as soon as it is woken.
    #[derive(Default)]
    struct Request {
        report: Arc<NodeReport>,
        found: OnceLock<u64>,
    }

    impl Wake for Request {
        fn wake(self: Arc<Self>) {
            self.found.get_or_init(|| self.report.hint(1, QUEUE).ready);
        }
    }

    #[test]
    fn a_request_finds_the_work_of_the_report_that_woke_it() {
        let node_state = leader().0.node_state.clone();
        node_state.set_others([2].into_iter());
        let request = Arc::new(Request { report: node_state.hints()[&2].clone(), ..Request::default() });
        let (guard, waker) = (node_state.dispatch.waiting().of(QUEUE).enter(), Waker::from(request.clone()));
        let mut woken = std::pin::pin!(guard.woken());
        assert!(woken.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());

        let queues = vec![QueueHint { queue: QUEUE, ready: 5, ..QueueHint::default() }];
        let shards = vec![ShardHint { status: ShardStatus { shard: 1, ..ShardStatus::default() }, queues }];
        receive(&node_state, 2, NodeHints { shards, ..NodeHints::default() });
        assert_eq!(request.found.get(), Some(&5));
    }
}
