//! A worker that holds many jobs at once, and sends heartbeats until each job's time is over.

use crate::harness::ledger::Ending;
use crate::harness::mark::Mark;
use crate::harness::run::Run;
use crate::harness::workers::account::{Account, Held, LEASE_WAIT_MS};
use crate::harness::workers::lease_check::{Checks, LeaseCheck};
use crate::harness::workers::worker::{Work, drive, heartbeat, lease_request};
use anyhow::{Context, Result};
use moso_client::v1::{Heartbeat, HeartbeatReply, JobResult, LeaseReply, ResultAck};
use moso_client::{NodeRef, Session, SessionOptions, Turn};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Jobs that end within this time of each other share a frame.
const TICK_US: u64 = 2_000;
const CHECK_TICK_US: u64 = 20_000;
const SLEEP_MAX_US: u64 = 1_000_000;
const RESULTS_MAX: usize = 1_000;
/// Maximum number of unacknowledged reports. Further jobs keep running until there is room.
const UNACKED_MAX: usize = 50_000;
/// Maximum number of unanswered heartbeats of a worker that floods.
const FLOOD_OPEN: usize = 4;

/// How long a leased job runs (µs), and how it ends.
pub type JobPlan = Arc<dyn Fn(&Mark) -> (u64, Ending) + Send + Sync>;

#[derive(Clone)]
pub struct Plan {
    /// The queues take turns at being first in a lease request.
    pub queues: Vec<String>,
    pub job: JobPlan,
    /// When this becomes true, every job ends at once.
    pub release: watch::Receiver<bool>,
    pub lease_jobs: u32,
    /// Maximum number of jobs that the worker holds at once.
    pub slots: usize,
    pub heartbeat_jobs: usize,
    /// How often each job is named in a heartbeat, µs; 0: as the lease says.
    pub heartbeat_us: u64,
    /// Send heartbeats as fast as they are answered.
    pub flood: bool,
    /// Leases that all holders together still want; `None`: all they can get.
    pub wanted: Option<Arc<AtomicI64>>,
    pub checks: Option<Checks>,
}

impl Plan {
    /// Takes all jobs that there are, with the heartbeats that their leases ask for.
    pub fn new(queues: Vec<String>, job: JobPlan, release: watch::Receiver<bool>) -> Plan {
        let (lease_jobs, heartbeat_jobs, heartbeat_us) = (1_000, 1_000, 0);
        let (slots, flood, wanted, checks) = (usize::MAX, false, None, None);
        Plan { queues, job, release, lease_jobs, slots, heartbeat_jobs, heartbeat_us, flood, wanted, checks }
    }
}

struct Slot {
    held: Held,
    end_us: u64,
    ending: Ending,
}

#[derive(Default)]
struct Jobs {
    slots: BTreeMap<u64, Slot>,
    /// End time (µs) and id of each job, the earliest first.
    ends: BTreeSet<(u64, u64)>,
}

impl Jobs {
    /// Jobs and attempts, from this job on.
    fn from(&self, job: u64) -> impl Iterator<Item = (u64, u32)> {
        self.slots.range(job..).map(|(job, slot)| (*job, slot.held.attempt))
    }

    fn insert(&mut self, slot: Slot) {
        let job = slot.held.job_id;
        // If the job was leased again, the earlier attempt is over.
        self.remove(job);
        self.ends.insert((slot.end_us, job));
        self.slots.insert(job, slot);
    }

    fn remove(&mut self, job: u64) -> Option<Slot> {
        let slot = self.slots.remove(&job)?;
        self.ends.remove(&(slot.end_us, job));
        Some(slot)
    }

    fn pop_due(&mut self, now_us: u64) -> Option<Slot> {
        let (_, job) = *self.ends.first().filter(|(end_us, _)| *end_us <= now_us)?;
        self.remove(job)
    }

    fn next_end_us(&self) -> u64 {
        self.ends.first().map_or(u64::MAX, |(end_us, _)| *end_us)
    }
}

struct Holder {
    run: Arc<Run>,
    plan: Plan,
    account: Account,
    jobs: Jobs,
    /// Reports for jobs that another run left behind.
    leftovers: Vec<JobResult>,
    released: bool,
    /// The job with which the next heartbeat message begins.
    cursor: u64,
    next_beat_us: u64,
    beat_interval_us: u64,
    /// Heartbeats without a reply: their numbers and when they were sent.
    beats: VecDeque<(u64, u64)>,
    check: LeaseCheck,
}

/// Leases and holds jobs until the run stops.
pub async fn hold(run: Arc<Run>, index: usize, plan: Plan) -> Result<()> {
    let options = SessionOptions { worker: format!("bench-{index}"), node: Some(NodeRef::Index(index)) };
    let mut session = run.client.session(options).await.context("cannot open a session")?;
    let mut holder = Holder {
        beat_interval_us: plan.heartbeat_us.max(1),
        account: Account::new(run.clone()),
        run: run.clone(),
        plan,
        jobs: Jobs::default(),
        leftovers: Vec::new(),
        released: false,
        cursor: 0,
        next_beat_us: 0,
        beats: VecDeque::new(),
        check: LeaseCheck::default(),
    };
    drive(&mut session, &mut holder, run.stopped()).await?;
    run.release(holder.jobs.slots.len() as u64);
    // A failure to close the session does not affect the result.
    let _ = session.close().await;
    Ok(())
}

impl Work for Holder {
    fn turn(&mut self, session: &Session) -> Turn {
        let now_us = self.run.now_us();
        let mut results = self.due_results(session.unacked(), now_us);
        results.append(&mut self.leftovers);
        let mut turn = Turn {
            results,
            ..self.account.settle(session, self.jobs.slots.len(), self.jobs.from(0)).unwrap_or_default()
        };
        let seq = session.heartbeat_seq() + 1;
        if turn.heartbeat.is_none() {
            turn.heartbeat = self.check.heartbeat(seq, now_us).or_else(|| self.due_beat(now_us));
        }
        if turn.heartbeat.is_some() {
            self.beats.push_back((seq, now_us));
        }
        if self.wants_lease(session) {
            let free = u32::try_from(self.plan.slots - self.jobs.slots.len()).unwrap_or(u32::MAX);
            turn.lease = Some(lease_request(&self.plan.queues, self.plan.lease_jobs.min(free), LEASE_WAIT_MS));
            self.plan.queues.rotate_left(1);
        }
        turn
    }

    fn wakes_at(&self, _: &Session) -> Option<Instant> {
        Some(self.run.moment(self.wake_us()))
    }

    fn on_leases(&mut self, session: &Session, reply: LeaseReply) -> Result<()> {
        let leases = self.account.on_leases(session, reply, &mut self.leftovers)?.unwrap_or_default();
        let now_us = self.run.now_us();
        if self.jobs.slots.is_empty() && !leases.is_empty() {
            self.begin_beats(now_us, leases[0].heartbeat_ms, leases.len());
        }
        if let Some(wanted) = &self.plan.wanted {
            wanted.fetch_sub(leases.len() as i64, Relaxed);
        }
        for held in leases {
            let (run_us, ending) = (self.plan.job)(&held.mark);
            self.jobs.insert(Slot { held, end_us: now_us.saturating_add(run_us), ending });
        }
        Ok(())
    }

    fn on_results(&mut self, _: &Session, ack: ResultAck) {
        self.account.on_results(ack);
    }

    fn on_heartbeat(&mut self, _: &Session, reply: HeartbeatReply) {
        // Replies that are ready together come as one, with the number of the last.
        while let Some((_, sent_us)) = self.beats.pop_front_if(|(seq, _)| *seq <= reply.seq) {
            self.record_beat(sent_us);
        }
        if let (true, Some(checks)) = (self.check.answered(reply.seq, &reply.unknown), &self.plan.checks) {
            checks.passed.add(1);
        }
        for job in reply.lost {
            if self.jobs.remove(job).is_some() {
                self.run.release(1);
                self.run.leases_lost.add(1);
                if let Some(wanted) = &self.plan.wanted {
                    wanted.fetch_add(1, Relaxed);
                }
            }
        }
    }

    fn on_broken(&mut self, _: &Session) {
        // Heartbeats on the old stream stay without a reply; the time they waited counts.
        while let Some((_, sent_us)) = self.beats.pop_front() {
            self.record_beat(sent_us);
        }
    }

    fn on_reconnected(&mut self) {
        self.run.reconnects.add(1);
        // The new stream's node has heard nothing yet.
        self.next_beat_us = self.run.now_us();
    }

    async fn woken(&mut self) {
        let Holder { plan, released, check, jobs, .. } = self;
        let next_check = async {
            match &mut plan.checks {
                Some(checks) => checks.next().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = plan.release.wait_for(|now| *now), if !*released => *released = true,
            () = next_check => check.start(jobs.from(0)),
        }
    }
}

impl Holder {
    fn record_beat(&self, sent_us: u64) {
        self.run.heartbeats.record(Duration::from_micros(self.run.now_us() - sent_us));
    }

    fn due_results(&mut self, unacked: usize, now_us: u64) -> Vec<JobResult> {
        let mut results = Vec::new();
        let room = UNACKED_MAX.saturating_sub(unacked);
        while results.len() < RESULTS_MAX.min(room) {
            let Some(slot) = self.jobs.pop_due(if self.released { u64::MAX } else { now_us }) else { break };
            results.push(self.account.report(&slot.held, slot.ending, slot.end_us.min(now_us)));
        }
        results
    }

    /// The next heartbeat message if it is due. Messages spread over the interval.
    fn due_beat(&mut self, now_us: u64) -> Option<Heartbeat> {
        let held = self.jobs.slots.len();
        let due = if self.plan.flood { self.beats.len() < FLOOD_OPEN } else { now_us >= self.next_beat_us };
        if held == 0 || self.released || !due {
            return None;
        }
        let mut jobs: Vec<_> = self.jobs.from(self.cursor).take(self.plan.heartbeat_jobs).collect();
        if jobs.is_empty() {
            jobs.extend(self.jobs.from(0).take(self.plan.heartbeat_jobs));
        }
        self.cursor = jobs.last().map_or(0, |(job, _)| job + 1);
        let messages = held.div_ceil(self.plan.heartbeat_jobs) as u64;
        let step_us = self.beat_interval_us / messages;
        // After a stall messages are not sent all at once.
        self.next_beat_us = (self.next_beat_us + step_us).max(now_us.saturating_sub(step_us));
        Some(heartbeat(jobs.into_iter()))
    }

    fn wants_lease(&self, session: &Session) -> bool {
        let enough = self.plan.wanted.as_ref().is_some_and(|wanted| wanted.load(Relaxed) <= 0);
        self.jobs.slots.len() < self.plan.slots && !session.awaits_lease() && (!enough || self.released)
    }

    /// Schedules the heartbeats of a worker that had no jobs: the last of the new ones is named one interval from now.
    fn begin_beats(&mut self, now_us: u64, heartbeat_ms: u32, jobs: usize) {
        if self.plan.heartbeat_us == 0 {
            self.beat_interval_us = u64::from(heartbeat_ms.max(1_000)) * 1_000;
        }
        self.next_beat_us = now_us + self.beat_interval_us / jobs.div_ceil(self.plan.heartbeat_jobs).max(1) as u64;
    }

    fn wake_us(&self) -> u64 {
        let now_us = self.run.now_us();
        let mut wake_us = self.jobs.next_end_us().max(now_us + TICK_US);
        if !self.jobs.slots.is_empty() && !self.plan.flood {
            wake_us = wake_us.min(self.next_beat_us.max(now_us + TICK_US));
        }
        if self.check.is_open() {
            wake_us = wake_us.min(now_us + CHECK_TICK_US);
        }
        wake_us.min(now_us + SLEEP_MAX_US)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(job_id: u64, attempt: u32, end_us: u64) -> Slot {
        let mark = Mark { run: 1, record: 0, intended_us: 0 };
        let held = Held { job_id, attempt, mark, heartbeat_ms: 15_000 };
        Slot { held, end_us, ending: Ending::Finished }
    }

    #[test]
    fn jobs_end_in_the_order_of_their_ends() {
        let mut jobs = Jobs::default();
        for job in 0..100u64 {
            jobs.insert(slot(job, 1, job * 37 % 100));
        }
        assert!(jobs.remove(5).is_some() && jobs.remove(5).is_none());
        let mut ends = Vec::new();
        while let Some(slot) = jobs.pop_due(49) {
            assert_ne!(slot.held.job_id, 5);
            ends.push(slot.end_us);
        }
        assert!(ends.is_sorted());
        // All that end by 49. Job 5 was removed.
        assert_eq!((ends.len(), jobs.slots.len()), (50, 49));
        assert_eq!(jobs.next_end_us(), 50);
    }

    #[test]
    fn a_job_leased_again_ends_by_its_last_lease() {
        let mut jobs = Jobs::default();
        jobs.insert(slot(1, 1, 10));
        jobs.insert(slot(1, 2, 20));
        assert!(jobs.pop_due(15).is_none());
        assert_eq!(jobs.pop_due(25).map(|s| s.held.attempt), Some(2));
        assert!(jobs.slots.is_empty() && jobs.ends.is_empty());
    }
}
