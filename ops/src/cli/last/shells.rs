//! Remembers the last task of each of the user's shells and scripts.
//!
//! A shell cannot be told from its subshells and wrappers, so a task belongs to all ancestors of the `moso` that submitted it,
//! within their session. It passes to an ancestor only when the processes in between have ended.

use moso_client::local::{private_file, read_private, write_private};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;

/// Maximum number of tasks that are remembered.
const TASKS_MAX: usize = 1_000;

/// The ID of a process and the time of its start, because IDs are reused.
type Process = (u32, u64);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Last {
    /// Addresses of the cluster, because other clusters use the same ids.
    addresses: Vec<String>,
    pub task: u64,
    pub job: u64,
    /// The submitter's ancestors, nearest first.
    shells: Vec<Process>,
}

struct Status {
    parent: u32,
    session: u32,
    started: u64,
}

/// `None`: the process has ended, or this system has no `/proc`.
fn status(pid: u32) -> Option<Status> {
    let text = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let text = String::from_utf8_lossy(&text);
    // The program's name comes before these fields, and may contain anything.
    let fields: Vec<&str> = text.rsplit_once(") ")?.1.split(' ').collect();
    let ["R" | "S" | "D" | "T" | "t" | "I", parent, _, session, ..] = fields[..] else { return None };
    Some(Status {
        parent: parent.parse().ok()?,
        session: session.parse().ok()?,
        started: fields.get(19)?.parse().ok()?,
    })
}

/// The ancestors of this process in its session, nearest first. Without `/proc`, only its parent is known.
fn ancestors() -> Vec<Process> {
    let Some(own) = status(std::process::id()) else { return vec![(std::os::unix::process::parent_id(), 0)] };
    let (mut all, mut pid) = (Vec::new(), own.parent);
    while let Some(above) = status(pid).filter(|above| above.session == own.session) {
        all.push((pid, above.started));
        pid = above.parent;
    }
    all
}

fn is_live((pid, started): Process) -> bool {
    started == 0 || status(pid).is_some_and(|status| status.started == started)
}

/// Newest first.
fn read() -> io::Result<Vec<Last>> {
    let text = read_private(&private_file("last"))?;
    Ok(text.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default())
}

pub fn remember(addresses: Vec<String>, task: u64, job: u64) -> io::Result<()> {
    // Scripts may submit at the same time. The first call refuses a file of another user, who could hold the lock.
    let path = private_file("last-lock");
    read_private(&path)?;
    let lock = File::options().append(true).create(true).mode(0o600).open(path)?;
    lock.lock()?;
    let mut all = read()?;
    all.insert(0, Last { addresses, task, job, shells: ancestors() });
    // Only the newest task of each live shell can still be meant, and the newest of all that have ended.
    let mut seen = BTreeSet::new();
    all.retain(|last| seen.insert((last.addresses.clone(), holder(last, is_live))));
    all.truncate(TASKS_MAX);
    write_private(&private_file("last"), &all)
}

/// The last task in the cluster with these addresses, and whether it is this shell's. If not, it is the newest of all.
pub fn find(addresses: &[String]) -> io::Result<Option<(Last, bool)>> {
    let mut all = read()?;
    all.retain(|last| last.addresses.iter().any(|address| addresses.contains(address)));
    let own = own(&all, &ancestors(), is_live);
    Ok(own.or(all.first()).map(|last| (last.clone(), own.is_some())))
}

/// The nearest of the submitter's ancestors that is still running.
fn holder(last: &Last, is_live: impl Fn(Process) -> bool) -> Option<Process> {
    last.shells.iter().copied().find(|&shell| is_live(shell))
}

fn own<'a>(all: &'a [Last], ancestors: &[Process], is_live: impl Fn(Process) -> bool) -> Option<&'a Last> {
    let holders: Vec<_> = all.iter().map(|last| holder(last, &is_live)).collect();
    ancestors.iter().find_map(|&shell| holders.iter().position(|holder| *holder == Some(shell))).map(|at| &all[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_is_never_the_task_of_another_running_script_or_session() {
        let chain = |pids: &[u32]| Vec::from_iter(pids.iter().map(|&pid| (pid, 1)));
        let last = |task, pids: &[u32]| Last { addresses: Vec::new(), task, job: 0, shells: chain(pids) };
        // Terminal 1 runs the scripts 2 and 3, and 2 has used the subshell 20. Terminal 9 is another session.
        let all = [last(90, &[9]), last(30, &[3, 1]), last(20, &[20, 2, 1]), last(10, &[1])];
        let meant = |pids: &[u32], ended: &[u32]| {
            own(&all, &chain(pids), |(pid, _)| pid != 20 && !ended.contains(&pid)).map(|last| last.task)
        };
        assert_eq!([meant(&[2, 1], &[]), meant(&[2, 1], &[3]), meant(&[3, 1], &[])], [Some(20), Some(20), Some(30)]);
        assert_eq!([meant(&[1], &[]), meant(&[4, 1], &[]), meant(&[1], &[3])], [Some(10), Some(10), Some(30)]);
        assert_eq!([meant(&[8], &[]), meant(&[8], &[9])], [None, None]);
    }
}
