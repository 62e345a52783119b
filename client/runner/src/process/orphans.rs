//! Adopts the processes of jobs whose parents have ended. The list of this program's children then tells at almost no
//! cost whether a job has left anything, and no process can hide by dropping its environment.

use super::family::{Family, children};
use super::usage;
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::Pid;
use rustix::io::{FdFlags, fcntl_setfd};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io;
use std::process::{Child, Command};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError, RwLock};
use std::time::Duration;

/// How often new orphans are noticed, and ended ones reaped.
const LOOK: Duration = Duration::from_millis(100);

/// Maximum number of orphans whose exit codes are kept. Their jobs ask within a second.
const REAPED_MAX: usize = 1_024;

/// Gets the id of each new orphan, and its negative before it is reaped.
pub type Listener = Box<dyn Fn(i32) + Send>;

/// The children of this program.
struct Children {
    /// The first processes of jobs.
    jobs: BTreeSet<i32>,
    guards: BTreeMap<i32, Listener>,
    /// Each orphan, with the jobs that it may be of.
    orphans: BTreeMap<i32, BTreeSet<i32>>,
    /// The last orphans that were reaped, with their exit codes.
    reaped: VecDeque<(i32, i32)>,
    /// The job of each orphan that has shown it.
    owners: BTreeMap<i32, i32>,
    /// The CPU time of each job's orphans that were reaped.
    cpu: BTreeMap<i32, Duration>,
}

struct Adoption {
    /// The file with the children of the first thread, to which the kernel gives orphans.
    list: String,
    /// Whether each orphan is of a job. Not so in the first process of a container, or with children from before.
    is_exclusive: bool,
}

static ADOPTION: OnceLock<Adoption> = OnceLock::new();
/// Held for reading while a child is started but not yet known, in which time it looks like an orphan.
static STARTS: RwLock<()> = RwLock::new(());

fn known() -> MutexGuard<'static, Children> {
    static KNOWN: Mutex<Children> = Mutex::new(Children {
        jobs: BTreeSet::new(),
        guards: BTreeMap::new(),
        orphans: BTreeMap::new(),
        reaped: VecDeque::new(),
        owners: BTreeMap::new(),
        cpu: BTreeMap::new(),
    });
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes this program the parent of the processes that jobs leave, so that all of them end with their jobs. Without
/// it, two kinds can stay: those that hide all signs of their job, and silent ones of a job that took under a second.
///
/// Call it before the first job, and only in a program that starts no child processes itself: they would be killed.
///
/// # Errors
/// If the kernel cannot do this. Jobs can run nevertheless.
pub fn adopt_orphans() -> io::Result<()> {
    let own = std::process::id();
    let list = format!("/proc/self/task/{own}/children");
    std::fs::read(&list)?;
    nix::sys::prctl::set_child_subreaper(true)?;
    if ADOPTION.set(Adoption { list, is_exclusive: own != 1 && children(own as i32).is_empty() }).is_ok() {
        std::thread::Builder::new().name("orphans".into()).spawn(|| {
            loop {
                std::thread::sleep(LOOK);
                ADOPTION.wait().notice().reap();
            }
        })?;
    }
    Ok(())
}

pub fn are_adopted() -> bool {
    ADOPTION.get().is_some()
}

/// Whether orphans are adopted, and no job has left any.
pub fn are_none() -> bool {
    ADOPTION.get().is_some_and(|adoption| adoption.notice().orphans.is_empty())
}

/// The exit code of an orphan that has ended lately. `None`: its own parent has reaped it.
pub fn exit_code(pid: i32) -> Option<i32> {
    let mut known = ADOPTION.get()?.notice();
    known.reap();
    let at = known.reaped.iter().rposition(|(reaped, _)| *reaped == pid)?;
    known.reaped.remove(at).map(|(_, code)| code)
}

/// As a shell reports it.
fn code(status: WaitStatus) -> Option<i32> {
    match status {
        WaitStatus::Exited(_, code) => Some(code),
        WaitStatus::Signaled(_, signal, _) => Some(128 + signal as i32),
        _ => None,
    }
}

/// Starts the first process of a job.
pub fn start_job(command: &mut Command) -> io::Result<Child> {
    let _starting = STARTS.read().unwrap_or_else(PoisonError::into_inner);
    command.spawn().inspect(|child| _ = known().jobs.insert(child.id() as i32))
}

/// Like [`start_job`], but the process inherits these files, which are then closed on `exec` again.
pub fn start_job_with(command: &mut Command, files: [&File; 2]) -> io::Result<Child> {
    // The lock is exclusive, so that no other job inherits them.
    let _starting = STARTS.write().unwrap_or_else(PoisonError::into_inner);
    let set = |flags| files.iter().try_for_each(|file| fcntl_setfd(file, flags));
    set(FdFlags::empty())?;
    let child = command.spawn().inspect(|child| _ = known().jobs.insert(child.id() as i32));
    set(FdFlags::CLOEXEC)?;
    child
}

/// Starts a process that is told about orphans.
pub fn start_guard(command: &mut Command, listener: Listener) -> io::Result<Child> {
    let _starting = STARTS.read().unwrap_or_else(PoisonError::into_inner);
    command.spawn().inspect(|child| _ = known().guards.insert(child.id() as i32, listener))
}

/// Call this once a job's first process or a guard has been reaped.
pub fn forget(pid: i32) {
    let mut known = known();
    known.jobs.remove(&pid);
    known.guards.remove(&pid);
    known.cpu.remove(&pid);
    known.owners.retain(|_, job| *job != pid);
    known.orphans.values_mut().for_each(|jobs| _ = jobs.remove(&pid));
}

/// The orphans of a job. One that shows no sign of its job counts for the last to end of the jobs that it may be of.
pub fn of_job(job: i32, family: &Family, is_ending: bool) -> Vec<i32> {
    let Some(adoption) = ADOPTION.get() else { return Vec::new() };
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    // An orphan that ends while it is examined leaves its children as new ones.
    loop {
        let mut new = Vec::new();
        for (&pid, jobs) in adoption.notice().orphans.iter_mut().filter(|(pid, _)| seen.insert(**pid)) {
            let may_be = if is_ending { jobs.remove(&job) } else { jobs.contains(&job) };
            let is_last = adoption.is_exclusive && if is_ending { jobs.is_empty() } else { may_be && jobs.len() == 1 };
            new.extend((may_be || is_last).then_some((pid, is_last)));
        }
        if new.is_empty() {
            return found;
        }
        found.extend(new.into_iter().filter(|&(pid, is_last)| is_last || family.has(pid)).map(|(pid, _)| pid));
    }
}

/// The orphans that show a sign of this job. Their CPU time is its own from now on. One without a sign may be left from
/// another user's job.
pub fn claim(job: i32, family: &Family) -> Vec<i32> {
    let mut found = of_job(job, family, false);
    found.retain(|&pid| family.has(pid));
    let mut known = known();
    found.retain(|pid| known.orphans.contains_key(pid));
    known.owners.extend(found.iter().map(|&pid| (pid, job)));
    found
}

/// The CPU time of the orphans that a job has [claimed](claim), and that have ended.
pub fn cpu_of_reaped(job: i32) -> Duration {
    known().cpu.get(&job).copied().unwrap_or_default()
}

impl Adoption {
    fn listed(&self) -> Vec<i32> {
        let list = std::fs::read_to_string(&self.list).unwrap_or_default();
        list.split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
    }

    /// The children, with all new orphans.
    fn notice(&self) -> MutexGuard<'static, Children> {
        let (listed, children) = (self.listed(), known());
        if listed.iter().all(|pid| children.has(*pid)) {
            return children;
        }
        drop(children);
        let _no_starts = STARTS.write().unwrap_or_else(PoisonError::into_inner);
        let mut children = known();
        for pid in self.listed() {
            if !children.has(pid) {
                let jobs = children.jobs.clone();
                children.orphans.insert(pid, jobs);
                children.guards.values().filter(|_| self.is_exclusive).for_each(|tell| tell(pid));
            }
        }
        children
    }
}

impl Children {
    fn has(&self, pid: i32) -> bool {
        self.jobs.contains(&pid) || self.guards.contains_key(&pid) || self.orphans.contains_key(&pid)
    }

    fn reap(&mut self) {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        let has_ended = |pid: &i32| waitid(Id::Pid(Pid::from_raw(*pid)), flags) != Ok(WaitStatus::StillAlive);
        for (pid, _) in self.orphans.extract_if(.., |pid, _| has_ended(pid)) {
            if let Some(job) = self.owners.remove(&pid) {
                *self.cpu.entry(job).or_default() += usage::cpu_of(pid);
            }
            self.guards.values().for_each(|tell| tell(-pid));
            let code = waitpid(Pid::from_raw(pid), Some(WaitPidFlag::WNOHANG)).ok().and_then(code);
            self.reaped.extend(code.map(|code| (pid, code)));
            self.reaped.drain(..self.reaped.len().saturating_sub(REAPED_MAX));
        }
    }
}
