//! Finds the jobs and tasks that outlive their day. A retry of a task must find all its jobs, however early they ended.

use super::{Direction, LAST_KEY, StateStore};
use crate::keys::EndedKind;
use bytes::Bytes;
use moso_base::clock::day_of;
use moso_base::error::{Result, damaged_record};
use moso_base::limits::ROWS_READ_MAX;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::failure::Subject;
use moso_queue::records::task::Task;
use std::ops::Range;

/// How many ended tasks are read at once, and at most, to find one that shares a file.
const TASKS_AT_ONCE: usize = 32;
const TASKS_MAX: usize = 10_000;

/// The numbers of a task or step and of its jobs.
fn numbers(task: &Task) -> Range<u64> {
    task.seq..task.first() + u64::from(task.jobs)
}

/// A workflow has its own copies of its jobs' records.
fn needs_of(ended: &EndedTask) -> Range<u64> {
    if ended.workflow.is_some() { ended.task.seq..ended.task.seq + 1 } else { numbers(&ended.task) }
}

impl StateStore {
    /// The numbers, in ascending order, that these tasks need: the live ones, and the unsuccessful ones that are
    /// `awaited` or have ended since `from_ms`. `with_jobs` adds all unsuccessful jobs since then.
    pub(super) fn spared(&self, from_ms: u64, with_jobs: bool, awaited: &[u64]) -> Result<Vec<Range<u64>>> {
        // A task that ends or is retried during the search may be in neither of the places when they are read.
        self.known.lock().moved_tasks = Some(Vec::new());
        let found = self.search_spared(from_ms, with_jobs, awaited);
        let moved = self.known.lock().moved_tasks.take();
        let mut spared = found?;
        for (seq, record) in moved.into_iter().flatten() {
            spared.push(needs_of(&self.decoded_task(seq, record)?));
        }
        spared.sort_unstable_by_key(|numbers| numbers.start);
        spared.dedup_by(|next, before| {
            let is_joined = next.start <= before.end;
            if is_joined {
                before.end = before.end.max(next.end);
            }
            is_joined
        });
        Ok(spared)
    }

    fn search_spared(&self, from_ms: u64, with_jobs: bool, awaited: &[u64]) -> Result<Vec<Range<u64>>> {
        let mut spared = Vec::new();
        self.for_each_task(|seq, record| {
            let task = Task::decode(seq, Bytes::copy_from_slice(record));
            let task = task.map_err(|error| self.noted(damaged_record(self.shard, seq, &error)))?;
            spared.extend((task.role.is_none() && task.jobs > 1).then(|| numbers(&task)));
            Ok(())
        })?;
        for &seq in awaited {
            if let Some((_, record)) = self.ended(EndedKind::Task, seq, 0..=u16::MAX)? {
                let task = self.decoded_task(seq, record)?;
                if task.indexed().unsuccessful.is_some() {
                    spared.extend(task.parts().map(|(step, _)| numbers(step)));
                }
            }
        }
        let has_several = |of: Subject| matches!(of, Subject::Task { is_single: false, .. });
        for group in self.unsuccessful_groups(|group| with_jobs || has_several(group.of))? {
            let (mut from, groups) = (Some((from_ms, 0)), std::slice::from_ref(&group));
            while let Some(first) = from.take() {
                for ((ended_ms, seq), _) in self.unsuccessful(groups, first..LAST_KEY, Direction::Up, ROWS_READ_MAX)? {
                    from = Some((ended_ms, seq + 1));
                    let day = day_of(ended_ms);
                    if !has_several(group.0.of) {
                        spared.push(seq..seq + 1);
                    } else if let Some((_, record)) = self.ended(EndedKind::Task, seq, day..=day)? {
                        spared.push(needs_of(&self.decoded_task(seq, record)?));
                    }
                }
            }
        }
        Ok(spared)
    }

    /// Whether an unsuccessful plain task of such an owner was created from this time on, and before the one with this
    /// number. Also `true` if there are too many tasks to tell, which ends when their days are thinned.
    pub fn may_have_unsuccessful_task(
        &self,
        from_ms: u64,
        before: u64,
        is_owner: impl Fn(&str) -> bool,
    ) -> Result<bool> {
        let mut examined = 0;
        'days: for day in self.stored_days(day_of(from_ms)..=u16::MAX)? {
            let mut end = Some(before);
            while let Some(numbers) = end.take().map(|end| 0..end) {
                for (seq, record) in self.of_day((day, EndedKind::Task), numbers, Direction::Down, TASKS_AT_ONCE)? {
                    let ended = self.decoded_task(seq, record)?;
                    if ended.task.created_ms < from_ms {
                        continue 'days;
                    }
                    (end, examined) = (Some(seq), examined + 1);
                    let is_wanted = ended.workflow.is_none() && is_owner(&ended.key.owner);
                    if examined > TASKS_MAX || is_wanted && ended.indexed().unsuccessful.is_some() {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }

    fn decoded_task(&self, seq: u64, record: Bytes) -> Result<EndedTask> {
        EndedTask::decode(seq, record).map_err(|error| self.noted(damaged_record(self.shard, seq, &error)))
    }
}
