//! Keeps the [hints](super::hints) of a shard up to date, so that a lease request pays only for the classes that have
//! changed. Any thread may use it, and none waits for another.

use super::facts::Facts;
use super::hints::{ClassHint, LISTED_MAX, QueueHint};
use super::ready::{Activity, ReadyClass, ReadyIndex};
use super::share::ShareOrder;
use super::spread::REPORT_INTERVAL_MS;
use arc_swap::ArcSwapOption;
use crossbeam_skiplist::SkipMap;
use std::sync::{Arc, Weak};

/// A queue with more classes than a hint lists keeps its choice of them for this many changes. Each serves at most one
/// class, so some of those listed are still waiting for their turn.
const CHOICE_CHANGES_MAX: u64 = LISTED_MAX as u64 * 3 / 4;

#[derive(Default)]
pub struct ShardView {
    queues: SkipMap<u32, ArcSwapOption<Listing>>,
}

struct Listing {
    hint: Arc<QueueHint>,
    changes: u64,
    choice: Arc<Choice>,
    /// The class behind each entry of the hint, and its count of changes at the time.
    sources: Vec<(Weak<ReadyClass>, u64)>,
}

impl Listing {
    /// The entry of a class that has not changed since. A new one takes a walk along the class's tasks, which in a large
    /// backlog misses the processor's cache at every step.
    fn entry(&self, class: &Arc<ReadyClass>, changes: u64) -> Option<ClassHint> {
        let at = self.sources.iter().position(|(source, _)| source.as_ptr() == Arc::as_ptr(class))?;
        (self.sources[at].1 == changes).then(|| self.hint.classes[at])
    }
}

/// Which classes are listed, and what that depended on.
struct Choice {
    /// Empty if all are. The references are weak, so that an index is freed when it is replaced.
    classes: Vec<Weak<ReadyClass>>,
    activity: Arc<Activity>,
    changes: u64,
    arrivals: u64,
    meta_version: u64,
    order: Arc<ShareOrder>,
    at_ms: u64,
}

impl Choice {
    /// The choice also depends on the users' usage, which changes with each report.
    fn stands(&self, changes: u64, facts: &Facts) -> bool {
        self.arrivals == self.activity.arrivals()
            && changes < self.changes + CHOICE_CHANGES_MAX
            && facts.mono_ms < self.at_ms + REPORT_INTERVAL_MS
            && Arc::ptr_eq(&self.order, &facts.order)
    }
}

impl ShardView {
    /// Returns `None` if the queue has no ready jobs.
    pub fn hint(&self, queue: u32, index: &ReadyIndex, facts: &Facts) -> Option<Arc<QueueHint>> {
        let activity = index.activity(queue)?;
        let (changes, arrivals, meta_version) = (activity.changes(), activity.arrivals(), facts.meta.version());
        let slot = self.queues.get_or_insert_with(queue, Default::default);
        let before = slot.value().load();
        let before = before.as_deref().filter(|Listing { choice, .. }| {
            Arc::ptr_eq(&choice.activity, &activity) && choice.meta_version == meta_version
        });
        let is_usable = |Listing { hint, choice, changes: seen, .. }: &Listing| {
            if hint.unlisted.is_some() { choice.stands(changes, facts) } else { *seen == changes }
        };
        let mut sources = Vec::new();
        let mut describe = |class: &Arc<ReadyClass>| {
            let changes = class.changes();
            let kept = before.and_then(|before| before.entry(class, changes));
            kept.or_else(|| ClassHint::new(class, facts)).inspect(|_| sources.push((Arc::downgrade(class), changes)))
        };
        let (hint, choice) = match before.filter(|before| is_usable(before)) {
            Some(before) if before.changes == changes => return Some(before.hint.clone()),
            Some(Listing { hint, choice, .. }) if !choice.classes.is_empty() => {
                let classes = choice.classes.iter().filter_map(|class| describe(&class.upgrade()?));
                (QueueHint { ready: index.ready(queue), classes: classes.collect(), ..**hint }, choice.clone())
            }
            _ => {
                let (hint, listed) = QueueHint::with_classes(queue, index, facts, describe);
                let classes = listed.iter().filter(|_| hint.unlisted.is_some()).map(Arc::downgrade).collect();
                let (order, at_ms) = (facts.order.clone(), facts.mono_ms);
                (hint, Arc::new(Choice { classes, activity, changes, arrivals, meta_version, order, at_ms }))
            }
        };
        let hint = Arc::new(hint);
        slot.value().store(Some(Arc::new(Listing { hint: hint.clone(), changes, choice, sources })));
        Some(hint)
    }

    /// Like [`hint`](Self::hint), for sending to another node.
    pub fn copy(&self, queue: u32, index: &ReadyIndex, facts: &Facts) -> QueueHint {
        self.hint(queue, index, facts).map_or(QueueHint { queue, ..QueueHint::default() }, Arc::unwrap_or_clone)
    }

    /// Frees the hints of queues that have no jobs.
    pub fn tidy(&self, index: Option<&ReadyIndex>) {
        for queue in self.queues.iter().filter(|queue| index.is_none_or(|index| index.is_empty(*queue.key()))) {
            queue.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::ready::Wanted;
    use crate::{ClassId, ClassKey};

    fn push(index: &ReadyIndex, user: u32, priority: i32) {
        let key = ClassKey { queue: 1, owner: user.to_string().into(), ..ClassKey::default() };
        index.push(user.into(), ClassId(user), &Arc::new(key), priority);
    }

    fn facts() -> Facts {
        Facts { meta: Arc::new(crate::meta::example::view(1, &[])), ..Facts::default() }
    }

    #[test]
    fn a_hint_is_shared_until_its_queue_changes() {
        for users in [3, 100] {
            let (view, index, facts) = (ShardView::default(), ReadyIndex::default(), facts());
            let hint = || view.hint(1, &index, &facts).unwrap();
            (0..users).for_each(|user| push(&index, user, 0));
            assert!(Arc::ptr_eq(&hint(), &hint()));
            push(&index, 500, 9);
            assert_eq!(*hint(), QueueHint::new(1, &index, &facts), "a new class is seen at once");
            for left in (1..=users).rev() {
                let mut taken = Vec::new();
                index.pop(1, &Wanted::any(1), &mut taken);
                let QueueHint { ready, classes, .. } = &*hint();
                assert!(*ready == u64::from(left) && !classes.is_empty());
                assert!(classes.iter().all(|class| class.class != taken[0].class.0));
            }
        }
    }

    #[test]
    fn only_the_classes_that_have_changed_are_described_again() {
        const MARK: u64 = 77;
        for users in [3, 100] {
            let (view, index, mut facts) = (ShardView::default(), ReadyIndex::default(), facts());
            (0..users).chain(0..users).for_each(|user| push(&index, user, 0));
            let described_after = |change: &dyn Fn(), facts: &Facts| {
                view.hint(1, &index, facts);
                let slot = view.queues.get(&1).unwrap();
                let mut listing = Arc::into_inner(slot.value().swap(None).unwrap()).unwrap();
                Arc::make_mut(&mut listing.hint).classes.iter_mut().for_each(|class| class.span_ms = MARK);
                slot.value().store(Some(Arc::new(listing)));
                change();
                view.copy(1, &index, facts).classes.iter().filter(|class| class.span_ms != MARK).count()
            };
            assert_eq!(described_after(&|| push(&index, 0, 0), &facts), 1);
            assert_eq!(described_after(&|| index.withdraw(u64::MAX), &facts), 0, "no class has this task");
            assert_eq!(described_after(&|| push(&index, 500, 9), &facts), 1, "the classes are chosen anew");
            facts.meta = Arc::new(crate::meta::example::view(1, &[("queue", "Q", "{}")]));
            assert_eq!(view.copy(1, &index, &facts), QueueHint::new(1, &index, &facts), "the objects have changed");
        }
    }

    #[test]
    fn kept_entries_follow_every_kind_of_change() {
        let (view, index, facts) = (ShardView::default(), ReadyIndex::default(), facts());
        let compare = || assert_eq!(view.copy(1, &index, &facts), QueueHint::new(1, &index, &facts));
        for round in 0..20 {
            for user in (0..5).chain(0..round % 5) {
                push(&index, user, 0);
                compare();
            }
            index.pop(1, &Wanted::any(round as usize % 7), &mut Vec::new());
            compare();
            index.withdraw_singles(&(round % 5).to_string(), 0..u64::MAX);
            compare();
            index.tidy();
        }
    }

    #[test]
    fn a_new_index_is_not_taken_for_the_old_one() {
        let (view, facts) = (ShardView::default(), facts());
        for user in [1, 2] {
            let index = ReadyIndex::default();
            push(&index, user, 0);
            assert_eq!(view.copy(1, &index, &facts).classes[0].class, user);
        }
    }
}
