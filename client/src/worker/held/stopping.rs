//! When jobs must stop: after a timeout, when their lease is no longer confirmed, or on request.

use super::Held;
use crate::worker::signal::Stop;
use moso_proto::v1::{CommandKind, JobCommand};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

impl Held {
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
                self.has_told = true;
                if entry.stop.state().is_timed_out {
                    tracing::warn!(job, attempt = entry.attempt, "the job timed out after {} s", entry.timeout_s);
                }
            }
        }
        self.next_deadline = self.entries.values().filter_map(|entry| entry.deadline).min();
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
        self.has_told |= fenced > 0;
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
            self.has_told |= entry.stop.send(stop);
        }
    }

    /// Stops every job.
    pub fn stop_all(&mut self) {
        for entry in self.entries.values() {
            self.has_told |= entry.stop.send(Stop::Shutdown);
        }
    }

    /// When to call [`find_stuck`](Self::find_stuck) next, unless a job is told to stop before.
    pub fn stuck_at(&self, now: Instant) -> Option<Instant> {
        if self.has_told { Some(now) } else { self.stuck_at }
    }

    /// Notes the jobs that still run `limit` after they were told to stop at once. Returns those that are new.
    pub fn find_stuck(&mut self, limit: Duration, now: Instant) -> Vec<u64> {
        let mut new = Vec::new();
        if self.stuck_at(now).is_none_or(|at| at > now) {
            return new;
        }
        (self.has_told, self.stuck_at) = (false, None);
        for (&id, entry) in self.entries.iter_mut().filter(|(_, entry)| entry.stop.state().at_once().is_some()) {
            match entry.told_at.get_or_insert(now).checked_add(limit) {
                Some(at) if at <= now => new.extend(self.stuck.insert(id, entry.attempt).is_none().then_some(id)),
                at => self.stuck_at = self.stuck_at.into_iter().chain(at).min(),
            }
        }
        new
    }

    /// The attempts of the stuck jobs.
    pub fn stuck(&self) -> &BTreeMap<u64, u32> {
        &self.stuck
    }
}
