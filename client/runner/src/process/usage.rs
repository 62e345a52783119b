//! The CPU time and memory of a job's processes, from `/proc`.

use super::family::children;
use procfs::process::Process;
use std::time::Duration;

/// The CPU time of a process and its descendants, and their resident memory in KiB, or the largest peak that the kernel
/// has recorded for one of them. `others`: all that are left once the first process has ended.
pub fn of_tree(first: i32, others: &[i32]) -> (Duration, u64) {
    let (mut sum, mut peak, mut time) = (0, 0, Duration::ZERO);
    let (mut pids, mut sizes) = ([&[first], others].concat(), Vec::new());
    while let Some(pid) = pids.pop() {
        // Any process may end while it is read.
        let Ok(process) = Process::new(pid) else { continue };
        time += cpu(&process);
        if let Ok(status) = process.status() {
            sum += status.vmrss.unwrap_or(0);
            sizes.push((pid, status.vmrss.unwrap_or(0)));
            peak = peak.max(status.vmhwm.unwrap_or(0));
        }
        pids.extend(if others.is_empty() { children(pid) } else { Vec::new() });
    }
    // The kernel must walk all pages for this, so it is asked only if the sum matters.
    if sum > peak + peak / 10 {
        sum = sizes.into_iter().map(|(pid, resident)| own_part_kib(pid).unwrap_or(resident)).sum();
    }
    (time, sum.max(peak))
}

/// The resident memory of a process, with its part of the pages that it shares.
fn own_part_kib(pid: i32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    text.lines().find_map(|line| line.strip_prefix("Pss:")?.split_whitespace().next()?.parse().ok())
}

/// The CPU time of a process and of the children for which it has waited. It can be read until the process is reaped.
pub fn cpu_of(pid: i32) -> Duration {
    Process::new(pid).map(|process| cpu(&process)).unwrap_or_default()
}

fn cpu(process: &Process) -> Duration {
    let ticks =
        process.stat().map_or(0, |stat| (stat.utime + stat.stime).saturating_add_signed(stat.cutime + stat.cstime));
    Duration::from_millis(ticks * 1_000 / procfs::ticks_per_second().max(1))
}
