//! Decides when a job has taken too much memory.
//!
//! Its processes are always watched. A control group, where there is one, also stops what grows between two looks.

use super::cgroup::{self, Cgroup, Cgroups};
use super::guard::Guard;
use super::{oom, usage};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

/// Jobs may fill the memory of an allocation up to this many percent. Beyond it, the batch system would end them all.
const FULL_PERCENT: u64 = 95;
/// No job starts while files in a tmpfs take more than this many percent of the memory for jobs.
const TMPFS_PERCENT_MAX: u64 = 90;
/// Maximum number of searches for processes that were started while others were moved into a control group.
const SEARCHES_MAX: usize = 5;

/// Whose limit a job has exceeded, MiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Excess {
    /// What it has asked for.
    Own(u32),
    /// It has asked for nothing, and has taken the most when all jobs together reached what the worker has.
    Workers(u32),
}

/// The memory of all jobs of a worker.
pub struct Memory {
    /// What somebody else enforces for them together, MiB; 0: nobody does.
    total_mib: u32,
    cgroups: Option<Cgroups>,
    /// By first process: what it uses, KiB, and whether it has asked for memory.
    used: Mutex<BTreeMap<i32, (u64, bool)>>,
}

impl Memory {
    pub fn new(total_mib: u32, cgroups: Option<Cgroups>) -> Memory {
        Memory { total_mib, cgroups, used: Mutex::default() }
    }

    /// Fails if files that jobs have left behind would get any further job killed.
    pub fn check_space(&self) -> Result<(), String> {
        match self.cgroups.as_ref().and_then(Cgroups::tmpfs_kib) {
            Some((kib, limit_kib)) if kib > limit_kib * TMPFS_PERCENT_MAX / 100 => Err(format!(
                "files that jobs wrote to /dev/shm or another tmpfs use {} of the {} MiB available for jobs: \
                 delete them",
                kib >> 10,
                limit_kib >> 10
            )),
            _ => Ok(()),
        }
    }

    /// `limit_mib`: what the job has asked for; 0: nothing.
    pub fn watch<'a>(&'a self, limit_mib: u32, guard: &'a Guard) -> Watch<'a> {
        Watch { all: self, guard, limit_mib, first: None, cgroup: None, was_over: false }
    }

    /// Notes what a job uses, and says whether it is the one that must make room.
    fn must_end(&self, first: i32, kib: u64, has_limit: bool) -> bool {
        let mut used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        used.insert(first, (kib, has_limit));
        let full_kib = (u64::from(self.total_mib) << 10) * FULL_PERCENT / 100;
        let is_full = self.total_mib > 0 && used.values().map(|(kib, _)| kib).sum::<u64>() > full_kib;
        let largest = || used.iter().filter(|(_, (_, has_limit))| !has_limit).max_by_key(|(_, (kib, _))| kib);
        is_full && largest().is_some_and(|(pid, _)| *pid == first)
    }
}

/// The memory of one job.
pub struct Watch<'a> {
    all: &'a Memory,
    guard: &'a Guard,
    limit_mib: u32,
    first: Option<i32>,
    cgroup: Option<Cgroup<'a>>,
    was_over: bool,
}

impl Watch<'_> {
    /// Looks at a job whose memory has been at most `peak_kib`. One look above the limit is not enough: while a process
    /// starts another, both seem to have its memory.
    pub async fn look(&mut self, first: i32, peak_kib: u64, members: impl Fn() -> BTreeSet<i32>) -> Option<Excess> {
        let limit_kib = u64::from(self.limit_mib) << 10;
        if self.first.replace(first).is_none() {
            // The first process comes first, so that the children that it starts during the search inherit the score.
            oom::prefer(first);
            members().into_iter().filter(|pid| *pid != first).for_each(oom::prefer);
            self.confine(first, &members).await;
        }
        let matters = self.all.total_mib > 0 || (1..peak_kib).contains(&limit_kib);
        let kib = if matters { usage::unreclaimable_kib(&members()) } else { 0 };
        let own = (1..kib).contains(&limit_kib).then_some(Excess::Own(self.limit_mib));
        let over = own.or(self.all.must_end(first, kib, limit_kib > 0).then_some(Excess::Workers(self.all.total_mib)));
        let was_over = std::mem::replace(&mut self.was_over, over.is_some());
        self.killed().or(over.filter(|_| was_over))
    }

    /// Whether the next look should come soon.
    pub fn is_over(&self) -> bool {
        self.was_over
    }

    /// `Some`: the kernel has killed one of the job's processes, because they exceeded its limit.
    pub fn killed(&self) -> Option<Excess> {
        self.cgroup.as_ref().filter(|group| group.has_killed() && group.was_full()).map(|_| Excess::Own(self.limit_mib))
    }

    /// Whether the kernel has killed one of the job's processes for any lack of memory. `None`: it has no group.
    pub fn has_lacked(&self) -> Option<bool> {
        self.cgroup.as_ref().map(Cgroup::has_killed)
    }

    /// This happens at the first look, so that it costs the shortest jobs nothing.
    async fn confine(&mut self, first: i32, members: impl Fn() -> BTreeSet<i32>) {
        let is_needed = |cgroups: &&Cgroups| self.limit_mib > 0 || cgroups.limits_all_jobs();
        let Some(cgroups) = self.all.cgroups.as_ref().filter(is_needed) else { return };
        let group = match cgroups.create(first, u64::from(self.limit_mib) << 10, self.guard) {
            Ok(group) => self.cgroup.insert(group),
            Err(error) => return tracing::debug!(%error, "a job is running without a cgroup"),
        };
        let mut moved = BTreeSet::new();
        for _ in 0..SEARCHES_MAX {
            let (new, path): (Vec<i32>, _) =
                (members().into_iter().filter(|pid| moved.insert(*pid)).collect(), group.path.clone());
            if new.is_empty()
                || tokio::task::spawn_blocking(move || new.into_iter().for_each(|pid| cgroup::add(&path, pid)))
                    .await
                    .is_err()
            {
                break;
            }
        }
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.first.and_then(|first| self.all.used.lock().unwrap_or_else(PoisonError::into_inner).remove(&first));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_job_that_has_asked_for_nothing_makes_room() {
        let memory = Memory::new(1_000, None);
        let ends = |pid, mib: u64, has_limit| memory.must_end(pid, mib << 10, has_limit);
        assert_eq!([ends(1, 600, true), ends(2, 50, false), ends(3, 250, false)], [false; 3]);
        assert_eq!([ends(1, 700, true), ends(2, 50, false), ends(3, 250, false)], [false, false, true]);
        assert!(!Memory::new(0, None).must_end(1, u64::MAX, false));
    }
}
