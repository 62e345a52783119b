//! The limits that cgroups of either version put on this process.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

/// The text of a `/proc/PID/cgroup`, and where the cgroups are mounted.
pub struct Cgroups {
    root: PathBuf,
    memberships: String,
}

impl Cgroups {
    pub fn of_this_process() -> Self {
        Cgroups { root: "/sys/fs/cgroup".into(), memberships: read_to_string("/proc/self/cgroup").unwrap_or_default() }
    }

    /// The folders of the process's cgroups and their ancestors, in which this controller may have files.
    fn folders(&self, controller: &str) -> impl Iterator<Item = PathBuf> {
        let of_line = move |line| {
            let (controllers, group) = str::split_once(line, ':')?.1.split_once(':')?;
            let root = match controllers {
                "" => self.root.clone(),
                _ => controllers.split(',').find(|name| *name == controller).map(|name| self.root.join(name))?,
            };
            Some(Path::new(group.trim_start_matches('/')).ancestors().map(move |group| root.join(group)))
        };
        self.memberships.lines().filter_map(of_line).flatten()
    }

    /// The lowest memory limit, bytes.
    pub fn memory_limit(&self) -> Option<u64> {
        let limits = |folder: PathBuf| {
            ["memory.max", "memory.high", "memory.limit_in_bytes"].map(|file| number(&folder, file, 0))
        };
        self.folders("memory").flat_map(limits).flatten().min()
    }

    /// The lowest CPU quota, cores.
    pub fn cpu_limit(&self) -> Option<f64> {
        let limit = |folder: PathBuf| {
            let quota = number(&folder, "cpu.max", 0).or_else(|| number(&folder, "cpu.cfs_quota_us", 0))?;
            let period = number(&folder, "cpu.max", 1).or_else(|| number(&folder, "cpu.cfs_period_us", 0))?;
            Some(quota as f64 / period as f64)
        };
        self.folders("cpu").filter_map(limit).min_by(f64::total_cmp)
    }
}

/// `None` also for the words that stand for no limit, `max` and `-1`.
fn number(folder: &Path, file: &str, word: usize) -> Option<u64> {
    read_to_string(folder.join(file)).ok()?.split_whitespace().nth(word)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_counts() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("a/memory.max", "4096"),
            ("a/b/memory.max", "max"),
            ("a/cpu.max", "250000 100000\n"),
            ("a/b/cpu.max", "max 100000\n"),
            ("memory/memory.limit_in_bytes", "512\n"),
            ("cpu/cpu.cfs_quota_us", "-1\n"),
            ("cpu/docker/cpu.cfs_quota_us", "25000\n"),
            ("cpu/docker/cpu.cfs_period_us", "100000\n"),
        ];
        for (file, text) in files {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let limits = ["0::/a/b", "4:memory:/docker/1\n2:cpu,cpuacct:/docker/1", "0::/"].map(|memberships| {
            let groups = Cgroups { root: root.path().into(), memberships: memberships.into() };
            (groups.memory_limit(), groups.cpu_limit())
        });
        assert_eq!(limits, [(Some(4_096), Some(2.5)), (Some(512), Some(0.25)), (None, None)]);
    }
}
