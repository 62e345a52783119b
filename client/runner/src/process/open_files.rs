//! The limit on open files. A worker with many slots needs more than the usual 1,024, but its jobs should keep that
//! limit, because programs that use `select` break with higher descriptors.

use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit};
use std::process::Child;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The worker's own connections and files, and those that it opens while it starts a job.
const OWN: u64 = 48;
/// A job needs its two pipes and their epoll instance, its process, and the lock on its scratch directory.
const PER_JOB_MIN: u64 = 5;
/// Both ends of a pipe, the file twice, and a copy for the new process.
const PER_STREAM: u64 = 5;
/// Logs, transfers and idle interpreters need more.
const PER_JOB_MAX: u64 = 32;

static ORIGINAL: LazyLock<Rlimit> = LazyLock::new(|| getrlimit(Resource::Nofile));

/// Raises the limit if this many jobs may need that. Returns how many of them can run at once.
pub fn reserve_for(jobs: u32) -> u32 {
    let (maximum, soft) = (ORIGINAL.maximum, || getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX));
    let wanted = (OWN + u64::from(jobs) * PER_JOB_MAX).min(maximum.unwrap_or(u64::MAX));
    if wanted > soft()
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
    {
        tracing::warn!("cannot raise the limit on open files to {wanted}: {error}");
    }
    let possible = (soft().saturating_sub(OWN) / PER_JOB_MIN).max(1).min(jobs.into()) as u32;
    if possible < jobs {
        tracing::warn!(
            "the limit of {} open files allows only {possible} of {jobs} jobs at once: raise it with `ulimit -Hn` or LimitNOFILE=",
            soft()
        );
    }
    possible
}

/// The descriptors that a job may need until its outputs are published. The number of slots allows only for plain jobs.
pub struct Reservation(u64);

static RESERVED: AtomicU64 = AtomicU64::new(0);

impl Reservation {
    /// `streams`: how many of `--stdout` and `--stderr` the job has. A job that runs alone may always try.
    pub fn new(streams: usize, has_outputs: bool) -> Result<Reservation, String> {
        let own = Reservation(PER_JOB_MIN + streams as u64 * PER_STREAM + u64::from(has_outputs));
        let others = RESERVED.fetch_add(own.0, Relaxed);
        match getrlimit(Resource::Nofile).current {
            Some(limit) if others > 0 && OWN + others + own.0 > limit => Err(format!(
                "another job would exceed the worker's limit of {limit} open files: raise the limit with \
                 `ulimit -Hn` or LimitNOFILE="
            )),
            _ => Ok(own),
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        RESERVED.fetch_sub(self.0, Relaxed);
    }
}

/// Gives a new process the limit with which the worker was started. Doing that before `exec` would need `fork`, which
/// is several times as slow as `posix_spawn`.
pub fn restore_for(child: &Child) {
    let (pid, inherited) = (Some(Pid::from_child(child)), getrlimit(Resource::Nofile));
    // This fails if the process has ended or has changed its user, and then the higher limit does no harm.
    if inherited != *ORIGINAL
        && let Ok(found) = prlimit(pid, Resource::Nofile, *ORIGINAL)
        && found != inherited
    {
        // The job has already chosen a limit.
        let _ = prlimit(pid, Resource::Nofile, found);
    }
}
