//! The table of live tasks.

use super::{Marks, Tallies};
use crate::machine::tables::Loading;
use crate::records::effect::Effects;
use crate::records::origin::UniqueKey;
use crate::records::task::Task;
use moso_proto::JobState;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock};

/// The point comes first, so that the keys of a range are together, and a search need not follow the pointers that it passes.
type HashedKey = (u64, Arc<UniqueKey>);

fn hashed(key: &Arc<UniqueKey>) -> HashedKey {
    (key.point(), key.clone())
}

#[derive(Default)]
pub(crate) struct Tasks {
    tasks: BTreeMap<u64, Box<Task>>,
    /// Not stored: a key is taken exactly as long as its task is in this table.
    by_key: BTreeMap<HashedKey, u64>,
    marks: Marks<u64>,
    /// The arrays among the marked tasks.
    changed_arrays: Marks<u64>,
}

/// Gives read access only, as there is no `DerefMut`.
impl std::ops::Deref for Tasks {
    type Target = BTreeMap<u64, Box<Task>>;

    fn deref(&self) -> &Self::Target {
        &self.tasks
    }
}

impl Tasks {
    /// Marks the task for writing.
    pub fn edit(&mut self, seq: u64) -> Option<&mut Task> {
        self.edit_if(seq, |_| true)
    }

    /// Marks the task for writing if it meets the condition.
    pub fn edit_if(&mut self, seq: u64, condition: impl FnOnce(&Task) -> bool) -> Option<&mut Task> {
        let task = self.tasks.get_mut(&seq).filter(|task| condition(task))?;
        self.marks.add(seq);
        if task.array {
            self.changed_arrays.add(seq);
        }
        Some(task)
    }

    /// Counts a job of a live task in another state. Only the counts of final states are stored, so a lease or a change
    /// of phase does not write the task.
    pub fn recount(&mut self, seq: u64, from: JobState, to: JobState) {
        let task = self.tasks.get_mut(&seq).expect("a live job has a live task");
        task.counts[from as usize] -= 1;
        task.counts[to as usize] += 1;
        if from.is_final() || to.is_final() {
            self.marks.add(seq);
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
        self.tasks.insert(task.seq, Box::new(task));
    }

    /// The live task that has this key.
    pub fn with_key(&self, key: &Arc<UniqueKey>) -> Option<&Task> {
        self.tasks.get(self.by_key.get(&hashed(key))?).map(|task| &**task)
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
        let task = self.tasks.remove(&seq)?;
        if let Some(key) = task.unique_key() {
            self.by_key.remove(&hashed(key));
        }
        self.marks.add(seq);
        if task.array {
            self.changed_arrays.add(seq);
        }
        Some(*task)
    }

    pub fn load(&mut self, task: Task, _: Loading) {
        self.add(task);
    }

    /// Counts a job that was loaded. Its task must have been loaded before.
    pub fn count_loaded(&mut self, seq: u64, state: JobState, _: Loading) {
        self.tasks.get_mut(&seq).expect("a live job has a live task").counts[state as usize] += 1;
    }

    /// Counts the arrays anew that have changed since the last call.
    pub fn update_tallies(&mut self, tallies: &mut Tallies) {
        self.changed_arrays.0.sort_unstable();
        self.changed_arrays.0.dedup();
        for seq in self.changed_arrays.0.drain(..) {
            tallies.update_array(seq, self.tasks.get(&seq).map(|task| &**task));
        }
    }

    pub fn take_marks(&mut self, effects: &mut Effects) {
        self.marks.move_to(&mut effects.tasks);
    }
}
