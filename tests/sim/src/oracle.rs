//! The expected state of a shard: a separate machine that applies every committed entry once, and an independent record
//! of attempts, leases, ends and submissions against which each command is checked.

mod clocks;
mod periods;
mod recount;

use super::gates::Gates;
use super::leaderships::Leaderships;
use super::members_log::MembersLog;
use super::state::Keyed;
use super::stored::Stored;
use super::violation::{Check, Violation};
use super::workflows::ledger::Ledger;
use super::{Env, rules};
use crate::ensure_that;
use bytes::Bytes;
use moso_proto::{JobState, ShardId, TaskState};
use moso_queue::leader::retry::Storage;
use moso_queue::records::command::{
    Command, EntryBuilder, Extend, JobResult, Outcome, Reply, ResultStatus, RetryCommand, Update, read_entry,
};
use moso_queue::records::ended::EndedTask;
use moso_queue::records::job::EndedJob;
use moso_queue::{ArchivedTask, Effects, Fault, Machine};
use moso_shard::{BOOTSTRAP, Entry, EntryType, Position};
use periods::Periods;
pub use recount::{is_upload, recount};
use std::collections::{BTreeMap, BTreeSet};

/// Digests are kept only for every n-th entry, because each one costs a walk over all jobs.
const DIGEST_EVERY: u64 = 8;
/// An acknowledged heartbeat forbids expiry for this percentage of the lease time.
const KEPT_PERCENT: u64 = 90;

#[derive(Clone, Debug)]
struct Known {
    state: JobState,
    attempt: u32,
    session: u64,
    ttl_ms: u32,
}

/// The last heartbeat of a lease that a leader acknowledged, in that leader's waking time.
#[derive(Clone, Copy, Debug)]
struct Alive {
    term: u64,
    attempt: u32,
    awake_ms: u64,
}

/// The expected state of a shard.
pub struct Oracle {
    shard: u16,
    machine: Machine,
    stored: Stored,
    /// Term and content of each committed entry, from index 1. Index 1 is the bootstrap, which is not an entry.
    log: Vec<(u64, Bytes)>,
    digests: BTreeMap<u64, u64>,
    pub members: MembersLog,
    jobs: BTreeMap<u64, Known>,
    alive: BTreeMap<u64, Alive>,
    /// Leases revoked because their worker never received them: job and attempt.
    unheld: BTreeSet<(u64, u32)>,
    /// How jobs ended: state, attempt, archive record.
    pub ended: BTreeMap<u64, (JobState, u32, Vec<u8>)>,
    /// The successful attempts of jobs that were then run again.
    pub remade: BTreeSet<(u64, u32)>,
    /// Archive records of ended tasks.
    ended_tasks: BTreeMap<u64, Vec<u8>>,
    gates: Gates,
    pub ledger: Ledger,
    periods: Periods,
    /// Bodies of all jobs and arrays.
    bodies: BTreeMap<u64, Bytes>,
    submissions: BTreeMap<[u8; 16], (u64, u32)>,
    /// Submissions that clients made, and their contents. Every committed submission must be one of them.
    pub invoked: BTreeSet<([u8; 16], u64)>,
    /// Index of the newest entry that a client was told about.
    pub answered: u64,
}

impl Oracle {
    pub fn new(shard: u16, initial_voters: &BTreeSet<u64>) -> Oracle {
        let machine = Machine::new(ShardId(shard));
        Oracle {
            shard,
            stored: Stored::new(&machine),
            machine,
            log: vec![(BOOTSTRAP.term, Bytes::new())],
            digests: BTreeMap::new(),
            members: MembersLog::new(initial_voters),
            jobs: BTreeMap::new(),
            alive: BTreeMap::new(),
            unheld: BTreeSet::new(),
            ended: BTreeMap::new(),
            remade: BTreeSet::new(),
            ended_tasks: BTreeMap::new(),
            gates: Gates::default(),
            ledger: Ledger::default(),
            periods: Periods::default(),
            bodies: BTreeMap::new(),
            submissions: BTreeMap::new(),
            invoked: BTreeSet::new(),
            answered: 0,
        }
    }

    /// The state after the newest committed entry seen.
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// The rows after that entry.
    pub fn rows(&self) -> &Keyed {
        &self.stored.records.keyed
    }

    /// Index of the newest committed entry seen.
    pub fn committed(&self) -> u64 {
        self.log.len() as u64
    }

    /// Index and term of the newest committed entries.
    pub fn newest_committed(&self, max: usize) -> impl Iterator<Item = (u64, u64)> {
        self.log.iter().enumerate().rev().take(max).map(|(place, entry)| (place as u64 + 1, entry.0))
    }

    /// Whether the digest at this index was kept.
    pub fn has_digest(&self, index: u64) -> bool {
        self.digests.contains_key(&index)
    }

    pub fn term(&self, index: u64) -> Option<u64> {
        self.log.get((index as usize).checked_sub(1)?).map(|entry| entry.0)
    }

    /// I8: checks a replica's digest. All replicas have the same one at the same index.
    pub fn agree(&mut self, index: u64, digest: u64) -> Check {
        let known = *self.digests.entry(index).or_insert(digest);
        ensure_that!("I8 equal digests", known == digest, "{digest:x} instead of {known:x} at {index}");
        Ok(())
    }

    /// How a task ended. `None`: it lives.
    pub fn end_of(&self, task: u64) -> Option<TaskState> {
        let record = self.ended_tasks.get(&task).filter(|_| self.machine.task(task).is_none())?;
        let ended = EndedTask::decode(task, record.clone().into()).ok()?.task;
        Some(if ended.has_succeeded() { TaskState::Done } else { ended.state() })
    }

    /// More jobs for an array, live or ended.
    pub fn extension(&self, task: u64) -> Option<Extend> {
        let ended = match self.machine.task(task) {
            Some(live) => live.array.then_some(None)?,
            None => {
                let ended = EndedTask::decode(task, self.ended_tasks.get(&task)?.clone().into()).ok()?;
                ended.task.array.then(|| self.bodies.get(&task).cloned().map(|body| Box::new((ended, body))))?
            }
        };
        Some(Extend { task, round: self.machine.rounds(), ended, ..Extend::default() })
    }

    /// The command that runs all jobs of a task again that have ended without success.
    pub fn retry(&self, task: u64) -> Option<Command> {
        let (retry, count) = self.retry_of(self.record(task)?, task)?;
        (count > 0).then(|| Command::Retry(Box::new(retry)))
    }

    /// The live or ended task that is or has this step.
    pub fn record(&self, step: u64) -> Option<EndedTask> {
        let ended = || EndedTask::decode(step, self.ended_tasks.get(&step)?.clone().into()).ok();
        let live = self.machine.task(step).map(|task| self.machine.record_of(&task));
        live.or_else(|| self.workflow(step)).or_else(|| ended().filter(|ended| ended.workflow.is_none()))
    }

    /// Like [`rerun`](Self::retry) for a step, even if it has no such jobs. Also returns their number.
    pub fn retry_of(&self, ended: EndedTask, step: u64) -> Option<(RetryCommand, usize)> {
        let archived = self.archived(ended, step)?;
        let chosen = archived.choose(&BTreeSet::new(), |_| true);
        let (retry, count, _) = archived.command(&chosen.jobs, 2, "operator", |seq| self.body(seq)).ok()?;
        Some((retry, count))
    }

    pub fn archived(&self, ended: EndedTask, step: u64) -> Option<ArchivedTask> {
        let (first, count) =
            ended.parts().find(|(part, _)| part.seq == step).map(|(part, _)| (part.first(), part.jobs))?;
        let records = self.ended.range(first..first + u64::from(count));
        let jobs = records.filter_map(|(&seq, (_, _, record))| {
            Some(((seq - first) as u32, EndedJob::decode(seq, record.clone().into()).ok()?))
        });
        let known = |seq| self.ended.contains_key(&seq) || self.machine.job(seq).is_some();
        let unmade = (0..count).filter(|at| !known(first + u64::from(*at)));
        let lives = self.machine.task(step).is_some();
        Some(ArchivedTask::new(self.machine.rounds(), (ended, step), lives, jobs.collect(), unmade))
    }

    /// Task and number of jobs of a committed submission.
    pub fn submission(&self, id: &[u8; 16]) -> Option<(u64, u32)> {
        self.submissions.get(id).copied()
    }

    /// I6: a lease that a worker holds, held until its end, or is about to receive was never revoked as one that the
    /// worker did not receive.
    pub fn check_given(&self, seq: u64, attempt: u32) -> Check {
        let given = !self.unheld.contains(&(seq, attempt));
        ensure_that!("I6 a lease given is not taken back as lost", given, "job {seq} attempt {attempt}");
        Ok(())
    }

    /// Records that a leader of this term acknowledged a heartbeat of the job.
    pub fn heard(&mut self, (seq, attempt): (u64, u32), term: u64, awake_ms: u64) {
        self.alive.insert(seq, Alive { term, attempt, awake_ms });
    }

    /// Called when a replica applies `entry`. The first one extends the oracle's log; all others must match it.
    pub fn observe(&mut self, env: &mut Env, leaderships: &Leaderships, entry: Entry) -> Check {
        let at = Position { term: entry.term, index: entry.index };
        if let Some((term, data)) = self.log.get(at.index as usize - 1) {
            let same = (*term, data) == (at.term, &entry.data);
            ensure_that!("I12 log matching", same, "{at:?} was committed in term {term} with other content");
            return Ok(());
        }
        let last = self.committed();
        ensure_that!("I12 log matching", at.index == last + 1, "{at:?} was applied after {last}");
        self.log.push((at.term, entry.data.clone()));
        if entry.get_entry_type() != EntryType::EntryNormal {
            env.cover.count("members: changes committed");
            self.members.changed(at.index);
        } else if !entry.data.is_empty() {
            self.apply(env, leaderships, at, entry.data)?;
        }
        if at.index.is_multiple_of(DIGEST_EVERY) {
            self.digests.insert(at.index, self.machine.digest());
        }
        Ok(())
    }

    fn apply(&mut self, env: &mut Env, leaderships: &Leaderships, at: Position, entry: Bytes) -> Check {
        let damaged = |error| Violation { invariant: "entry readable", detail: format!("{at:?}: {error}") };
        let (time_ms, commands) = read_entry(entry).map_err(damaged)?;
        clocks::check_time(env, &self.machine, time_ms).map_err(|violation| violation.at(format_args!("{at:?}")))?;
        env.cover.count("entries committed");
        for bytes in commands {
            let mut builder = EntryBuilder::default();
            builder.push(&bytes);
            let (mut effects, mut replies) = (Effects::default(), Vec::new());
            let command = Command::decode(bytes).map_err(damaged)?;
            let unexpired = clocks::unexpired(env, &self.machine, &command);
            self.machine.apply(builder.finish(time_ms), &mut effects, &mut replies).map_err(damaged)?;
            let (text, reply) = (describe(&command), replies.remove(0));
            env.cover.count(text.split([' ', '(']).next().unwrap_or_default());
            env.note(format!("shard {} entry {} of term {}: {text}; {reply:?}", self.shard, at.index, at.term));
            self.check(env, leaderships, at.term, &command, &reply, &effects)
                .and_then(|()| clocks::check(env, &self.machine, &command, &reply, &unexpired))
                .and_then(|()| self.stored.check(&self.machine, &mut effects))
                .and_then(|()| if changes_usage(&command) { recount(self) } else { Ok(()) })
                .map_err(|violation| violation.at(format_args!("{at:?}, {text}")))?;
        }
        Ok(())
    }

    fn check(
        &mut self,
        env: &mut Env,
        leaderships: &Leaderships,
        term: u64,
        command: &Command,
        reply: &Reply,
        effects: &Effects,
    ) -> Check {
        match (command, reply) {
            (Command::Submit(submit), Reply::Submitted { task, jobs, repeated }) => {
                self.check_submitted((submit.submission, submit.content), (*task, *jobs), *repeated)?;
            }
            (Command::SubmitWorkflow(_) | Command::Schedule(_), Reply::Submitted { .. }) => {}
            (Command::Extend(extend), Reply::Submitted { .. }) if self.ledger.has(extend.task) => {}
            // A repeat is still recognised after its task was forgotten.
            (Command::Extend(extend), Reply::Submitted { repeated: true, .. })
                if !self.submissions.contains_key(&extend.submission) && env.plan.workflows => {}
            (Command::Extend(extend), Reply::Submitted { task, jobs, repeated }) => {
                self.check_submitted((extend.submission, extend.content), (*task, *jobs), *repeated)?;
            }
            (Command::Lease { session, ttl_ms, .. }, Reply::Leased(leased)) => {
                self.check_leased(*session, *ttl_ms, leased)?;
                if let Some(serving) = leaderships.serving.get(&(self.shard, term)) {
                    let awake_ms = leaderships.awake_ms(serving.node, env.now_ms);
                    leased.iter().for_each(|lease| self.heard(*lease, term, awake_ms));
                }
            }
            (Command::Results { session, results }, Reply::Results(statuses)) => {
                ensure_that!("one status per result", results.len() == statuses.len(), "{reply:?}");
                let accepted = results.iter().zip(statuses).filter(|(_, status)| **status == ResultStatus::Accepted);
                let accepted = accepted.map(|(result, _)| result);
                self.check_results(env, *session, accepted, effects)?;
            }
            (Command::Expire { jobs }, _) => {
                for &lease in jobs.iter().filter(|lease| self.is_leased(**lease, None)) {
                    env.cover.count("leases expired");
                    self.check_silent(env, leaderships, term, lease, "I9 no early expiry")?;
                }
            }
            (Command::Unheld { session, jobs }, _) => {
                let held: Vec<_> = jobs.iter().filter(|lease| self.is_leased(**lease, Some(*session))).collect();
                env.cover.count_n("leases taken back, never given", held.len() as u64);
                self.unheld.extend(held);
            }
            (Command::Act { .. } | Command::Retry(_), Reply::Acted { .. }) | (_, Reply::Refused(_) | Reply::Done) => {}
            _ => ensure_that!("reply fits command", false, "{reply:?}"),
        }
        self.gates.applied(command, reply)?;
        self.periods.applied(env, &self.machine, command, reply)?;
        self.ledger.applied(env, (&self.machine, &self.stored.records.keyed), command, reply)?;
        self.ledger.ended(env, effects)?;
        self.check_ends(env, command, effects)?;
        self.check_jobs(env, command, effects)
    }

    /// Whether the job was leased under this attempt before the command, to this session.
    fn is_leased(&self, (seq, attempt): (u64, u32), session: Option<u64>) -> bool {
        let leased = |known: &Known| known.state.is_leased() && known.attempt == attempt;
        self.jobs.get(&seq).is_some_and(|known| leased(known) && session.is_none_or(|session| session == known.session))
    }

    /// I2: everything committed was submitted, and a submission creates one task.
    fn check_submitted(&mut self, submission: ([u8; 16], u64), task: (u64, u32), repeated: bool) -> Check {
        ensure_that!("I2 no phantom", self.invoked.contains(&submission), "nobody submitted it");
        let known = *self.submissions.entry(submission.0).or_insert(task);
        let lives = repeated || self.machine.task_of(task.0 + 1).is_some();
        ensure_that!("I2 one task per submission", known == task && lives, "it made {known:?} and then {task:?}");
        Ok(())
    }

    /// I5, I6: an attempt number is one higher than the last, and the job was not leased.
    fn check_leased(&mut self, session: u64, ttl_ms: u32, leased: &[(u64, u32)]) -> Check {
        for &(seq, attempt) in leased {
            let new = Known { state: JobState::Activated, attempt: 0, session, ttl_ms };
            let known = self.jobs.entry(seq).or_insert(new);
            ensure_that!(
                "I5 attempts rise by one",
                attempt == known.attempt + 1,
                "job {seq}: {attempt} after {known:?}"
            );
            ensure_that!("I6 one lease per job", known.state == JobState::Activated, "job {seq} was {known:?}");
            (known.attempt, known.session, known.ttl_ms) = (attempt, session, ttl_ms);
        }
        Ok(())
    }

    /// I4: an accepted result has the current attempt number and comes from the session that holds the lease.
    fn check_results<'a>(
        &self,
        env: &mut Env,
        session: u64,
        accepted: impl Iterator<Item = &'a JobResult>,
        effects: &Effects,
    ) -> Check {
        let mut done = BTreeSet::new();
        for result in accepted {
            let known = self.jobs.get(&result.seq);
            let current = known.is_some_and(|known| (known.attempt, known.session) == (result.attempt, session));
            ensure_that!("I4 current attempt", current, "{result:?} was accepted, but the job is {known:?}");
            let ends = effects.ended_jobs.iter().any(|(seq, ..)| *seq == result.seq);
            let first = known.is_some_and(|known| !known.state.is_final()) && (!ends || done.insert(result.seq));
            ensure_that!("I3 ended once", first, "{result:?} was accepted, but the job has ended");
            ensure_that!("accepted success ends the job", result.outcome != Outcome::Finished || ends, "{result:?}");
            if !known.is_some_and(|known| known.state.is_leased()) {
                env.cover.count("results accepted late");
            }
        }
        Ok(())
    }

    /// A heartbeat's reply reports a lease as lost only if it is lost or has expired.
    pub fn check_lost(
        &self,
        env: &Env,
        leaderships: &Leaderships,
        term: u64,
        session: u64,
        lease: (u64, u32),
    ) -> Check {
        let holds = self
            .machine
            .job(lease.0)
            .is_some_and(|job| job.state.is_leased() && (job.session, job.attempt) == (session, lease.1));
        if holds { self.check_silent(env, leaderships, term, lease, "a lease called lost is lost") } else { Ok(()) }
    }

    /// I9: a lease ends only if the leader of this term was awake for nine tenths of the lease time since it started to
    /// serve, granted the lease, or last acknowledged a heartbeat of it. A new leader grants the full lease time again.
    fn check_silent(
        &self,
        env: &Env,
        leaderships: &Leaderships,
        term: u64,
        (seq, attempt): (u64, u32),
        invariant: &'static str,
    ) -> Check {
        let serving = leaderships.serving.get(&(self.shard, term));
        let ttl_ms = self.jobs.get(&seq).map_or(0, |known| known.ttl_ms);
        let alive = self.alive.get(&seq).filter(|alive| (alive.attempt, alive.term) == (attempt, term));
        let silent_ms = serving.map_or(0, |serving| {
            let since_ms = alive.map_or(0, |alive| alive.awake_ms).max(serving.awake_ms);
            leaderships.awake_ms(serving.node, env.now_ms).saturating_sub(since_ms)
        });
        ensure_that!(
            invariant,
            serving.is_some() && silent_ms >= u64::from(ttl_ms) * KEPT_PERCENT / 100,
            "job {seq} attempt {attempt}: its leader could hear it for {silent_ms} ms of its {ttl_ms} ms; {alive:?} {serving:?}"
        );
        Ok(())
    }

    /// I3: a job ends once unless it runs again, and its archive record says how.
    fn check_ends(&mut self, env: &mut Env, command: &Command, effects: &Effects) -> Check {
        self.bodies.extend(effects.bodies.iter().cloned());
        self.ended_tasks.extend(effects.ended_tasks.iter().map(|(seq, _, record)| (*seq, record.to_vec())));
        for (seq, _, record) in &effects.ended_jobs {
            if record.is_empty() {
                let end = self.ended.remove(seq);
                let success =
                    end.filter(|(state, ..)| *state == JobState::Finished).map(|(_, attempt, _)| (*seq, attempt));
                self.remade.extend(success);
                let failed = success.is_none();
                ensure_that!(
                    "I3 ended once",
                    failed || rules::remakes(command),
                    "job {seq} had finished, and runs again"
                );
                env.cover.count(if failed { "jobs that run again" } else { "finished jobs that run again" });
                continue;
            }
            let job = EndedJob::decode(*seq, record.clone()).map(|ended| ended.job);
            let job = job.map_err(|error| Violation { invariant: "archive readable", detail: error.to_string() })?;
            let first = self.ended.insert(*seq, (job.state, job.attempt, record.to_vec())).is_none();
            ensure_that!("I3 ended once", first && job.state.is_final(), "job {seq} ended again, as {job:?}");
            let before = self.jobs.get(seq);
            let same = job.attempt == before.map_or(0, |known| known.attempt);
            ensure_that!("I5 attempts rise by one", same, "job {seq} was {before:?} and ended as {job:?}");
            self.check_change(env, command, *seq, before.map(|known| known.state), job.state)?;
            self.gates.ended(*seq, job.state).into_iter().for_each(|what| env.cover.count(what));
            self.alive.remove(seq);
            let (state, attempt) = (job.state, job.attempt);
            self.jobs.insert(*seq, Known { state, attempt, session: job.session, ttl_ms: job.ttl_ms });
        }
        Ok(())
    }

    /// Checks that the command was allowed to make its changes of state, and that only leases change attempt and
    /// session.
    fn check_jobs(&mut self, env: &mut Env, command: &Command, effects: &Effects) -> Check {
        let touched: BTreeSet<u64> = effects.jobs.iter().copied().collect();
        for seq in touched {
            let Some(job) = self.machine.job(seq) else {
                ensure_that!("I1 no job lost", self.ended.contains_key(&seq), "job {seq} is gone without a record");
                continue;
            };
            let before = self.jobs.get(&seq);
            // A job that must produce a new output forgets its session, so that a late result is refused.
            let remakes = match command {
                // A running job that has become stale starts again when its attempt reports.
                Command::Results { results, .. } => {
                    results.iter().any(|result| result.seq == seq && self.is_leased((seq, result.attempt), None))
                }
                _ => matches!(command, Command::Retry(_) | Command::Update(_)),
            };
            let forgets = job.session == 0 && self.ledger.has(seq) && remakes;
            let same =
                before.is_none_or(|known| known.attempt == job.attempt && (known.session == job.session || forgets));
            ensure_that!("I5 attempts rise by one", same, "job {seq} was {before:?} and is {job:?}");
            let from = before.map(|known| known.state);
            let once = matches!(command, Command::Retry(_)) || !from.is_some_and(JobState::is_final);
            ensure_that!("I3 ended once", once, "job {seq} lives again");
            if from != Some(job.state) {
                self.check_change(env, command, seq, from, job.state)?;
            }
            let (state, attempt, session, ttl_ms) = (job.state, job.attempt, job.session, job.ttl_ms);
            self.jobs.insert(seq, Known { state, attempt, session, ttl_ms });
        }
        Ok(())
    }

    fn check_change(&self, env: &mut Env, command: &Command, seq: u64, from: Option<JobState>, to: JobState) -> Check {
        env.cover.count(&format!("jobs: {} > {}", from.map_or("new", JobState::name), to.name()));
        let allowed =
            rules::allowed(command, from, to) || self.ledger.has(seq) && rules::allowed_in_step(command, from, to);
        ensure_that!("transition allowed", allowed, "job {seq}: {from:?} to {to}");
        Ok(())
    }
}

impl Storage for Oracle {
    fn body(&self, seq: u64) -> Result<Option<Bytes>, Fault> {
        Ok(self.bodies.get(&seq).cloned())
    }

    fn values(&self, keys: std::ops::Range<Vec<u8>>) -> Result<Vec<Bytes>, Fault> {
        Ok(self.rows().range(keys).map(|(_, value)| value.clone()).collect())
    }
}

/// Only these commands are worth a recount of all rows.
fn changes_usage(command: &Command) -> bool {
    let forgets = matches!(command, Command::Update(update) if matches!(**update, Update::Forget { .. }));
    forgets || matches!(command, Command::SubmitWorkflow(_) | Command::Blobs(_))
}

/// A command in one line that begins with its name, without its long fields.
fn describe(command: &Command) -> String {
    match command {
        Command::Submit(submit) => {
            let (id, jobs) = (&submit.submission[6..10], submit.jobs.len().max(submit.array as usize));
            format!("Submit {id:02x?} {jobs} jobs until {}, at most {} fail", submit.expires_at_ms, submit.max_failed)
        }
        Command::Results { session, results } => {
            let results: Vec<_> = results.iter().map(|r| (r.seq, r.attempt, r.outcome)).collect();
            format!("Results of session {session:x} {results:?}")
        }
        Command::Retry(retry) => {
            let jobs: Vec<_> = retry.jobs.iter().map(|(job, _)| job.job.seq).collect();
            format!("Rerun round {} task {} {jobs:?}, ended: {}", retry.round, retry.task, retry.ended.is_some())
        }
        Command::SubmitWorkflow(submit) => {
            let (jobs, build, merge) = (submit.work.array, submit.build.is_some(), submit.merge.is_some());
            format!("SubmitWorkflow {jobs} jobs, build: {build}, merge: {merge}, {:?}", submit.options)
        }
        other => format!("{other:?}"),
    }
}
