//! Decides which batch jobs to submit and to cancel. There is no clock and no I/O here.
//!
//! The planner's memory only makes it more careful: one that starts anew counts the same batch jobs.

mod note;

use super::batch::{BatchJob, State};
use super::room::{Jobs, Room};
use moso_proto::v1::{Demand, WorkerStatus, WorkerView};
use std::collections::{BTreeMap, VecDeque};

const HOUR_S: u64 = 3_600;
/// The pause after a failure. It doubles with each further one, up to the maximum.
const PAUSE_FIRST_S: u64 = 10;
const PAUSE_MAX_S: u64 = 900;
/// A batch job that was submitted counts for this long, even if it is not listed.
const UNLISTED_S: u64 = 20;
/// A batch job that runs is expected to bring a worker for this long.
const START_S: u64 = 600;
/// A waiting batch job is cancelled once it has not been needed for this long: its place in the queue is worth much.
const UNNEEDED_S: u64 = 60;
/// A held batch job is left for this long to whoever has held it.
const HELD_S: u64 = 600;
/// Earlier failures are forgotten once a worker has ended a job, or has run jobs for this long.
const PROVEN_S: u64 = 120;
/// A worker is stopped once so many jobs have failed there and none has finished, while they finish elsewhere.
const FAILURES_MAX: u64 = 20;

/// What the user has asked for.
#[derive(Clone, Debug)]
pub struct Policy {
    /// The batch system, and the name of the batch jobs in it.
    pub system: &'static str,
    pub name: String,
    /// What a new worker has for jobs.
    pub worker: Room,
    pub max_workers: usize,
    pub max_waiting: usize,
    pub max_per_hour: usize,
}

/// What is known at the start of a round.
pub struct Seen<'a> {
    /// From any fixed point.
    pub now_s: u64,
    pub demand: &'a [Demand],
    pub workers: &'a [WorkerView],
    /// The batch jobs with the policy's name, or why the batch system does not say.
    pub listed: Result<Vec<BatchJob>, String>,
}

#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub submit: usize,
    /// Batch jobs to cancel, unless they have started meanwhile.
    pub cancel: Vec<String>,
    /// Workers to stop.
    pub stop: Vec<String>,
    /// A batch job that has ended without having been of use, or whose worker was killed. Its log may say why.
    pub wasted: Option<String>,
    /// Jobs that fit no such worker.
    pub unfit: Vec<Jobs>,
}

/// A batch job that has not ended.
#[derive(Debug)]
struct Known {
    job: BatchJob,
    /// When it was first seen, and since when it has been in its state.
    first_s: u64,
    since_s: u64,
    is_listed: bool,
    unneeded_since_s: Option<u64>,
    /// It was seen without a worker, so its worker is new when it is first seen.
    was_empty: bool,
    has_connected: bool,
    /// Since when its worker has had jobs, and whether that has shown that workers can be of use.
    works_since_s: Option<u64>,
    is_proven: bool,
    /// Its worker is gone without having said so.
    is_silent: bool,
    is_cancelled: bool,
    is_stopped: bool,
}

#[derive(Debug)]
pub struct Planner {
    pub policy: Policy,
    known: BTreeMap<String, Known>,
    /// The times of the submissions of the last hour, also of those that failed.
    submissions: VecDeque<u64>,
    failures: u32,
    paused_until_s: u64,
    /// Why the last submission was of no use, and why the last query failed.
    trouble: String,
    silence: Option<String>,
    /// The most memory that a worker has had, and when that was seen. The batch system chooses it if the user does not.
    memory: Option<(u32, u64)>,
    /// The same for the time that a worker has had left when it connected, s. A slow start takes from it.
    time: Option<(u32, u64)>,
    /// More workers were wanted than the limits allow.
    is_limited: bool,
}

impl Planner {
    pub fn new(policy: Policy) -> Planner {
        let (known, submissions, trouble) = Default::default();
        Planner {
            policy,
            known,
            submissions,
            failures: 0,
            paused_until_s: 0,
            trouble,
            silence: None,
            memory: None,
            time: None,
            is_limited: false,
        }
    }

    pub fn decide(&mut self, seen: Seen<'_>) -> Plan {
        let Seen { now_s, demand, workers, listed } = seen;
        self.silence = listed.as_ref().err().cloned();
        let Ok(listed) = listed else { return Plan::default() };
        let ended = self.update(listed, now_s);
        self.see(workers, now_s);
        let new = self.new_worker();
        let (mut waiting, unfit): (Vec<_>, _) =
            Jobs::of(demand).into_iter().partition(|jobs| new.holds(&jobs.each) > 0);
        let mut plan = Plan { unfit, stop: self.failing(workers), ..Plan::default() };
        let is_unused = |known: &Known| known.works_since_s.is_none() && !known.is_cancelled && !waiting.is_empty();
        if let Some(known) = ended.into_iter().rfind(|known| known.is_stopped || known.is_silent || is_unused(known)) {
            self.fail(note::wasted(&known, self.policy.system), now_s);
            plan.wasted = Some(known.job.id);
        }
        for room in own(&self.policy, workers).filter_map(|(_, _, status)| Room::of(status)) {
            room.fill(&mut waiting);
        }
        plan.cancel = self.fill_coming(&new, &mut waiting, now_s);
        let most = self.may_submit(now_s);
        plan.submit = (0..most).take_while(|_| new.clone().fill(&mut waiting)).count();
        self.is_limited = waiting.iter().any(|jobs| jobs.count > 0);
        plan
    }

    /// Notes what the workers do. Call it more often than a worker stays idle.
    pub fn see(&mut self, workers: &[WorkerView], now_s: u64) {
        self.memory.take_if(|(_, at_s)| now_s >= *at_s + HOUR_S);
        self.time.take_if(|(_, at_s)| now_s >= *at_s + HOUR_S);
        for (id, worker, status) in all_own(&self.policy, workers) {
            let Some(known) = self.known.values_mut().find(|known| known.job.number() == id) else { continue };
            if known.was_empty && !known.has_connected {
                self.time = self.time.max(status.remaining_s.map(|left_s| (left_s.max(1), now_s)));
            }
            (known.has_connected, known.is_silent) = (true, worker.silent);
            let has_ended_one = status.finished + status.failed > 0;
            if !worker.silent && (worker.jobs > 0 || has_ended_one) {
                let has_lasted = now_s >= *known.works_since_s.get_or_insert(now_s) + PROVEN_S;
                if (has_ended_one || has_lasted) && !std::mem::replace(&mut known.is_proven, true) {
                    (self.failures, self.paused_until_s) = (0, 0);
                }
            }
            self.memory = self.memory.max(worker.capacity.map(|all| (all.memory_mib, now_s)));
        }
        self.known.values_mut().for_each(|known| known.was_empty |= !known.has_connected);
    }

    /// The batch system has accepted a batch job, or has refused it with these words.
    pub fn submitted(&mut self, answer: Result<String, String>, now_s: u64) {
        self.submissions.push_back(now_s);
        match answer {
            Ok(id) => {
                let job = BatchJob { id: id.clone(), state: State::Waiting, reason: String::new() };
                self.known.insert(id, Known::new(job, now_s));
            }
            Err(words) => self.fail(format!("{} rejected the submission: {words}", self.policy.system), now_s),
        }
    }

    /// Adds the last words of the [wasted](Plan::wasted) batch job to the note.
    pub fn quote(&mut self, words: &str) {
        self.trouble += &format!(": {words}");
    }

    /// How many batch jobs could be submitted now.
    pub fn may_submit(&self, now_s: u64) -> usize {
        let Policy { max_workers, max_waiting, max_per_hour, .. } = self.policy;
        let waiting =
            self.known.values().filter(|known| matches!(known.job.state, State::Waiting | State::Held)).count();
        let lately = self.submissions.iter().filter(|at_s| now_s < **at_s + HOUR_S).count();
        // After a failure, one batch job finds out whether that is over.
        let trials = match self.failures {
            0 => usize::MAX,
            _ if now_s < self.paused_until_s => 0,
            _ => {
                self.known.values().all(|known| known.works_since_s.is_some() || known.job.state == State::Held).into()
            }
        };
        let left = [(max_workers, self.known.len()), (max_waiting, waiting), (max_per_hour, lately)];
        left.into_iter().map(|(most, used)| most.saturating_sub(used)).fold(trials, usize::min)
    }

    /// Whether the last plan has left jobs without a worker, and the batch system answers.
    pub fn wants_more(&self) -> bool {
        self.is_limited && self.silence.is_none()
    }

    /// The number of batch jobs that have not ended.
    pub fn alive(&self) -> usize {
        self.known.len()
    }

    /// What a worker that starts now would have.
    pub fn new_worker(&self) -> Room {
        let mut room = self.policy.worker.clone();
        if room.resources.memory_mib == 0 {
            room.resources.memory_mib = self.memory.map_or(0, |(mib, _)| mib);
        }
        room.time_s = self.time.map_or(room.time_s, |(left_s, _)| left_s.min(room.time_s));
        room
    }

    /// Takes over the list, and returns the batch jobs that have ended since the last.
    fn update(&mut self, listed: Vec<BatchJob>, now_s: u64) -> Vec<Known> {
        self.submissions.retain(|at_s| now_s < at_s + HOUR_S);
        let (mut before, mut ended) = (std::mem::take(&mut self.known), Vec::new());
        for job in listed {
            let earlier = before.remove(&job.id);
            if job.state == State::Ended {
                ended.extend(earlier.map(|known| Known { job, ..known }));
                continue;
            }
            let known = earlier.unwrap_or_else(|| Known::new(job.clone(), now_s));
            let is_changed = known.job.state != job.state;
            if is_changed && job.state == State::Held {
                self.fail(format!("{} put a worker's batch job on hold: {}", self.policy.system, job.reason), now_s);
            }
            let since_s = if is_changed { now_s } else { known.since_s };
            self.known.insert(job.id.clone(), Known { job, since_s, is_listed: true, ..known });
        }
        let is_young = |_: &String, known: &mut Known| !known.is_listed && now_s < known.first_s + UNLISTED_S;
        self.known.extend(before.extract_if(.., is_young));
        // Why they waited is not why they have ended.
        let gone = |known: Known| Known { job: BatchJob { reason: String::new(), ..known.job }, ..known };
        ended.extend(before.into_values().map(gone));
        ended
    }

    /// Gives jobs to the workers that are on their way, and returns the batch jobs to cancel.
    fn fill_coming(&mut self, new: &Room, waiting: &mut [Jobs], now_s: u64) -> Vec<String> {
        let mut all: Vec<&mut Known> = self.known.values_mut().collect();
        all.sort_by_key(|known| (known.job.state == State::Waiting, known.first_s, known.job.id.len()));
        let mut cancel = Vec::new();
        for (place, known) in all.into_iter().enumerate() {
            let is_over = match known.job.state {
                State::Held => now_s >= known.since_s + HELD_S,
                State::Waiting if place < self.policy.max_workers && new.clone().fill(waiting) => {
                    known.unneeded_since_s = None;
                    false
                }
                State::Waiting => now_s >= *known.unneeded_since_s.get_or_insert(now_s) + UNNEEDED_S,
                State::Running | State::Unknown if !known.has_connected && now_s < known.since_s + START_S => {
                    new.clone().fill(waiting);
                    false
                }
                _ => false,
            };
            known.is_cancelled |= is_over;
            cancel.extend(is_over.then(|| known.job.id.clone()));
        }
        cancel
    }

    /// The workers on broken machines. If jobs fail everywhere, that is the jobs' fault.
    fn failing(&mut self, workers: &[WorkerView]) -> Vec<String> {
        let is_sound = |status: &WorkerStatus| status.finished > 4 * status.failed;
        let has_sound = own(&self.policy, workers).any(|(.., status)| is_sound(status));
        let fails = |status: &WorkerStatus| {
            has_sound && !status.draining && status.finished == 0 && status.failed >= FAILURES_MAX
        };
        let failing = own(&self.policy, workers).filter(|(.., status)| fails(status)).map(|(id, worker, _)| {
            self.known.values_mut().filter(|known| known.job.number() == id).for_each(|known| known.is_stopped = true);
            worker.name.clone()
        });
        failing.collect()
    }

    fn fail(&mut self, why: String, now_s: u64) {
        self.failures += 1;
        (self.paused_until_s, self.trouble) = (now_s + self.pause_s(), why);
    }

    fn pause_s(&self) -> u64 {
        PAUSE_MAX_S.min(PAUSE_FIRST_S << self.failures.saturating_sub(1).min(16))
    }
}

/// The connected workers in the policy's batch jobs, with the ids of these. Any other worker that fits a waiting job would
/// have it already.
fn own<'a>(
    policy: &'a Policy,
    workers: &'a [WorkerView],
) -> impl Iterator<Item = (&'a str, &'a WorkerView, &'a WorkerStatus)> {
    all_own(policy, workers).filter(|(_, worker, _)| !worker.silent)
}

/// The same with those that have fallen silent.
fn all_own<'a>(
    policy: &'a Policy,
    workers: &'a [WorkerView],
) -> impl Iterator<Item = (&'a str, &'a WorkerView, &'a WorkerStatus)> {
    workers.iter().filter_map(|worker| {
        let status = worker.status.as_ref()?;
        let found =
            status.allocation.as_ref().filter(|found| found.system == policy.system && found.name == policy.name)?;
        Some((&*found.id, worker, status))
    })
}

impl Known {
    fn new(job: BatchJob, now_s: u64) -> Known {
        Known {
            // A provisioner that has just started cannot know what came of one that is ending.
            is_cancelled: job.state == State::Ending,
            job,
            first_s: now_s,
            since_s: now_s,
            is_listed: false,
            unneeded_since_s: None,
            was_empty: false,
            has_connected: false,
            works_since_s: None,
            is_proven: false,
            is_silent: false,
            is_stopped: false,
        }
    }
}

#[cfg(test)]
mod tests;
