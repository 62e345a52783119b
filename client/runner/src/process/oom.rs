//! The kernel's out-of-memory killer: whom it chooses, and how many processes it has killed.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The file with the count for this process's control group, which its jobs share, or else for the whole machine.
static COUNTER: LazyLock<PathBuf> =
    LazyLock::new(|| counter(Path::new("/sys/fs/cgroup"), &read_to_string("/proc/self/cgroup").unwrap_or_default()));

/// Makes the kernel kill this process and its later children before it kills the worker.
pub fn prefer(pid: i32) {
    // The process may have ended.
    let _ = std::fs::write(format!("/proc/{pid}/oom_score_adj"), "1000");
}

/// The number of kills so far. `None`: the kernel does not say.
pub fn kills() -> Option<u64> {
    kills_in(&COUNTER)
}

pub fn kills_in(file: &Path) -> Option<u64> {
    read_to_string(file).ok()?.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}

/// `groups`: the text of `/proc/PID/cgroup`.
fn counter(root: &Path, groups: &str) -> PathBuf {
    let file = |line: &str| {
        let (controller, group) = line.split_once(':')?.1.split_once(":/")?;
        match controller {
            "" => Some(root.join(group).join("memory.events")),
            "memory" => Some(root.join("memory").join(group).join("memory.oom_control")),
            _ => None,
        }
    };
    groups.lines().filter_map(file).find(|file| kills_in(file).is_some()).unwrap_or_else(|| "/proc/vmstat".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kills_are_counted_in_both_versions_of_control_groups() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("a/memory.events", "oom 9\noom_kill 2\noom_group_kill 0\n"),
            ("memory/b/memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 3\n"),
        ] {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        assert_eq!(kills_in(&counter(root.path(), "0::/a\n")), Some(2));
        assert_eq!(kills_in(&counter(root.path(), "5:cpu:/a\n0::/b\n4:memory:/b\n")), Some(3));
        assert_eq!(counter(root.path(), "0::/hidden\n"), Path::new("/proc/vmstat"));
    }
}
