//! Ends the jobs of a worker that was killed, and deletes their folders. A killed worker cannot do so itself, so a
//! second process waits for its end.
//!
//! The worker writes a line to that process for each process group that it starts and each orphan that it adopts (the
//! id) and each folder that it creates (its absolute path), and the same line after a minus once that is gone. A line
//! that begins with `=` has the mark of the jobs' processes.

use super::family::{self, Family};
use super::orphans;
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, BufRead, PipeWriter, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Maximum number of attempts to delete a folder, and the wait between them.
const DELETIONS_MAX: usize = 50;
const DELETION_WAIT: Duration = Duration::from_millis(100);
const READ_PAUSE: Duration = Duration::from_millis(10);
/// The capacity of a pipe, bytes.
const PIPE_BYTES: usize = 64 << 10;
/// Does the same as [`guard_jobs`], for programs that cannot start themselves, such as those of an interpreter.
const SCRIPT: &str = r#"trap '' HUP INT TERM
tree() {
    kill -s STOP "$1" && for child in $(cat /proc/"$1"/task/*/children); do tree "$child"; done
    kill -s KILL "$1"
}
awk '/^-/ { delete left[substr($0, 2)]; next } /^=/ { mark = $0; next } { left[$0] }
    END { for (line in left) if (line ~ /^[0-9]/) print line; print mark
          fflush(); for (line in left) if (line ~ /^\//) print line | "LC_ALL=C sort -r" }' |
while IFS= read -r line; do
    case $line in
        /*) rmdir -- "$line" || rm -rf -- "$line" || { sleep 1; rmdir -- "$line" || rm -rf -- "$line"; } ;;
        =?*) for search in 1 2 3; do
            for pid in $(grep -lsF "MOSO_MARK$line" /proc/[0-9]*/environ | cut -d / -f 3); do tree "$pid"; done
        done ;;
        [0-9]*) tree "$line"; kill -s KILL -- "-$line" ;;
    esac
done"#;

/// A second process that kills the jobs and deletes their folders when this one ends, even by SIGKILL. Dropping the
/// guard has the same effect.
#[derive(Debug)]
pub struct Guard {
    process: Child,
    pipe: Arc<Pipe>,
    mark: String,
}

/// The guard's standard input. `None`: it is closed.
type Pipe = Mutex<Option<PipeWriter>>;

impl Guard {
    /// Starts a guard that needs only `sh`, `awk` and other standard tools.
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
        let (input, pipe) = io::pipe()?;
        program.stdin(input).stdout(Stdio::null()).stderr(Stdio::null());
        let (pipe, mark) = (Arc::new(Mutex::new(Some(pipe))), family::new_mark(""));
        let for_orphans = pipe.clone();
        let process = orphans::start_guard(&mut program, Box::new(move |id| tell(&for_orphans, id)))?;
        tell(&pipe, format_args!("={mark}"));
        Ok(Guard { process, pipe, mark })
    }

    /// What the marks of the guarded processes begin with.
    pub(crate) fn mark(&self) -> &str {
        &self.mark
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
        tell(&self.pipe, what);
    }
}

fn tell(pipe: &Pipe, what: impl Display) {
    let mut pipe = pipe.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(open) = &mut *pipe
        && let Err(error) = open.write_all(format!("{what}\n").as_bytes())
    {
        tracing::warn!(%error, "jobs will keep running if this worker is killed");
        *pipe = None;
    }
}

/// `None`: the path does not fit on a line, and the guard would delete another folder.
fn line_of(folder: &Path) -> Option<&str> {
    folder.to_str().filter(|path| !path.contains(['\n', '\r']))
}

impl Drop for Guard {
    fn drop(&mut self) {
        // Closing the pipe ends the process.
        *self.pipe.lock().unwrap_or_else(PoisonError::into_inner) = None;
        let _ = self.process.wait();
        orphans::forget(self.process.id() as i32);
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
    let (folders, others): (Vec<_>, Vec<_>) = left.iter().partition(|line| line.starts_with('/'));
    let mark = others.iter().find_map(|line| line.strip_prefix('=')).map(str::to_owned);
    let jobs = Family { mark, ids: others.iter().filter_map(|line| line.parse().ok()).collect(), ..Family::default() };
    family::kill_all(|| jobs.search());
    // Without `/proc`, nothing was found.
    for group in jobs.ids {
        let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
    }
    crate::rescue::keep(&folders);
    // A cgroup can be removed only after those inside it.
    for folder in folders.into_iter().rev() {
        delete(Path::new(folder));
    }
}

/// Deletes a folder, in which processes that were just killed may still create files.
fn delete(folder: &Path) {
    for _ in 0..DELETIONS_MAX {
        // A control group is removed with its files.
        match std::fs::remove_dir(folder).or_else(|_| moso_data::overwrite::remove_folder(folder)) {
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
    fn marked_processes_are_killed_in_any_group() {
        let start = |guard: &str| {
            let mut shell = Command::new("sh");
            shell.args(["-c", "echo; read line"]).env(family::MARK, family::new_mark(guard)).process_group(0);
            let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            // The environment can be read only once the program runs.
            io::Read::read_exact(shell.stdout.as_mut().unwrap(), &mut [0]).unwrap();
            shell
        };
        let (guard, mark) = (Guard::start().unwrap(), family::new_mark(""));
        let shells = [start(guard.mark()), start(&mark), start("")];
        drop(guard);
        watch(format!("={mark}\n").as_bytes());
        // Waiting closes the input, which ends a shell that still runs.
        assert_eq!(shells.map(|mut shell| shell.wait().unwrap().signal()), [Some(9), Some(9), None]);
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
