//! The leases that a worker holds: the contents of heartbeats, what their answers confirm, and when jobs must stop. The
//! time is always an argument.

use crate::limits::HEARTBEATS_OPEN_MAX;
use crate::worker::confirmation::Confirmation;
use crate::worker::job::{Job, Phase, Progress};
use crate::worker::signal::{self, Stop};
use crate::worker::suspects;
use moso_proto::counts::{self, Counts};
use moso_proto::progress::REPORTS_MAX;
use moso_proto::v1::{
    CommandKind, Ending, Heartbeat, HeartbeatReply, JobCommand, Lease, Measures, ProgressReport, Resources,
};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Maximum number of jobs whose waiting one heartbeat reports.
const WAITS_MAX: usize = 256;
/// Maximum number of running jobs whose end one lease request reports.
const ENDINGS_MAX: usize = 256;
/// Shortest heartbeat interval, whatever a lease asks for.
const HEARTBEAT_MIN: Duration = Duration::from_millis(10);
/// Shortest time between a heartbeat and an early one that reports progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The same for each job held, because a heartbeat lists them all.
const PROGRESS_INTERVAL_PER_JOB: Duration = Duration::from_millis(1);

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

    /// Sets when a job times out.
    pub fn set_deadline(&mut self, id: u64, now: Instant, timeout: Duration) {
        if let Some(entry) = self.entries.get_mut(&id) {
            let deadline = now + timeout;
            entry.deadline = Some(deadline);
            entry.timeout_s = timeout.as_secs().try_into().unwrap_or(u32::MAX);
            self.next_deadline = Some(self.next_deadline.map_or(deadline, |next| next.min(deadline)));
        }
    }

    /// When to call [`time_out`](Self::time_out) next.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// Stops every job whose deadline has passed.
    pub fn time_out(&mut self, now: Instant) {
        if self.next_deadline.is_none_or(|next| next > now) {
            return;
        }
        for (&job, entry) in &mut self.entries {
            if entry.deadline.take_if(|deadline| *deadline <= now).is_some() {
                entry.stop.time_out();
                if entry.stop.state().is_timed_out {
                    tracing::warn!(job, attempt = entry.attempt, "the job timed out after {} s", entry.timeout_s);
                }
            }
        }
        self.next_deadline = self.entries.values().filter_map(|entry| entry.deadline).min();
    }

    /// Removes a job that has ended. `None` if this attempt is not held.
    pub fn remove(&mut self, id: u64, attempt: u32) -> Option<Ended> {
        if self.entries.get(&id)?.attempt != attempt {
            return None;
        }
        let entry = self.entries.remove(&id)?;
        self.suspects.remove(&id);
        if self.entries.is_empty() {
            (self.fence, self.is_in_outage) = (None, false);
        }
        let signal::State { stop, is_timed_out, .. } = entry.stop.state();
        let Entry { started_ms, spare_attempt, runs_once, needs, counts, progress, .. } = entry;
        Some(Ended { started_ms, spare_attempt, runs_once, needs, counts, stop, is_timed_out, progress })
    }

    /// The shortest interval that a lease asks for; `None`: there are no jobs.
    pub fn heartbeat_interval(&self) -> Option<Duration> {
        self.entries.values().map(|entry| entry.heartbeat).min()
    }

    /// The duration of the shortest lease; `None`: there are no jobs.
    pub fn shortest_ttl(&self) -> Option<Duration> {
        self.entries.values().map(|entry| entry.ttl).min()
    }

    /// The next heartbeat. It includes every lease except those known to be lost.
    pub fn heartbeat(&mut self, now: Instant) -> Heartbeat {
        self.seq += 1;
        self.last_heartbeat = Some(now);
        if self.open.len() == HEARTBEATS_OPEN_MAX {
            self.open.pop_front();
        }
        self.open.push_back((self.seq, now));
        let mut beat = Heartbeat { seq: self.seq, ..Heartbeat::default() };
        for (id, entry) in &self.entries {
            if entry.stop.state().stop != Some(Stop::Lost) {
                beat.jobs.push(*id);
                beat.attempts.push(entry.attempt);
                let phase = if entry.started_ms > 0 { entry.progress.phase.load(Ordering::Relaxed) } else { 0 };
                beat.phases.push(phase.into());
            }
        }
        beat
    }

    /// What the jobs have used, as far as their closures say.
    pub fn measures(&self) -> Measures {
        let mut measures = Measures::default();
        for (id, Entry { attempt, progress, .. }) in &self.entries {
            let used = [&progress.cpu_ms, &progress.memory_peak_kib].map(|number| number.load(Ordering::Relaxed));
            if used != [0; 2] {
                measures.jobs.push(*id);
                measures.attempts.push(*attempt);
                measures.cpu_ms.push(used[0]);
                measures.memory_peak_kib.push(used[1]);
            }
            let waits =
                progress.waits.lock().ok().and_then(|text| text.clone()).filter(|_| measures.waits.len() < WAITS_MAX);
            measures.waits.extend(waits.map(|text| moso_proto::v1::Wait { job_id: *id, attempt: *attempt, text }));
            if measures.progress.len() < REPORTS_MAX
                && let Some(work) = progress.work.lock().ok().and_then(|work| work.as_deref().cloned())
            {
                measures.progress.push(ProgressReport { job_id: *id, attempt: *attempt, progress: Some(work) });
            }
        }
        measures
    }

    /// The earliest time for a heartbeat that reports new progress. `None` while a heartbeat is unanswered, so that
    /// progress adds no load to a cluster that is slow already.
    pub fn progress_at(&self, now: Instant) -> Option<Instant> {
        let interval = PROGRESS_INTERVAL.max(PROGRESS_INTERVAL_PER_JOB * self.entries.len() as u32);
        self.open.is_empty().then(|| self.last_heartbeat.map_or(now, |last| last + interval))
    }

    /// Waits until a job's progress has changed since this last completed. Cancel-safe.
    pub async fn progress_changed(&self) {
        self.progress_changed.notified().await;
    }

    /// Processes the answer to a heartbeat: leases that it does not report as lost were valid when the heartbeat was
    /// sent.
    pub fn answered(&mut self, reply: &HeartbeatReply) {
        if reply.seq == 0 {
            // The node sent this unasked, because these leases have just ended. If it meant an earlier attempt, the
            // current one expires and is retried.
            for entry in reply.lost.iter().filter_map(|id| self.entries.get(id)) {
                entry.stop.send(Stop::Lost);
            }
            return;
        }
        let sent = self.open.iter().find(|(seq, _)| *seq == reply.seq);
        let Some((_, at)) = sent.copied() else {
            return;
        };
        self.open.retain(|(seq, _)| *seq > reply.seq);
        for id in &reply.lost {
            if let Some(entry) = self.entries.get(id)
                && entry.since <= reply.seq
            {
                entry.stop.send(Stop::Lost);
            }
        }
        let mut unknown: Vec<u64> = reply.unknown.clone();
        unknown.sort_unstable();
        for (id, entry) in &self.entries {
            if entry.since <= reply.seq && unknown.binary_search(id).is_err() {
                entry.confirmation.renew(at);
                self.grace_end = self.grace_end.max(entry.grace_end());
            }
        }
        if self.is_in_outage {
            // The outage may be over.
            self.fence = Some(at);
        }
    }

    /// When to call [`fence`](Self::fence) next.
    pub fn fence_at(&self) -> Option<Instant> {
        self.fence
    }

    /// Whether [`fence`](Self::fence) has found a job that is within its grace period.
    pub fn is_in_outage(&self) -> bool {
        self.is_in_outage
    }

    /// When the last grace period ends, including those of jobs that have ended.
    pub fn grace_end(&self) -> Option<Instant> {
        self.grace_end
    }

    /// Stops every job whose lease has been unconfirmed for its grace period.
    pub fn fence(&mut self, now: Instant) -> usize {
        if self.fence.is_none_or(|at| at > now) {
            return 0;
        }
        let mut fenced = 0;
        let mut next = None;
        self.is_in_outage = false;
        for entry in self.entries.values() {
            let until = entry.confirmation.until();
            let at = if until > now { until } else { until + entry.grace };
            self.is_in_outage |= until <= now && now < at;
            if at > now {
                next = Some(next.map_or(at, |next: Instant| next.min(at)));
            } else if entry.stop.send(Stop::Fenced) {
                fenced += 1;
            }
        }
        // If all are fenced, check within a second whether a job was confirmed again.
        self.fence = next.or_else(|| (!self.is_empty()).then(|| now + Duration::from_secs(1)));
        fenced
    }

    /// Processes a command from the node.
    pub fn command(&mut self, command: &JobCommand) {
        let stop = match command.command() {
            CommandKind::Tobekilled => Stop::Killed,
            CommandKind::Softkill => Stop::SoftKilled,
            CommandKind::CommandUnspecified => return,
        };
        if let Some(entry) = self.entries.get(&command.job_id)
            && entry.attempt == command.attempt
        {
            entry.stop.send(stop);
        }
    }

    /// Stops every job.
    pub fn stop_all(&mut self) {
        for entry in self.entries.values() {
            entry.stop.send(Stop::Shutdown);
        }
    }
}

impl Entry {
    fn grace_end(&self) -> Option<Instant> {
        (!self.grace.is_zero()).then(|| self.confirmation.until() + self.grace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::test_log::warnings;

    const TTL: Duration = Duration::from_secs(60);

    fn lease(job_id: u64, attempt: u32) -> Lease {
        Lease { job_id, attempt, ttl_ms: TTL.as_millis() as u32, heartbeat_ms: 15_000, ..Lease::default() }
    }

    fn take(held: &mut Held, lease: Lease, now: Instant) -> Job {
        match held.insert(lease, now, 1) {
            Taken::New(job) => job,
            _ => panic!("the lease was not taken"),
        }
    }

    fn reply(seq: u64) -> HeartbeatReply {
        HeartbeatReply { seq, ..HeartbeatReply::default() }
    }

    #[test]
    fn a_heartbeat_carries_every_lease_and_its_phase() {
        let (mut held, now) = (Held::default(), Instant::now());
        let first = take(&mut held, lease(1, 1), now);
        take(&mut held, lease(2, 3), now);
        assert!(matches!(held.insert(lease(2, 3), now, 1), Taken::Twice));
        assert!(matches!(held.insert(lease(2, 4), now, 1), Taken::Busy));
        first.set_phase(Phase::Starting);
        first.set_usage(Duration::from_secs(2), 300);
        let beat = held.heartbeat(now);
        let mut rows: Vec<_> = beat.jobs.iter().zip(&beat.attempts).zip(&beat.phases).collect();
        rows.sort();
        assert_eq!(rows, [((&1, &1), &1), ((&2, &3), &2)]);
        assert_eq!(held.heartbeat_interval(), Some(Duration::from_secs(15)));
        let measures = Measures {
            jobs: vec![1],
            attempts: vec![1],
            cpu_ms: vec![2_000],
            memory_peak_kib: vec![300],
            ..Measures::default()
        };
        assert_eq!(held.measures(), measures);
    }

    #[test]
    fn progress_is_sent_early_at_a_limited_rate_and_then_repeated() {
        use futures::FutureExt;

        let (mut held, now) = (Held::default(), Instant::now());
        let lease = Lease { job_id: 1, attempt: 2, ..Lease::default() };
        let Taken::New(job) = held.insert(lease, now, 1) else { panic!("the lease is new") };
        job.set_progress(1, 10, "");
        assert!(held.progress_changed().now_or_never().is_some());
        assert_eq!(held.progress_at(now), Some(now));
        job.set_progress(1, 10, "");
        assert!(held.progress_changed().now_or_never().is_none(), "nothing has changed");

        job.set_progress(2, 10, &"€".repeat(100));
        let progress = Some(moso_proto::v1::JobProgress { done: 2, total: 10, message: "€".repeat(66) });
        for _ in 0..2 {
            let seq = held.heartbeat(now).seq;
            assert_eq!(
                held.measures().progress,
                [ProgressReport { job_id: 1, attempt: 2, progress: progress.clone() }]
            );
            assert_eq!(held.progress_at(now), None);
            held.answered(&HeartbeatReply { seq, ..HeartbeatReply::default() });
            assert_eq!(held.progress_at(now), Some(now + PROGRESS_INTERVAL));
        }
    }

    #[test]
    fn a_job_times_out_unless_it_was_stopped_before() {
        let (mut held, now, s) = (Held::default(), Instant::now(), Duration::from_secs);
        let [first, second] = [1, 2].map(|job_id| {
            let lease = Lease { job_id, ..Lease::default() };
            let Taken::New(job) = held.insert(lease, now, 1) else { panic!("the lease is new") };
            held.set_deadline(job_id, now, s(job_id));
            job
        });
        let log = warnings(|| held.time_out(now + s(1)));
        assert!(log.contains("the job timed out after 1 s job=1"), "{log}");
        assert_eq!((first.stop(), second.stop(), held.next_deadline()), (Some(Stop::Killed), None, Some(now + s(2))));
        held.stop_all();
        assert_eq!(warnings(|| held.time_out(now + s(2))), "");
        assert_eq!((first.is_timed_out(), second.is_timed_out(), held.next_deadline()), (true, false, None));
    }

    #[test]
    fn fences_three_quarters_after_the_sending_of_the_last_acknowledged_heartbeat() {
        let (mut held, t0) = (Held::default(), Instant::now());
        let job = take(&mut held, lease(1, 1), t0);
        let sent = t0 + Duration::from_secs(15);
        let beat = held.heartbeat(sent);
        held.answered(&reply(beat.seq));
        held.heartbeat(t0 + Duration::from_secs(30));
        assert_eq!(held.fence(t0 + TTL * 3 / 4), 0);
        assert_eq!(held.fence_at(), Some(sent + TTL * 3 / 4));
        assert_eq!(held.fence(sent + TTL * 3 / 4), 1);
        assert_eq!(job.stop(), Some(Stop::Fenced));
        assert_eq!(held.fence(sent + TTL), 0);
    }

    #[test]
    fn a_job_is_kept_for_the_shorter_of_the_workers_and_the_leases_grace_period() {
        let (s, t0) = (Duration::from_secs, Instant::now());
        let mut held = Held::new(s(600));
        let jobs =
            [0, 100, 9_000].map(|grace| take(&mut held, Lease { outage_grace_s: grace, ..lease(grace.into(), 1) }, t0));
        assert_eq!([44, 45, 144, 145, 600].map(|at| held.fence(t0 + s(at))), [0, 1, 0, 1, 0]);
        assert_eq!(jobs.each_ref().map(Job::stop), [Some(Stop::Fenced), Some(Stop::Fenced), None]);
        assert!(held.is_in_outage());

        let beat = held.heartbeat(t0 + s(600));
        held.answered(&reply(beat.seq));
        assert_eq!((held.fence(t0 + s(601)), held.is_in_outage()), (0, false));
        assert_eq!(jobs.each_ref().map(Job::is_confirmed), [false, false, true]);
        assert_eq!(held.grace_end(), Some(t0 + s(1_245)));
        assert_eq!([1_244, 1_245].map(|at| held.fence(t0 + s(at))), [0, 1]);
    }

    #[test]
    fn a_likely_culprit_shares_no_worker_with_a_job_that_runs_only_once() {
        let (culprit, once) = (Lease { lost_workers: 3, ..lease(1, 1) }, Lease { runs_once: true, ..lease(2, 1) });
        for (first, second) in [(&culprit, &once), (&once, &culprit)] {
            let mut held = Held::default();
            take(&mut held, first.clone(), Instant::now());
            assert_eq!([first, second, &lease(3, 1)].map(|lease| held.conflicts_with(lease, 64)), [false, true, false]);
            held.remove(first.job_id, 1);
            assert!(!held.conflicts_with(second, 64));
        }
    }

    #[test]
    fn an_unknown_job_or_a_younger_lease_is_not_confirmed() {
        let (mut held, t0) = (Held::default(), Instant::now());
        let unknown = take(&mut held, lease(1, 1), t0);
        let beat = held.heartbeat(t0 + Duration::from_secs(20));
        let young = take(&mut held, lease(2, 1), t0);
        held.answered(&HeartbeatReply { unknown: vec![1], lost: vec![2], ..reply(beat.seq) });
        assert_eq!(young.stop(), None);
        assert_eq!(held.fence(t0 + TTL * 3 / 4), 2);
        assert_eq!(unknown.stop(), Some(Stop::Fenced));
    }

    #[test]
    fn a_lost_lease_overrides_other_reasons_and_leaves_the_heartbeat() {
        let (mut held, now) = (Held::default(), Instant::now());
        let job = take(&mut held, lease(1, 2), now);
        let kill = |attempt, command: CommandKind| JobCommand { job_id: 1, attempt, command: command.into() };
        held.command(&kill(1, CommandKind::Tobekilled));
        assert_eq!(job.stop(), None);
        held.command(&kill(2, CommandKind::Softkill));
        assert_eq!(job.stop(), Some(Stop::SoftKilled));
        held.command(&kill(2, CommandKind::Tobekilled));
        assert_eq!(job.stop(), Some(Stop::Killed));
        let beat = held.heartbeat(now);
        held.answered(&HeartbeatReply { lost: vec![1], ..reply(beat.seq) });
        assert_eq!(job.stop(), Some(Stop::Lost));
        held.stop_all();
        assert_eq!(job.stop(), Some(Stop::Lost));
        assert!(held.heartbeat(now).jobs.is_empty());
        assert!(held.remove(1, 1).is_none());
        assert_eq!(held.remove(1, 2).unwrap().stop, Some(Stop::Lost));
        assert_eq!(held.fence_at(), None);
    }
}
