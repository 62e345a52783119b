//! The contents of heartbeats, and what their answers confirm.

use super::{Entry, Held};
use crate::limits::HEARTBEATS_OPEN_MAX;
use crate::worker::signal::Stop;
use moso_proto::progress::REPORTS_MAX;
use moso_proto::v1::{Heartbeat, HeartbeatReply, Measures, ProgressReport};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Maximum number of jobs whose waiting one heartbeat reports.
const WAITS_MAX: usize = 256;
/// Shortest time between a heartbeat and an early one that reports progress.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The same for each job held, because a heartbeat lists them all.
const PROGRESS_INTERVAL_PER_JOB: Duration = Duration::from_millis(1);

impl Held {
    /// The shortest interval that a lease asks for; `None`: there are no jobs or results.
    pub fn heartbeat_interval(&self) -> Option<Duration> {
        self.entries.values().map(|entry| entry.heartbeat).chain(self.ended.map(|(heartbeat, _)| heartbeat)).min()
    }

    /// The duration of the shortest lease; `None`: there are no jobs or results.
    pub fn shortest_ttl(&self) -> Option<Duration> {
        self.entries.values().map(|entry| entry.ttl).chain(self.ended.map(|(_, ttl)| ttl)).min()
    }

    /// All results are acknowledged, so the leases of their jobs need no more heartbeats.
    pub fn forget_ended(&mut self) {
        self.ended = None;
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
                self.has_told |= entry.stop.send(Stop::Lost);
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
                self.has_told |= entry.stop.send(Stop::Lost);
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
}
