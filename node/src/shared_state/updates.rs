//! Which queues have work in which shards. Nodes send each other a full report periodically, and updates at once. So a
//! cluster with ten thousand queues pays only for the queues that change.

use crate::model::hints::{NodeHints, Vitals};
use arc_swap::{ArcSwap, Guard};
use crossbeam::queue::ArrayQueue;
use crossbeam_skiplist::{SkipMap, SkipSet};
use moso_queue::dispatch::hints::QueueHint;
use parking_lot::RwLock;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Notify;

/// Maximum changes waiting to be reported. Beyond this, a full report is sent.
const CHANGES_MAX: usize = 8_192;
/// Maximum changed queues kept for each node until its next full report. Further ones are dropped, and learned from that
/// report.
const KEPT_MAX: usize = 65_536;

/// What this node must report to the others at once.
pub struct Updates {
    changed: ArrayQueue<(u16, u32)>,
    /// Changes to report later, by the monotonic ms at which they are due.
    later: SkipSet<(u64, u16, u32)>,
    all: AtomicBool,
    told: Notify,
    /// Queues whose work was not reported to the other nodes, because a request here was woken for it.
    kept: SkipSet<u32>,
    /// When another node last asked for a lease, monotonic ms; 0: never.
    asked_ms: AtomicU64,
    /// The latest hints of this node. In a large cluster, some nodes may not have received them yet.
    pub known: NodeReport,
}

impl Default for Updates {
    fn default() -> Self {
        Updates {
            changed: ArrayQueue::new(CHANGES_MAX),
            later: SkipSet::new(),
            all: AtomicBool::new(false),
            told: Notify::new(),
            kept: SkipSet::new(),
            asked_ms: AtomicU64::new(0),
            known: NodeReport::default(),
        }
    }
}

impl Updates {
    /// Reports that a queue got work in a shard led here, or has none left there.
    pub fn queue(&self, shard: u16, queue: u32) {
        if self.changed.push((shard, queue)).is_err() {
            self.all.store(true, Ordering::Release);
        }
        self.told.notify_one();
    }

    /// Reports a queue's work at this monotonic time.
    pub fn queue_at(&self, shard: u16, queue: u32, due_ms: u64) {
        let is_first = self.due_ms().is_none_or(|first_ms| due_ms < first_ms);
        self.later.get_or_insert((due_ms, shard, queue));
        if is_first {
            self.told.notify_one();
        }
    }

    /// When [`Updates::take`] must be called even without further changes.
    pub fn due_ms(&self) -> Option<u64> {
        self.later.front().map(|first| first.0)
    }

    /// Reports that a queue has no work left in a shard, if the other nodes believe that it has some.
    pub fn emptied(&self, shard: u16, queue: u32) {
        if self.known.has_work(shard, queue) {
            self.queue(shard, queue);
        }
    }

    /// Notes that a queue's work was not reported to the other nodes.
    pub fn keep(&self, queue: u32) {
        self.kept.get_or_insert(queue);
    }

    /// Whether the other nodes may not know of a queue's work. Clears the note.
    pub fn take_kept(&self, queue: u32) -> bool {
        self.kept.remove(&queue).is_some()
    }

    /// Notes that another node has asked for a lease, and so depends on this node's hints.
    pub fn note_asked(&self, now_ms: u64) {
        self.asked_ms.store(now_ms, Ordering::Relaxed);
    }

    pub fn asked_ms(&self) -> Option<u64> {
        Some(self.asked_ms.load(Ordering::Relaxed)).filter(|ms| *ms > 0)
    }

    /// Requests a full report, because much has changed.
    pub fn all(&self) {
        self.all.store(true, Ordering::Release);
        self.told.notify_one();
    }

    /// Completes when there is something to report.
    pub async fn come(&self) {
        self.told.notified().await;
    }

    /// Shards and queues that changed since the last call, each once. `None`: report everything.
    pub fn take(&self, now_ms: u64) -> Option<BTreeSet<(u16, u32)>> {
        let all = self.all.swap(false, Ordering::AcqRel);
        // Changes that arrive during the loop are left for the next call.
        let mut changed: BTreeSet<_> = (0..self.changed.len()).map_while(|_| self.changed.pop()).collect();
        for due in self.later.range(..(now_ms + 1, 0, 0)) {
            changed.insert((due.1, due.2));
            due.remove();
        }
        (!all).then_some(changed)
    }
}

/// Sorted by shard.
type ByShard = Vec<(u16, Arc<QueueHint>)>;

/// What another node reported.
#[derive(Default)]
pub struct NodeReport {
    all: ArcSwap<NodeHints>,
    /// Updates since the last full report, by queue.
    since: ArcSwap<SkipMap<u32, ArcSwap<ByShard>>>,
    /// The bits of the queues that may have work, so that a lease request skips the other nodes quickly.
    queues: AtomicU64,
    /// The number of reports and updates so far.
    version: AtomicU64,
    /// Parsed once, because periodic tasks read those of every node several times a second.
    vitals: RwLock<Option<Arc<Vitals>>>,
}

fn bit(queue: u32) -> u64 {
    1 << (queue % u64::BITS)
}

impl NodeReport {
    /// The node's last full report.
    pub fn load(&self) -> Guard<Arc<NodeHints>> {
        self.all.load()
    }

    /// `None`: the node has sent no readable figures.
    pub fn vitals(&self) -> Option<Arc<Vitals>> {
        self.vitals.read().clone()
    }

    /// Stores the vitals in the JSON of a node's figures.
    pub fn set_vitals(&self, figures: &str) {
        *self.vitals.write() = serde_json::from_str::<Vitals>(figures).ok().map(Arc::new);
    }

    /// Stores a full report.
    pub fn all(&self, mut hints: NodeHints) {
        self.version.fetch_add(1, Ordering::SeqCst);
        hints.shards.iter_mut().for_each(|shard| shard.queues.sort_unstable_by_key(|hint| hint.queue));
        let queues = hints.shards.iter().flat_map(|shard| &shard.queues).fold(0, |bits, hint| bits | bit(hint.queue));
        self.all.store(Arc::new(hints));
        if !self.is_all() {
            self.since.store(Arc::default());
        }
        self.queues.store(queues, Ordering::Release);
    }

    /// Whether `hints` repeats what was already reported.
    pub fn is(&self, hints: &NodeHints) -> bool {
        let last = self.all.load();
        let same = last.shards == hints.shards && last.usage == hints.usage && last.draining == hints.draining;
        same && self.is_all()
    }

    /// Whether there were no changes since the last full report.
    pub fn is_all(&self) -> bool {
        self.since.load().is_empty()
    }

    pub fn updates(&self, updates: &[(u16, QueueHint)]) {
        self.version.fetch_add(1, Ordering::SeqCst);
        for (shard, hint) in updates {
            self.update(*shard, hint, |_| true);
        }
    }

    /// `replaces` is given the earlier update, if there is one.
    fn update(&self, shard: u16, hint: &QueueHint, replaces: impl Fn(Option<&QueueHint>) -> bool) {
        let since = self.since.load();
        if since.len() >= KEPT_MAX {
            return;
        }
        let new = Arc::new(hint.clone());
        since.get_or_insert_with(hint.queue, Default::default).value().rcu(|shards| {
            let mut shards = ByShard::clone(shards);
            match shards.binary_search_by_key(&shard, |(shard, _)| *shard) {
                Ok(at) if replaces(Some(&shards[at].1)) => shards[at].1 = new.clone(),
                Err(at) if replaces(None) => shards.insert(at, (shard, new.clone())),
                _ => {}
            }
            shards
        });
        self.queues.fetch_or(bit(hint.queue), Ordering::Release);
    }

    /// Stores a hint from a lease reply. The reply may be older than the node's last update, so it changes only which jobs
    /// a shard has, and not whether it has any.
    pub fn refine(&self, shard: u16, hint: &QueueHint) {
        if hint.ready > 0 && self.has_work(shard, hint.queue) {
            self.update(shard, hint, |earlier| earlier.is_none_or(|earlier| earlier.ready > 0));
        }
    }

    pub fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    /// Stores that a lease reply has shown no work, so that other requests do not ask in vain until the node says so
    /// itself. `version` is from before the call. Anything that the node has sent since may be newer than the reply.
    pub fn found_empty(&self, shard: u16, queue: u32, version: u64) {
        if self.has_work(shard, queue) {
            self.update(shard, &QueueHint { queue, ..QueueHint::default() }, |_| self.version() == version);
        }
    }

    /// The work of a queue in a shard, which may be none.
    pub fn hint(&self, shard: u16, queue: u32) -> QueueHint {
        let mut found = QueueHint { queue, ..QueueHint::default() };
        self.work(queue, |other, hint| {
            if other == shard {
                found.clone_from(hint);
            }
        });
        found
    }

    pub fn has_work(&self, shard: u16, queue: u32) -> bool {
        let mut found = false;
        self.work(queue, |other, _| found |= other == shard);
        found
    }

    /// Calls `found` for each shard in which a queue has work.
    pub fn work(&self, queue: u32, mut found: impl FnMut(u16, &QueueHint)) {
        if self.queues.load(Ordering::Acquire) & bit(queue) == 0 {
            return;
        }
        let since = self.since.load().get(&queue).map(|shards| shards.value().load());
        let since = since.as_deref().map_or(&[][..], |shards| shards);
        for shard in &self.all.load().shards {
            let number = shard.status.shard;
            if let Ok(at) = shard.queues.binary_search_by_key(&queue, |hint| hint.queue)
                && since.binary_search_by_key(&number, |(shard, _)| *shard).is_err()
            {
                found(number, &shard.queues[at]);
            }
        }
        since.iter().filter(|(_, hint)| hint.ready > 0).for_each(|(shard, hint)| found(*shard, hint));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::hints::{Figures, ShardHint, ShardStatus};

    fn hint(queue: u32, ready: u64) -> QueueHint {
        QueueHint { queue, ready, ..QueueHint::default() }
    }

    fn work(told: &NodeReport, queue: u32) -> Vec<(u16, u64)> {
        let mut found = Vec::new();
        told.work(queue, |shard, hint| found.push((shard, hint.ready)));
        found.sort_unstable();
        found
    }

    #[test]
    fn updates_count_until_the_next_full_report() {
        let told = NodeReport::default();
        let all = || {
            let shard = |shard, queues| ShardHint { status: ShardStatus { shard, ..ShardStatus::default() }, queues };
            // Unsorted, as a node of another version might send them.
            let shards = vec![shard(1, vec![hint(9, 5), hint(7, 1)]), shard(4, vec![hint(7, 2)])];
            NodeHints { shards, ..NodeHints::default() }
        };
        told.all(all());
        assert_eq!((work(&told, 7), work(&told, 9), work(&told, 8)), (vec![(1, 1), (4, 2)], vec![(1, 5)], vec![]));
        told.updates(&[(1, hint(7, 0)), (4, hint(7, 30)), (4, hint(8, 3))]);
        assert_eq!((work(&told, 7), work(&told, 9), work(&told, 8)), (vec![(4, 30)], vec![(1, 5)], vec![(4, 3)]));
        assert_eq!([told.hint(1, 7), told.hint(1, 9), told.hint(4, 7)], [hint(7, 0), hint(9, 5), hint(7, 30)]);
        told.all(all());
        assert_eq!((work(&told, 7), work(&told, 8)), (vec![(1, 1), (4, 2)], vec![]));
    }

    #[test]
    fn an_empty_reply_counts_unless_the_node_has_sent_something_since_the_call() {
        let told = NodeReport::default();
        told.updates(&[(1, hint(7, 5)), (4, hint(7, 2))]);
        let version = told.version();
        told.found_empty(1, 7, version);
        assert_eq!(work(&told, 7), [(4, 2)]);
        told.updates(&[(4, hint(7, 3))]);
        told.found_empty(4, 7, version);
        assert_eq!(work(&told, 7), [(4, 3)]);
    }

    #[test]
    fn vitals_are_read_from_the_figures_of_any_version() {
        let (report, mut figures) = (
            NodeReport::default(),
            Figures { view: Default::default(), health: Default::default(), failed_bytes: Vec::new() },
        );
        (figures.view.sessions, figures.view.damaged_replicas, figures.health.unreached_shards) = (5, vec![2], 3);
        for (json, unreached) in [(serde_json::to_string(&figures), 3), (serde_json::to_string(&figures.view), 0)] {
            report.set_vitals(&json.unwrap());
            let vitals = report.vitals().unwrap();
            assert_eq!((vitals.sessions, vitals.health.unreached_shards), (5, unreached));
            assert_eq!(vitals.damaged_replicas, [2]);
        }
    }

    #[test]
    fn each_change_is_told_once_and_too_many_as_everything() {
        let updates = Updates::default();
        assert_eq!(updates.take(0), Some(BTreeSet::new()));
        [(1, 7), (2, 7), (1, 7)].into_iter().for_each(|(shard, queue)| updates.queue(shard, queue));
        assert_eq!(updates.take(0), Some([(1, 7), (2, 7)].into()));
        updates.all();
        assert_eq!((updates.take(0), updates.take(0)), (None, Some(BTreeSet::new())));
        (0..=CHANGES_MAX as u32).for_each(|queue| updates.queue(1, queue));
        assert_eq!((updates.take(0), updates.take(0)), (None, Some(BTreeSet::new())));
    }

    #[test]
    fn a_later_change_is_told_when_it_is_due() {
        let updates = Updates::default();
        updates.queue_at(1, 7, 20);
        updates.queue_at(2, 7, 10);
        assert_eq!((updates.take(9), updates.due_ms()), (Some(BTreeSet::new()), Some(10)));
        assert_eq!((updates.take(10), updates.due_ms()), (Some([(2, 7)].into()), Some(20)));
        assert_eq!((updates.take(30), updates.due_ms()), (Some([(1, 7)].into()), None));
    }
}
