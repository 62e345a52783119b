//! The storages near which the jobs of an array prefer to run, and the wait for input that is brought to one.
//!
//! Jobs that prefer the same storages are a *group*. Each group has a class: the task's with `ClassKey::near`. Group 0
//! has the jobs without a preference, and the task's own class.

use moso_proto::pool::{NEAR_GROUPS_MAX, NEAR_RANGES_MAX};
use serde::{Deserialize, Serialize};
use std::ops::Range;

const _: () = assert!(NEAR_GROUPS_MAX <= u8::MAX as usize);

/// Maximum number of ranges of jobs that wait for input. It keeps a task's record below 80 kB. Beyond it, jobs start
/// in order.
const WAITING_RANGES_MAX: usize = 10_000;

/// Consecutive jobs: their number, and the value of `ClassKey::near` for them.
pub type Run = (u32, Box<str>);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Near {
    /// The groups from 1 on.
    pub groups: Vec<Group>,
    /// Half-open ranges of positions, ascending, each with its group.
    pub(super) ranges: Vec<(u32, u32, u8)>,
    pub transfer: Option<Transfer>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Group {
    pub storages: Box<str>,
    /// The number of its class while the task is live.
    pub(crate) class: u32,
}

/// The shard's leader has Rucio copy the input of some jobs to the storage `to`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Transfer {
    pub to: Box<str>,
    /// Half-open ranges of their positions, ascending. Empty: all jobs. Jobs whose input arrives ahead of that of
    /// earlier ones are removed.
    pub jobs: Vec<(u32, u32)>,
    /// The first job that waits; `None`: the transfer is over.
    pub waits_from: Option<u32>,
    /// How many files of the next jobs have arrived.
    pub files: u32,
    /// When something last arrived.
    pub since_ms: u64,
    /// How far it is, or why jobs went on without it, for people.
    pub note: Box<str>,
}

impl Transfer {
    /// Whether it brings the input of the job at this position.
    pub fn is_for(&self, position: u32) -> bool {
        let next = self.jobs.get(self.jobs.partition_point(|&(_, end)| end <= position));
        self.jobs.is_empty() || next.is_some_and(|&(start, _)| start <= position)
    }

    /// The jobs that still wait once those in the ascending ranges `arrived` have their input. `None`: that changes
    /// nothing, or needs too many ranges.
    pub fn waiting_without(&self, arrived: &[(u32, u32)]) -> Option<Vec<(u32, u32)>> {
        let (first, all) = (self.waits_from?, [(0, u32::MAX)]);
        let (mut waiting, mut has_changed) = (Vec::new(), false);
        for &(start, end) in if self.jobs.is_empty() { &all[..] } else { &self.jobs[..] } {
            let mut start = start.max(first);
            let later = &arrived[arrived.partition_point(|&(_, to)| to <= start)..];
            for &(from, to) in later.iter().take_while(|&&(from, _)| from < end) {
                if from.max(start) < to.min(end) {
                    waiting.extend((start < from).then_some((start, from)));
                    (start, has_changed) = (to, true);
                }
            }
            waiting.extend((start < end).then_some((start, end)));
        }
        (has_changed && waiting.len() <= WAITING_RANGES_MAX).then_some(waiting)
    }
}

impl Near {
    /// The group of the job at this position, and the position at which the next group begins.
    pub(super) fn group_at(&self, position: u32) -> (usize, u32) {
        match self.ranges.get(self.ranges.partition_point(|&(_, end, _)| end <= position)) {
            Some(&(start, end, group)) if start <= position => (group.into(), end),
            Some(&(start, ..)) => (0, start),
            None => (0, u32::MAX),
        }
    }

    /// The value of `ClassKey::near` for the job at this position.
    pub fn storages_at(&self, position: u32) -> &str {
        self.group_at(position).0.checked_sub(1).map_or("", |at| &self.groups[at].storages)
    }

    /// Adds jobs after the last ones. `false`: there is no room, so they have no preference.
    pub(super) fn push(&mut self, jobs: Range<u32>, storages: &str) -> bool {
        if jobs.is_empty() || storages.is_empty() {
            return true;
        }
        let at = self.groups.iter().position(|group| *group.storages == *storages).unwrap_or(self.groups.len());
        if let Some(last) = self.ranges.last_mut().filter(|last| (last.1, usize::from(last.2)) == (jobs.start, at + 1))
        {
            last.1 = jobs.end;
            return true;
        }
        if at >= NEAR_GROUPS_MAX || self.ranges.len() >= NEAR_RANGES_MAX {
            return false;
        }
        if at == self.groups.len() {
            self.groups.push(Group { storages: storages.into(), class: 0 });
        }
        self.ranges.push((jobs.start, jobs.end, at as u8 + 1));
        true
    }

    /// Whether a decoded value fits a task with this many jobs.
    pub(super) fn is_sound(&self, jobs: u32) -> bool {
        let fits = |&(start, end, group): &(u32, u32, u8)| {
            start < end && end <= jobs && (1..=self.groups.len()).contains(&group.into())
        };
        self.ranges.iter().all(fits) && self.ranges.windows(2).all(|pair| pair[0].1 <= pair[1].0)
    }

    /// Estimated memory, bytes. Changes only when jobs are added or input arrives.
    pub(crate) fn memory_bytes(&self) -> usize {
        let groups: usize = self.groups.iter().map(|group| size_of::<Group>() + group.storages.len()).sum();
        size_of::<Near>()
            + groups
            + self.transfer.as_ref().map_or(0, |transfer| size_of_val(&transfer.jobs[..]))
            + size_of_val(&self.ranges[..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_whose_input_has_arrived_are_removed_from_a_transfer() {
        let some = Transfer { jobs: vec![(0, 1), (2, 8), (10, 14)], waits_from: Some(3), ..Transfer::default() };
        assert_eq!(some.waiting_without(&[(4, 5), (7, 11)]), Some(vec![(3, 4), (5, 7), (11, 14)]));
        assert_eq!(some.waiting_without(&[(0, 14)]), Some(vec![]));
        assert_eq!(some.waiting_without(&[(0, 3), (8, 10), (14, 20)]), None);
        let all = Transfer { waits_from: Some(0), ..Transfer::default() };
        assert_eq!(all.waiting_without(&[(1, 2)]), Some(vec![(0, 1), (2, u32::MAX)]));
        let every_other: Vec<_> = (0..WAITING_RANGES_MAX as u32).map(|at| (2 * at + 1, 2 * at + 2)).collect();
        assert_eq!(all.waiting_without(&every_other), None);
    }
}
