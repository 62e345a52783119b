//! The table of live tasks.
//!
//! A task with a single job is kept in a [compact form](Single), from which its record is derived for each reader. It has
//! that form from its submission to its end. Only a command that changes the task itself gets a whole record, which is
//! made compact again at the end of the entry. The form is not part of the replicated state.

use super::paged::Paged;
use super::{Marks, Tallies};
use crate::machine::tables::Loading;
use crate::records::effect::Effects;
use crate::records::origin::UniqueKey;
use crate::records::task::Task;
use crate::records::task::single::{Single, Spec};
use moso_proto::JobState;
use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, LazyLock};

/// The point comes first, so that the keys of a range are together, and a search need not follow the pointers that it passes.
type HashedKey = (u64, Arc<UniqueKey>);

fn hashed(key: &Arc<UniqueKey>) -> HashedKey {
    (key.point(), key.clone())
}

#[derive(Default)]
pub(crate) struct Tasks {
    whole: BTreeMap<u64, Box<Task>>,
    singles: Singles,
    /// Not stored: a key is taken exactly as long as its task is in this table.
    by_key: BTreeMap<HashedKey, u64>,
    marks: Marks<u64>,
    /// The arrays among the marked tasks.
    changed_arrays: Marks<u64>,
}

#[derive(Default)]
struct Singles {
    records: Paged<Single>,
    specs: BTreeSet<Arc<Spec>>,
    /// The size of the names in `specs`, and of what records have besides.
    bytes: usize,
}

impl Singles {
    fn insert(&mut self, task: Task) {
        let seq = task.seq;
        let single = Single::new(task, |spec| {
            self.specs.get(&spec).cloned().unwrap_or_else(|| {
                self.bytes += spec.name_bytes();
                let spec = Arc::new(spec);
                self.specs.insert(spec.clone());
                spec
            })
        });
        self.bytes += single.extra_bytes();
        self.records.insert(seq, single);
    }

    fn remove(&mut self, seq: u64) -> Option<Task> {
        let single = self.records.remove(seq)?;
        self.bytes -= single.extra_bytes();
        // The other reference is that of the set.
        if Arc::strong_count(&single.spec) == 2 {
            self.bytes -= single.spec.name_bytes();
            self.specs.remove(&single.spec);
        }
        Some(single.task(seq))
    }
}

/// Merges whole and compact tasks, which both come in the order that `is_before` defines.
fn merged<'a>(
    whole: impl Iterator<Item = &'a Task>,
    singles: impl Iterator<Item = (u64, &'a Single)>,
    is_before: fn(&u64, &u64) -> bool,
) -> impl Iterator<Item = Cow<'a, Task>> {
    let (mut whole, mut singles) = (whole.peekable(), singles.peekable());
    std::iter::from_fn(move || {
        match singles.next_if(|(seq, _)| whole.peek().is_none_or(|task| is_before(seq, &task.seq))) {
            Some((seq, single)) => Some(Cow::Owned(single.task(seq))),
            None => whole.next().map(Cow::Borrowed),
        }
    })
}

impl Tasks {
    pub fn len(&self) -> usize {
        self.whole.len() + self.singles.records.len()
    }

    /// Estimated memory without [`Task::memory_bytes`].
    pub fn memory_bytes(&self) -> usize {
        // The entry in a tree, and the allocations of two names.
        const OVERHEAD: usize = 96;
        let specs = self.singles.specs.len() * (size_of::<Spec>() + OVERHEAD) + self.singles.bytes;
        self.whole.len() * (size_of::<Task>() + OVERHEAD) + self.singles.records.memory_bytes() + specs
    }

    pub fn contains(&self, seq: u64) -> bool {
        self.whole.contains_key(&seq) || self.singles.records.get(seq).is_some()
    }

    #[inline]
    pub fn get(&self, seq: u64) -> Option<Cow<'_, Task>> {
        self.whole(seq).map(Cow::Borrowed).or_else(|| self.single(seq))
    }

    /// # Panics
    /// If the task is not live.
    pub fn live(&self, seq: u64) -> Cow<'_, Task> {
        self.get(seq).expect("the caller holds a live task")
    }

    /// Finds every array and every task with a plan or several jobs, but not all others.
    pub fn whole(&self, seq: u64) -> Option<&Task> {
        self.whole.get(&seq).map(|task| &**task)
    }

    /// The same for a range, in order.
    pub fn whole_in(&self, seqs: Range<u64>) -> impl DoubleEndedIterator<Item = &Task> {
        self.whole.range(seqs).map(|(_, task)| &**task)
    }

    fn single(&self, seq: u64) -> Option<Cow<'_, Task>> {
        self.singles.records.get(seq).map(|single| Cow::Owned(single.task(seq)))
    }

    /// # Panics
    /// If the task is not live.
    pub fn created_ms(&self, seq: u64) -> u64 {
        let single = self.singles.records.get(seq).map(Single::created_ms);
        single.unwrap_or_else(|| self.live(seq).created_ms)
    }

    /// Whether the task is live and limits its running jobs.
    pub fn is_limited(&self, seq: u64) -> bool {
        let single = || self.singles.records.get(seq).map(|single| single.spec.max_running);
        self.whole(seq).map(Task::max_running).or_else(single).is_some_and(|jobs| jobs > 0)
    }

    /// Whether this is a plain task in the table whose jobs have all ended.
    pub fn is_over(&self, seq: u64) -> bool {
        match self.whole(seq) {
            Some(task) => !task.is_live() && task.role.is_none(),
            None => self.singles.records.get(seq).and_then(|single| single.state).is_some_and(JobState::is_final),
        }
    }

    pub fn with_job(&self, job: u64) -> Option<Cow<'_, Task>> {
        let whole = || self.whole_in(0..job).next_back().filter(|task| task.position(job).is_some());
        self.single(job.checked_sub(1)?).or_else(|| whole().map(Cow::Borrowed))
    }

    /// The tasks with these numbers, in order.
    pub fn range(&self, seqs: Range<u64>) -> impl Iterator<Item = Cow<'_, Task>> {
        merged(self.whole_in(seqs.clone()), self.singles.records.range(seqs), u64::lt)
    }

    /// The tasks with lower numbers, the newest first.
    pub fn before(&self, seq: u64) -> impl Iterator<Item = Cow<'_, Task>> {
        merged(self.whole_in(0..seq).rev(), self.singles.records.range(0..seq).rev(), u64::gt)
    }

    /// Marks the task for writing.
    pub fn edit(&mut self, seq: u64) -> Option<&mut Task> {
        let task = match self.whole.entry(seq) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Box::new(self.singles.remove(seq)?)),
        };
        self.marks.add(seq);
        if task.array {
            self.changed_arrays.add(seq);
        }
        Some(task)
    }

    /// Marks the task for writing if it meets the condition.
    pub fn edit_if(&mut self, seq: u64, condition: impl FnOnce(&Task) -> bool) -> Option<&mut Task> {
        if condition(&*self.get(seq)?) { self.edit(seq) } else { None }
    }

    /// Counts a job of a live task in another state. Only the counts of final states are stored, so a lease or a change
    /// of phase does not write the task.
    pub fn recount(&mut self, seq: u64, from: JobState, to: JobState) {
        self.count(seq, Some(from), to);
        if from.is_final() || to.is_final() {
            self.marks.add(seq);
        }
    }

    fn count(&mut self, seq: u64, from: Option<JobState>, to: JobState) {
        if let Some(task) = self.whole.get_mut(&seq) {
            from.inspect(|from| task.counts[*from as usize] -= 1);
            task.counts[to as usize] += 1;
        } else {
            let single = self.singles.records.get_mut(seq).expect("a live job has a live task");
            assert_eq!(single.state.replace(to), from, "the only job of task {seq} was in another state");
        }
    }

    /// Adds a task, and stores its dependencies, which cannot be changed afterwards.
    pub fn insert(&mut self, task: Task, effects: &mut Effects) {
        if let Some(deps) = task.deps() {
            let mut body = Vec::with_capacity(4 + deps.edges().len() * 8);
            deps.encode(&mut body);
            effects.bodies.push((task.seq, body.into()));
        }
        self.marks.add(task.seq);
        if task.array {
            self.changed_arrays.add(task.seq);
        }
        self.add(task);
    }

    fn add(&mut self, task: Task) {
        if let Some(key) = task.unique_key() {
            self.by_key.insert(hashed(key), task.seq);
        }
        match task.fits_single() {
            true => self.singles.insert(task),
            false => drop(self.whole.insert(task.seq, Box::new(task))),
        }
    }

    /// The live task that has this key.
    pub fn with_key(&self, key: &Arc<UniqueKey>) -> Option<Cow<'_, Task>> {
        self.get(*self.by_key.get(&hashed(key))?)
    }

    /// The keys with these points in order, each with its point and its task.
    pub fn keys_in(&self, points: RangeInclusive<u64>) -> impl Iterator<Item = (u64, &Arc<UniqueKey>, u64)> {
        static LOWEST: LazyLock<Arc<UniqueKey>> = LazyLock::new(Arc::default);
        let from = self.by_key.range((*points.start(), LOWEST.clone())..);
        from.map(|((point, key), seq)| (*point, key, *seq)).take_while(move |(point, ..)| point <= points.end())
    }

    pub fn free_key(&mut self, seq: u64) {
        if let Some(mut task) = self.remove(seq) {
            task.drop_unique_key();
            self.add(task);
        }
    }

    pub fn keys_taken(&self) -> usize {
        self.by_key.len()
    }

    pub fn remove(&mut self, seq: u64) -> Option<Task> {
        let task = self.whole.remove(&seq).map(|task| *task).or_else(|| self.singles.remove(seq))?;
        if let Some(key) = task.unique_key() {
            self.by_key.remove(&hashed(key));
        }
        self.marks.add(seq);
        if task.array {
            self.changed_arrays.add(seq);
        }
        Some(task)
    }

    pub fn load(&mut self, task: Task, _: Loading) {
        self.add(task);
    }

    /// Counts a job that was loaded. Its task must have been loaded before.
    pub fn count_loaded(&mut self, seq: u64, state: JobState, _: Loading) {
        self.count(seq, None, state);
    }

    /// Counts the arrays anew that have changed since the last call.
    pub fn update_tallies(&mut self, tallies: &mut Tallies) {
        self.changed_arrays.0.sort_unstable();
        self.changed_arrays.0.dedup();
        for seq in self.changed_arrays.0.drain(..) {
            tallies.update_array(seq, self.whole.get(&seq).map(|task| &**task));
        }
    }

    pub fn take_marks(&mut self, effects: &mut Effects) {
        for at in 0..self.marks.0.len() {
            self.compact(self.marks.0[at]);
        }
        self.marks.move_to(&mut effects.tasks);
    }

    fn compact(&mut self, seq: u64) {
        if let Entry::Occupied(entry) = self.whole.entry(seq)
            && entry.get().fits_single()
        {
            self.singles.insert(*entry.remove());
        }
    }
}
