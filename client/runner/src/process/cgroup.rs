//! Control groups, by which the kernel limits the memory of each job.

use super::guard::Guard;
use super::oom;
use rustix::fs::Access;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

/// The place below this process's own control group where it may make others.
pub struct Cgroups {
    parent: PathBuf,
    is_v2: bool,
    /// Groups whose processes had not quite ended when their jobs did.
    left: Mutex<Vec<PathBuf>>,
}

/// A job's group, removed when dropped.
pub struct Cgroup<'a> {
    pub path: PathBuf,
    all: &'a Cgroups,
    guard: &'a Guard,
}

impl Cgroups {
    /// `None`: this process may not make any. Call it before it has children.
    pub fn prepare() -> Option<Cgroups> {
        Cgroups::below(Path::new("/sys/fs/cgroup"), &fs::read_to_string("/proc/self/cgroup").ok()?)
    }

    /// `groups`: the text of `/proc/PID/cgroup`.
    fn below(root: &Path, groups: &str) -> Option<Cgroups> {
        let own = |wanted: &str| {
            let mut pairs = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
            pairs.find(|(controller, _)| *controller == wanted).map(|(_, group)| root.join(wanted).join(group))
        };
        let (parent, is_v2) = own("memory").map(|v1| (v1, false)).or_else(|| Some((own("")?, true)))?;
        rustix::fs::access(&parent, Access::WRITE_OK).ok()?;
        if is_v2 {
            make_way(&parent)?;
        }
        Some(Cgroups { parent, is_v2, left: Mutex::default() })
    }

    /// An empty group for the job with this first process.
    pub fn create<'a>(&'a self, pid: i32, limit_kib: u64, guard: &'a Guard) -> io::Result<Cgroup<'a>> {
        self.left.lock().unwrap_or_else(PoisonError::into_inner).retain(|path| !remove(path, guard));
        let path = self.parent.join(format!("moso-job-{}-{pid}", std::process::id()));
        fs::create_dir(&path)?;
        guard.add_folder(&path);
        let (group, bytes) = (Cgroup { path, all: self, guard }, (limit_kib << 10).to_string());
        let write = |file: &str, text: &str| fs::write(group.path.join(file), text);
        write(if self.is_v2 { "memory.max" } else { "memory.limit_in_bytes" }, &bytes)?;
        // A job that swaps would slow all others down. The file is missing if the kernel does not count swap.
        let _ = if self.is_v2 { write("memory.swap.max", "0") } else { write("memory.memsw.limit_in_bytes", &bytes) };
        Ok(group)
    }
}

/// In version 2, a group with processes cannot limit groups below it. So this process moves into one of its own, if it
/// is alone.
fn make_way(parent: &Path) -> Option<()> {
    let (pid, read) = (std::process::id().to_string(), |file| fs::read_to_string(parent.join(file)).ok());
    if read("cgroup.procs")?.trim() != pid
        || !read("cgroup.controllers")?.split_whitespace().any(|name| name == "memory")
    {
        return None;
    }
    let own = parent.join("moso-worker");
    fs::create_dir_all(&own).and_then(|()| fs::write(own.join("cgroup.procs"), pid)).ok()?;
    fs::write(parent.join("cgroup.subtree_control"), "+memory").ok()
}

/// Moves a process into the group at this path. That takes the kernel some milliseconds.
pub fn add(group: &Path, pid: i32) {
    // The process may have ended.
    let _ = fs::write(group.join("cgroup.procs"), pid.to_string());
}

fn remove(path: &Path, guard: &Guard) -> bool {
    fs::remove_dir(path).inspect(|()| guard.remove_folder(path)).is_ok()
}

impl Cgroup<'_> {
    /// Whether the kernel has killed one of its processes for a lack of memory.
    pub fn has_killed(&self) -> bool {
        oom::kills_in(&self.path.join(if self.all.is_v2 { "memory.events" } else { "memory.oom_control" })) > Some(0)
    }

    /// Whether it has ever reached its own limit. If not, the lack was that of a group around it.
    pub fn was_full(&self) -> bool {
        let read = |file: &str| fs::read_to_string(self.path.join(file)).unwrap_or_default();
        match self.all.is_v2 {
            true => !read("memory.events").lines().any(|line| line == "oom 0"),
            false => {
                read("memory.max_usage_in_bytes").trim().parse().unwrap_or(0_u64) + (1 << 20)
                    >= read("memory.limit_in_bytes").trim().parse().unwrap_or(0)
            }
        }
    }
}

impl Drop for Cgroup<'_> {
    fn drop(&mut self) {
        if !remove(&self.path, self.guard) {
            self.all.left.lock().unwrap_or_else(PoisonError::into_inner).push(std::mem::take(&mut self.path));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_version_2_only_a_worker_that_is_alone_in_its_group_divides_it() {
        let (root, pid) = (tempfile::tempdir().unwrap(), std::process::id());
        let group = root.path().join("unit");
        fs::create_dir(&group).unwrap();
        fs::write(group.join("cgroup.controllers"), "cpu memory pids\n").unwrap();
        fs::write(group.join("cgroup.procs"), format!("1\n{pid}\n")).unwrap();
        assert!(Cgroups::below(root.path(), "0::/unit\n").is_none() && !group.join("moso-worker").exists());
        fs::write(group.join("cgroup.procs"), format!("{pid}\n")).unwrap();
        assert!(Cgroups::below(root.path(), "0::/unit\n").is_some_and(|found| found.is_v2));
        let read = |file| fs::read_to_string(group.join(file)).unwrap();
        assert_eq!(
            [read("moso-worker/cgroup.procs"), read("cgroup.subtree_control")],
            [pid.to_string(), "+memory".into()]
        );
    }
}
