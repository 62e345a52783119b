//! The classes of the index, grouped by priority and share.

use super::super::sync::{ArcSwap, AtomicI64, AtomicU64, Ordering, SkipMap};
use super::super::withheld::Withheld;
use super::super::{ClassId, ClassKey};
use super::head::Head;
use super::line::Line;
use std::cmp::Reverse;
use std::sync::Arc;

/// Counts the changes to a queue's jobs, each after it is complete. A summary of the queue is therefore current for as
/// long as the counts that were read before it was made.
#[derive(Default)]
pub struct Activity {
    changes: AtomicU64,
    arrivals: AtomicU64,
}

impl Activity {
    fn note(&self, is_arrival: bool) {
        if is_arrival {
            self.arrivals.fetch_add(1, Ordering::Release);
        }
        self.changes.fetch_add(1, Ordering::Release);
    }

    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// How often a class without jobs has got some.
    pub fn arrivals(&self) -> u64 {
        self.arrivals.load(Ordering::Acquire)
    }
}

/// The ready jobs of one class and priority.
pub struct ReadyClass {
    pub fingerprint: u64,
    pub(super) id: ClassId,
    pub(super) key: Arc<ClassKey>,
    pub(super) priority: i32,
    pub(super) line: Line,
    pub(super) len: AtomicI64,
    /// Number of entries in the class's queue.
    pub(super) queued: Arc<AtomicI64>,
    activity: Arc<Activity>,
    changes: AtomicU64,
    /// Weighted cores of the owner's jobs taken at this level, on the scale of [`Level::taken`]. All classes of the
    /// owner share this counter.
    pub(super) taken: Arc<AtomicU64>,
    /// Since when the jobs are left for places that they prefer, plus 1; 0: they are not.
    left_ms: AtomicU64,
}

impl std::ops::Deref for ReadyClass {
    type Target = ClassKey;

    fn deref(&self) -> &ClassKey {
        &self.key
    }
}

impl ReadyClass {
    pub fn id(&self) -> ClassId {
        self.id
    }

    /// Counts the changes to its jobs, as [`Activity`] does for the whole queue.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// The class counts first, so that a thread which sees the queue's new count also sees which class has changed.
    pub(super) fn note_change(&self, is_arrival: bool) {
        self.changes.fetch_add(1, Ordering::Release);
        self.activity.note(is_arrival);
    }

    /// The task whose turn it is.
    pub fn head(&self) -> Option<Head> {
        self.line.head()
    }

    /// `false`: all its jobs are withheld.
    pub fn has_other_than(&self, withheld: &Withheld) -> bool {
        withheld.is_empty() || self.line.has_other_than(withheld)
    }

    /// The time after `first_ms` over which its tasks are due. It is shorter if the first ones are closer together than
    /// the rest, so that a late job cannot hide a burst.
    pub fn span_ms(&self, first_ms: u64) -> u64 {
        const SAMPLE: u64 = 8;
        let all_ms = self.line.last_due_ms().unwrap_or(0).saturating_sub(first_ms);
        let sampled = (self.jobs() > 2 * SAMPLE).then(|| self.line.nth_due_ms(SAMPLE as usize)).flatten();
        sampled
            .map_or(all_ms, |due_ms| all_ms.min(due_ms.saturating_sub(first_ms).saturating_mul(self.jobs()) / SAMPLE))
    }

    pub fn priority(&self) -> i32 {
        self.priority
    }

    /// Number of its entries, including outdated ones.
    pub fn jobs(&self) -> u64 {
        self.len.load(Ordering::Relaxed).max(0) as u64
    }

    /// Notes that a worker leaves the jobs for places that they prefer. Returns for how long workers have done so, ms.
    pub fn leave(&self, now_ms: u64) -> u64 {
        match self.left_ms.load(Ordering::Relaxed) {
            0 => {
                self.left_ms.store(now_ms + 1, Ordering::Relaxed);
                0
            }
            since_ms => (now_ms + 1).saturating_sub(since_ms),
        }
    }

    pub fn is_left(&self) -> bool {
        self.left_ms.load(Ordering::Relaxed) != 0
    }

    /// Begins the wait for preferred places anew.
    pub fn wait_anew(&self) {
        self.left_ms.store(0, Ordering::Relaxed);
    }

    pub(super) fn width(&self) -> u64 {
        self.key.cores.max(1).into()
    }

    /// The lowest comes first among the classes of a level whose virtual time is `least`.
    pub(super) fn order(&self, least: u64) -> (u64, Option<Head>) {
        (self.taken.load(Ordering::Relaxed).max(least), self.head())
    }

    /// Whether there may be entries. If the writer finds none, that remains true until it adds one.
    pub(super) fn has(&self) -> bool {
        self.len.load(Ordering::Relaxed) > 0
    }
}

#[derive(Default)]
pub(super) struct Level {
    pub(super) classes: ArcSwap<Vec<Arc<ReadyClass>>>,
    /// Virtual time of fair queuing: the counter of the owner who had the last turn, before that turn. An owner who is
    /// behind, having come later or fitted no worker, continues from here and so cannot save up turns.
    pub(super) taken: AtomicU64,
}

pub(super) struct Lane {
    pub(super) share: u32,
    pub(super) levels: SkipMap<Reverse<i32>, Arc<Level>>,
}

impl Level {
    pub(super) fn class(
        &self,
        id: ClassId,
        key: &Arc<ClassKey>,
        priority: i32,
        queue: &super::Queue,
    ) -> Arc<ReadyClass> {
        let classes = self.classes.load();
        let at = classes.partition_point(|c| c.id < id);
        // When a class is gone, its number may be reused for other needs, so compare the keys.
        let mut same = classes[at..].iter().take_while(|c| c.id == id);
        if let Some(class) = same.find(|c| Arc::ptr_eq(&c.key, key) || c.key == *key) {
            return class.clone();
        }
        let same_owner = classes.iter().find(|class| class.key.owner == key.owner);
        let class = Arc::new(ReadyClass {
            taken: same_owner.map(|class| class.taken.clone()).unwrap_or_default(),
            id,
            fingerprint: key.fingerprint(),
            key: key.clone(),
            priority,
            line: Line::default(),
            len: AtomicI64::new(0),
            queued: queue.len.clone(),
            activity: queue.activity.clone(),
            changes: AtomicU64::new(0),
            left_ms: AtomicU64::new(0),
        });
        let mut classes = Vec::clone(&classes);
        classes.insert(at, class.clone());
        self.classes.store(Arc::new(classes));
        class
    }

    /// Removes empty classes. `true`: none are left.
    pub(super) fn drop_empty(&self) -> bool {
        let classes = self.classes.load();
        let left: Vec<Arc<ReadyClass>> = classes.iter().filter(|c| c.has()).cloned().collect();
        left.iter().for_each(|class| class.line.tidy());
        if !left.is_empty() && left.len() < classes.len() {
            self.classes.store(Arc::new(left));
            return false;
        }
        left.is_empty()
    }
}

/// The levels of a share's lanes in several queues, grouped by priority, the highest first.
pub(super) fn by_priority(lanes: &[Arc<Lane>]) -> impl Iterator<Item = Vec<Arc<Level>>> {
    let mut levels: Vec<_> = lanes.iter().map(|lane| lane.levels.iter().peekable()).collect();
    std::iter::from_fn(move || {
        let top = levels.iter_mut().filter_map(|next| next.peek().map(|level| *level.key())).min()?;
        let equal = levels.iter_mut().filter_map(|next| next.next_if(|level| *level.key() == top));
        Some(equal.map(|level| level.value().clone()).collect())
    })
}
