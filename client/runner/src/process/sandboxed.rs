//! The processes of a job in a sandbox.
//!
//! The job's first process is `bwrap`, which stays outside the sandbox and exits when the command does. Its child is
//! the sandbox's init process, which is an ancestor of all others and stays until the last of them has exited.

use super::{family, sandbox_init};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// Maximum wait for killed processes. One that takes longer is stuck in the kernel, and will never run again.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const EXIT_POLL: Duration = Duration::from_millis(5);
/// How the messages of the programs that set up a sandbox begin.
const LAUNCHERS: [&str; 3] = ["bwrap: ", "mount: ", "unshare: "];
/// Words in those messages of `bwrap` that are about the job's command, and not about this machine.
const JOB_ERRORS: [&str; 4] = ["execvp", "chdir", "setenv", "number of arguments"];

pub struct Sandboxed {
    status: File,
    /// The ID of the init process and its start time, which tells it from a later process with the same ID.
    init: OnceLock<Option<(i32, u64)>>,
    /// The exit codes of reaped background processes, until they are asked for.
    reaped: BTreeMap<i32, i32>,
}

impl Sandboxed {
    pub fn new(status: File) -> Self {
        Sandboxed { status, init: OnceLock::new(), reaped: BTreeMap::new() }
    }

    fn reported(&self, key: &str) -> Option<i32> {
        let mut text = [0; 1024];
        let length = self.status.read_at(&mut text, 0).ok()?;
        let reports = serde_json::Deserializer::from_slice(&text[..length]).into_iter::<serde_json::Value>();
        reports.map_while(Result::ok).find_map(|report| report[key].as_i64()?.try_into().ok())
    }

    /// The init process, while it exists.
    pub fn init(&self) -> Option<i32> {
        let pid = self.reported("child-pid")?;
        let now = family::stat(pid).map(|stat| (pid, stat.starttime));
        (*self.init.get_or_init(|| now) == now && now.is_some()).then_some(pid)
    }

    /// The processes that have lost their parents. Call this only after the command has exited, because `bwrap` would
    /// no longer notice that.
    pub fn hold_orphans(&self) -> Vec<i32> {
        self.init().map(sandbox_init::hold_children).unwrap_or_default()
    }

    /// The exit code of a [held](Self::hold_orphans) process.
    pub fn exit_code(&mut self, pid: i32) -> Option<i32> {
        self.reaped.remove(&pid).or_else(|| sandbox_init::exit_code(self.init()?, pid))
    }

    /// See [`sandbox_init::reap`]. The exit codes of the `watched` processes remain available.
    pub async fn reap(&mut self, watched: &[i32]) -> Vec<i32> {
        let Some(init) = self.init() else { return Vec::new() };
        sandbox_init::reap(init, |pid, code| self.reaped.extend(watched.contains(&pid).then_some((pid, code)))).await
    }

    /// The processes in the sandbox, except for init.
    fn processes(&self) -> Vec<i32> {
        Vec::from_iter(family::with_descendants(self.init().map(family::children).unwrap_or_default()))
    }

    /// Kills init, which makes the kernel kill all other processes in the sandbox.
    pub fn kill(&self) {
        if let Some(init) = self.init() {
            // It may have exited just now.
            let _ = kill(Pid::from_raw(init), Signal::SIGKILL);
        }
    }

    /// Kills all processes and waits for them, so that none changes the job's files after the worker has checked them.
    pub async fn empty(&self) {
        self.kill();
        let began = Instant::now();
        while !self.processes().is_empty() && began.elapsed() < EXIT_TIMEOUT {
            tokio::time::sleep(EXIT_POLL).await;
        }
    }

    /// Fails if `bwrap` has exited with this message instead of starting the command.
    pub fn check_started(&self, output: &[u8]) -> io::Result<()> {
        let is_of_launcher = LAUNCHERS.iter().any(|name| output.starts_with(name.as_bytes()));
        if !is_of_launcher || self.reported("exit-code").is_some() {
            return Ok(());
        }
        let message = String::from_utf8_lossy(output.trim_ascii());
        if let Some(message) = message.strip_prefix("bwrap: ")
            && JOB_ERRORS.iter().any(|word| message.contains(word))
        {
            let hint = "jobs on this worker are isolated, and see only the directories that it shares with --bind";
            return Err(io::Error::other(format!("{message} ({hint})")));
        }
        // This kind counts as a shortage, so the job loses no attempt.
        Err(io::Error::new(ErrorKind::WouldBlock, message.into_owned()))
    }
}
