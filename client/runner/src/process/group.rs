//! The processes of one job: its process group, and those that have left that.

use super::family::{self, Family, MARK};
use super::guard::Guard;
use super::sandboxed::Sandboxed;
use super::{open_files, orphans, usage};
use crate::sandbox::Launch;
use nix::errno::Errno;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use wait4::Wait4 as _;

/// Where orphans are not adopted, the machine is searched for the processes that a job has left. After shorter jobs
/// that would cost too much.
const SEARCH_AFTER: Duration = Duration::from_secs(1);

/// A job's processes, killed when dropped.
pub struct Group<'a> {
    pub child: Child,
    pub pid: Pid,
    pub sandboxed: Option<Sandboxed>,
    family: Family,
    guard: Option<&'a Guard>,
    started: Instant,
    /// The first process has ended, and is known to have left nothing.
    is_empty: bool,
    is_reaped: bool,
}

impl<'a> Group<'a> {
    /// Starts a command whose output goes to these pipes. It has a `launch` if it sets up a sandbox.
    pub fn start(
        command: &mut Command,
        launch: Option<Launch>,
        pipes: &[Metadata],
        guard: Option<&'a Guard>,
    ) -> io::Result<Self> {
        let mark = family::new_mark(guard.map_or("", Guard::mark));
        command.env(MARK, &mark).process_group(0);
        let child = match &launch {
            Some(launch) => orphans::start_job_with(command, [&launch.options, &launch.status])?,
            None => orphans::start_job(command)?,
        };
        open_files::restore_for(&child);
        let pid = Pid::from_raw(child.id() as i32);
        guard.inspect(|guard| guard.add_group(pid));
        let pipes = pipes.iter().map(|pipe| (pipe.dev(), pipe.ino())).collect();
        let family = Family { mark: Some(mark), ids: [pid.as_raw()].into(), pipes, ..Family::default() };
        let sandboxed = launch.map(|launch| Sandboxed::new(launch.status));
        Ok(Group { child, pid, sandboxed, family, guard, started: Instant::now(), is_empty: false, is_reaped: false })
    }

    /// How the first process ended, if it has. It is not reaped, so its id cannot be reused.
    pub fn ended(&self) -> io::Result<Option<(i32, Option<i32>)>> {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        match waitid(Id::Pid(self.pid), flags)? {
            // `bwrap` reports a signal as a shell does.
            WaitStatus::Exited(_, code @ 129..=159) if self.sandboxed.is_some() => Ok(Some((code, Some(code - 128)))),
            WaitStatus::Exited(_, code) => Ok(Some((code, None))),
            WaitStatus::Signaled(_, signal, _) => Ok(Some((128 + signal as i32, Some(signal as i32)))),
            _ => Ok(None),
        }
    }

    /// Sends SIGTERM to all processes.
    pub fn terminate(&mut self) -> io::Result<()> {
        self.family.terminate_others(self.roots(false));
        // The group of a sandboxed job contains only `bwrap`, whose exit would end the job's grace period.
        if self.sandboxed.is_some() {
            return Ok(());
        }
        self.signal(Signal::SIGTERM)
    }

    /// See [`family::suspend`].
    pub fn suspend(&self, parents_first: bool) -> Vec<i32> {
        family::suspend(self.roots(false), parents_first)
    }

    /// Kills all processes.
    pub fn kill(&self) -> io::Result<()> {
        family::kill_all(|| self.roots(true));
        self.signal(Signal::SIGKILL)
    }

    /// Kills what is left once the first process has ended. A short job that has left nothing costs no search.
    pub fn kill_rest(&self) {
        if self.is_empty {
            return;
        } else if let Some(sandboxed) = &self.sandboxed {
            sandboxed.kill();
        } else if orphans::are_adopted() {
            family::kill_all(|| orphans::of_job(self.pid.as_raw(), &self.family, true));
        } else if self.started.elapsed() >= SEARCH_AFTER || !self.family.seen.is_empty() {
            family::kill_all(|| self.family.search());
        }
        let _ = self.signal(Signal::SIGKILL);
    }

    /// The CPU time and memory, KiB, of the processes that have lost their parents. Those that have ended have only the first.
    pub fn detached_usage(&self) -> (Duration, u64) {
        if let Some(sandboxed) = &self.sandboxed {
            let detached = sandboxed.init().filter(|_| matches!(self.ended(), Ok(Some(_))));
            return detached.map(|init| usage::of_tree(init, &[])).unwrap_or_default();
        }
        let (job, ended) = (self.pid.as_raw(), orphans::cpu_of_reaped(self.pid.as_raw()));
        let live = orphans::claim(job, &self.family).into_iter().map(|pid| usage::of_tree(pid, &[]));
        live.fold((ended, 0), |sum, (cpu, kib)| (sum.0 + cpu, sum.1 + kib))
    }

    /// All processes that are known now. `others`: those that were left when the first had ended.
    pub fn members(&self, others: &[i32]) -> BTreeSet<i32> {
        if self.sandboxed.is_some() {
            return family::with_descendants(self.roots(false));
        }
        let first = self.pid.as_raw();
        family::with_descendants([&[first], others, &orphans::claim(first, &self.family)].concat())
    }

    /// The processes that still run once the first one has ended. `prints`: the pipe for their output is open.
    pub fn others(&mut self, prints: bool) -> Vec<i32> {
        self.is_empty = self.sandboxed.is_none() && orphans::are_none();
        if self.is_empty {
            return Vec::new();
        }
        let roots = || match &self.sandboxed {
            Some(sandboxed) => sandboxed.hold_orphans(),
            None if orphans::are_adopted() => orphans::of_job(self.pid.as_raw(), &self.family, false),
            None if prints || self.started.elapsed() >= SEARCH_AFTER => self.family.search(),
            None => Vec::new(),
        };
        // A process whose first thread has ended looks like a zombie.
        let runs = |pid: &i32| family::stat(*pid).is_some_and(|stat| stat.state != 'Z' || stat.num_threads > 1);
        let mut seen = BTreeSet::new();
        // One that ends while it is examined may leave children.
        loop {
            let new: Vec<i32> = roots().into_iter().filter(|pid| seen.insert(*pid)).collect();
            let running: Vec<i32> = family::with_descendants(new.clone()).into_iter().filter(runs).collect();
            if new.is_empty() || !running.is_empty() {
                return running;
            }
        }
    }

    /// The exit code of one of the [others](Self::others) that has ended. `None`: its own parent was there to see it.
    pub fn exit_code_of(&mut self, pid: i32) -> Option<i32> {
        match &mut self.sandboxed {
            Some(sandboxed) => sandboxed.exit_code(pid),
            None => orphans::exit_code(pid),
        }
    }

    /// The processes from which all others descend.
    fn roots(&self, is_ending: bool) -> Vec<i32> {
        let first = self.pid.as_raw();
        if let Some(sandboxed) = &self.sandboxed {
            return [first].into_iter().chain(sandboxed.init()).collect();
        }
        match orphans::are_adopted() {
            true => [vec![first], orphans::of_job(first, &self.family, is_ending)].concat(),
            false => self.family.search(),
        }
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        match killpg(self.pid, signal) {
            // The whole group has ended.
            Ok(()) | Err(Errno::ESRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Kills what is left, and reaps the first process. Returns the most memory, KiB, that it or a process for which it has
    /// waited had, also between two samples. 0: unknown.
    pub fn end(&mut self) -> u64 {
        if std::mem::replace(&mut self.is_reaped, true) {
            return 0;
        }
        match self.ended() {
            Ok(Some(_)) => self.kill_rest(),
            _ => _ = self.kill(),
        }
        self.guard.inspect(|guard| guard.remove_group(self.pid));
        let reaped = self.child.try_wait4().ok().flatten();
        if reaped.is_none() {
            let _ = self.child.wait();
        }
        orphans::forget(self.pid.as_raw());
        // The kernel starts a new program's peak at that of the process that started it.
        let own_kib = getrusage(UsageWho::RUSAGE_SELF).map_or(u64::MAX, |own| own.max_rss().unsigned_abs());
        reaped.map(|reaped| reaped.rusage.maxrss >> 10).filter(|kib| *kib > own_kib).unwrap_or(0)
    }
}

impl Drop for Group<'_> {
    fn drop(&mut self) {
        self.end();
    }
}
