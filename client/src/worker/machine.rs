//! What this machine has for jobs.

use moso_proto::v1::Resources;
use std::path::Path;

/// The cores and memory that this process may use: those of the machine, or less if a control group limits them. Disk
/// space is not limited; set it to what the jobs' folder has.
pub fn this_machine() -> Resources {
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix("kB"));
    let total = total.and_then(|kib| kib.trim().parse::<u64>().ok()).map(|kib| kib * 1_024);
    let cores = std::thread::available_parallelism().map_or(0, |cores| cores.get() as u32);
    Resources { cores, memory_mib: total.map_or(0, mib), disk_mib: 0 }.least(control_group_limits())
}

/// The memory to which control groups limit this process. 0: they do not.
pub fn control_group_limits() -> Resources {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    // In version 1, a very large number means "not limited".
    let bytes = group_limits(Path::new("/sys/fs/cgroup"), &groups).into_iter().filter(|bytes| *bytes < 1 << 52).min();
    Resources { memory_mib: bytes.map_or(0, mib), ..Resources::default() }
}

/// Returns `HOST:PID`.
pub(super) fn process_name() -> String {
    #[cfg(unix)]
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(not(unix))]
    let host = std::env::var("COMPUTERNAME").unwrap_or_default();
    format!("{host}:{}", std::process::id())
}

fn mib(bytes: u64) -> u32 {
    u32::try_from(bytes >> 20).unwrap_or(u32::MAX).max(1)
}

/// The memory limits of the control groups that a process is in, and of those around them, in bytes. `groups` is its
/// `/proc/PID/cgroup`.
fn group_limits(root: &Path, groups: &str) -> Vec<u64> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (folder, files): (_, &[&str]) = match fields.next() {
            // Above `memory.high`, the kernel throttles the whole group, including the worker.
            Some("") => (root.to_owned(), &["memory.max", "memory.high"]),
            Some("memory") => (root.join("memory"), &["memory.limit_in_bytes"]),
            _ => continue,
        };
        // In a container, the path may be that of the host, and only the outermost group is visible.
        for group in Path::new(fields.next().unwrap_or_default().trim_start_matches('/')).ancestors() {
            let read = |file| std::fs::read_to_string(folder.join(group).join(file)).ok()?.trim().parse::<u64>().ok();
            limits.extend(files.iter().filter_map(read));
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_of_all_groups_around_the_process_count() {
        assert!(this_machine().cores > 0 && this_machine().memory_mib > 0);
        let root = tempfile::tempdir().unwrap();
        let files = [("memory.max", "max"), ("a/memory.max", "4096\n"), ("a/b/memory.max", "8192\n")];
        std::fs::create_dir_all(root.path().join("a/b")).unwrap();
        for (file, text) in files {
            std::fs::write(root.path().join(file), text).unwrap();
        }
        assert_eq!(group_limits(root.path(), "3:cpu:/x\n0::/a/b\n"), [8_192, 4_096]);
        std::fs::write(root.path().join("a/memory.high"), "2048\n").unwrap();
        assert_eq!(group_limits(root.path(), "0::/a"), [4_096, 2_048]);
        assert!(group_limits(root.path(), "0::/elsewhere").is_empty());
    }
}
