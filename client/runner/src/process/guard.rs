//! Ends the jobs of a worker that was killed, and deletes their folders. A killed worker cannot do so itself, so a
//! second process waits for its end.
//!
//! The worker writes a line to that process for each process group that it starts (its id) and each folder that it
//! creates (its absolute path), and the same line after a minus once the group or folder is gone.

use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, BufRead, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Maximum number of attempts to delete a folder, and the wait between them.
const DELETIONS_MAX: usize = 50;
const DELETION_WAIT: Duration = Duration::from_millis(100);
const READ_PAUSE: Duration = Duration::from_millis(10);
/// The capacity of a pipe, bytes.
const PIPE_BYTES: usize = 64 << 10;
/// Does the same as [`guard_jobs`], for programs that cannot start themselves, such as those of an interpreter.
const SCRIPT: &str = r#"trap '' HUP INT TERM
awk '/^-/ { delete left[substr($0, 2)]; next } { left[$0] }
    END { for (line in left) if (line ~ /^[0-9]/) print line; for (line in left) if (line ~ /^\//) print line }' |
while IFS= read -r line; do
    case $line in
        /*) rm -rf -- "$line" || { sleep 1; rm -rf -- "$line"; } ;;
        *) kill -s KILL -- "-$line" ;;
    esac
done"#;

/// A second process that kills the jobs and deletes their folders when this one ends, even by SIGKILL. Dropping the
/// guard has the same effect.
#[derive(Debug)]
pub struct Guard {
    process: Mutex<Child>,
}

impl Guard {
    /// Starts a guard that needs only `sh` and `awk`.
    ///
    /// # Errors
    /// If the shell cannot be started.
    pub fn start() -> io::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", SCRIPT]);
        Self::start_program(shell)
    }

    /// Starts a program that calls [`guard_jobs`] as the guard. That costs less for each job than
    /// [`start`](Self::start).
    ///
    /// # Errors
    /// If the program cannot be started.
    pub fn start_program(mut program: Command) -> io::Result<Self> {
        // Jobs can read the guard's environment.
        program.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).current_dir("/").process_group(0);
        let process = program.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Guard { process: Mutex::new(process) })
    }

    /// Call this once the process group has started.
    pub(crate) fn add_group(&self, group: Pid) {
        self.tell(group.as_raw());
    }

    /// Call this before the group's first process is reaped, because its id may then be reused.
    pub(crate) fn remove_group(&self, group: Pid) {
        self.tell(-group.as_raw());
    }

    /// Has a folder deleted once the worker has ended.
    pub(crate) fn add_folder(&self, folder: &Path) {
        line_of(folder).into_iter().for_each(|line| self.tell(line));
    }

    /// Call this once the folder has been deleted.
    pub(crate) fn remove_folder(&self, folder: &Path) {
        line_of(folder).into_iter().for_each(|line| self.tell(format_args!("-{line}")));
    }

    fn tell(&self, what: impl Display) {
        let mut process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pipe) = &mut process.stdin
            && let Err(error) = pipe.write_all(format!("{what}\n").as_bytes())
        {
            tracing::warn!(%error, "jobs will not end if this worker is killed");
            process.stdin = None;
        }
    }
}

/// `None`: the path does not fit on a line, and the guard would delete another folder.
fn line_of(folder: &Path) -> Option<&str> {
    folder.to_str().filter(|path| !path.contains(['\n', '\r']))
}

impl Drop for Guard {
    fn drop(&mut self) {
        // Waiting closes the pipe, which ends the process.
        let _ = self.process.get_mut().unwrap_or_else(PoisonError::into_inner).wait();
    }
}

/// The work of a program for [`Guard::start_program`]: returns when the worker has ended and its jobs are gone. Call it
/// before the program has started any thread.
///
/// # Errors
/// If signals cannot be blocked.
pub fn guard_jobs() -> io::Result<()> {
    // systemd sends these to all processes of a service, and this one must outlive the worker.
    SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]).thread_block()?;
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

/// Reads the worker's lines, and kills and deletes what is left when they end.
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
            Err(error) if error.kind() != io::ErrorKind::NotFound => std::thread::sleep(DELETION_WAIT),
            _ => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;

    /// `guard` gets a group and a folder that are left, and one of each that are gone.
    fn check(guard: impl FnOnce([Pid; 2], [&Path; 2])) {
        let start = || Command::new("sleep").arg("600").process_group(0).spawn().unwrap();
        let (mut left, mut ended, folder) = (start(), start(), tempfile::tempdir().unwrap());
        let (half, whole) = (folder.path().join("a \\ 'half' *"), folder.path().join("whole"));
        for folder in [&half, &whole] {
            std::fs::create_dir_all(folder.join("inner")).unwrap();
        }
        guard([&left, &ended].map(|child| Pid::from_raw(child.id() as i32)), [&half, &whole]);
        assert!(!half.exists() && whole.exists());
        assert_eq!(left.wait().unwrap().signal(), Some(Signal::SIGKILL as i32));
        assert!(ended.try_wait().unwrap().is_none());
        ended.kill().unwrap();
        ended.wait().unwrap();
    }

    #[test]
    fn what_is_left_when_the_worker_ends_is_killed_and_deleted() {
        check(|[left, ended], [half, whole]| {
            let (half, whole) = (half.display(), whole.display());
            watch(format!("{half}\n{whole}\n-{whole}\n{left}\n{ended}\n-{ended}\n").as_bytes());
        });
    }

    #[test]
    fn the_shell_guards_as_well() {
        check(|groups, folders| {
            let guard = Guard::start().unwrap();
            groups.into_iter().for_each(|group| guard.add_group(group));
            folders.into_iter().for_each(|folder| guard.add_folder(folder));
            guard.remove_group(groups[1]);
            guard.remove_folder(folders[1]);
            // Its first line would name the folder that must stay.
            guard.add_folder(Path::new(&format!("{}\nx", folders[1].display())));
        });
    }
}
