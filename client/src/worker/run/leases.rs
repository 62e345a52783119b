//! Accepts or returns new leases, and starts their jobs.

use super::{Run, unix_ms};
use crate::worker::handlers::Call;
use crate::worker::held::Taken;
use crate::worker::job::Job;
use crate::worker::outcome::JobOutcome;
use crate::worker::suspects::{self, is_suspect};
use moso_proto::v1::{Lease, LeaseReply, ReleaseCause};
use std::time::{Duration, Instant};

/// If an empty answer comes faster than this, the node did not wait for jobs. The worker then pauses before the next
/// request.
const EMPTY_FAST: Duration = Duration::from_millis(100);
/// How soon a worker reports that a new job runs, if it has only this many jobs: heartbeats list all of them.
const REPORT: Duration = Duration::from_secs(1);
const REPORT_JOBS_MAX: usize = 64;

impl Run {
    pub(super) fn on_leases(&mut self, reply: LeaseReply, now: Instant) {
        let granted = self.session.granted_at(&reply).map_or(now, |at| at.min(now));
        if let Some(fault) = reply.fault {
            self.on_fault(fault, now);
        } else if !reply.leases.is_empty() {
            self.lease_backoff.reset();
            self.restraint.leased(now);
            (self.lease_after, self.leased_at) = (now, now);
        } else if self.asked_ahead {
            self.prefetch.ran_dry();
        } else if now.duration_since(self.asked_at) < EMPTY_FAST {
            self.lease_after = now + self.lease_backoff.wait();
        }
        if reply.unsettled {
            self.heartbeat_at = now;
        }
        let has_new = !reply.leases.is_empty();
        let was_idle = !self.beats();
        if has_new && reply.leases.iter().all(|lease| self.held.conflicts_with(lease, self.slots())) {
            self.lease_after = now + suspects::DECLINE_PAUSE;
        }
        self.starting.reserve(reply.leases.len().min(self.slots()));
        for lease in reply.leases {
            self.on_lease(lease, granted, now);
        }
        if was_idle {
            self.schedule_heartbeat(granted);
        } else if let Some(interval) = self.held.heartbeat_interval() {
            // A new queue may need a shorter interval.
            self.heartbeat_at = self.heartbeat_at.min(granted + interval);
        }
        if has_new && self.held.len() <= REPORT_JOBS_MAX {
            self.heartbeat_at = self.heartbeat_at.min(now + REPORT);
        }
    }

    fn on_lease(&mut self, lease: Lease, granted: Instant, now: Instant) {
        let (id, attempt) = (lease.job_id, lease.attempt);
        let needs = lease.needs.unwrap_or_default();
        let starts = self.prefetch.len() == 0 && self.has_room()(&needs, &lease.counts);
        // A request that is sent again on a new stream offers the time that was left when it was made.
        let is_late = self.worker.lifetime.left_s(now).is_some_and(|left| lease.run_s > left.max(1));
        // The reply was held up, for example because this process was stopped. The job may have finished elsewhere.
        let is_stale = now - granted > Duration::from_millis(lease.ttl_ms.into()) / 2;
        let cause = if self.is_draining() || is_late || is_stale || !(starts || self.prefetch.has_room()) {
            ReleaseCause::Routine
        } else if self.held.conflicts_with(&lease, self.slots()) {
            ReleaseCause::Declined
        } else {
            match self.held.insert(lease, granted, if starts { unix_ms() } else { 0 }) {
                Taken::Twice => return,
                Taken::New(job) if starts => return self.start(job, now),
                Taken::New(job) => return self.prefetch.push(job, now),
                Taken::Busy => ReleaseCause::Declined,
            }
        };
        self.push(JobOutcome::released_for(cause).into_result(id, attempt, 0), now);
    }

    fn start(&mut self, job: Job, now: Instant) {
        match is_suspect(job.lost_workers) && self.slots() > 1 {
            true => self.delayed.push_back((now + suspects::START_DELAY, job)),
            false => self.starting.push(job),
        }
    }

    /// Passes the starting jobs to the handlers. Their timeouts count from now.
    pub(super) fn hand_over(&mut self, now: Instant) {
        if self.starting.is_empty() {
            return;
        }
        for job in &self.starting {
            if let Some(limit) = job.wall_time.filter(|_| self.worker.enforces_timeouts) {
                self.held.set_deadline(job.id, now, limit);
            }
        }
        self.handlers.call(Call::Start(std::mem::take(&mut self.starting)));
    }

    pub(super) fn start_delayed(&mut self, now: Instant) {
        while let Some((_, job)) = self.delayed.pop_front_if(|(at, job)| *at <= now || job.stop().is_some()) {
            match job.stop() {
                Some(_) => self.on_done((job.id, job.attempt, JobOutcome::cancelled()), now),
                None => self.starting.push(job),
            }
        }
    }

    /// Starts prefetched jobs in their order, and ends those that must not start.
    pub(super) fn start_prefetched(&mut self, now: Instant) {
        self.prefetch.forget(now);
        while let Some(deadline) = self.prefetch.deadline() {
            let (back, has_room) = (self.is_draining() || deadline <= now, self.has_room());
            let leaves = |job: &Job| back || job.stop().is_some() || has_room(&job.needs, &job.counts);
            let Some(job) = self.prefetch.pop_if(leaves) else { return };
            match job.stop() {
                Some(_) => self.on_done((job.id, job.attempt, JobOutcome::cancelled()), now),
                None if back => {
                    self.on_done((job.id, job.attempt, JobOutcome::released_for(ReleaseCause::Routine)), now)
                }
                None => {
                    self.held.start(job.id, unix_ms());
                    self.start(job, now);
                }
            }
        }
    }
}
