//! Limits the CPU time of processes, with one cgroup each below the cgroup of this process.

use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};

/// A process that has used its quota stands still for the rest of the period, so this is far below Raft's timeouts.
const PERIOD_US: u32 = 25_000;

const REFUSAL: &str = "cannot limit the nodes' CPU time. Run the command under `systemd-run --user --scope -p \
    Delegate=yes` (cgroup v2) or as root with a writable /sys/fs/cgroup, or use --rate, which needs no cgroups";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

/// Dropping this lifts the limits and removes the cgroups.
pub struct Budget {
    parent: PathBuf,
    groups: Vec<PathBuf>,
    pids: Vec<u32>,
    /// Whether the CPU controller had to be enabled for the children of `parent`.
    enabled_controller: bool,
}

impl Budget {
    /// Creates `count` empty cgroups, each of which may use `cores`.
    pub fn create(count: u32, cores: f64) -> Result<Budget> {
        Budget::create_groups(count, cores).context(REFUSAL)
    }

    /// Moves each process into one of the cgroups. The caller must not reap them before the budget is dropped.
    pub fn apply(&mut self, pids: impl Iterator<Item = u32>) -> Result<()> {
        for (group, pid) in self.groups.iter().zip(pids) {
            write(group, "cgroup.procs", &pid.to_string()).context(REFUSAL)?;
            self.pids.push(pid);
        }
        Ok(())
    }

    fn create_groups(count: u32, cores: f64) -> Result<Budget> {
        let own = Path::new("/proc/self");
        let (version, parent) =
            locate(&read(own, "cgroup")?, &read(own, "mountinfo")?).context("no cgroup file system is mounted")?;
        let mut budget =
            Budget { parent: parent.clone(), groups: Vec::new(), pids: Vec::new(), enabled_controller: false };
        let lists_cpu = |file: &str| anyhow::Ok(read(&parent, file)?.split_whitespace().any(|name| name == "cpu"));
        if version == Version::V2 && !lists_cpu("cgroup.subtree_control")? {
            ensure!(lists_cpu("cgroup.controllers")?, "the cpu controller is not delegated to {}", parent.display());
            write(&parent, "cgroup.subtree_control", "+cpu")?;
            budget.enabled_controller = true;
        }
        let quota_us = (cores * f64::from(PERIOD_US)).round() as u64;
        for number in 1..=count {
            let group = parent.join(format!("moso-bench-{}-{number}", std::process::id()));
            fs::create_dir(&group).with_context(|| format!("cannot create {}", group.display()))?;
            budget.groups.push(group.clone());
            match version {
                Version::V1 => {
                    write(&group, "cpu.cfs_period_us", &PERIOD_US.to_string())?;
                    write(&group, "cpu.cfs_quota_us", &quota_us.to_string())?;
                }
                Version::V2 => {
                    // A cgroup that contains processes, as ours does, can pass a controller only to threaded children.
                    write(&group, "cgroup.type", "threaded")?;
                    write(&group, "cpu.max", &format!("{quota_us} {PERIOD_US}"))?;
                }
            }
        }
        Ok(budget)
    }
}

impl Drop for Budget {
    fn drop(&mut self) {
        for pid in &self.pids {
            // A process that has died needs no move. Any other failure is reported when its cgroup cannot be removed.
            let _ = write(&self.parent, "cgroup.procs", &pid.to_string());
        }
        for group in &self.groups {
            if let Err(error) = fs::remove_dir(group) {
                tracing::warn!(%error, "cannot remove the cgroup {}: remove it with rmdir", group.display());
            }
        }
        // Another run may have come to depend on the controller.
        let has_no_children =
            fs::read_dir(&self.parent).is_ok_and(|entries| entries.flatten().all(|entry| !entry.path().is_dir()));
        if self.enabled_controller
            && has_no_children
            && let Err(error) = write(&self.parent, "cgroup.subtree_control", "-cpu")
        {
            tracing::warn!("{error:#}");
        }
    }
}

fn read(directory: &Path, file: &str) -> Result<String> {
    let path = directory.join(file);
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

fn write(directory: &Path, file: &str, value: &str) -> Result<()> {
    let path = directory.join(file);
    fs::write(&path, value).with_context(|| format!("cannot write {value:?} to {}", path.display()))
}

/// Finds the directory of a process's CPU cgroup, given its files `cgroup` and `mountinfo` in /proc.
fn locate(cgroups: &str, mounts: &str) -> Option<(Version, PathBuf)> {
    let has_cpu = |list: &str| list.split(',').any(|name| name == "cpu");
    let mut memberships = cgroups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    // Where both versions are mounted, a controller that v1 has is not available in v2.
    let (version, path) = match memberships.find(|&(controllers, _)| has_cpu(controllers)) {
        Some((_, path)) => (Version::V1, path),
        None => (Version::V2, cgroups.lines().find_map(|line| line.strip_prefix("0::"))?),
    };
    mounts.lines().find_map(|line| {
        let (mount, file_system) = line.split_once(" - ")?;
        let is_wanted = match version {
            Version::V1 => file_system.starts_with("cgroup ") && file_system.split(' ').nth(2).is_some_and(has_cpu),
            Version::V2 => file_system.starts_with("cgroup2 "),
        };
        let mut fields = mount.split(' ');
        let (root, mount_point) = (fields.nth(3)?, fields.next()?);
        let directory = Path::new(mount_point).join(Path::new(path).strip_prefix(root).ok()?);
        is_wanted.then_some((version, directory))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cpu_cgroup_is_found_in_both_versions() {
        let mounts = "36 27 0:32 / /cg rw - tmpfs tmpfs rw\n\
                      37 36 0:33 / /cg/cpuset rw - cgroup cgroup rw,cpuset\n\
                      38 36 0:34 /box /cg/cpu rw shared:9 - cgroup cgroup rw,cpu,cpuacct\n\
                      39 36 0:35 / /cg/unified rw - cgroup2 cgroup2 rw\n";
        let hybrid = "3:cpuset:/\n2:cpu,cpuacct:/box/job\n0::/\n";
        assert_eq!(locate(hybrid, mounts), Some((Version::V1, PathBuf::from("/cg/cpu/job"))));
        assert_eq!(locate("0::/run.scope\n", mounts), Some((Version::V2, PathBuf::from("/cg/unified/run.scope"))));
        assert_eq!(locate("2:cpu:/elsewhere\n", mounts), None);
        assert_eq!(locate(hybrid, ""), None);
    }
}
