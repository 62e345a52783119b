//! Control groups, by which the kernel limits the memory of each job.

use super::guard::Guard;
use super::oom;
use rustix::fs::Access;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

/// The fraction of a worker's memory limit that its jobs cannot use, and its bounds in KiB.
const RESERVE_PART: u64 = 32;
const RESERVE_KIB: (u64, u64) = (32 << 10, 256 << 10);

/// The place below this process's own control group where it may make others.
pub struct Cgroups {
    parent: PathBuf,
    is_v2: bool,
    /// The limit of `parent` after [`reserve_for_worker`](Self::reserve_for_worker).
    jobs_kib: Option<u64>,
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
        Some(Cgroups { parent, is_v2, jobs_kib: None, left: Mutex::default() })
    }

    /// Puts the groups of all jobs into one whose limit is a little below the worker's own. Killing a job does not free
    /// the files that it has written to a tmpfs, so without this the kernel would go on to kill the worker.
    pub fn reserve_for_worker(&mut self, limit_kib: u64, guard: &Guard) -> io::Result<()> {
        let jobs_kib = limit_kib - (limit_kib / RESERVE_PART).clamp(RESERVE_KIB.0, RESERVE_KIB.1).min(limit_kib / 2);
        let path = self.parent.join(format!("moso-jobs-{}", std::process::id()));
        fs::create_dir(&path)?;
        guard.add_folder(&path);
        fs::write(path.join(self.limit_file()), (jobs_kib << 10).to_string())?;
        if self.is_v2 {
            fs::write(path.join("cgroup.subtree_control"), "+memory")?;
        }
        (self.parent, self.jobs_kib) = (path, Some(jobs_kib));
        Ok(())
    }

    /// Whether a job needs a group even if it has no limit of its own.
    pub fn limits_all_jobs(&self) -> bool {
        self.jobs_kib.is_some()
    }

    /// How much memory the jobs' files in a tmpfs take, and the limit of all jobs, KiB.
    pub fn tmpfs_kib(&self) -> Option<(u64, u64)> {
        let (limit_kib, key) = (self.jobs_kib?, if self.is_v2 { "shmem " } else { "total_shmem " });
        let counts = fs::read_to_string(self.parent.join("memory.stat")).ok()?;
        let bytes: u64 = counts.lines().find_map(|line| line.strip_prefix(key)?.parse().ok())?;
        Some((bytes >> 10, limit_kib))
    }

    fn limit_file(&self) -> &'static str {
        if self.is_v2 { "memory.max" } else { "memory.limit_in_bytes" }
    }

    /// An empty group for the job with this first process. A limit of 0 means none.
    pub fn create<'a>(&'a self, pid: i32, limit_kib: u64, guard: &'a Guard) -> io::Result<Cgroup<'a>> {
        self.left.lock().unwrap_or_else(PoisonError::into_inner).retain(|path| !remove(path, guard));
        let path = self.parent.join(format!("moso-job-{}-{pid}", std::process::id()));
        fs::create_dir(&path)?;
        guard.add_folder(&path);
        let (group, bytes) = (Cgroup { path, all: self, guard }, (limit_kib << 10).to_string());
        if limit_kib == 0 {
            return Ok(group);
        }
        let write = |file: &str, text: &str| fs::write(group.path.join(file), text);
        write(self.limit_file(), &bytes)?;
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
