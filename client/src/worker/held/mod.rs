//! The leases that a worker holds. The time is always an argument.

mod heartbeats;
mod stopping;
#[cfg(test)]
mod tests;

use crate::worker::confirmation::Confirmation;
use crate::worker::job::{Job, Phase, Progress};
use crate::worker::signal::{self, Stop};
use crate::worker::suspects;
use moso_proto::counts::{self, Counts};
use moso_proto::v1::{Ending, Lease, Resources};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Maximum number of running jobs whose end one lease request reports.
const ENDINGS_MAX: usize = 256;
/// Shortest heartbeat interval, whatever a lease asks for.
const HEARTBEAT_MIN: Duration = Duration::from_millis(10);

struct Entry {
    attempt: u32,
    spare_attempt: bool,
    runs_once: bool,
    needs: Resources,
    counts: Counts,
    /// Probable run time; 0: unknown.
    run_s: u32,
    ttl: Duration,
    heartbeat: Duration,
    confirmation: Arc<Confirmation>,
    grace: Duration,
    /// The first heartbeat that includes the lease.
    since: u64,
    /// 0: the job is prefetched.
    started_ms: u64,
    /// When the job times out, if the worker enforces that.
    deadline: Option<Instant>,
    /// The timeout from which the deadline follows.
    timeout_s: u32,
    /// When the job was found to have been told to stop at once.
    told_at: Option<Instant>,
    stop: signal::Sender,
    progress: Arc<Progress>,
}

/// A job that has ended.
pub(crate) struct Ended {
    pub started_ms: u64,
    pub spare_attempt: bool,
    pub runs_once: bool,
    pub needs: Resources,
    pub counts: Counts,
    pub stop: Option<Stop>,
    pub is_timed_out: bool,
    pub progress: Arc<Progress>,
}

impl Ended {
    pub fn has_had_its_run(&self) -> bool {
        self.runs_once && self.started_ms > 0
    }
}

/// What to do with a lease that arrived.
#[expect(clippy::large_enum_variant, reason = "nearly every lease is new, and the value is unpacked at once")]
pub(crate) enum Taken {
    /// Run the job.
    New(Job),
    /// Nothing: the same attempt arrived twice.
    Twice,
    /// Return it: an earlier attempt has not ended here yet.
    Busy,
}

/// Leases held, by job.
#[derive(Default)]
pub(crate) struct Held {
    entries: HashMap<u64, Entry>,
    /// How many workers each suspect has lost.
    suspects: HashMap<u64, u32>,
    /// Number and sending time of heartbeats without an answer.
    open: VecDeque<(u64, Instant)>,
    seq: u64,
    /// No lease becomes unconfirmed and no job is fenced before this time; `None`: there are no jobs.
    fence: Option<Instant>,
    /// No job times out before this time.
    next_deadline: Option<Instant>,
    /// A job was told to stop since the last look for stuck ones.
    has_told: bool,
    /// No further job becomes stuck before this time.
    stuck_at: Option<Instant>,
    /// The attempts of the jobs that have not stopped in time.
    stuck: BTreeMap<u64, u32>,
    /// The shortest heartbeat interval and lease among the ended jobs, until all results are acknowledged.
    ended: Option<(Duration, Duration)>,
    /// The worker's grace period. A lease may allow less.
    grace: Duration,
    grace_end: Option<Instant>,
    is_in_outage: bool,
    last_heartbeat: Option<Instant>,
    progress_changed: Arc<Notify>,
}

impl Held {
    pub fn new(grace: Duration) -> Self {
        Held { grace, ..Held::default() }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the worker holds a lease of this job.
    pub fn holds(&self, id: u64) -> bool {
        self.entries.contains_key(&id)
    }

    /// What an attempt has reported, if it is held.
    pub fn progress_of(&self, id: u64, attempt: u32) -> Option<&Progress> {
        self.entries.get(&id).filter(|entry| entry.attempt == attempt).map(|entry| &*entry.progress)
    }

    /// Whether a job must be kept apart from those that are held: see [`suspects`].
    pub fn conflicts_with(&self, lease: &Lease, slots: usize) -> bool {
        let all_lost = self.suspects.values().copied();
        let conflicts = match lease.lost_workers {
            _ if lease.runs_once => all_lost.into_iter().any(suspects::is_dangerous),
            lost if suspects::is_dangerous(lost) && self.entries.values().any(|entry| entry.runs_once) => true,
            lost => suspects::is_suspect(lost) && !suspects::may_share(all_lost.chain([lost]), slots),
        };
        conflicts && !self.holds(lease.job_id)
    }

    /// What the jobs that have started need, one by one.
    pub fn needs(&self) -> impl Iterator<Item = Resources> {
        self.entries.values().filter(|entry| entry.started_ms > 0).map(|entry| entry.needs)
    }

    /// What the jobs that have started leave of these counts.
    pub fn leave_of(&self, all: &Counts) -> Counts {
        let mut free = all.clone();
        for entry in self.entries.values().take_while(|_| !all.is_empty()).filter(|entry| entry.started_ms > 0) {
            counts::take(&mut free, &entry.counts);
        }
        free
    }

    /// The first of the running jobs whose end is known.
    pub fn endings(&self, now_ms: u64) -> Vec<Ending> {
        let known = self.entries.values().filter(|entry| entry.started_ms > 0 && entry.run_s > 0);
        let ending = |entry: &Entry| {
            let ran_s = u32::try_from(now_ms.saturating_sub(entry.started_ms).div_ceil(1_000)).unwrap_or(u32::MAX);
            Ending { in_s: entry.run_s.saturating_sub(ran_s), frees: Some(entry.needs) }
        };
        let mut endings: Vec<Ending> = known.map(ending).collect();
        endings.sort_unstable_by_key(|ending| ending.in_s);
        endings.truncate(ENDINGS_MAX);
        endings
    }

    /// `now_ms` is 0 for a job that does not start yet.
    pub fn insert(&mut self, lease: Lease, granted: Instant, now_ms: u64) -> Taken {
        let (id, attempt) = (lease.job_id, lease.attempt);
        match self.entries.get(&id) {
            Some(entry) if entry.attempt == attempt => return Taken::Twice,
            Some(_) => return Taken::Busy,
            None => {}
        }
        let stop = signal::Sender::default();
        let stopped = stop.subscribe();
        let progress = Arc::new(Progress {
            phase: AtomicU8::new(Phase::Running as u8),
            cpu_ms: AtomicU64::new(0),
            memory_peak_kib: AtomicU64::new(0),
            waits: Default::default(),
            work: Default::default(),
            output: Default::default(),
            changed: self.progress_changed.clone(),
        });
        let ttl = Duration::from_millis(lease.ttl_ms.into());
        let confirmation = Arc::new(Confirmation::new(ttl, granted));
        let grace = self.grace.min(Duration::from_secs(lease.outage_grace_s.into()));
        let entry = Entry {
            attempt,
            spare_attempt: lease.spare_attempt,
            runs_once: lease.runs_once,
            needs: lease.needs.unwrap_or_default(),
            counts: lease.counts.clone(),
            run_s: if lease.run_s == 0 { lease.wall_time_s } else { lease.run_s },
            ttl,
            heartbeat: Duration::from_millis(lease.heartbeat_ms.into()).max(HEARTBEAT_MIN),
            confirmation: confirmation.clone(),
            grace,
            since: self.seq + 1,
            started_ms: now_ms,
            deadline: None,
            timeout_s: 0,
            told_at: None,
            stop,
            progress: progress.clone(),
        };
        self.grace_end = self.grace_end.max(entry.grace_end());
        let fence = confirmation.until();
        self.fence = Some(self.fence.map_or(fence, |at| at.min(fence)));
        self.entries.insert(id, entry);
        self.suspects.extend(suspects::is_suspect(lease.lost_workers).then_some((id, lease.lost_workers)));
        Taken::New(Job::new(lease, stopped, progress, confirmation, grace))
    }

    /// A prefetched job starts.
    pub fn start(&mut self, id: u64, now_ms: u64) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.started_ms = now_ms;
        }
    }

    /// Removes a job that has ended. `None` if this attempt is not held.
    pub fn remove(&mut self, id: u64, attempt: u32) -> Option<Ended> {
        if self.entries.get(&id)?.attempt != attempt {
            return None;
        }
        let entry = self.entries.remove(&id)?;
        self.suspects.remove(&id);
        self.stuck.remove(&id);
        let (heartbeat, ttl) = self.ended.unwrap_or((entry.heartbeat, entry.ttl));
        self.ended = Some((heartbeat.min(entry.heartbeat), ttl.min(entry.ttl)));
        if self.entries.is_empty() {
            (self.fence, self.is_in_outage) = (None, false);
        }
        let signal::State { stop, is_timed_out, .. } = entry.stop.state();
        let Entry { started_ms, spare_attempt, runs_once, needs, counts, progress, .. } = entry;
        Some(Ended { started_ms, spare_attempt, runs_once, needs, counts, stop, is_timed_out, progress })
    }
}

impl Entry {
    fn grace_end(&self) -> Option<Instant> {
        (!self.grace.is_zero()).then(|| self.confirmation.until() + self.grace)
    }
}
