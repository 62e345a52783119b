//! The leader's index of ready jobs: queue -> share -> priority -> class -> task. It is lock-free: one writer, the
//! shard's reactor, adds jobs, while any number of threads take them.
//!
//! The index is volatile, and only makes suggestions. A job that was taken belongs to whoever took it. The reactor
//! compares it with the table (still ready, same class and priority, not reserved), and the log decides. Jobs that were
//! held, killed or re-prioritised stay in the index and are discarded when taken; the reactor counts them, and rebuilds
//! the index when there are many. It is dropped when the node loses the leadership.
//!
//! Usually a node names the classes to take, having compared those of all shards. Otherwise the order is by share rank
//! and priority, and among jobs of equal priority users take turns, by cores and weight. Within a class, tasks take turns
//! (`line.rs`). An entry takes 10 to 16 bytes, or 80 in a tiny task that was delayed or retried.
//!
//! Why no entry is lost or taken twice, even without locks:
//! - each entry is in one queue, skip list or run, which gives it to one thread;
//! - a thread may use an outdated list of lanes, levels or classes: what it finds there is valid, and what it misses
//!   stays in the index;
//! - only [`ReadyIndex::tidy`] removes classes and levels, and only the writer calls it: if the writer finds one empty,
//!   it stays empty, because nobody else adds to it;
//! - counters are raised before an entry is added and lowered after it was taken, so they may be too high for a moment,
//!   but never too low: a thread that is woken by a new entry finds it, unless a thread that takes jobs by age was
//!   faster.

mod class;
mod head;
mod line;
mod runs;
mod take;

pub use class::{Activity, ReadyClass};
pub use head::Head;
pub use line::Position;
pub use take::{Popped, Wanted};

use super::sync::{ArcSwap, AtomicBool, AtomicI64, Ordering, SkipMap};
use super::{ClassId, ClassKey};
use class::{Lane, Level, by_priority};
use std::cmp::Reverse;
use std::sync::Arc;
use take::{Taking, pop_by_age, pop_share, virtual_time};

#[derive(Default)]
struct Queue {
    lanes: ArcSwap<Vec<Arc<Lane>>>,
    len: Arc<AtomicI64>,
    activity: Arc<Activity>,
}

/// The ready jobs of one shard.
#[derive(Default)]
pub struct ReadyIndex {
    queues: SkipMap<u32, Arc<Queue>>,
    closed: AtomicBool,
}

impl ReadyIndex {
    fn queue(&self, id: u32) -> Option<Arc<Queue>> {
        self.queues.get(&id).map(|queue| queue.value().clone())
    }

    /// Adds a job of its own task, which is due at once. Only the shard's reactor may call this.
    pub fn push(&self, seq: u64, class: ClassId, key: &Arc<ClassKey>, priority: i32) {
        self.add(class, key, priority, Position::default(), std::iter::once(seq));
    }

    /// Adds jobs of one task. Only the shard's reactor may call this.
    pub fn add(
        &self,
        id: ClassId,
        key: &Arc<ClassKey>,
        priority: i32,
        position: Position,
        seqs: impl ExactSizeIterator<Item = u64>,
    ) {
        let queue = match self.queue(key.queue) {
            Some(queue) => queue,
            None => self.queues.insert(key.queue, Arc::new(Queue::default())).value().clone(),
        };
        let lane = queue.lane(key.share);
        let level = match lane.levels.get(&Reverse(priority)) {
            Some(entry) => entry.value().clone(),
            None => lane.levels.insert(Reverse(priority), Arc::new(Level::default())).value().clone(),
        };
        let class = level.class(id, key, priority, &queue);
        queue.len.fetch_add(seqs.len() as i64, Ordering::Relaxed);
        let was_empty = class.len.fetch_add(seqs.len() as i64, Ordering::Relaxed) <= 0;
        if was_empty && !position.is_returned {
            class.wait_anew();
        }
        class.line.add(position, seqs);
        class.note_change(was_empty);
    }

    /// Takes up to `wanted.max` jobs of a queue, best first, and appends them to `out`. Any thread may call this.
    pub fn pop(&self, queue: u32, wanted: &Wanted<'_>, out: &mut Vec<Popped>) {
        self.pop_any(&[queue], wanted, out);
    }

    /// The same for several queues, whose jobs compete as if they were in one.
    pub fn pop_any(&self, queues: &[u32], wanted: &Wanted<'_>, out: &mut Vec<Popped>) {
        let lanes = self.lanes(queues, wanted.rank);
        let mut taking = Taking { wanted, out, jobs: wanted.max, cores: wanted.cores };
        if wanted.by_age {
            pop_by_age(&lanes, &mut taking);
        }
        let shares: Vec<_> = lanes.chunk_by(|a, b| a.share == b.share).collect();
        if wanted.max > 1 && shares.len() > 1 {
            shares.iter().for_each(|lanes| pop_share(lanes, (wanted.room)(lanes[0].share), &mut taking));
        }
        shares.iter().for_each(|lanes| pop_share(lanes, u64::MAX, &mut taking));
    }

    /// The class whose turn it is among those that fit. Takes nothing.
    pub fn first(&self, queues: &[u32], wanted: &Wanted<'_>) -> Option<Arc<ReadyClass>> {
        let lanes = self.lanes(queues, wanted.rank);
        lanes.chunk_by(|a, b| a.share == b.share).flat_map(by_priority).find_map(|levels| {
            let least = virtual_time(&levels);
            let classes = levels.iter().flat_map(|level| level.classes.load().to_vec());
            classes.filter(|class| class.has() && (wanted.fits)(class)).min_by_key(|class| class.order(least))
        })
    }

    /// The lanes of these queues, the best share first.
    fn lanes(&self, queues: &[u32], rank: &dyn Fn(u32) -> u32) -> Vec<Arc<Lane>> {
        if self.closed.load(Ordering::Acquire) {
            return Vec::new();
        }
        let queues = queues.iter().filter_map(|&queue| self.queue(queue));
        let queues = queues.filter(|queue| queue.len.load(Ordering::Relaxed) > 0);
        let mut lanes: Vec<Arc<Lane>> = queues.flat_map(|queue| queue.lanes.load().to_vec()).collect();
        if lanes.len() > 1 {
            lanes.sort_by_key(|lane| (rank(lane.share), lane.share));
        }
        lanes
    }

    pub fn is_empty(&self, queue: u32) -> bool {
        self.ready(queue) == 0
    }

    /// Number of a queue's jobs.
    pub fn ready(&self, queue: u32) -> u64 {
        self.queues.get(&queue).map_or(0, |queue| queue.value().len.load(Ordering::Relaxed).max(0) as u64)
    }

    /// Tells when a queue's jobs change. `None`: it has none.
    pub fn activity(&self, queue: u32) -> Option<Arc<Activity>> {
        let queue = self.queues.get(&queue).filter(|queue| queue.value().len.load(Ordering::Relaxed) > 0)?;
        Some(queue.value().activity.clone())
    }

    /// Visits the classes of each share and priority of a queue, best first, until `visit` returns false.
    pub fn each_level(&self, queue: u32, rank: &dyn Fn(u32) -> u32, mut visit: impl FnMut(&[Arc<ReadyClass>]) -> bool) {
        let Some(queue) = self.queues.get(&queue) else { return };
        let mut walk = |lane: &Arc<Lane>| lane.levels.iter().all(|level| visit(&level.value().classes.load()));
        // Most queues have one share, which needs no allocation.
        match &queue.value().lanes.load()[..] {
            [only] => walk(only),
            _ => self.lanes(&[*queue.key()], rank).iter().all(walk),
        };
    }

    /// The queues that have entries.
    pub fn queues(&self) -> impl Iterator<Item = u32> {
        self.queues.iter().filter(|queue| queue.value().len.load(Ordering::Relaxed) > 0).map(|queue| *queue.key())
    }

    /// The number of entries in all queues, including outdated ones.
    pub fn entries(&self) -> u64 {
        self.queues().map(|queue| self.ready(queue)).sum()
    }

    /// Removes empty classes and priorities, so that searches are short. Only the shard's reactor may call this.
    pub fn tidy(&self) {
        for queue in self.queues.iter() {
            for lane in queue.value().lanes.load().iter() {
                for level in lane.levels.iter() {
                    if level.value().drop_empty() {
                        level.remove();
                    }
                }
            }
        }
    }

    /// Takes out all entries of the classes that have no ready jobs any more. A worker may be keeping room for them, and
    /// then nobody would take and discard them.
    pub fn discard(&self, is_gone: impl Fn(ClassId, &ClassKey) -> bool) -> Vec<Popped> {
        let (mut gone, queues) = (Vec::new(), self.queues.iter().map(|queue| *queue.key()).collect::<Vec<_>>());
        let wanted = Wanted::any(usize::MAX);
        let mut taking = Taking { wanted: &wanted, out: &mut gone, jobs: wanted.max, cores: wanted.cores };
        for lane in self.lanes(&queues, wanted.rank) {
            for class in lane.levels.iter().flat_map(|level| level.value().classes.load().to_vec()) {
                if is_gone(class.id, &class.key) {
                    taking.take(&class, usize::MAX);
                }
            }
        }
        gone
    }

    /// Removes the jobs that share the place of this task.
    pub fn withdraw(&self, task: u64) {
        self.withdraw_from(|class| class.line.withdraw(task));
    }

    /// Removes those of an owner's jobs with these numbers that have places of their own.
    pub fn withdraw_singles(&self, owner: &str, seqs: std::ops::Range<u64>) {
        self.withdraw_from(|class| if *class.owner == *owner { class.line.withdraw_singles(&seqs) } else { 0 });
    }

    fn withdraw_from(&self, withdraw: impl Fn(&ReadyClass) -> i64) {
        for queue in self.queues() {
            self.each_level(queue, &|_| 0, |classes| {
                for class in classes {
                    let count = withdraw(class);
                    if count > 0 {
                        class.len.fetch_sub(count, Ordering::Relaxed);
                        class.queued.fetch_sub(count, Ordering::Relaxed);
                        class.note_change(false);
                    }
                }
                true
            });
        }
    }

    /// Stops giving out jobs, because the leadership is lost.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }
}

impl Queue {
    fn lane(&self, share: u32) -> Arc<Lane> {
        let lanes = self.lanes.load();
        if let Some(lane) = lanes.iter().find(|l| l.share == share) {
            return lane.clone();
        }
        let lane = Arc::new(Lane { share, levels: SkipMap::new() });
        let mut lanes = Vec::clone(&lanes);
        lanes.push(lane.clone());
        self.lanes.store(Arc::new(lanes));
        lane
    }
}

#[cfg(test)]
mod tests;
