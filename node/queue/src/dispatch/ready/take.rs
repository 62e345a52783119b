//! Takes jobs from the classes of the index.

use super::super::ClassId;
use super::super::sync::Ordering;
use super::super::withheld::Withheld;
use super::class::{Lane, Level, ReadyClass, by_priority};
use std::sync::Arc;

/// Cores given to a class before another one of equal priority has its turn.
const TURN_CORES: u64 = 8;
/// Maximum weight of a job, so that no user starves.
const WEIGHT_MAX: u64 = 1_000;

/// A job taken from the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Popped {
    pub seq: u64,
    /// Its class when it was added.
    pub class: ClassId,
    /// Its priority when it was added.
    pub priority: i32,
    /// The due time that its task gets back if the job is returned.
    pub due_ms: u64,
}

impl Popped {
    pub fn new(seq: u64, class: ClassId, priority: i32) -> Self {
        Popped { seq, class, priority, due_ms: 0 }
    }
}

pub struct Wanted<'a> {
    /// Whether the worker fits a class, and jobs of it may run.
    pub fits: &'a dyn Fn(&ReadyClass) -> bool,
    /// Called with the number of jobs that were taken of a class.
    pub took: &'a dyn Fn(&ReadyClass, usize),
    /// Rank of a share. The lowest comes first.
    pub rank: &'a dyn Fn(u32) -> u32,
    /// Cores that a share may get before the next one has its turn. Cores that no share claims are open to every share.
    pub room: &'a dyn Fn(u32) -> u64,
    /// How much a job counts for its owner's turns: more if the owner's recent usage is high.
    pub weight: &'a dyn Fn(&str) -> u64,
    /// Tasks to pass over.
    pub withheld: &'a Withheld,
    /// Whether to take the oldest jobs, regardless of share and priority.
    pub by_age: bool,
    /// Largest number of jobs to take.
    pub max: usize,
    /// Largest number of cores of all these jobs.
    pub cores: u64,
    /// Only tasks that are due by this time.
    pub until_ms: u64,
    /// Unix time, which becomes the due time of the tasks that are served.
    pub now_ms: u64,
}

impl Wanted<'_> {
    /// Up to `max` jobs of any class. All shares and owners are equal.
    pub fn any(max: usize) -> Self {
        Wanted {
            fits: &|_| true,
            took: &|_, _| (),
            rank: &|_| 0,
            room: &|_| u64::MAX,
            weight: &|_| 1,
            withheld: Withheld::NONE,
            by_age: false,
            max,
            cores: u64::MAX,
            until_ms: u64::MAX,
            now_ms: 0,
        }
    }
}

/// The jobs that a request has taken, and what it can still take.
pub(super) struct Taking<'a> {
    pub(super) wanted: &'a Wanted<'a>,
    pub(super) out: &'a mut Vec<Popped>,
    pub(super) jobs: usize,
    pub(super) cores: u64,
}

impl Taking<'_> {
    fn is_full(&self) -> bool {
        self.jobs == 0 || self.cores == 0
    }

    /// How many jobs of a class to take in one turn. Without others that wait for theirs, as many as fit.
    fn turn(&self, class: &ReadyClass, is_alone: bool) -> usize {
        let most = if is_alone { self.cores } else { self.cores.min(TURN_CORES.max(class.width())) };
        self.jobs.min(usize::try_from(most / class.width()).unwrap_or(usize::MAX))
    }

    /// Takes up to `max` jobs, and returns their number.
    pub(super) fn take(&mut self, class: &ReadyClass, max: usize) -> usize {
        let before = self.out.len();
        class.line.take(max, self.wanted.until_ms, self.wanted.now_ms, self.wanted.withheld, |seq, due_ms| {
            self.out.push(Popped { seq, class: class.id, priority: class.priority, due_ms });
        });
        let count = self.out.len() - before;
        class.len.fetch_sub(count as i64, Ordering::Relaxed);
        class.queued.fetch_sub(count as i64, Ordering::Relaxed);
        self.jobs -= count;
        self.cores -= count as u64 * class.width();
        if count > 0 {
            class.note_change(false);
            (self.wanted.took)(class, count);
        }
        count
    }
}

pub(super) fn virtual_time(levels: &[Arc<Level>]) -> u64 {
    levels.iter().map(|level| level.taken.load(Ordering::Relaxed)).max().unwrap_or(0)
}

/// Takes jobs of a share from the lanes of several queues, until they have `cores`.
pub(super) fn pop_share(lanes: &[Arc<Lane>], mut cores: u64, taking: &mut Taking<'_>) {
    let mut priorities = by_priority(lanes);
    while !taking.is_full()
        && cores > 0
        && let Some(levels) = priorities.next()
    {
        pop_equal(&levels, &mut cores, taking);
    }
}

/// Takes jobs until they have all `cores`, from the levels of several queues with equal share and priority. Owners take
/// turns.
fn pop_equal(levels: &[Arc<Level>], cores: &mut u64, taking: &mut Taking<'_>) {
    let wanted = taking.wanted;
    let classes: Vec<_> = levels.iter().map(|level| level.classes.load()).collect();
    let classes = classes.iter().flat_map(|classes| classes.iter());
    let mut fitting: Vec<&Arc<ReadyClass>> = classes.filter(|c| c.has() && (wanted.fits)(c)).collect();
    while !taking.is_full() && *cores > 0 {
        fitting.retain(|class| class.width() <= taking.cores);
        let least = virtual_time(levels);
        let next = fitting.iter().enumerate().map(|(at, class)| (class.order(least), at)).min();
        let Some(((taken, _), at)) = next else { return };
        let class = fitting[at];
        let room = usize::try_from(cores.div_ceil(class.width())).unwrap_or(usize::MAX);
        let turn = taking.turn(class, fitting.len() == 1).min(room);
        for level in levels {
            level.taken.fetch_max(taken, Ordering::Relaxed);
        }
        // Counted first, so that threads that take jobs at the same time choose other owners.
        let weight = (wanted.weight)(&class.key.owner).clamp(1, WEIGHT_MAX) * class.width();
        class.taken.fetch_max(taken, Ordering::Relaxed);
        class.taken.fetch_add(turn as u64 * weight, Ordering::Relaxed);
        let popped = taking.take(class, turn);
        *cores = cores.saturating_sub(popped as u64 * class.width());
        class.taken.fetch_sub((turn - popped) as u64 * weight, Ordering::Relaxed);
        if levels.len() > 1 {
            // An owner gets no extra turns for having jobs in several queues.
            let taken = class.taken.load(Ordering::Relaxed);
            for own in fitting.iter().filter(|other| other.key.owner == class.key.owner) {
                own.taken.fetch_max(taken, Ordering::Relaxed);
            }
        }
        if popped < turn || !class.has() {
            fitting.swap_remove(at);
        }
    }
}

/// Takes jobs from the classes with the oldest first jobs, of all shares and priorities.
pub(super) fn pop_by_age(lanes: &[Arc<Lane>], taking: &mut Taking<'_>) {
    let mut classes: Vec<Arc<ReadyClass>> = Vec::new();
    for lane in lanes {
        for level in lane.levels.iter() {
            let found = level.value().classes.load();
            classes.extend(found.iter().filter(|c| c.has() && (taking.wanted.fits)(c)).cloned());
        }
    }
    while !taking.is_full()
        && let Some((at, class)) =
            classes.iter().enumerate().min_by_key(|(_, c)| c.head().map(|head| (head.submitted_ms, head.seq)))
    {
        let turn = taking.turn(class, classes.len() == 1);
        if turn == 0 || taking.take(class, turn) < turn || !class.has() {
            classes.swap_remove(at);
        }
    }
}
