//! The cores and memory that this process may use, from which defaults follow.

use moso_base::cgroup::Cgroups;
use moso_base::process;
use std::sync::LazyLock;

/// Caches grow by their minimum size for each this many bytes. That is about 3 %: jobs need most of the memory.
const STEP_BYTES: u64 = 8 << 30;
/// Each step also needs this many cores, because they limit how much is written and read.
const STEP_CORES: usize = 2;
/// The memtables of the shards that take new tasks could not use more.
const STEPS_MAX: usize = 16;

#[derive(Clone, Copy)]
pub(super) struct Machine {
    pub cores: usize,
    memory_bytes: u64,
}

impl Machine {
    /// This machine, within the limits of the process's cgroups. It is read once, so that reloading an unchanged file
    /// gives the same configuration.
    pub fn get() -> Machine {
        static MACHINE: LazyLock<Machine> = LazyLock::new(|| {
            let limit = Cgroups::of_this_process().memory_limit().unwrap_or(u64::MAX);
            Machine {
                // This respects CPU quotas and affinity.
                cores: std::thread::available_parallelism().map_or(1, usize::from),
                memory_bytes: process::physical_memory_bytes().min(limit),
            }
        });
        *MACHINE
    }

    /// How many times larger than on a small machine the caches are.
    pub fn cache_factor(self) -> usize {
        ((self.memory_bytes / STEP_BYTES) as usize).min(self.cores / STEP_CORES).clamp(1, STEPS_MAX)
    }

    pub fn compaction_threads(self) -> u16 {
        (self.cores / 4).clamp(1, 16) as u16
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_and_threads_grow_with_the_machine() {
        let sizes = [(1, 0), (2, 64), (16, 4), (16, 64), (256, 1_024)].map(|(cores, gib): (usize, u64)| {
            let machine = Machine { cores, memory_bytes: gib << 30 };
            (machine.cache_factor(), machine.compaction_threads())
        });
        assert_eq!(sizes, [(1, 1), (1, 1), (1, 4), (8, 4), (16, 16)]);
    }
}
