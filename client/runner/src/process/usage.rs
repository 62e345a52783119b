//! The CPU time and memory of a job's processes, from `/proc`.

use super::family::children;
use procfs::process::Process;
use std::collections::BTreeSet;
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
        sum = sizes.into_iter().map(|(pid, resident)| own_part_kib(pid, &["Pss:"]).unwrap_or(resident)).sum();
    }
    (time, sum.max(peak))
}

/// The memory of these processes that the kernel cannot take back, KiB. Files that they have mapped are not part of it.
pub fn unreclaimable_kib(pids: &BTreeSet<i32>) -> u64 {
    let whole = |pid: &i32| {
        let status = Process::new(*pid).and_then(|process| process.status()).ok()?;
        Some((*pid, status.rssanon? + status.rssshmem? + status.vmswap.unwrap_or(0)))
    };
    let sizes: Vec<(i32, u64)> = pids.iter().filter_map(whole).collect();
    let own = |&(pid, whole): &(i32, u64)| match sizes.len() {
        1 => whole,
        // Before Linux 5.3, there is only the sum with the files.
        _ => own_part_kib(pid, &["Pss_Anon:", "Pss_Shmem:", "SwapPss:"])
            .or_else(|| own_part_kib(pid, &["Pss:"]))
            .map_or(whole, |own| own.min(whole)),
    };
    sizes.iter().map(own).sum()
}

/// The sum of these kinds of memory of a process, with its part of the pages that it shares.
fn own_part_kib(pid: i32, kinds: &[&str]) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let of = |kind: &&str| {
        text.lines().find_map(|line| line.strip_prefix(kind)?.split_whitespace().next()?.parse::<u64>().ok())
    };
    kinds.iter().map(of).sum()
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
