//! Finds and kills the processes of a job, also those that have left its process group or session.
//!
//! Processes inherit a mark in their environment. One that has dropped the mark is still known by its process group,
//! by the pipe to which it prints, or as a descendant of one that is known.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use procfs::process::Process;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// The variable that holds the mark.
pub const MARK: &str = "MOSO_MARK";
/// Maximum number of searches for one killing. Only processes of another user, which cannot be stopped, use it up.
const SEARCHES_MAX: usize = 100;
/// Apptainer serves an image by these. They get no SIGTERM, since a job that saves its work still needs its programs.
const FILE_SERVERS: [&str; 5] = ["squashfuse_ll", "squashfuse", "fuse-overlayfs", "fuse2fs", "gocryptfs"];

/// A mark that no other on this machine begins with. Whoever looks for the mark `parent` also finds this one.
pub fn new_mark(parent: &str) -> String {
    static PROGRAM: LazyLock<String> = LazyLock::new(|| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        format!("{}-{:x}", std::process::id(), now.as_nanos())
    });
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("{parent}{}-{}/", *PROGRAM, NEXT.fetch_add(1, Ordering::Relaxed))
}

/// The signs by which processes are known.
#[derive(Debug, Default)]
pub struct Family {
    /// The beginning of their mark.
    pub mark: Option<String>,
    /// Ids of processes, and of the groups that these lead.
    pub ids: BTreeSet<i32>,
    /// The device and inode of each pipe for their output.
    pub pipes: Vec<(u64, u64)>,
    /// Processes that were members earlier, with their start times, because an id may have been reused since.
    pub seen: BTreeSet<(i32, u64)>,
}

impl Family {
    /// Whether a process shows one of the signs.
    pub fn has(&self, pid: i32) -> bool {
        let Some(stat) = stat(pid) else { return false };
        let prints = || {
            let file = |descriptor| std::fs::metadata(format!("/proc/{pid}/fd/{descriptor}"));
            // The link is read first, since a file on a network may not answer.
            let is_pipe = |descriptor| {
                let link = std::fs::read_link(format!("/proc/{pid}/fd/{descriptor}"));
                link.is_ok_and(|link| link.is_relative())
            };
            [1, 2]
                .into_iter()
                .any(|at| is_pipe(at) && file(at).is_ok_and(|file| self.pipes.contains(&(file.dev(), file.ino()))))
        };
        self.ids.contains(&pid)
            || self.ids.contains(&stat.pgrp)
            || self.seen.contains(&(pid, stat.starttime))
            || !self.pipes.is_empty() && prints()
            || self.mark.as_ref().is_some_and(|mark| is_marked(pid, mark))
    }

    /// The processes of this machine that show a sign. This reads all of `/proc`.
    pub fn search(&self) -> Vec<i32> {
        let names = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        names.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(|&pid| self.has(pid)).collect()
    }

    /// Sends SIGTERM to those of these processes and their descendants that a signal to the groups does not reach.
    /// Remembers them, since they may lose their parents now.
    pub fn terminate_others(&mut self, roots: Vec<i32>) {
        for stat in with_descendants(roots).into_iter().filter_map(stat) {
            if !self.ids.contains(&stat.pgrp) {
                self.seen.insert((stat.pid, stat.starttime));
                if !FILE_SERVERS.contains(&&*stat.comm) {
                    send(stat.pid, Signal::SIGTERM);
                }
            }
        }
    }
}

pub fn stat(pid: i32) -> Option<procfs::process::Stat> {
    Process::new(pid).and_then(|process| process.stat()).ok()
}

/// This can be read until the process is reaped.
pub fn catches_sigterm(pid: i32) -> bool {
    stat(pid).is_some_and(|stat| stat.sigcatch & (1 << (Signal::SIGTERM as u32 - 1)) != 0)
}

fn is_marked(pid: i32, mark: &str) -> bool {
    let (environment, wanted) = (std::fs::read(format!("/proc/{pid}/environ")), format!("{MARK}={mark}"));
    environment.is_ok_and(|all| all.split(|&byte| byte == 0).any(|variable| variable.starts_with(wanted.as_bytes())))
}

/// The children of all threads of a process.
pub fn children(pid: i32) -> Vec<i32> {
    let threads = Process::new(pid).and_then(|process| process.tasks()).into_iter().flatten().flatten();
    threads.flat_map(|thread| thread.children().unwrap_or_default()).map(|child| child as i32).collect()
}

pub fn with_descendants(mut pids: Vec<i32>) -> BTreeSet<i32> {
    let mut found = BTreeSet::new();
    while let Some(pid) = pids.pop() {
        if found.insert(pid) {
            pids.extend(children(pid));
        }
    }
    found
}

/// Kills the processes that `search` finds, and their descendants. All are stopped first, so that none starts another
/// or loses its parent before it is found.
pub fn kill_all(mut search: impl FnMut() -> Vec<i32>) {
    let mut stopped = BTreeSet::new();
    for _ in 0..SEARCHES_MAX {
        let found = with_descendants(search().into_iter().chain(stopped.iter().copied()).collect());
        if found.len() == stopped.len() {
            break;
        }
        found.difference(&stopped).for_each(|&pid| send(pid, Signal::SIGSTOP));
        stopped = found;
    }
    stopped.into_iter().for_each(|pid| send(pid, Signal::SIGKILL));
}

/// Stops those of these processes and their descendants that are running, and returns them, parents first.
///
/// A shell with job control that saw its child stop would go on with the next command. So if `parents_first` is set, a
/// process in another group than its parent is left for a later call, when the parent has stopped.
pub fn suspend(roots: Vec<i32>, parents_first: bool) -> Vec<i32> {
    let mut running: Vec<_> = with_descendants(roots).into_iter().filter_map(stat).collect();
    // A process whose first thread has ended looks like a zombie.
    running.retain(|stat| {
        stat.state != 'T' && (stat.state != 'Z' || stat.num_threads > 1) && !FILE_SERVERS.contains(&&*stat.comm)
    });
    running.sort_by_key(|stat| stat.starttime);
    let groups: BTreeMap<i32, i32> = running.iter().map(|stat| (stat.pid, stat.pgrp)).collect();
    running.retain(|stat| !parents_first || groups.get(&stat.ppid).is_none_or(|group| *group == stat.pgrp));
    running.iter().map(|stat| stat.pid).inspect(|&pid| send(pid, Signal::SIGSTOP)).collect()
}

/// Undoes [`suspend`], children first.
pub fn resume(suspended: &[i32]) {
    suspended.iter().rev().for_each(|&pid| send(pid, Signal::SIGCONT));
}

pub fn send(pid: i32, signal: Signal) {
    // The process may have ended, or belong to another user.
    let _ = kill(Pid::from_raw(pid), signal);
}
