//! Finds the queues and machines that fail what others finish.
//!
//! A place whose latest attempts have all failed has a *streak*. That alone blames nobody, because the jobs may be at
//! fault. But a long streak makes the place *suspect*: the jobs of the owners concerned then prefer other places. The
//! place is *to blame* once other places have finished so many of these jobs that chance is no explanation.

use super::Place;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Failures that make a place suspect, of attempts that began after its first one. Those that began before do not count:
/// of a thousand long jobs that start together, a few fail long before any can finish.
const LATER_FAILURES_MIN: u32 = 4;
/// Different jobs among the failures of a suspect place, and different machines among those of a suspect queue.
const DIFFERENT_MIN: usize = 3;
/// With failures of this many owners, a place is suspect for everybody.
const OWNERS_MAX: usize = 3;
/// A place is to blame if its failures would happen by chance less often than this.
const CHANCE: f64 = 1e-6;
/// An owner of whom nothing is known is taken to have one failure in this many attempts. So five failures are enough.
const PRIOR_ATTEMPTS: f64 = 20.0;
/// An owner's counts are halved at this sum, so that they follow the present jobs.
const TALLY_MAX: u32 = 200;
/// Failures kept of a streak.
const FAILURES_MAX: usize = 64;
/// Maximum streaks, and maximum jobs whose failures are remembered. Further ones are not followed.
const STREAKS_MAX: usize = 10_000;
const JOBS_MAX: usize = 100_000;
/// An owner's failures at a machine keep retries away from it for this long, ms.
const RECENT_MS: u64 = 600_000;
/// Everything is forgotten after this time without a failure, ms.
const KEEP_MS: u64 = 6 * 3_600_000;

/// Shard and number of a job or task.
pub type Number = (u16, u64);

/// An attempt that has ended.
#[derive(Clone, Debug)]
pub struct Attempt {
    pub job: Number,
    pub task: Number,
    pub owner: Arc<str>,
    /// See [`ClassKey::handler`](crate::ClassKey::handler).
    pub handler: Arc<str>,
    pub place: Place,
    pub leased_ms: u64,
    pub ended_ms: u64,
}

/// What a leader knows of a failed attempt besides.
#[derive(Clone, Debug, Default)]
pub struct Circumstances {
    /// For people.
    pub error: String,
    /// Jobs like it have been running for much longer at another machine of its queue, or at another queue.
    pub runs_at_other_machine: bool,
    pub runs_at_other_queue: bool,
    /// Jobs that run at its queue.
    pub running: u64,
}

/// What dispatch needs to know of a streak.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Mark {
    /// Number of different jobs that failed.
    pub jobs: usize,
    pub is_suspect: bool,
    /// Whose jobs failed, at most [`OWNERS_MAX`].
    owners: Vec<Arc<str>>,
    /// Their handlers, at most [`FAILURES_MAX`]. Other nodes are not told.
    #[serde(skip)]
    handlers: BTreeSet<Arc<str>>,
    /// Jobs like the last one that failed run well elsewhere.
    pub others_run: bool,
    /// They do so at other machines of the same queue.
    pub neighbours_run: bool,
}

impl Mark {
    /// A handler's failures say nothing about other handlers.
    pub fn concerns(&self, handler: &str) -> bool {
        self.handlers.contains(handler) || matches!(self.handlers.len(), 0 | FAILURES_MAX)
    }

    /// Whether the place gets only one job at a time. A handler that fails everywhere must not cause that, because the
    /// other kinds would wait behind its jobs.
    pub fn limits_leases(&self) -> bool {
        self.is_suspect && (self.others_run || self.concerns(""))
    }

    pub fn is_suspect_for(&self, owner: &str, handler: &str) -> bool {
        self.is_suspect
            && self.concerns(handler)
            && (self.owners.len() >= OWNERS_MAX || self.owners.iter().any(|known| **known == *owner))
    }
}

/// A place that is to blame.
#[derive(Clone, Debug, PartialEq)]
pub struct Blame {
    pub place: Place,
    pub failed: u32,
    pub failed_within_ms: u64,
    /// That of the last failure.
    pub error: String,
    /// No other machine of its queue is known to work.
    pub is_alone: bool,
}

struct Failure {
    attempt: Attempt,
    /// Once another place has finished this job, or one of its task that began later: how probable the failure was at a
    /// place that works. It is fixed then, because the owner's later jobs say nothing about it.
    chance: Option<f64>,
}

#[derive(Default)]
struct Streak {
    began_ms: u64,
    last_ms: u64,
    failed: u32,
    /// Attempts that began here since, and how many of them failed.
    started: u32,
    later_failed: u32,
    /// `started` at some time: those attempts have had their time to fail when the streak is next looked at.
    sample: (u64, u32),
    /// An attempt has begun since the last failure, and had done so at that time.
    has_unfailed: bool,
    had_unfailed: bool,
    longest_ms: u64,
    /// The last failure of each job.
    failures: Vec<Failure>,
    mark: Mark,
    error: String,
    is_alone: bool,
}

/// How an owner's attempts end at places that work.
#[derive(Default)]
struct Tally {
    finished: u32,
    failed: u32,
    last_ms: u64,
}

/// A task with failures in streaks.
#[derive(Default)]
struct Witness {
    places: BTreeSet<Place>,
    /// It has failed at a place that works, so one of its jobs says nothing about another.
    is_mixed: bool,
}

/// The failures of a live job.
struct Past {
    first_ms: u64,
    /// Where they were, and whether they still count against the job.
    places: Vec<(Place, bool)>,
}

/// An owner's latest failures at a machine, which may work well for other jobs.
struct Recent {
    failed: u32,
    last_task: Number,
    last_ms: u64,
}

/// What the leaders on one node have seen.
#[derive(Default)]
pub struct Health {
    streaks: BTreeMap<Place, Streak>,
    tasks: BTreeMap<Number, Witness>,
    jobs: BTreeMap<Number, Past>,
    owners: BTreeMap<Arc<str>, Tally>,
    recent: BTreeMap<Place, BTreeMap<Arc<str>, Recent>>,
    finished_ms: u64,
}

impl Health {
    /// Whether attempts that start or finish change nothing.
    pub fn is_quiet(&self) -> bool {
        self.streaks.is_empty() && self.jobs.is_empty()
    }

    pub fn mark(&self, place: &Place) -> Option<&Mark> {
        self.streaks.get(place).map(|streak| &streak.mark)
    }

    /// How badly an owner's jobs have fared at a machine lately: 0 without failures, 1 after few, and 2 after more.
    pub fn grade(&self, place: &Place, owner: &str) -> u8 {
        let failed = self.recent.get(place).and_then(|owners| owners.get(owner)).map_or(0, |recent| recent.failed);
        u8::from(failed > 0) + u8::from(failed > 2)
    }

    pub fn suspects(&self) -> impl Iterator<Item = (&Place, &Mark)> {
        self.streaks.iter().map(|(place, streak)| (place, &streak.mark)).filter(|(_, mark)| mark.is_suspect)
    }

    pub fn started(&mut self, place: &Place, jobs: u32) {
        for place in place.and_queue() {
            if let Some(streak) = self.streaks.get_mut(&place) {
                (streak.started, streak.has_unfailed) = (streak.started.saturating_add(jobs), true);
            }
        }
    }

    pub fn failed(&mut self, attempt: &Attempt, circumstances: &Circumstances) {
        self.owners.entry(attempt.owner.clone()).or_default().last_ms = attempt.ended_ms;
        // Only a success of the same task clears a grade, and most typed jobs are alone in their task.
        if attempt.handler.is_empty() && !attempt.place.is_queue() && self.recent.len() < STREAKS_MAX {
            let (owners, last_ms) = (self.recent.entry(attempt.place.clone()).or_default(), attempt.ended_ms);
            let failed = owners.get(&attempt.owner).map_or(0, |recent| recent.failed).saturating_add(1);
            owners.insert(attempt.owner.clone(), Recent { failed, last_task: attempt.task, last_ms });
        }
        for place in attempt.place.and_queue() {
            if self.streaks.len() >= STREAKS_MAX && !self.streaks.contains_key(&place) {
                continue;
            }
            let now_ms = attempt.ended_ms;
            let new = || Streak { began_ms: now_ms, sample: (now_ms, 0), ..Streak::default() };
            self.streaks.entry(place.clone()).or_insert_with(new).add(&place, attempt, circumstances);
            if self.tasks.len() < JOBS_MAX {
                self.tasks.entry(attempt.task).or_default().places.insert(place);
            }
        }
    }

    /// Decides whether a failure is excused, so that it does not use up an attempt. `is_excluded`: whether a place is.
    /// `has_another`: it was the job's last attempt, and a better place could take the job.
    pub fn excuse(&mut self, attempt: &Attempt, is_excluded: &dyn Fn(&Place) -> bool, has_another: bool) -> bool {
        let streaks = &self.streaks;
        let is_at_fault = |place: &Place| {
            let marks = || place.and_queue().filter_map(|place| Some(&streaks.get(&place)?.mark));
            is_excluded(place)
                || marks().any(|mark| mark.is_suspect_for(&attempt.owner, &attempt.handler) && mark.others_run)
        };
        if is_at_fault(&attempt.place) {
            return true;
        }
        if self.jobs.len() >= JOBS_MAX && !self.jobs.contains_key(&attempt.job) {
            return false;
        }
        let past = self.jobs.entry(attempt.job).or_insert(Past { first_ms: attempt.ended_ms, places: Vec::new() });
        // An earlier attempt was counted before its place was known to be at fault.
        let earlier = past.places.iter_mut().find(|(place, counts)| *counts && is_at_fault(place));
        let is_refunded = earlier.map(|(_, counts)| *counts = false).is_some();
        // When many sites break at once, the first jobs go from one to the next before anything is known. Since then
        // other places have finished jobs, and those where this one failed have not.
        let has_not_worked = |place: &Place| streaks.get(place).is_some_and(|streak| streak.has(attempt.job));
        let is_unlucky = has_another
            && !past.places.is_empty()
            && self.finished_ms > past.first_ms
            && past.places.iter().all(|(place, _)| *place != attempt.place && has_not_worked(place));
        if past.places.len() < FAILURES_MAX {
            past.places.push((attempt.place.clone(), is_refunded || !is_unlucky));
        }
        is_refunded || is_unlucky
    }

    pub fn finished(&mut self, attempt: &Attempt) {
        self.finished_ms = attempt.ended_ms;
        self.jobs.remove(&attempt.job);
        if let Some(owners) = self.recent.get_mut(&attempt.place)
            && owners.get(&attempt.owner).is_some_and(|recent| recent.last_task == attempt.task)
        {
            owners.remove(&attempt.owner);
        }
        if let Some(tally) = self.owners.get_mut(&attempt.owner) {
            tally.add(1, 0);
        }
        for place in attempt.place.and_queue() {
            // What began before the place broke may still finish.
            if self.streaks.get(&place).is_some_and(|streak| attempt.leased_ms >= streak.began_ms) {
                self.acquit_others(&place);
                self.clear(&place);
            }
        }
        let Some(witness) = self.tasks.get_mut(&attempt.task) else { return };
        let rate = self.owners.get(&attempt.owner).map_or(1.0, Tally::rate);
        let is_typical = !witness.is_mixed && !witness.places.contains(&attempt.place);
        witness.places.retain(|place| {
            let Some(streak) = self.streaks.get_mut(place) else { return false };
            let mut is_open = false;
            for failure in streak.failures.iter_mut().filter(|failure| failure.attempt.task == attempt.task) {
                let is_alike = is_typical && attempt.leased_ms >= failure.attempt.leased_ms;
                if !place.contains(&attempt.place) && (failure.attempt.job == attempt.job || is_alike) {
                    failure.chance.get_or_insert(rate);
                }
                is_open |= failure.chance.is_none();
            }
            is_open
        });
        if witness.places.is_empty() {
            self.tasks.remove(&attempt.task);
        }
    }

    /// If a suspect machine works after all, its handlers were at fault. Places where only these have failed begin anew.
    fn acquit_others(&mut self, place: &Place) {
        let mark = self.mark(place).filter(|mark| mark.is_suspect && !place.is_queue() && !mark.handlers.contains(""));
        if let Some(handlers) = mark.map(|mark| mark.handlers.clone()) {
            self.streaks.retain(|other, streak| other == place || !streak.mark.handlers.is_subset(&handlers));
        }
    }

    /// Ends the streak of a place that works: the failures were the jobs' own.
    fn clear(&mut self, place: &Place) {
        for Failure { attempt, .. } in self.streaks.remove(place).into_iter().flat_map(|streak| streak.failures) {
            // A queue that works may have a machine that does not.
            let is_own = attempt.place == *place;
            if let Some(witness) = self.tasks.get_mut(&attempt.task) {
                witness.places.remove(place);
                witness.is_mixed |= is_own;
            }
            if let Some(tally) = self.owners.get_mut(&attempt.owner).filter(|_| is_own) {
                tally.add(0, 1);
            }
        }
    }

    /// Forgets the streaks of a place and its machines, which begin anew after an exclusion.
    pub fn forget(&mut self, place: &Place) {
        self.streaks.retain(|other, _| !place.contains(other));
    }

    /// The places that are to blame, each queue before its machines.
    pub fn blames(&self) -> Vec<Blame> {
        let blame = |(place, streak): (&Place, &Streak)| {
            let chance: f64 = streak.failures.iter().filter_map(|failure| failure.chance).product();
            (chance < CHANCE).then(|| Blame {
                place: place.clone(),
                failed: streak.failed,
                failed_within_ms: streak.longest_ms,
                error: streak.error.clone(),
                is_alone: streak.is_alone && self.streaks.contains_key(&Place::new(place.queue, "")),
            })
        };
        self.streaks.iter().filter(|(_, streak)| streak.mark.is_suspect).filter_map(blame).collect()
    }

    /// Ends the streaks of places whose later attempts keep running, and forgets what is old.
    pub fn tidy(&mut self, now_ms: u64) {
        let is_old = |time_ms: u64| now_ms.abs_diff(time_ms) > KEEP_MS;
        let working = self.streaks.iter_mut().filter_map(|(place, streak)| streak.works(now_ms).then(|| place.clone()));
        working.collect::<Vec<_>>().iter().for_each(|place| self.clear(place));
        self.streaks.retain(|_, streak| !is_old(streak.last_ms));
        self.tasks.retain(|&task, witness| {
            let has = |streak: &Streak| streak.failures.iter().any(|failure| failure.attempt.task == task);
            witness.places.retain(|place| self.streaks.get(place).is_some_and(has));
            !witness.places.is_empty()
        });
        self.recent.retain(|_, owners| {
            owners.retain(|_, recent| now_ms.abs_diff(recent.last_ms) <= RECENT_MS);
            !owners.is_empty()
        });
        self.jobs.retain(|_, past| !is_old(past.first_ms));
        self.owners.retain(|_, tally| !is_old(tally.last_ms));
    }

    /// Forgets the failures of a job that has ended.
    pub fn ended(&mut self, job: Number) {
        self.jobs.remove(&job);
    }
}

impl Streak {
    fn has(&self, job: Number) -> bool {
        self.failures.iter().any(|failure| failure.attempt.job == job)
    }

    fn add(&mut self, place: &Place, attempt: &Attempt, circumstances: &Circumstances) {
        let is_later = self.failed > 0 && attempt.leased_ms >= self.began_ms;
        self.later_failed = self.later_failed.saturating_add(is_later.into());
        (self.failed, self.last_ms) = (self.failed.saturating_add(1), attempt.ended_ms);
        self.longest_ms = self.longest_ms.max(attempt.ended_ms.saturating_sub(attempt.leased_ms));
        (self.has_unfailed, self.had_unfailed) = (false, false);
        self.error.clone_from(&circumstances.error);
        self.is_alone = !circumstances.runs_at_other_machine;
        self.failures.retain(|failure| failure.attempt.job != attempt.job);
        if self.failures.len() == FAILURES_MAX {
            // The oldest are the first to be tried elsewhere.
            self.failures.pop();
        }
        self.failures.push(Failure { attempt: attempt.clone(), chance: None });

        let mark = &mut self.mark;
        if mark.handlers.len() < FAILURES_MAX {
            mark.handlers.insert(attempt.handler.clone());
        }
        if mark.owners.len() < OWNERS_MAX && !mark.owners.contains(&attempt.owner) {
            mark.owners.push(attempt.owner.clone());
        }
        let machines: BTreeSet<&str> = self.failures.iter().map(|failure| &*failure.attempt.place.machine).collect();
        // A few machines that fail fast make more failures than all others of a large queue make successes.
        let is_whole = machines.contains("") || machines.len() >= DIFFERENT_MIN;
        let is_whole = is_whole && u64::from(self.failed) >= circumstances.running;
        mark.jobs = self.failures.len();
        mark.neighbours_run = !place.is_queue() && circumstances.runs_at_other_machine;
        mark.others_run = circumstances.runs_at_other_queue || mark.neighbours_run;
        mark.is_suspect = (is_whole || !place.is_queue())
            && mark.jobs >= DIFFERENT_MIN
            && self.later_failed >= LATER_FAILURES_MIN.max(self.started / 2);
    }

    /// Whether the last attempt that began here, or most of them, have outlived the failures by far.
    fn works(&mut self, now_ms: u64) -> bool {
        let (sampled_ms, started) = self.sample;
        if now_ms.abs_diff(sampled_ms) < self.longest_ms.saturating_mul(4).saturating_add(10_000) {
            return false;
        }
        self.sample = (now_ms, self.started);
        std::mem::replace(&mut self.had_unfailed, self.has_unfailed) || self.later_failed.saturating_mul(2) < started
    }
}

impl Tally {
    fn add(&mut self, finished: u32, failed: u32) {
        (self.finished, self.failed) = (self.finished + finished, self.failed + failed);
        if self.finished + self.failed >= TALLY_MAX {
            (self.finished, self.failed) = (self.finished / 2, self.failed / 2);
        }
    }

    /// The probability that an attempt fails at a place that works.
    fn rate(&self) -> f64 {
        let prior = if self.failed == 0 { PRIOR_ATTEMPTS } else { 2.0 };
        (f64::from(self.failed + 1) / (f64::from(self.failed + self.finished) + prior)).max(1.0 / PRIOR_ATTEMPTS)
    }
}

#[cfg(test)]
mod tests;
