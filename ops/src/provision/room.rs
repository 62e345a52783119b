//! How many waiting jobs a worker could run at once.

use moso_proto::counts::{self, Counts};
use moso_proto::v1::{Demand, Needs, Resources, WorkerStatus};
use std::cmp::Reverse;

/// What a worker has free.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Room {
    /// 0: unknown.
    pub resources: Resources,
    pub counts: Counts,
    /// 0: unknown.
    pub time_s: u32,
}

/// Jobs with equal needs.
#[derive(Clone, Debug, PartialEq)]
pub struct Jobs {
    pub each: Room,
    pub count: u64,
}

impl Jobs {
    /// The largest first, as they are the hardest to place.
    pub fn of(demands: &[Demand]) -> Vec<Jobs> {
        let of = |demand: &Demand| {
            let Needs { cores, memory_mib, disk_mib, wall_time_s, expected_s, tags, .. } =
                demand.needs.clone().unwrap_or_default();
            let time_s = [wall_time_s, expected_s].into_iter().filter(|time| *time > 0).min().unwrap_or(0);
            let resources = Resources { cores: cores.max(1), memory_mib, disk_mib };
            Jobs { each: Room { resources, counts: counts::of_tags(&tags), time_s }, count: demand.jobs }
        };
        let mut all: Vec<Jobs> = demands.iter().map(of).collect();
        all.sort_by_key(|Jobs { each, .. }| {
            Reverse((each.counts.values().copied().max(), each.resources.cores, each.resources.memory_mib))
        });
        all
    }
}

impl Room {
    /// `None`: the worker takes no more jobs.
    pub fn of(status: &WorkerStatus) -> Option<Room> {
        let time_s = status.remaining_s.map_or(0, |left| left.max(1));
        Some(Room { resources: status.free.filter(|_| !status.draining)?, counts: status.free_counts.clone(), time_s })
    }

    /// How many jobs with these needs could run at once.
    pub fn holds(&self, each: &Room) -> u32 {
        let times =
            |free: u32, need: u32| if free == 0 { u32::MAX } else { free.checked_div(need).unwrap_or(u32::MAX) };
        let (free, needs) = (self.resources, each.resources);
        let sizes = times(free.cores, needs.cores)
            .min(times(free.memory_mib, needs.memory_mib))
            .min(times(free.disk_mib, needs.disk_mib));
        if times(self.time_s, each.time_s) == 0 { 0 } else { sizes.min(counts::room(&self.counts, &each.counts)) }
    }

    /// Takes from `waiting` the jobs that fit, and says whether there were any.
    pub fn fill(mut self, waiting: &mut [Jobs]) -> bool {
        let mut has_taken = false;
        for Jobs { each, count } in waiting {
            while *count > 0 && self.holds(each) > 0 {
                (*count, has_taken) = (*count - 1, true);
                counts::take(&mut self.counts, &each.counts);
                match self.resources.without(&each.resources).filter(|left| left.cores > 0) {
                    Some(left) => self.resources = left,
                    None => return true,
                }
            }
        }
        has_taken
    }
}
