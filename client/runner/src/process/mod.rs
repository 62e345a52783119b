//! Runs a job's command as a process group. Keeps the end of its output and measures its CPU time and memory.

pub(crate) mod account;
pub mod cgroup;
mod exit;
mod family;
mod group;
pub mod guard;
pub mod memory;
mod oom;
pub mod open_files;
pub mod orphans;
pub mod pipes;
pub mod printed;
mod rest;
mod sandbox_init;
mod sandboxed;
pub mod start_error;
pub mod suspension;
mod usage;

use crate::process::account::Umask;
use crate::sandbox::Sandbox;
use bytes::Bytes;
use exit::Exit;
use group::Group;
use guard::Guard;
use memory::{Excess, Watch};
use moso_client::{Command, LiveOutput, Stop};
use moso_data::environment::is_machine_specific;
use nix::sys::signal::Signal;
use pipes::{Pipes, Stream};
use printed::Printed;
use rest::Rest;
use std::ffi::OsString;
use std::fs::File;
use std::future::Future;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};
use std::process::Stdio;
use std::sync::LazyLock;
use std::time::Duration;
use suspension::{Resumed, Suspension};
use tokio::time::{Instant, Interval, MissedTickBehavior, sleep_until};

/// Time between SIGTERM and SIGKILL, in which a job can save its work.
const GRACE: Duration = Duration::from_secs(10);
/// The same, when the job may already be running elsewhere, or the worker is about to be killed.
const GRACE_FENCED: Duration = Duration::from_secs(2);
/// How often memory is read.
const SAMPLE: Duration = Duration::from_millis(500);
/// When to look again at a job that seems to have too much.
const SAMPLE_AGAIN: Duration = Duration::from_millis(50);
/// Shorter jobs are not measured: that would cost more than they do, and the kernel counts CPU time in such steps.
const SAMPLE_FIRST: Duration = Duration::from_millis(10);
/// How long to read what is left in the pipe after the group has ended.
const DRAIN: Duration = Duration::from_secs(1);
/// How long processes that are left after the first one has ended may do nothing.
const REST_IDLE: Duration = Duration::from_secs(60);
/// Stands for "never" in timers that are not armed.
const IDLE: Duration = Duration::from_secs(86_400);

/// The worker's own variables, which name its cluster and hold its credentials.
static OWN_SETTINGS: LazyLock<Vec<OsString>> = LazyLock::new(|| {
    std::env::vars_os().map(|(name, _)| name).filter(|name| name.as_encoded_bytes().starts_with(b"MOSO_")).collect()
});

/// The worker's variables that a job with its submitter's environment must not see. `PATH` and `HOME` stay for the
/// container runtime, and are otherwise replaced by the job's own.
static REPLACED: LazyLock<Vec<OsString>> = LazyLock::new(|| {
    let stays = |name: &str| matches!(name, "PATH" | "HOME") || !name.starts_with("MOSO_") && is_machine_specific(name);
    std::env::vars_os().map(|(name, _)| name).filter(|name| !name.to_str().is_some_and(stays)).collect()
});

/// Why a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// It exited, or was killed by something else than the runner.
    Exited,
    /// It exceeded its wall time.
    WallTime,
    /// It took too much memory.
    Memory(Excess),
    /// The runner ended it, for this reason.
    Stopped(Stop),
}

/// Result of a process whose group has ended.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Ended {
    /// Why it ended.
    pub cause: Cause,
    /// As a shell reports it: 128 plus the signal for a killed process.
    pub exit_code: i32,
    /// The number of the signal that killed it.
    pub signal: Option<i32>,
    /// The end of its standard output and standard error, mixed.
    pub output: Bytes,
    /// The end of its standard error alone. It is empty if either stream [went to a file](Process::prints_to).
    pub stderr: Bytes,
    /// User and system time, including that of children for which it has waited.
    pub cpu: Duration,
    /// Largest sample of the resident memory of all its processes together. 0: it ended too soon to be measured.
    pub memory_peak_kib: u64,
    /// Says which of the processes that were left when the first had succeeded have failed, or were killed.
    pub left: Option<String>,
    /// One of these may have been writing an output.
    pub is_cut: bool,
    /// It ended by SIGKILL, and the kernel has killed a process for a lack of memory while it ran.
    pub lacked_memory: bool,
    /// Its first process was seen with a handler for SIGTERM.
    pub(crate) catches_sigterm: bool,
}

impl Ended {
    /// `exit code 3`, or `killed by SIGTERM`.
    pub fn exit(&self) -> String {
        match self.signal.map(Signal::try_from) {
            Some(Ok(signal)) => format!("killed by {signal}"),
            _ => format!("exit code {}", self.exit_code),
        }
    }
}

/// Gets the CPU time and the peak memory in KiB.
type UsageListener<'a> = Box<dyn Fn(Duration, u64) + Send + Sync + 'a>;

/// Gets what is waited for.
type WaitListener<'a> = Box<dyn Fn(Option<&str>) + Send + Sync + 'a>;

/// A command that runs as a process group of its own, without standard input. See the [crate's example](crate).
#[must_use = "nothing happens until the process is run"]
pub struct Process<'a> {
    command: &'a Command,
    env: Vec<(&'a str, String)>,
    /// Variables of this program that the command does not inherit.
    unset: &'static [OsString],
    wall_time: Option<Duration>,
    guard: Option<&'a Guard>,
    on_usage: UsageListener<'a>,
    on_wait: WaitListener<'a>,
    log: Option<File>,
    live: Option<LiveOutput>,
    /// For the standard output and the standard error.
    files: [Option<&'a File>; 2],
    outputs: Vec<&'a Path>,
    idle_max: Duration,
    memory: Option<Watch<'a>>,
    /// Says whether the worker is about to be killed.
    is_urgent: &'a (dyn Fn() -> bool + Sync),
    notes_handler: bool,
    input: Option<OwnedFd>,
    sandbox: Option<&'a Sandbox<'a>>,
    suspension: Suspension,
    umask: Umask,
}

impl<'a> Process<'a> {
    /// A process without a time limit or a log.
    pub fn new(command: &'a Command) -> Self {
        Process {
            command,
            env: Vec::new(),
            unset: &OWN_SETTINGS,
            wall_time: None,
            guard: None,
            on_usage: Box::new(|_, _| {}),
            on_wait: Box::new(|_| {}),
            log: None,
            live: None,
            files: [None; 2],
            outputs: Vec::new(),
            idle_max: REST_IDLE,
            memory: None,
            is_urgent: &|| false,
            notes_handler: false,
            input: None,
            sandbox: None,
            suspension: Suspension::default(),
            umask: Umask::default(),
        }
    }

    /// Sets an environment variable, which takes precedence over those of the command.
    pub fn env(mut self, name: &'a str, value: impl ToString) -> Self {
        self.env.push((name, value.to_string()));
        self
    }

    /// Passes on only those of this program's variables that describe the machine.
    pub(crate) fn replaces_environment(mut self, replaces: bool) -> Self {
        self.unset = if replaces { &REPLACED } else { &OWN_SETTINGS };
        self
    }

    /// Ends the process after this time.
    pub fn wall_time(mut self, time: Duration) -> Self {
        self.wall_time = Some(time);
        self
    }

    /// Kills the process if it takes too much memory.
    pub(crate) fn memory(mut self, watch: Watch<'a>) -> Self {
        self.memory = Some(watch);
        self
    }

    /// Finds out whether the command has a handler for SIGTERM, which costs a few percent of the shortest command.
    pub(crate) fn notes_handler(mut self, notes: bool) -> Self {
        self.notes_handler = notes;
        self
    }

    pub(crate) fn umask(mut self, umask: Umask) -> Self {
        self.umask = umask;
        self
    }

    /// Runs the command in a sandbox.
    pub(crate) fn sandbox(mut self, sandbox: Option<&'a Sandbox<'a>>) -> Self {
        self.sandbox = sandbox;
        self
    }

    /// Gives the command this as its standard input.
    pub(crate) fn reads(mut self, input: OwnedFd) -> Self {
        self.input = Some(input);
        self
    }

    /// Suspends all processes while this switch is on. That time does not count as wall time.
    pub(crate) fn suspended_by(mut self, suspension: Suspension) -> Self {
        self.suspension = suspension;
        self
    }

    /// Shortens the time between SIGTERM and SIGKILL once this says so.
    pub(crate) fn hurries_if(mut self, is_urgent: &'a (dyn Fn() -> bool + Sync)) -> Self {
        self.is_urgent = is_urgent;
        self
    }

    /// Has the process killed if this program is.
    pub fn guard(mut self, guard: &'a Guard) -> Self {
        self.guard = Some(guard);
        self
    }

    /// Calls a function twice a second with the CPU time and the peak memory (KiB) so far.
    pub fn on_usage(mut self, listener: impl Fn(Duration, u64) + Send + Sync + 'a) -> Self {
        self.on_usage = Box::new(listener);
        self
    }

    /// Calls a function with the processes that are waited for once the first one has ended, and with `None` at the end.
    pub fn on_wait(mut self, listener: impl Fn(Option<&str>) + Send + Sync + 'a) -> Self {
        self.on_wait = Box::new(listener);
        self
    }

    /// Names a folder with outputs: see [`Ended::is_cut`].
    pub fn writes_to(mut self, folder: &'a Path) -> Self {
        self.outputs.push(folder);
        self
    }

    /// Sets how long the processes that the first one leaves may do nothing before they are killed. Default: a minute.
    pub fn idle_max(mut self, time: Duration) -> Self {
        self.idle_max = time;
        self
    }

    /// Lets users watch the output while the command runs.
    pub fn live_output(mut self, live: LiveOutput) -> Self {
        self.live = Some(live);
        self
    }

    /// Writes the whole output to a file, up to 1 GiB.
    pub fn log(mut self, file: File) -> Self {
        self.log = Some(file);
        self
    }

    /// Lets the command write its standard output and its standard error to these files. What goes there is neither in
    /// the [log](Self::log) nor in [`Ended::output`].
    pub fn prints_to(mut self, stdout: Option<&'a File>, stderr: Option<&'a File>) -> Self {
        self.files = [stdout, stderr];
        self
    }

    /// Runs the command until it fails, all its processes have ended or are [idle](Self::idle_max), its wall time is over
    /// or `stop` is ready. In the last two cases all of its processes get SIGTERM and, after a grace period, SIGKILL.
    /// Those that are left are killed when this returns or is dropped, also in other groups and sessions: see
    /// [`adopt_orphans`](crate::adopt_orphans).
    ///
    /// # Errors
    /// If the command cannot be started.
    pub async fn run(self, stop: impl Future<Output = Stop>) -> io::Result<Ended> {
        run(self, stop).await
    }
}

async fn run(process: Process<'_>, stop: impl Future<Output = Stop>) -> io::Result<Ended> {
    let Process {
        command,
        env,
        unset,
        wall_time,
        guard,
        on_usage,
        on_wait,
        log,
        live,
        files,
        outputs,
        idle_max,
        mut memory,
        is_urgent,
        notes_handler,
        input,
        sandbox,
        suspension,
        umask,
    } = process;
    let started = Instant::now();
    let (mut group, pipes) = umask.around(|| spawn(command, (&env, unset), (input, files), sandbox, guard))?;
    let mut printed = Printed::new(pipes, log);
    printed.copy_to(live);
    let (mut exit, mut rest) = (Exit::of(&group.child)?, Rest::new(&outputs, idle_max, &on_wait));
    let wall_time_at = wall_time.map_or(started + IDLE, |time| started + time);
    let (mut cause, mut kill_at, mut used) = (Cause::Exited, None, (Duration::ZERO, 0));
    let mut sample = tokio::time::interval_at(started + SAMPLE_FIRST, SAMPLE);
    sample.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let (mut kills_before, mut catches_sigterm) = (None, false);
    let mut resumed: Option<Resumed> = None;
    tokio::pin!(stop);
    let (exit_code, signal) = loop {
        let first = group.ended()?;
        if let Some(ended) = first.filter(|(code, _)| *code != 0 || rest.is_over(&mut group, || printed.has_writers()))
        {
            break ended;
        }
        tokio::select! {
            possible = exit.possible(), if first.is_none() => possible?,
            () = rest.next_look(), if first.is_some() => {}
            _ = sample.tick() => {
                resumed = resumed.filter(|_| kill_at.is_none()).and_then(Resumed::check);
                if let Some(sandboxed) = group.sandboxed.as_mut().filter(|_| first.is_some() && kill_at.is_none()) {
                    resumed = Resumed::new(sandboxed.reap(&rest.others).await).or(resumed);
                }
                kills_before.get_or_insert_with(oom::kills);
                catches_sigterm |= notes_handler && family::catches_sigterm(group.pid.as_raw());
                used = measure(&group, &rest, used);
                on_usage(used.0, used.1);
                if is_urgent() {
                    kill_at = kill_at.map(|at| at.min(Instant::now() + GRACE_FENCED));
                }
                if let Some(excess) = look(memory.as_mut(), &group, &rest.others, used.1, &mut sample).await {
                    cause = if cause == Cause::Exited { Cause::Memory(excess) } else { cause };
                    kill_at = Some(Instant::now());
                }
            }
            () = printed.read(), if printed.is_open() => {}
            () = suspension.until(true), if kill_at.is_none() => match suspension.hold(&group, &mut stop).await {
                Ok(processes) => {
                    resumed = Some(processes);
                    rest.resumed();
                }
                // No SIGTERM, because a handler could overwrite what another attempt has written meanwhile.
                Err(why) => (cause, kill_at) = (Cause::Stopped(why), Some(Instant::now())),
            },
            why = &mut stop, if kill_at.is_none() => {
                (cause, kill_at) = (Cause::Stopped(why), Some(Instant::now() + grace(why)));
                used = measure(&group, &rest, used);
                rest.give_up();
                group.terminate()?;
            }
            () = sleep_until(wall_time_at + suspension.total()), if wall_time.is_some() && kill_at.is_none() => {
                // The command is done, and only waits for what it has left lying about.
                cause = if first.is_some() && rest.is_idle() { Cause::Exited } else { Cause::WallTime };
                kill_at = Some(Instant::now() + GRACE);
                used = measure(&group, &rest, used);
                rest.give_up();
                group.terminate()?;
            }
            () = sleep_until(kill_at.unwrap_or(started + IDLE)), if kill_at.is_some() => {
                kill_at = Some(Instant::now() + IDLE);
                rest.give_up();
                group.kill()?;
            }
        }
    };
    catches_sigterm |= notes_handler && family::catches_sigterm(group.pid.as_raw());
    if started.elapsed() >= SAMPLE_FIRST {
        used.0 = used.0.max(usage::cpu_of(group.pid.as_raw()) + rest.cpu().max(group.detached_usage().0));
    }
    let ((output, stderr), (left, is_cut)) = (last_words(printed, &group).await, rest.end());
    if let Some(sandboxed) = &group.sandboxed {
        sandboxed.empty().await;
        if (cause, exit_code) == (Cause::Exited, 1) {
            sandboxed.check_started(&output)?;
        }
    }
    let cause = memory.as_ref().and_then(Watch::killed).filter(|_| cause == Cause::Exited).map_or(cause, Cause::Memory);
    let is_killed = cause == Cause::Exited && exit_code == 128 + Signal::SIGKILL as i32;
    let has_lacked = || kills_before.flatten().is_some_and(|before| oom::kills() > Some(before));
    let lacked_memory = is_killed && memory.as_ref().and_then(Watch::has_lacked).unwrap_or_else(has_lacked);
    // The last growth falls between two looks.
    let limit_kib = if let Cause::Memory(Excess::Own(mib)) = cause { u64::from(mib) << 10 } else { 0 };
    let (cpu, memory_peak_kib) = (used.0, used.1.max(group.end()).max(limit_kib));
    Ok(Ended {
        cause,
        exit_code,
        signal,
        output,
        stderr,
        cpu,
        memory_peak_kib,
        left,
        is_cut,
        lacked_memory,
        catches_sigterm,
    })
}

/// Looks whether a job has too much memory.
async fn look(
    memory: Option<&mut Watch<'_>>,
    group: &Group<'_>,
    others: &[i32],
    peak_kib: u64,
    sample: &mut Interval,
) -> Option<Excess> {
    let memory = memory?;
    let excess = memory.look(group.pid.as_raw(), peak_kib, || group.members(others)).await;
    if memory.is_over() {
        sample.reset_after(SAMPLE_AGAIN);
    }
    excess
}

/// The end of the output of a job whose first process has ended.
async fn last_words(mut printed: Printed, group: &Group<'_>) -> (Bytes, Bytes) {
    if printed.has_writers() {
        group.kill_rest();
        // A process that was not found may keep the pipe open. Dropping the group then searches for it.
        let _ = tokio::time::timeout(DRAIN, printed.drain()).await;
    }
    printed.take()
}

/// The CPU time and the most memory, KiB, so far. What was seen `before` stays, since a process that is killed does not
/// collect the time of its children.
fn measure(group: &Group<'_>, rest: &Rest<'_>, before: (Duration, u64)) -> (Duration, u64) {
    let (cpu, kib) = usage::of_tree(group.pid.as_raw(), &rest.others);
    let (more_cpu, more_kib) = if rest.others.is_empty() { group.detached_usage() } else { Default::default() };
    (before.0.max(cpu + more_cpu), before.1.max(kib + more_kib))
}

fn grace(stop: Stop) -> Duration {
    match stop {
        Stop::Lost | Stop::Fenced => GRACE_FENCED,
        Stop::Killed | Stop::SoftKilled | Stop::Shutdown => GRACE,
    }
}

/// Starts the command with a pipe for its output. If neither stream has a file, the standard error gets a second pipe.
fn spawn<'a>(
    command: &Command,
    (env, unset): (&[(&str, String)], &[OsString]),
    (input, files): (Option<OwnedFd>, [Option<&File>; 2]),
    sandbox: Option<&Sandbox<'_>>,
    guard: Option<&'a Guard>,
) -> io::Result<(Group<'a>, Pipes)> {
    let mut pipes = Pipes::new()?;
    let output = pipes.open(Stream::Stdout)?.into();
    let (stdout, stderr): (Stdio, Stdio) = match files {
        [None, None] => (output, pipes.open(Stream::Stderr)?.into()),
        [None, Some(stderr)] => (output, stderr.try_clone()?.into()),
        [Some(stdout), None] => (stdout.try_clone()?.into(), output),
        [Some(stdout), Some(stderr)] => (stdout.try_clone()?.into(), stderr.try_clone()?.into()),
    };
    let inodes = pipes.readers().map(File::metadata).collect::<io::Result<Vec<_>>>()?;
    let (program, args) = command
        .argv
        .split_first()
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "the command is empty"))?;
    let mut process = std::process::Command::new(program);
    for name in unset {
        process.env_remove(name);
    }
    process
        .args(args)
        // Shells correct this variable, but other programs would take the worker's directory for their own.
        .envs(command.cwd.as_deref().map(pwd).transpose()?.map(|directory| ("PWD", directory)))
        .env_remove("OLDPWD")
        .envs(&command.env)
        .envs(env.iter().map(|(name, value)| (name, value)));
    if let Some(folder) = &command.cwd {
        process.current_dir(folder);
    }
    let (mut process, launch) = match sandbox {
        Some(sandbox) => sandbox.wrap(&command.argv, &process).map(|(outer, launch)| (outer, Some(launch)))?,
        None => (process, None),
    };
    process.stdin(input.map_or_else(Stdio::null, Stdio::from)).stdout(stdout).stderr(stderr);
    Ok((Group::start(&mut process, launch, &inodes, guard)?, pipes))
}

/// A directory in the form that POSIX requires of `PWD`: absolute, and without `.` or `..`.
pub(crate) fn pwd(directory: &str) -> io::Result<PathBuf> {
    let path: PathBuf = std::path::absolute(directory)?.components().collect();
    if !path.components().any(|part| part == Component::ParentDir) {
        return Ok(path);
    }
    // The directory of a job in a container may exist only there.
    Ok(path.canonicalize().unwrap_or(path))
}

#[cfg(test)]
mod tests;
