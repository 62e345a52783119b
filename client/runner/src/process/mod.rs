//! Runs a job's command as a process group. Keeps the end of its output and measures its CPU time and memory.

mod exit;
pub mod guard;

use bytes::Bytes;
use exit::Exit;
use guard::Guard;
use moso_client::limits::OUTPUT_BYTES_MAX;
use moso_client::{Command, Stop};
use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::{Pid, SysconfVar, sysconf};
use std::ffi::OsString;
use std::fs::File;
use std::future::Future;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::time::{Instant, sleep_until};

/// Time between SIGTERM and SIGKILL, in which a job can save its work.
const GRACE: Duration = Duration::from_secs(10);
/// The same, when the job may already be running elsewhere.
const GRACE_FENCED: Duration = Duration::from_secs(2);
/// How often memory is read.
const SAMPLE: Duration = Duration::from_millis(500);
/// Shorter jobs are not measured: that would cost more than they do, and the kernel counts CPU time in such steps.
const SAMPLE_FIRST: Duration = Duration::from_millis(10);
/// How long to read what is left in the pipe after the group has ended.
const DRAIN: Duration = Duration::from_secs(1);
/// Bytes of a whole log. A job that prints more is out of control, and would fill everybody's disk.
const LOG_BYTES_MAX: usize = 1 << 30;
/// Stands for "never" in timers that are not armed.
const IDLE: Duration = Duration::from_secs(86_400);

/// The worker's own variables, which name its cluster and hold its credentials.
static OWN_SETTINGS: LazyLock<Vec<OsString>> = LazyLock::new(|| {
    std::env::vars_os().map(|(name, _)| name).filter(|name| name.as_encoded_bytes().starts_with(b"MOSO_")).collect()
});

/// Why a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Exited,
    WallTime,
    /// The worker ended it.
    Stopped(Stop),
}

/// Result of a process whose group has ended.
#[derive(Debug)]
pub struct Ended {
    pub cause: Cause,
    /// As a shell reports it: 128 plus the signal for a killed process.
    pub exit_code: i32,
    pub signal: Option<Signal>,
    /// The end of its standard output and standard error, mixed.
    pub output: Bytes,
    /// User and system time, including children it has waited for.
    pub cpu: Duration,
    /// Largest sample of the resident memory of all its processes together.
    pub memory_peak_kib: u64,
}

/// A process group, killed and reaped when dropped.
struct Group<'a> {
    child: Child,
    pid: Pid,
    guard: &'a Guard,
}

impl Group<'_> {
    /// How the first process ended, if it has. It is not reaped, so its id cannot be reused.
    fn ended(&self) -> io::Result<Option<(i32, Option<Signal>)>> {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        match waitid(Id::Pid(self.pid), flags)? {
            WaitStatus::Exited(_, code) => Ok(Some((code, None))),
            WaitStatus::Signaled(_, signal, _) => Ok(Some((128 + signal as i32, Some(signal)))),
            _ => Ok(None),
        }
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        match killpg(self.pid, signal) {
            // The whole group has ended.
            Ok(()) | Err(Errno::ESRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// CPU time of the first process and its descendants, and their resident memory in KiB, or the largest peak that the
    /// kernel has recorded for one of them. Both are 0 once the first process has ended.
    fn used(&self) -> (Duration, u64) {
        let (mut sum, mut peak, mut cpu) = (0, 0, Duration::ZERO);
        let mut pids = vec![self.pid.to_string()];
        while let Some(pid) = pids.pop() {
            cpu += cpu_of(&pid);
            let folder = Path::new("/proc").join(pid);
            let status = std::fs::read_to_string(folder.join("status")).unwrap_or_default();
            let kib = |name| {
                let line = status.lines().find_map(|line| line.strip_prefix(name));
                line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0)
            };
            sum += kib("VmRSS:");
            peak = peak.max(kib("VmHWM:"));
            for thread in std::fs::read_dir(folder.join("task")).into_iter().flatten().flatten() {
                let children = std::fs::read_to_string(thread.path().join("children")).unwrap_or_default();
                pids.extend(children.split_whitespace().map(str::to_owned));
            }
        }
        (cpu, sum.max(peak))
    }
}

/// CPU time that a process and the children it has waited for have used, readable until it is reaped.
fn cpu_of(pid: &str) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The name in brackets may contain anything, even brackets. After it come the state and, 11 fields on, the times.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let times = fields.split_whitespace().skip(11).take(4);
    let ticks: u64 = times.filter_map(|time| time.parse::<u64>().ok()).sum();
    let per_second = match sysconf(SysconfVar::CLK_TCK) {
        Ok(Some(ticks)) if ticks > 0 => ticks as u64,
        _ => 100,
    };
    Duration::from_millis(ticks * 1_000 / per_second)
}

impl Drop for Group<'_> {
    fn drop(&mut self) {
        let _ = self.signal(Signal::SIGKILL);
        self.guard.remove(self.pid);
        let _ = self.child.wait();
    }
}

/// The last bytes of the output, and a file for all of it.
struct Tail {
    bytes: Vec<u8>,
    log: Option<File>,
    logged: usize,
}

impl Tail {
    fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.logged += bytes.len();
        if self.logged > LOG_BYTES_MAX || self.log.as_mut().is_some_and(|log| log.write_all(bytes).is_err()) {
            self.log = None;
        }
        if self.bytes.len() > 4 * OUTPUT_BYTES_MAX {
            self.cut();
        }
    }

    fn cut(&mut self) {
        let start = self.bytes.len().saturating_sub(OUTPUT_BYTES_MAX);
        self.bytes.drain(..start);
    }

    fn take(mut self) -> Bytes {
        self.cut();
        self.bytes.into()
    }
}

/// Runs the command until it exits, its wall time is over or `stop` is ready. In the last two cases the whole group
/// gets SIGTERM and, after a grace period, SIGKILL. Any remaining process of the group is killed when this returns or is
/// dropped. `using` is told from time to time how much CPU time and memory (KiB) it has used. `log` gets all of its output.
pub async fn run(
    command: &Command,
    env: &[(&str, String)],
    wall_time: Option<Duration>,
    stop: impl Future<Output = Stop>,
    guard: &Guard,
    using: impl Fn(Duration, u64),
    log: Option<File>,
) -> io::Result<Ended> {
    let started = Instant::now();
    let (group, mut printed) = spawn(command, env, guard)?;
    let mut exit = Exit::of(&group.child)?;
    let wall_time_at = wall_time.map_or(started + IDLE, |time| started + time);
    let mut cause = Cause::Exited;
    let mut kill_at = None;
    let mut tail = Tail { bytes: Vec::new(), log, logged: 0 };
    let mut is_open = true;
    let mut buffer = vec![0; 16 * 1024];
    let mut memory_peak_kib = 0;
    let mut sample = tokio::time::interval_at(started + SAMPLE_FIRST, SAMPLE);
    tokio::pin!(stop);
    let (exit_code, signal) = loop {
        if let Some(ended) = group.ended()? {
            break ended;
        }
        tokio::select! {
            possible = exit.possible() => possible?,
            _ = sample.tick() => {
                let (cpu, memory_kib) = group.used();
                memory_peak_kib = memory_peak_kib.max(memory_kib);
                using(cpu, memory_peak_kib);
            }
            read = printed.read(&mut buffer), if is_open => match read {
                Ok(0) | Err(_) => is_open = false,
                Ok(count) => tail.push(&buffer[..count]),
            },
            why = &mut stop, if kill_at.is_none() => {
                cause = Cause::Stopped(why);
                kill_at = Some(Instant::now() + grace(why));
                group.signal(Signal::SIGTERM)?;
            }
            () = sleep_until(wall_time_at), if wall_time.is_some() && kill_at.is_none() => {
                cause = Cause::WallTime;
                kill_at = Some(Instant::now() + GRACE);
                group.signal(Signal::SIGTERM)?;
            }
            () = sleep_until(kill_at.unwrap_or(started + IDLE)), if kill_at.is_some() => {
                kill_at = Some(Instant::now() + IDLE);
                group.signal(Signal::SIGKILL)?;
            }
        }
    };
    let cpu = if started.elapsed() < SAMPLE_FIRST { Duration::ZERO } else { cpu_of(&group.pid.to_string()) };
    // Kills the processes that the first one left in its group.
    drop(group);
    let rest = async {
        while let Ok(count @ 1..) = printed.read(&mut buffer).await {
            tail.push(&buffer[..count]);
        }
    };
    // A process that has left the group may keep the pipe open.
    let _ = tokio::time::timeout(DRAIN, rest).await;
    Ok(Ended { cause, exit_code, signal, output: tail.take(), cpu, memory_peak_kib })
}

fn grace(stop: Stop) -> Duration {
    match stop {
        Stop::Lost | Stop::Fenced => GRACE_FENCED,
        Stop::Killed | Stop::SoftKilled | Stop::Shutdown => GRACE,
    }
}

/// Starts the command with standard output and standard error in one pipe.
fn spawn<'a>(command: &Command, env: &[(&str, String)], guard: &'a Guard) -> io::Result<(Group<'a>, pipe::Receiver)> {
    let (printed, output) = io::pipe()?;
    let printed = pipe::Receiver::from_owned_fd(OwnedFd::from(printed))?;
    let (program, args) = command
        .argv
        .split_first()
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "the command is empty"))?;
    let mut process = std::process::Command::new(program);
    for name in &*OWN_SETTINGS {
        process.env_remove(name);
    }
    process
        .args(args)
        .envs(&command.env)
        .envs(env.iter().map(|(name, value)| (name, value)))
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output)
        .process_group(0);
    if let Some(folder) = &command.cwd {
        process.current_dir(folder);
    }
    let child = process.spawn()?;
    let pid = Pid::from_raw(child.id() as i32);
    guard.add(pid);
    Ok((Group { child, pid, guard }, printed))
}

#[cfg(test)]
mod tests;
