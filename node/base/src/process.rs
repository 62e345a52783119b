//! Resources used by this process. A figure that the system does not provide is 0.

use crate::cgroup::Cgroups;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::statvfs::statvfs;
use nix::sys::time::TimeVal;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::atomic::AtomicU64;

/// Syncs of the Raft log since the start.
pub static LOG_SYNCS: AtomicU64 = AtomicU64::new(0);
/// Writes of a shard's applied changes to RocksDB since the start.
pub static STATE_WRITES: AtomicU64 = AtomicU64::new(0);

pub fn rss_bytes() -> u64 {
    figure("/proc/self/status", "VmRSS:") * 1024
}

/// The machine's physical memory, bytes.
pub fn physical_memory_bytes() -> u64 {
    figure("/proc/meminfo", "MemTotal:") * 1024
}

/// CPU time of all threads, user and system, µs.
pub fn cpu_us() -> u64 {
    cpu_us_of(UsageWho::RUSAGE_SELF)
}

/// CPU time of the calling thread, user and system, µs.
pub fn thread_cpu_us() -> u64 {
    cpu_us_of(UsageWho::RUSAGE_THREAD)
}

fn cpu_us_of(who: UsageWho) -> u64 {
    let us = |time: TimeVal| time.tv_sec() as u64 * 1_000_000 + time.tv_usec() as u64;
    getrusage(who).map_or(0, |usage| us(usage.user_time()) + us(usage.system_time()))
}

/// The cores that this process may keep busy. A quota can make that a fraction.
pub fn usable_cores() -> f64 {
    let quota = Cgroups::of_this_process().cpu_limit().unwrap_or(f64::MAX);
    quota.min(std::thread::available_parallelism().map_or(1, usize::from) as f64)
}

/// The time for which the machine's cores have been idle, in total, µs.
pub fn machine_idle_us() -> u64 {
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
    uptime
        .split_whitespace()
        .nth(1)
        .and_then(|idle_s| idle_s.parse::<f64>().ok())
        .map_or(0, |idle_s| (idle_s * 1e6) as u64)
}

/// Bytes that this process has caused to be written to disks.
pub fn written_bytes() -> u64 {
    figure("/proc/self/io", "write_bytes:")
}

/// Free space for this process on the file system of `path`, bytes.
pub fn disk_free_bytes(path: &Path) -> u64 {
    disk_bytes(path).1
}

/// The size of the file system of `path` without the part that only root may use, and its free space, bytes.
pub fn disk_bytes(path: &Path) -> (u64, u64) {
    let Ok(disk) = statvfs(path) else { return (0, 0) };
    let size = disk.blocks().saturating_sub(disk.blocks_free()) + disk.blocks_available();
    (size.saturating_mul(disk.fragment_size()), disk.blocks_available().saturating_mul(disk.fragment_size()))
}

/// The first number after `key` in a file with lines of `key number unit`.
fn figure(file: &str, key: &str) -> u64 {
    // One call, as these files come whole.
    let mut buffer = [0; 8 << 10];
    let length = File::open(file).and_then(|mut file| file.read(&mut buffer)).unwrap_or(0);
    // The name of the program need not be UTF-8.
    let line = buffer[..length].split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(key.as_bytes()));
    line.and_then(|line| str::from_utf8(line).ok()?.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// How many times slower than usual the process runs, by `MOSO_SLOWDOWN`. A node under a profiler would otherwise take
/// itself for overloaded, and do other work than the one that is to be measured.
pub fn slowdown() -> u64 {
    static FACTOR: std::sync::LazyLock<u64> = std::sync::LazyLock::new(|| {
        std::env::var("MOSO_SLOWDOWN").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
    });
    (*FACTOR).clamp(1, u32::MAX.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_and_processor_time_grow_with_use() {
        let rss = rss_bytes();
        let used = std::hint::black_box(vec![1u8; 64 << 20]);
        assert!(rss > 0 && rss_bytes() >= rss + (32 << 20), "{} after {rss}", rss_bytes());
        let cpu = cpu_us();
        let mut sum = 0u64;
        while cpu_us() < cpu + 1_000 {
            sum = used.iter().fold(sum, |sum, byte| sum.wrapping_add(u64::from(*byte)));
        }
        std::hint::black_box(sum);
    }

    #[test]
    fn free_space_is_read() {
        assert!(disk_free_bytes(Path::new("/")) > 0);
        assert_eq!(disk_free_bytes(Path::new("/nowhere")), 0);
        assert_eq!(figure("/nowhere", "a"), 0);
    }
}
