//! Ends the jobs of a worker that was killed, and deletes their folders. It cannot do so itself, so a second process waits for
//! its end.

use anyhow::Result;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, BufRead, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Attempts to delete a folder, and the wait between them.
const DELETIONS_MAX: usize = 50;
const DELETE_AGAIN: Duration = Duration::from_millis(100);
const READ_PAUSE: Duration = Duration::from_millis(10);
/// What a pipe holds.
const PIPE_BYTES: usize = 64 << 10;
/// The hidden command that the second process runs.
pub const COMMAND: &str = "guard-jobs";

/// The worker's end of a pipe to the second process. The kernel closes it when the worker ends. The default guards
/// nothing.
#[derive(Default)]
pub struct Guard {
    process: Option<Mutex<Child>>,
}

impl Guard {
    pub fn start() -> io::Result<Self> {
        let mut process = Command::new("/proc/self/exe");
        // Jobs can read its environment.
        process.arg(COMMAND).env_clear().current_dir("/").process_group(0);
        let process = process.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Guard { process: Some(Mutex::new(process)) })
    }

    /// Call this once the process group has started.
    pub fn add(&self, group: Pid) {
        self.tell(group.as_raw());
    }

    /// Call this before the group's first process is reaped, because its id may then be reused.
    pub fn remove(&self, group: Pid) {
        self.tell(-group.as_raw());
    }

    /// Deletes a folder once the worker has ended. Its name must be UTF-8, without line breaks.
    pub fn clean(&self, folder: &Path) {
        self.tell(folder.display());
    }

    /// The folder has been deleted.
    pub fn cleaned(&self, folder: &Path) {
        self.tell(format_args!("-{}", folder.display()));
    }

    fn tell(&self, what: impl Display) {
        let Some(process) = &self.process else {
            return;
        };
        let mut process = process.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pipe) = &mut process.stdin
            && let Err(error) = pipe.write_all(format!("{what}\n").as_bytes())
        {
            tracing::warn!(%error, "jobs will not end if this worker is killed");
            process.stdin = None;
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(process) = self.process.take() {
            // Closes the pipe, which ends the process.
            let _ = process.into_inner().unwrap_or_else(PoisonError::into_inner).wait();
        }
    }
}

/// Runs the second process.
pub fn run() -> Result<()> {
    // systemd sends these to all processes of a service, and this one must outlive the worker.
    let kinds = [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()];
    let _ignored = kinds.into_iter().map(signal).collect::<io::Result<Vec<_>>>()?;
    watch(io::BufReader::with_capacity(PIPE_BYTES, Unhurried(io::stdin())));
    Ok(())
}

/// Pauses before each read, so that short jobs do not wake this process twice each.
struct Unhurried<R>(R);

impl<R: io::Read> io::Read for Unhurried<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        std::thread::sleep(READ_PAUSE);
        self.0.read(buffer)
    }
}

/// Reads the groups that started and the folders that were created, and with a minus those that are gone. Kills and deletes the
/// others when the input ends.
fn watch(input: impl BufRead) {
    let mut left = BTreeSet::new();
    for line in input.lines().map_while(Result::ok) {
        match line.strip_prefix('-') {
            Some(gone) => left.remove(gone),
            None => left.insert(line),
        };
    }
    let (folders, groups): (Vec<_>, Vec<_>) = left.iter().partition(|line| line.starts_with('/'));
    for group in groups.into_iter().filter_map(|line| line.parse().ok()) {
        let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
    }
    for folder in folders {
        delete(Path::new(folder));
    }
}

/// Deletes a folder, in which processes that were just killed may still create files.
fn delete(folder: &Path) {
    for _ in 0..DELETIONS_MAX {
        match std::fs::remove_dir_all(folder) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => std::thread::sleep(DELETE_AGAIN),
            _ => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;

    #[test]
    fn what_is_left_when_the_worker_ends_is_killed_and_deleted() {
        let start = || Command::new("sleep").arg("600").process_group(0).spawn().unwrap();
        let (mut left, mut ended) = (start(), start());
        let (half, whole) = (tempfile::tempdir().unwrap().keep(), tempfile::tempdir().unwrap());
        std::fs::write(half.join("half"), "written").unwrap();
        let folders = format!("{}\n{1}\n-{1}\n", half.display(), whole.path().display());
        watch(format!("{folders}{}\n{}\n-{}\n", left.id(), ended.id(), ended.id()).as_bytes());
        assert!(!half.exists() && whole.path().exists());
        assert_eq!(left.wait().unwrap().signal(), Some(Signal::SIGKILL as i32));
        assert!(ended.try_wait().unwrap().is_none());
        ended.kill().unwrap();
        ended.wait().unwrap();
    }
}
