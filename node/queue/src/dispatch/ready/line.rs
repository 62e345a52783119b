//! The order of the ready jobs within one class: tasks take turns.
//!
//! Each task waits in a line that is sorted by its *due time*. That is the time of its submission until it gets its
//! first job, and from then on the time of its last turn. New tasks therefore start in order, and started tasks are
//! served round-robin. Due times are comparable between shards, so a node can apply the same order to all of them.
//! A task's [`Rank`] shifts all its due times.
//!
//! A task moves without ever being absent from the line. Its new place is inserted first, with a higher ticket, and any
//! thread may remove a place whose ticket is lower than the task's. A thread may also remove the place of an empty task,
//! because the writer inserts a new place whenever it adds jobs to an empty task.

use super::super::Rank;
use super::super::sync::{AtomicI64, AtomicU64, Ordering, SegQueue, SkipMap};
use super::super::withheld::Withheld;
use super::head::Head;
use super::runs::{Runs, Single};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// A line with this many places is too long to be searched for empty tasks every second.
const LONG_LINE_PLACES: usize = 64;

/// Where jobs enter a line.
#[derive(Clone, Copy, Debug, Default)]
pub struct Position {
    /// The task whose jobs share one place. `None`: each job has its own place, which takes less memory in a tiny task.
    pub task: Option<u64>,
    pub submitted_ms: u64,
    pub due_ms: u64,
    pub rank: Rank,
    /// The jobs were taken but not started, so they precede the rest of their task.
    pub is_returned: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    head: Head,
    ticket: u64,
}

struct TaskJobs {
    rank: Rank,
    fifo: SegQueue<u64>,
    returned: SegQueue<u64>,
    /// Raised before jobs are added, and lowered after they were taken.
    len: AtomicI64,
    /// The ticket and due time of the task's newest place.
    ticket: AtomicU64,
    due_ms: AtomicU64,
}

impl TaskJobs {
    fn new(rank: Rank) -> Arc<Self> {
        Arc::new(TaskJobs {
            rank,
            fifo: SegQueue::new(),
            returned: SegQueue::new(),
            len: AtomicI64::new(0),
            ticket: AtomicU64::new(0),
            due_ms: AtomicU64::new(0),
        })
    }

    /// Removes one job after another.
    fn jobs(&self) -> impl Iterator<Item = u64> {
        std::iter::from_fn(|| self.returned.pop().or_else(|| self.fifo.pop()))
    }

    fn is_empty(&self) -> bool {
        self.len.load(Ordering::Acquire) <= 0
    }

    fn has_left(&self, place: &Place) -> bool {
        place.ticket < self.ticket.load(Ordering::Acquire) || self.is_empty()
    }
}

#[derive(Default)]
pub(super) struct Line {
    /// A place without a task is a single job, which belongs to the thread that removes it.
    places: SkipMap<Place, Option<Arc<TaskJobs>>>,
    /// The other single jobs. The line is these and `places` merged. Many lines never have two jobs, and need none.
    runs: OnceLock<Box<Runs>>,
    tasks: SkipMap<u64, Arc<TaskJobs>>,
    tickets: AtomicU64,
    /// The number of tasks that the last search for empty ones has left.
    tasks_kept: AtomicU64,
}

impl Line {
    /// Adds jobs. Only the writer may call this.
    pub fn add(&self, position: Position, seqs: impl ExactSizeIterator<Item = u64>) {
        let Position { task, submitted_ms, due_ms, rank, is_returned } = position;
        let Some(seq) = task else {
            return seqs.for_each(|seq| self.add_single(Head { due_ms, seq, submitted_ms }));
        };
        let entry = self.tasks.get(&seq).unwrap_or_else(|| self.tasks.insert(seq, TaskJobs::new(rank)));
        let task = entry.value();
        let was_empty = task.len.fetch_add(seqs.len() as i64, Ordering::AcqRel) <= 0;
        let queue = if is_returned { &task.returned } else { &task.fifo };
        seqs.for_each(|seq| queue.push(seq));
        if was_empty || is_returned && due_ms < task.due_ms.load(Ordering::Relaxed) {
            self.place(Head { due_ms, seq, submitted_ms }, Some(task));
        }
    }

    fn add_single(&self, head: Head) {
        let runs = self.runs.get().or_else(|| self.places.back().map(|_| self.runs.get_or_init(Box::default)));
        if !runs.is_some_and(|runs| runs.push(head)) {
            self.place(head, None);
        }
    }

    fn in_runs(&self) -> impl Iterator<Item = Single> {
        self.runs.get().into_iter().flat_map(|runs| runs.iter())
    }

    fn place(&self, head: Head, task: Option<&Arc<TaskJobs>>) {
        let ticket = self.tickets.fetch_add(1, Ordering::AcqRel);
        self.places.insert(Place { head, ticket }, task.cloned());
        if let Some(task) = task {
            task.due_ms.store(head.due_ms, Ordering::Relaxed);
            task.ticket.fetch_max(ticket, Ordering::AcqRel);
        }
    }

    pub fn head(&self) -> Option<Head> {
        self.first_place().into_iter().chain(self.in_runs().next().map(|single| single.head)).min()
    }

    fn first_place(&self) -> Option<Head> {
        loop {
            let first = self.places.iter().next()?;
            if !first.value().as_ref().is_some_and(|task| task.has_left(first.key())) {
                return Some(first.key().head);
            }
            first.remove();
        }
    }

    pub fn has_other_than(&self, withheld: &Withheld) -> bool {
        let is_current =
            |place: &Place, task: &Option<Arc<TaskJobs>>| task.as_ref().is_none_or(|task| !task.has_left(place));
        let mut places = self.places.iter();
        self.in_runs().any(|single| !withheld.contains(single.head.seq))
            || places.any(|place| !withheld.contains(place.key().head.seq) && is_current(place.key(), place.value()))
    }

    pub fn nth_due_ms(&self, nth: usize) -> Option<u64> {
        let mut places = self.places.iter().map(|place| place.key().head.due_ms).peekable();
        let mut singles = self.in_runs().map(|single| single.head.due_ms).peekable();
        let next = || singles.next_if(|own| places.peek().is_none_or(|other| own < other)).or_else(|| places.next());
        std::iter::from_fn(next).nth(nth)
    }

    pub fn last_due_ms(&self) -> Option<u64> {
        self.places.back().map(|last| last.key().head.due_ms).max(self.runs.get().and_then(|runs| runs.last_due_ms()))
    }

    /// Takes up to `max` jobs that are due by `until_ms`. Passes each to `taken`, with the due time that its task must
    /// get back if the job is returned.
    pub fn take(
        &self,
        mut max: usize,
        mut until_ms: u64,
        now_ms: u64,
        withheld: &Withheld,
        mut taken: impl FnMut(u64, u64),
    ) {
        let (mut places, mut singles) = (self.places.iter().peekable(), self.in_runs().peekable());
        while max > 0 {
            let single = singles.next_if(|single| places.peek().is_none_or(|place| single.head < place.key().head));
            let entry = places.next_if(|_| single.is_none());
            let head = single.as_ref().map(|single| single.head).or(entry.as_ref().map(|entry| entry.key().head));
            let Some(head) = head.filter(|head| head.due_ms <= until_ms) else { return };
            if withheld.contains(head.seq) {
                // The time limit was chosen for this task. The next one gets its turn, or it would starve behind it.
                until_ms = u64::MAX;
                continue;
            }
            let Some((entry, task)) = entry.as_ref().and_then(|entry| Some((entry, entry.value().as_ref()?))) else {
                if single.is_some_and(|single| single.remove()) || entry.is_some_and(|entry| entry.remove()) {
                    taken(head.seq, head.due_ms);
                    max -= 1;
                }
                continue;
            };
            if !task.has_left(entry.key()) {
                let (mut count, due_ms) = (0, task.rank.due_ms(now_ms).max(head.due_ms));
                for seq in task.jobs().take(max) {
                    taken(seq, if count == 0 { head.due_ms } else { due_ms });
                    count += 1;
                }
                max -= count as usize;
                if count > 0 && task.len.fetch_sub(count, Ordering::AcqRel) > count && due_ms > head.due_ms {
                    self.place(Head { due_ms, ..head }, Some(task));
                }
            }
            if task.has_left(entry.key()) {
                entry.remove();
                // A returned job may have moved the task forward.
                places = self.places.iter().peekable();
            }
        }
    }

    /// Removes the jobs of a task, and returns their number.
    pub fn withdraw(&self, task: u64) -> i64 {
        let Some(entry) = self.tasks.get(&task) else { return 0 };
        let count = entry.value().jobs().count() as i64;
        entry.value().len.fetch_sub(count, Ordering::AcqRel);
        // The task may come back with another rank.
        entry.remove();
        count
    }

    /// Removes these jobs if they have places of their own, and returns their number.
    pub fn withdraw_singles(&self, seqs: &Range<u64>) -> i64 {
        let singles =
            self.places.iter().filter(|place| place.value().is_none() && seqs.contains(&place.key().head.seq));
        let in_runs = self.in_runs().filter(|single| seqs.contains(&single.head.seq) && single.remove());
        (singles.filter(|place| place.remove()).count() + in_runs.count()) as i64
    }

    /// Forgets the tasks that have no jobs left. Only the writer may call this.
    pub fn tidy(&self) {
        // Empty tasks have no place. Waiting until they are a fifth of all keeps the cost per task constant.
        let places = self.places.len();
        // Single jobs have places too, and a backlog of them must not keep empty tasks in memory.
        let in_use = places.min(self.tasks_kept.load(Ordering::Relaxed) as usize);
        if places >= LONG_LINE_PLACES && self.tasks.len() < in_use + in_use / 4 {
            return;
        }
        for task in self.tasks.iter().filter(|task| task.value().is_empty()) {
            task.remove();
        }
        self.tasks_kept.store(self.tasks.len() as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_of_single_jobs_does_not_keep_empty_tasks() {
        let line = Line::default();
        line.add(Position::default(), (0..1_000_u32).map(u64::from));
        for task in 1_000..1_100 {
            line.add(Position { task: Some(task), ..Position::default() }, std::iter::once(task + 100));
            assert_eq!(line.withdraw(task), 1);
            line.tidy();
        }
        assert_eq!(line.tasks.iter().count(), 0);
    }
}
