//! Reads the exit codes of the processes that a command leaves behind in its sandbox.
//!
//! Their parent is bubblewrap's init process, which would reap them and discard the codes. It is therefore kept stopped
//! once the command has exited, so they remain zombies, whose codes are in `/proc`. Unlike an init program of our own,
//! this needs no extra executable, and costs nothing for jobs that leave no processes.

use super::family;
use nix::sys::signal::Signal;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

/// Maximum wait for a signal to take effect. A process that is blocked in the kernel gets it before it runs again.
const SIGNAL_TIMEOUT: Duration = Duration::from_millis(500);
const SIGNAL_POLL: Duration = Duration::from_millis(1);

/// Returns the children of init, and keeps it from reaping them.
pub fn hold_children(init: i32) -> Vec<i32> {
    let children = family::children(init);
    if !children.is_empty() {
        family::send(init, Signal::SIGSTOP);
    }
    children
}

/// The exit code, as a shell reports it, of a child of init that has exited but has not been reaped.
pub fn exit_code(init: i32, pid: i32) -> Option<i32> {
    // A process whose first thread has ended looks like a zombie.
    let zombie = family::stat(pid).filter(|stat| stat.ppid == init && stat.state == 'Z' && stat.num_threads <= 1)?;
    let status = ExitStatus::from_raw(zombie.exit_code?);
    status.code().or(status.signal().map(|signal| 128 + signal))
}

/// Passes the ID and exit code of each zombie to `record`, and lets init reap them. Otherwise they would use up process
/// IDs, and `tail --pid` or a loop around `kill -0` would wait forever.
///
/// The other processes are suspended meanwhile, so that none exits unnoticed. Returns their IDs.
pub async fn reap(init: i32, mut record: impl FnMut(i32, i32)) -> Vec<i32> {
    let zombies = || family::children(init).into_iter().filter_map(move |pid| Some((pid, exit_code(init, pid)?)));
    let mut suspended = Vec::new();
    if zombies().next().is_none() {
        return suspended;
    }
    let mut suspend = |parents_first| {
        let mut running = family::suspend(family::children(init), parents_first);
        let are_all_stopped = running.is_empty();
        running.retain(|pid| !suspended.contains(pid));
        suspended.extend(running);
        are_all_stopped
    };
    wait_until(|| suspend(true)).await;
    suspend(false);
    zombies().for_each(|(pid, code)| record(pid, code));
    family::send(init, Signal::SIGCONT);
    wait_until(|| zombies().next().is_none()).await;
    family::send(init, Signal::SIGSTOP);
    wait_until(|| family::stat(init).is_none_or(|stat| matches!(stat.state, 'T' | 'Z'))).await;
    family::resume(&suspended);
    suspended
}

async fn wait_until(mut is_done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_done() && began.elapsed() < SIGNAL_TIMEOUT {
        tokio::time::sleep(SIGNAL_POLL).await;
    }
}
