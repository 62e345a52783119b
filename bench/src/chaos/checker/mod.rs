//! Checks a history. Pure: events in, verdict out.
//!
//! The rules rely only on real-time order: whatever the cluster did happened between the sending of a request and the
//! reading of its reply. So a slow reply, a halted node or a lost message breaks no rule.

mod job;
mod keys;
mod submission;
#[cfg(test)]
mod tests;

use super::history::{Event, Outcome, Proof, SubmissionId, What};
use crate::args::FaultKind;
use job::{Attempt, JobRecord};
use serde::Serialize;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::ops::Range;
use submission::SubmissionRecord;

/// Share of the lease time for which an answered heartbeat protects a lease; the rest allows for clock drift.
const KEPT_PART: f64 = 0.9;
/// How long after an outage workers may need to have their leases confirmed: one heartbeat interval.
const RECONFIRM_NS: u64 = 15_000_000_000;

/// The rules of the checker, each named after its violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Rule {
    /// A job of an acknowledged submission is missing at the end.
    Lost,
    /// A job or task exists that nobody submitted, or whose submission was refused.
    Phantom,
    /// A submission id created more than one task, or got two different replies.
    SubmissionDoubled,
    /// Two jobs with the same unique key were live at once.
    KeyDoubled,
    /// A job is listed twice, or has two accepted successes.
    Doubled,
    /// A job has not ended as a success, although it may run as often as it needs, or its task does not count it as
    /// finished.
    NotEnded,
    /// The recorded end is not the acknowledged one, or nobody reported it.
    ForeignEnd,
    /// An attempt was leased twice.
    AttemptReused,
    /// A later lease of a job has no higher attempt.
    AttemptFell,
    /// A result was accepted although a later attempt had been leased.
    StaleAccepted,
    /// A job was leased after its success was acknowledged.
    LeasedAfterEnd,
    /// A job was leased to another session although its holder's heartbeats were answered.
    LeaseBroken,
    /// A job was leased to another session before its holder's lease ran out or was given back.
    LeaseCutShort,
    /// A lease names another submission, task or position than the job has.
    WrongJob,
    /// A running job of a healthy worker was stopped or run again.
    Interrupted,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = serde_json::to_value(self).ok().and_then(|name| name.as_str().map(str::to_owned));
        f.pad(&name.unwrap_or_default())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Violation {
    pub rule: Rule,
    /// When the violation was noticed, since the run began.
    pub ns: u64,
    pub text: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Verdict {
    pub violations: Vec<Violation>,
    pub submissions: u64,
    pub jobs: u64,
    /// Jobs of submissions that were never acknowledged but exist, which is allowed.
    pub jobs_unacknowledged: u64,
    pub successes: u64,
    /// Jobs recorded as successful although nobody was told so.
    pub successes_unseen: u64,
    pub leases_again: u64,
    /// Jobs without a grace period that were interrupted while a majority was down, which is allowed.
    pub interrupted_without_grace: u64,
    pub home_moves: u64,
    /// Submissions that created nothing because their key was taken, or because their ID was recognised.
    pub duplicates: u64,
    pub repeats: u64,
    /// Failed jobs with keys that were made live again.
    pub keyed_retries: u64,
}

impl Verdict {
    pub fn broken(&self, rule: Rule) -> u64 {
        self.violations.iter().filter(|violation| violation.rule == rule).count() as u64
    }

    fn broke(&mut self, rule: Rule, ns: u64, text: String) {
        self.violations.push(Violation { rule, ns, text });
    }
}

pub fn check(events: &[Event]) -> Verdict {
    let mut checker = Checker::default();
    for event in events {
        checker.take(event);
    }
    keys::check(events, &mut checker.verdict);
    checker.finish()
}

/// A heartbeat without a reply: when it was sent, and the jobs and attempts it named.
type Beat = (u64, Vec<(u64, u32)>);

#[derive(Default)]
struct Checker {
    submissions: BTreeMap<SubmissionId, SubmissionRecord>,
    jobs: BTreeMap<u64, JobRecord>,
    /// When open lease requests were sent, by session and request number.
    asked: HashMap<(u64, u64), u64>,
    /// By session and sequence number.
    beats: HashMap<(u64, u64), Beat>,
    /// When a majority of the nodes was down, by fault.
    outages: BTreeMap<u32, Range<u64>>,
    verdict: Verdict,
}

impl Checker {
    fn take(&mut self, event: &Event) {
        let ns = event.ns;
        match &event.what {
            What::SubmitInvoke { submission, jobs } => self.submission(*submission).invoked(*jobs),
            What::SubmitOk { submission, task, first_job, jobs, repeated } => {
                let reply = submission::Reply { ns, task: *task, first: *first_job, jobs: *jobs, new: !repeated };
                self.submission(*submission).replies.push(reply);
                self.verdict.repeats += u64::from(*repeated);
            }
            What::SubmitFail { submission, .. } => self.submission(*submission).failed += 1,
            What::LeaseInvoke { session, request } => drop(self.asked.insert((*session, *request), ns)),
            What::LeaseOk { session, request, leases } => {
                // Nobody sent this request: its leases may date from any time since the run began.
                let asked_ns = self.asked.remove(&(*session, *request)).unwrap_or(0);
                for lease in leases {
                    let record = self.jobs.entry(lease.job).or_default();
                    record.leased(lease, *session, asked_ns, ns);
                }
            }
            What::LeaseUnknown { session, request } => drop(self.asked.remove(&(*session, *request))),
            What::BeatInvoke { session, seq, held } => drop(self.beats.insert((*session, *seq), (ns, held.clone()))),
            What::BeatOk { session, seq, lost, unknown } => {
                let Some((sent_ns, held)) = self.beats.remove(&(*session, *seq)) else { return };
                let kept = held.iter().filter(|(job, _)| !lost.contains(job) && !unknown.contains(job));
                for &(job, number) in kept {
                    self.jobs.entry(job).or_default().kept(Attempt { number, session: *session }, sent_ns);
                }
            }
            // The lease may have been requested at any time since the run began.
            What::HandlerStarted { worker, lease } => {
                self.jobs.entry(lease.job).or_default().leased(lease, *worker, 0, ns)
            }
            &What::OutputRead { worker: session, job, attempt: number } => {
                self.jobs.entry(job).or_default().accepted(Attempt { number, session }, Outcome::Finished, ns);
            }
            &What::ResultInvoke { session, job, attempt: number, outcome }
            | &What::HandlerReturned { worker: session, job, attempt: number, outcome } => {
                self.jobs.entry(job).or_default().reported(Attempt { number, session }, outcome, ns);
            }
            &What::ResultOk { session, job, attempt: number, outcome } => {
                self.jobs.entry(job).or_default().accepted(Attempt { number, session }, outcome, ns);
            }
            What::FoundTask { task, submission, first_job, jobs, finished } => {
                let (task, first, jobs, finished) = (*task, *first_job, *jobs, *finished);
                self.found_task(*submission, submission::Found { ns, task, first, jobs, finished });
            }
            What::FoundJob { job, task, state, attempt, session } => {
                let attempt = Attempt { number: *attempt, session: *session };
                let found = job::Found { ns, task: *task, state: state.clone(), attempt };
                self.jobs.entry(*job).or_default().found.push(found);
            }
            What::FaultBegin { fault, kind, .. } => {
                if [FaultKind::KillMajority, FaultKind::KillAll, FaultKind::PowerLossAll]
                    .map(FaultKind::name)
                    .contains(kind)
                {
                    self.outages.insert(*fault, ns..u64::MAX);
                }
            }
            What::FaultOver { fault } => {
                self.outages.get_mut(fault).into_iter().for_each(|down| down.end = ns + RECONFIRM_NS)
            }
            What::Interrupted { at_ns, had_grace: false, .. }
                if self.outages.values().any(|down| down.contains(at_ns)) =>
            {
                self.verdict.interrupted_without_grace += 1;
            }
            What::Interrupted { job, attempt, at_ns, how, .. } => {
                self.verdict.broke(Rule::Interrupted, *at_ns, format!("attempt {attempt} of job {job} was {how}"));
            }
            What::KeyTaken { proof: Proof::Repeated(_), .. } => self.verdict.repeats += 1,
            What::KeyTaken { proof: Proof::Duplicate, .. } => self.verdict.duplicates += 1,
            What::KeyTaken { proof: Proof::Retried, .. } => self.verdict.keyed_retries += 1,
            What::HomeMoved { .. } => self.verdict.home_moves += 1,
            What::SubmitUnknown { .. }
            | What::KeyTaken { .. }
            | What::KeyLeft { .. }
            | What::WorkerDied { .. }
            | What::ResultFail { .. }
            | What::ResultUnknown { .. }
            | What::FaultHealed { .. } => {}
        }
    }

    fn submission(&mut self, id: SubmissionId) -> &mut SubmissionRecord {
        self.submissions.entry(id).or_default()
    }

    fn found_task(&mut self, submission: Option<SubmissionId>, found: submission::Found) {
        let known = submission.and_then(|id| self.submissions.get_mut(&id));
        match known {
            Some(record) => record.found.push(found),
            None => self.verdict.broke(
                Rule::Phantom,
                found.ns,
                format!("task {} exists but was never submitted", found.task),
            ),
        }
    }

    fn finish(mut self) -> Verdict {
        let mut owners = BTreeMap::new();
        for (id, record) in &self.submissions {
            record.check(*id, &mut self.verdict);
            for (job, index, task) in record.jobs() {
                owners.insert(job, job::Owner { submission: *id, task, index, acknowledged: record.is_acknowledged() });
            }
        }
        for (job, owner) in &owners {
            if self.jobs.get(job).is_none_or(|record| record.found.is_empty()) {
                let text = format!("job {job} of submission {} is missing at the end of the run", owner.submission);
                self.verdict.broke(Rule::Lost, 0, text);
            }
        }
        for (job, record) in &self.jobs {
            record.check(*job, owners.get(job), &mut self.verdict);
        }
        self.verdict
    }
}
