//! The leader's record of its shard's leases: when each was last extended, and which have expired.
//!
//! Heartbeats are never logged, so a new leader grants every lease its full duration again. A lease is checked at its
//! earliest possible end, or sooner if that is far away, and rescheduled if heartbeats have arrived. A million leases
//! thus cost a few thousand checks a second, and a heartbeat costs one store.
//!
//! All times are milliseconds of the leader's monotonic clock.

use crate::limits::{EXPIRIES_PER_SECOND_MIN, EXPIRY_SESSIONS_MIN, EXPIRY_WINDOW_MS, LEASE_BUCKET_MS, LEASE_LOOK_MS};
use moso_queue::base::hash::mix;
use moso_queue::{Job, Machine};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// When leases expire.
#[derive(Clone, Copy, Debug)]
pub struct ExpiryPolicy {
    /// Added to the lease duration.
    pub grace_ms: u64,
    /// If more than this percentage of all sessions falls silent within ten seconds, expiry is paused.
    pub breaker_percent: u64,
}

/// An expired lease: job and attempt.
struct Silent {
    lease: (u64, u32),
    session: u64,
    ttl_ms: u64,
}

/// Leases by the time of their next check.
pub struct LeaseTable {
    buckets: BTreeMap<u64, Vec<(u64, u32)>>,
    /// Number of leases in them.
    filed: usize,
    /// (time, session) of recent expiries, for the breaker.
    recent: VecDeque<(u64, u64)>,
    /// When the circuit breaker allows expiry again.
    held_until_ms: u64,
    /// Sessions whose expiry was postponed, and until when. Each gets one more lease duration, and only one.
    held: BTreeMap<u64, u64>,
    budget: u64,
    budget_ms: u64,
    /// How often the circuit breaker has paused expiry.
    pub breaks: u64,
}

impl LeaseTable {
    /// Schedules all leases of the machine. Each lasts its full duration from now, plus up to a quarter, so that they
    /// do not all end at once.
    pub fn new(machine: &mut Machine, now_ms: u64, policy: ExpiryPolicy) -> Self {
        let mut table = LeaseTable {
            buckets: BTreeMap::new(),
            filed: 0,
            recent: VecDeque::new(),
            held_until_ms: 0,
            held: BTreeMap::new(),
            budget: 0,
            budget_ms: now_ms,
            breaks: 0,
        };
        let mut leases = Vec::new();
        machine.for_each_volatile(|mut job| {
            job.set_reserved(false);
            job.set_phase(0);
            if job.state.is_leased() {
                let ttl = u64::from(job.ttl_ms);
                job.set_beat_ms(now_ms + mix(job.seq) % (ttl / 4).max(1));
                leases.push((job.seq, job.attempt, job.beat_ms + ttl + policy.grace_ms));
            }
        });
        // Sorted by number: the loop above follows the order of slots, which differs between replicas.
        leases.sort_unstable();
        leases.into_iter().for_each(|(seq, attempt, due)| table.file((seq, attempt), due, now_ms));
        table
    }

    /// Schedules the check of a lease that ends no earlier than `due_ms`.
    fn file(&mut self, lease: (u64, u32), due_ms: u64, now_ms: u64) {
        let look_ms = due_ms.min(now_ms + LEASE_LOOK_MS);
        self.buckets.entry(look_ms / LEASE_BUCKET_MS + 1).or_default().push(lease);
        self.filed += 1;
    }

    pub fn leased(&mut self, machine: &mut Machine, seq: u64, now_ms: u64, policy: ExpiryPolicy) {
        if let Some(mut job) = machine.job_volatile(seq).filter(|j| j.state.is_leased()) {
            job.set_beat_ms(now_ms);
            let due = now_ms + u64::from(job.ttl_ms) + policy.grace_ms;
            self.file((seq, job.attempt), due, now_ms);
        }
    }

    /// Extends all leases after `gap_ms` in which heartbeats could not be received.
    pub fn stalled(&mut self, machine: &mut Machine, gap_ms: u64, now_ms: u64) {
        let leased: Vec<u64> = machine.jobs().leased().map(|job| job.seq).collect();
        for seq in leased {
            if let Some(mut job) = machine.job_volatile(seq) {
                job.set_beat_ms(job.beat_ms.max(now_ms.min(job.beat_ms + gap_ms)));
            }
        }
    }

    /// Jobs whose leases have expired at `now_ms`, with their attempts. The caller proposes their expiry. Call this
    /// only while no other replica can lead. `is_protected`: the job keeps its lease although its worker is silent.
    pub fn expired(
        &mut self,
        machine: &Machine,
        now_ms: u64,
        policy: ExpiryPolicy,
        is_protected: impl Fn(&Job) -> bool,
    ) -> Vec<(u64, u32)> {
        self.refill(machine, now_ms);
        let mut silent = Vec::new();
        let mut again = Vec::new();
        while let Some(bucket) = self.buckets.first_entry().filter(|b| *b.key() * LEASE_BUCKET_MS <= now_ms) {
            self.filed -= bucket.get().len();
            for (seq, attempt) in bucket.remove() {
                // A later lease of the same job is scheduled separately.
                let Some(job) = machine.job(seq).filter(|j| j.state.is_leased() && j.attempt == attempt) else {
                    continue;
                };
                let (session, ttl_ms) = (job.session, u64::from(job.ttl_ms));
                let due = job.beat_ms + ttl_ms + policy.grace_ms;
                if due > now_ms {
                    // The session sent a heartbeat after its expiry was postponed.
                    if self.held.get(&session).is_some_and(|until| job.beat_ms + ttl_ms > *until) {
                        self.held.remove(&session);
                    }
                    again.push(((seq, attempt), due));
                } else if is_protected(job) {
                    again.push(((seq, attempt), now_ms + ttl_ms / 4));
                } else {
                    silent.push(Silent { lease: (seq, attempt), session, ttl_ms });
                }
            }
        }
        again.into_iter().for_each(|(lease, due)| self.file(lease, due, now_ms));
        let silent = self.hold_back(machine, silent, now_ms, policy);
        self.limit(silent, now_ms)
    }

    /// Updates the number of expiries allowed: 100 or 2 % of the leases per second, whichever is more, saved up for at
    /// most a second.
    fn refill(&mut self, machine: &Machine, now_ms: u64) {
        let leased: u64 = machine.classes().iter().map(|(_, class)| class.leased()).sum();
        let per_second = EXPIRIES_PER_SECOND_MIN.max(leased / 50);
        let passed = now_ms.saturating_sub(self.budget_ms).min(1_000);
        self.budget = (self.budget + per_second * passed / 1_000).min(per_second);
        if per_second * passed >= 1_000 {
            self.budget_ms = now_ms;
        }
    }

    /// Applies the breaker, and reschedules the leases whose expiry it postpones. Each silent session gets one more
    /// lease duration, and only one, so that dead workers still lose their leases.
    fn hold_back(&mut self, machine: &Machine, silent: Vec<Silent>, now_ms: u64, policy: ExpiryPolicy) -> Vec<Silent> {
        let waited = |lease: &Silent| self.held.get(&lease.session).is_some_and(|until| *until <= now_ms);
        let (mut passing, fresh): (Vec<Silent>, Vec<Silent>) = silent.into_iter().partition(waited);
        if now_ms >= self.held_until_ms && self.trips(machine, &fresh, now_ms, policy) {
            // So many silent workers at once indicate a network failure.
            self.held_until_ms = now_ms + fresh.iter().map(|lease| lease.ttl_ms).max().unwrap_or(0);
            self.held.retain(|_, until| *until + EXPIRY_WINDOW_MS > now_ms);
            self.recent.clear();
            self.breaks += 1;
        }
        if now_ms >= self.held_until_ms {
            passing.extend(fresh);
            return passing;
        }
        for Silent { lease, session, ttl_ms } in fresh {
            let until = *self.held.entry(session).or_insert(now_ms + ttl_ms);
            self.file(lease, until, now_ms);
        }
        passing
    }

    /// Whether too many sessions have fallen silent within the window.
    fn trips(&mut self, machine: &Machine, fresh: &[Silent], now_ms: u64, policy: ExpiryPolicy) -> bool {
        while self.recent.front().is_some_and(|(time, _)| time + EXPIRY_WINDOW_MS < now_ms) {
            self.recent.pop_front();
        }
        let recent = self.recent.iter().map(|(_, session)| *session);
        let gone = fresh.iter().map(|lease| lease.session).chain(recent).collect::<BTreeSet<u64>>().len() as u64;
        !fresh.is_empty()
            && gone >= EXPIRY_SESSIONS_MIN
            && gone * 100 > machine.sessions() as u64 * policy.breaker_percent
    }

    /// Applies the rate limit, and reschedules the rest.
    fn limit(&mut self, mut silent: Vec<Silent>, now_ms: u64) -> Vec<(u64, u32)> {
        let allowed = (self.budget as usize).min(silent.len());
        self.budget -= allowed as u64;
        for late in silent.drain(allowed..) {
            self.file(late.lease, now_ms, now_ms);
        }
        for lease in &silent {
            let counted = self.held.contains_key(&lease.session)
                || self.recent.back().is_some_and(|(_, last)| *last == lease.session);
            if !counted {
                self.recent.push_back((now_ms, lease.session));
            }
        }
        silent.into_iter().map(|expired| expired.lease).collect()
    }

    pub fn memory_bytes(&self) -> usize {
        // On average, a third of a bucket is spare.
        self.filed * 24 + self.buckets.len() * 64 + self.held.len() * 24
    }
}
