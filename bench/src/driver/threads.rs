//! Finds out whether a thread of the generator ran out of CPU. The process's total would not show that, because all
//! workers talk to the cluster on one thread.

use std::collections::HashMap;
use std::ffi::OsString;
use std::time::Instant;

/// A thread is saturated if it runs, or waits for a core, for this part of the time.
const SATURATED: f64 = 0.9;

pub struct Threads {
    since: Instant,
    runnable_ns: HashMap<OsString, u64>,
}

impl Threads {
    pub fn watch() -> Threads {
        Threads { since: Instant::now(), runnable_ns: runnable_ns() }
    }

    /// Always false on a system without Linux's scheduler statistics.
    pub fn any_saturated(&self) -> bool {
        let limit_ns = self.since.elapsed().mul_f64(SATURATED).as_nanos() as u64;
        runnable_ns().iter().any(|(thread, ns)| *ns > self.runnable_ns.get(thread).unwrap_or(&0) + limit_ns)
    }
}

fn runnable_ns() -> HashMap<OsString, u64> {
    let read = |thread: std::fs::DirEntry| {
        // The first two fields are the times on a core and in the run queue.
        let text = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
        let ns: Option<u64> = text.split_whitespace().take(2).map(|ns| ns.parse::<u64>().ok()).sum();
        Some((thread.file_name(), ns?))
    };
    std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten().filter_map(read).collect()
}
