//! Grants and ends leases, and records the workers' progress.

use super::Machine;
use super::attempts::has_run;
use crate::base::limits::{ATTEMPTS_MAX, PLACE_KEPT_ATTEMPTS};
use crate::records::class::ClassKey;
use crate::records::command::{Outcome, Reply};
use crate::records::effect::Effects;
use crate::records::job::{Job, Reason, Report};
use crate::records::plan::Then;
use crate::records::task::Task;
use moso_proto::JobState;

impl Machine {
    /// Leases jobs to a session. Leaves out jobs that are no longer ready, because the leader's index may be outdated.
    pub(super) fn lease(
        &mut self,
        (session, worker): (u64, &str),
        ttl_ms: u32,
        request: u32,
        queue: u32,
        jobs: &[u64],
        effects: &mut Effects,
    ) -> Reply {
        let mut leased = Vec::with_capacity(jobs.len());
        for &seq in jobs {
            if self.unmade > 0 && self.jobs.get(seq).is_none() {
                self.make_array_job(seq, effects);
            }
            let now = self.now_ms;
            let Some(job) = self.jobs.edit_if(seq, |j| j.state == JobState::Activated) else { continue };
            job.attempt += 1;
            job.session = session;
            job.ttl_ms = ttl_ms.max(1);
            job.request = request;
            job.leased_ms = now;
            job.started_ms = 0;
            job.phase = 0;
            job.beat_ms = 0;
            leased.push((seq, job.attempt));
            let is_first = job.attempt == 1;
            let old = self.tallies.change(job, |job| job.enter(JobState::Sent, Reason::None, now));
            let (class, task) = (job.class, job.task);
            self.recount(class, task, old, JobState::Sent);
            if !is_first {
                self.clear_stale(task, seq);
            }
            if queue != 0 {
                let home = self.classes.get(class).key.queue;
                if queue != home && self.reclass(seq, |key| key.queue = queue, effects) {
                    self.set_home(seq, home);
                }
            }
            effects.leased.push(seq);
            self.holders.retain(session, worker);
        }
        Reply::Leased(leased)
    }

    /// Creates the record of an array job, if there is such a job and it is ready.
    fn make_array_job(&mut self, seq: u64, effects: &mut Effects) {
        if let Some(task) = self.task_of(seq).filter(|t| t.array && t.rest_state == JobState::Activated) {
            self.materialise(task.seq, seq, effects);
        }
    }

    /// Creates the record of an array job, in the state that those without a record have.
    pub(super) fn materialise(&mut self, task_seq: u64, seq: u64, effects: &mut Effects) -> bool {
        let lacks_record = |task: &Task| task.position(seq).is_some_and(|position| task.is_unmade(position));
        let Some(task) = self.tasks.edit_if(task_seq, lacks_record) else { return false };
        let mut job = task.unmade(seq);
        task.take_unmade((seq - task.first()) as u32);
        let since_ms = if self.level.dates_unmade_jobs() { job.changed_ms } else { u64::MAX };
        job.changed_ms = since_ms.min(self.now_ms);
        self.classes.retain(job.class);
        self.unmade -= 1;
        if job.state == JobState::Defined {
            effects.timers.push((job.ready_ms, seq));
        }
        self.tallies.add(&job);
        self.jobs.insert(job);
        true
    }

    /// Ends leases whose worker is silent. If a job has been leased again, its attempt no longer matches.
    pub(super) fn expire(&mut self, jobs: &[(u64, u32)], effects: &mut Effects) -> Reply {
        for &(seq, attempt) in jobs {
            let Some(job) = self.jobs.get(seq) else { continue };
            if !job.state.is_leased() || job.attempt != attempt {
                continue;
            }
            self.signal(seq, true, effects);
            self.end_attempt(seq, Reason::LostHeartbeat, lost_heartbeat(), Outcome::Failed, None, effects);
        }
        Reply::Done
    }

    /// Ends leases that never reached their session. The attempt does not count.
    pub(super) fn unheld(&mut self, session: u64, jobs: &[(u64, u32)], effects: &mut Effects) -> Reply {
        for &(seq, attempt) in jobs {
            let leased = |job: &Job| job.state.is_leased() && job.attempt == attempt && job.session == session;
            if self.jobs.get(seq).is_some_and(leased) {
                self.end_attempt(seq, Reason::Unheld, Report::default(), Outcome::Released, None, effects);
            }
        }
        Reply::Done
    }

    /// Ends an attempt without success: the job ends, or is retried.
    pub(super) fn end_attempt(
        &mut self,
        seq: u64,
        reason: Reason,
        report: Report,
        outcome: Outcome,
        then: Option<Then>,
        effects: &mut Effects,
    ) {
        let (for_good, given_back) = (outcome == Outcome::FailedForGood, outcome.gives_back());
        if outcome == Outcome::NotStarted {
            self.note_failed_start(seq, effects);
        }
        let return_wait_ms = given_back.then(|| self.note_return(seq, outcome, &report));
        let job = self.jobs.get(seq).expect("the caller holds a live job").clone();
        if job.kill != 0 {
            return self.end_job(seq, JobState::Cancelled, Reason::Killed, report, effects);
        }
        let last_attempt = job.last_attempt;
        let (for_good, job) = match then {
            Some(Then::Stop) => (true, job),
            _ if !given_back && self.outgrew_estimate(&job, &report).is_some() => (for_good, self.not_counted(job)),
            Some(Then::Free) => (for_good, self.not_counted(job)),
            _ if reason == Reason::LostHeartbeat && self.level.spares_lost_attempts() => {
                (for_good, self.not_counted(job))
            }
            _ => (for_good, job),
        };
        if for_good || job.attempt >= job.last_attempt {
            return self.end_job(seq, JobState::Failed, reason, report, effects);
        }
        if !given_back {
            self.note_failure(seq, reason);
        }
        let task = self.tasks.get(job.task).expect("a live job has a live task");
        let closed = match job.reason {
            _ if task.too_many_failed() => Some(Reason::TooManyFailures),
            _ if self.has_expired(&task) => Some(Reason::Expired),
            reason => Some(reason).filter(|reason| *reason == Reason::TaskDone),
        };
        if let Some(closed) = closed {
            // The task's other jobs without a lease have been closed, so this one must not be retried.
            let (state, reason) = if given_back { (JobState::Closed, closed) } else { (JobState::Failed, reason) };
            return self.end_job(seq, state, reason, report, effects);
        }
        let wait = return_wait_ms.unwrap_or_else(|| task.retry.wait_ms(seq, job.attempt - self.ignored_leases(seq)));
        if self.is_too_frequent_to_log(seq, outcome) {
            self.logged.remove(&seq);
        } else {
            self.log_attempt(&job, reason, job.last_attempt == last_attempt, &report, effects);
        }
        self.holders.release(job.session);
        self.prepare_next(&job, then, given_back, &report, effects);
        let ready_ms = self.now_ms.saturating_add(wait);
        if job.reason == Reason::Held || self.tasks.live(job.task).is_paused() {
            self.set_state(seq, JobState::Throttled, Reason::Held, effects);
            self.jobs.edit(seq).expect("just set").ready_ms = ready_ms;
        } else if self.tasks.live(job.task).awaits_build() {
            self.jobs.edit(seq).expect("the caller holds a live job").ready_ms = ready_ms;
            self.advance(seq, Reason::BackOff, effects);
            self.touch(job.task);
        } else if reason == Reason::Postponed {
            self.make_ready(seq, ready_ms, reason, effects);
        } else {
            self.make_ready(seq, ready_ms, Reason::BackOff, effects);
            if given_back && !has_run(&job, &report) && job.attempt <= PLACE_KEPT_ATTEMPTS {
                effects.returned.insert(seq);
            }
            if outcome == Outcome::Failed
                && job.home != 0
                && job.last_attempt == last_attempt
                && self.level.counts_failure_runs()
            {
                self.weigh_retry(job.task, effects);
            }
        }
    }

    /// Allows one more attempt because the last one was not the job's fault, up to three times the owner's maximum. If
    /// the owner allowed only one, the job must not run twice.
    fn not_counted(&mut self, mut job: Job) -> Job {
        let allowed = self.tasks.live(job.task).retry.max_attempts;
        let most = allowed.saturating_mul(3).min(ATTEMPTS_MAX) + self.ignored_leases(job.seq);
        if allowed > 1 && job.last_attempt < most.min(self.level.leases_max()) {
            job.last_attempt += 1;
            self.jobs.edit(job.seq).expect("the caller holds a live job").last_attempt = job.last_attempt;
        }
        job
    }

    /// Returns the job to the queue from which it was leased, with what its next attempt needs.
    fn prepare_next(
        &mut self,
        job: &Job,
        then: Option<Then>,
        given_back: bool,
        report: &Report,
        effects: &mut Effects,
    ) {
        let key = &self.classes.get(job.class).key;
        let avoid = match then {
            Some(Then::Elsewhere) => key.queue,
            // The fault was the site's.
            Some(Then::Free) if self.level.avoids_faulty_queues() => key.queue,
            _ if given_back => key.avoid,
            _ => 0,
        };
        let more = self.more_for(job, then, given_back, report);
        let task = self.tasks.live(job.task);
        let of_task = &self.classes.get(task.class).key;
        let cores = if task.array { of_task.cores } else { key.cores };
        let is_outdated = self.level.amends_next_attempt() && (cores, &of_task.group) != (key.cores, &key.group);
        let group = is_outdated.then(|| of_task.group.clone());
        if job.home == 0 && avoid == key.avoid && more.is_none() && !is_outdated {
            return;
        }
        let next = |key: &mut ClassKey| {
            key.avoid = avoid;
            if job.home != 0 {
                key.queue = job.home;
            }
            more.iter().for_each(|more| more(key));
            if let Some(group) = group {
                key.group = group;
                key.resize(cores, key.memory_mib);
            }
        };
        if self.reclass(job.seq, next, effects) {
            self.set_home(job.seq, 0);
        }
    }

    /// Records that workers are preparing or running jobs. Never goes back, as in PanDA.
    pub(super) fn phase(&mut self, jobs: &[(u64, u32, u8)], effects: &mut Effects) -> Reply {
        for &(seq, attempt, phase) in jobs {
            let (state, from): (_, &[JobState]) = match phase {
                1 => (JobState::Starting, &[JobState::Sent]),
                2 => (JobState::Running, &[JobState::Sent, JobState::Starting]),
                _ => continue,
            };
            let advances = |job: &Job| job.attempt == attempt && from.contains(&job.state);
            let Some(job) = self.jobs.edit_if(seq, advances) else { continue };
            if state == JobState::Running {
                // A worker that prepares nothing began at once, and reports it with its next heartbeat.
                let at_once = self.level.starts_with_lease() && job.state == JobState::Sent;
                job.started_ms = if at_once { job.leased_ms } else { self.now_ms };
            }
            let reason = job.reason;
            self.set_state(seq, state, reason, effects);
        }
        Reply::Done
    }
}

/// PanDA's dispatcher error 100.
fn lost_heartbeat() -> Report {
    Report { errors: vec![("jobDispatcher".into(), 100, "lost heartbeat".into())], ..Report::default() }
}
