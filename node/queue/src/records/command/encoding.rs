//! Encodes commands: a kind (u8), then the fields.
//!
//! Decoding only checks the format. Limits must be checked before a command is proposed: if replicas refused to decode
//! a committed command, the shard would stop.

use super::{Action, Amend, Command, Extend, JobResult, Outcome, Rerun, Submit, SubmitJob, SubmitWorkflow, Target};
use crate::base::codec::{Get, Put, decode_value, encode_value};
use crate::base::error::Error;
use crate::records::blob::BlobChange;
use crate::records::class::ClassKey;
use crate::records::ended::EndedTask;
use crate::records::job::{EndedJob, Report};
use crate::records::plan::{Plan, Step, Then};
use crate::records::ranges::Ranges;
use crate::records::task::RetryPolicy;
use bytes::Bytes;
use moso_proto::JobState;

const SUBMIT: u8 = 1;
const LEASE: u8 = 2;
const RESULTS: u8 = 3;
const EXPIRE: u8 = 4;
const PHASE: u8 = 5;
const WAKE: u8 = 6;
const TIME_OUT: u8 = 7;
const ACT: u8 = 8;
const PRUNE: u8 = 9;
const UNHELD: u8 = 10;
const RERUN: u8 = 11;
const LEVEL: u8 = 12;
/// A submission whose other fields are followed by a plan.
const SUBMIT_PLAN: u8 = 13;
/// A lease by a worker of another queue. That queue's number is the first field.
const LEASE_AT: u8 = 14;
const PLAN: u8 = 15;
const EXTEND: u8 = 16;
const SUBMIT_WORKFLOW: u8 = 17;
const UPDATE: u8 = 18;
const BLOBS: u8 = 19;
/// A change of blobs that stores a chunk. Only this is refused when the disk is nearly full.
const CHUNK: u8 = 20;
const PROGRESS: u8 = 23;
/// A submission whose other fields are followed by an origin, and optionally by a plan.
const SUBMIT_ORIGIN: u8 = 28;
const SCHEDULE: u8 = 30;
/// A rerun that remakes outputs. Their numbers are the first field.
const REDO: u8 = 31;

impl Command {
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Command::Submit(submit) => encode_submit(submit, out),
            Command::Lease { session, worker, ttl_ms, request, queue, jobs } => {
                out.put_u8(if *queue == 0 { LEASE } else { LEASE_AT });
                if *queue != 0 {
                    out.put_u32(*queue);
                }
                out.put_u64(*session);
                out.put_u32(*ttl_ms);
                out.put_u32(*request);
                out.put_str(worker);
                put_numbers(out, jobs);
            }
            Command::Results { session, results } => {
                out.put_u8(RESULTS);
                out.put_u64(*session);
                put_list(out, results, put_result);
            }
            Command::Expire { jobs } => {
                out.put_u8(EXPIRE);
                put_leases(out, jobs);
            }
            Command::Unheld { session, jobs } => {
                out.put_u8(UNHELD);
                out.put_u64(*session);
                put_leases(out, jobs);
            }
            Command::Phase { jobs } => {
                out.put_u8(PHASE);
                put_list(out, jobs, |out, &(seq, attempt, phase)| {
                    out.put_u64(seq);
                    out.put_u32(attempt);
                    out.put_u8(phase);
                });
            }
            Command::Wake { jobs } => {
                out.put_u8(WAKE);
                put_numbers(out, jobs);
            }
            Command::TimeOut { jobs, fail, code } => {
                out.put_u8(TIME_OUT);
                out.put_u8(u8::from(*fail));
                out.put_u8(*code);
                put_list(out, jobs, |out, &(seq, state, changed)| {
                    out.put_u64(seq);
                    out.put_u8(state as u8);
                    out.put_u64(changed);
                });
            }
            Command::Act { action, targets, actor } => {
                out.put_u8(ACT);
                action.encode(out);
                put_list(out, targets, put_target);
                out.put_str(actor);
            }
            Command::Prune { below_ms } => {
                out.put_u8(PRUNE);
                out.put_u64(*below_ms);
            }
            Command::Rerun(rerun) => {
                out.put_u8(if rerun.outputs.is_empty() { RERUN } else { REDO });
                rerun.encode(out);
            }
            Command::Extend(extend) => {
                out.put_u8(EXTEND);
                extend.encode(out);
            }
            Command::Plan { task, step } => {
                out.put_u8(PLAN);
                out.put_u64(*task);
                step.encode(out);
            }
            Command::Level(level) => {
                out.put_u8(LEVEL);
                out.put_u32(*level);
            }
            Command::SubmitWorkflow(submit) => submit.encode(out),
            Command::Progress(all) => put_value(out, PROGRESS, all),
            Command::Schedule(command) => put_value(out, SCHEDULE, command),
            Command::Update(update) => put_value(out, UPDATE, update),
            Command::Blobs(change) => put_value(out, if change.chunk.is_some() { CHUNK } else { BLOBS }, change),
        }
    }

    /// Decodes a command. Bodies share the input's memory.
    pub fn decode(bytes: Bytes) -> Result<Self, Error> {
        let mut get = Get::new(bytes, "command");
        let command = match get.u8()? {
            kind @ (SUBMIT | SUBMIT_PLAN | SUBMIT_ORIGIN) => Command::Submit(Box::new(get_submit(kind, &mut get)?)),
            kind @ (LEASE | LEASE_AT) => {
                let queue = if kind == LEASE_AT { get.u32()? } else { 0 };
                let (session, ttl_ms, request, worker) = (get.u64()?, get.u32()?, get.u32()?, get.str()?);
                Command::Lease { session, worker, ttl_ms, request, queue, jobs: get_numbers(&mut get)? }
            }
            RESULTS => {
                let session = get.u64()?;
                Command::Results { session, results: get_list(&mut get, 13, get_result)? }
            }
            EXPIRE => Command::Expire { jobs: get_leases(&mut get)? },
            UNHELD => Command::Unheld { session: get.u64()?, jobs: get_leases(&mut get)? },
            PHASE => Command::Phase { jobs: get_list(&mut get, 13, |get| Ok((get.u64()?, get.u32()?, get.u8()?)))? },
            WAKE => Command::Wake { jobs: get_numbers(&mut get)? },
            TIME_OUT => {
                let (fail, code) = (get.bool()?, get.u8()?);
                let jobs = get_list(&mut get, 17, |get| {
                    let (seq, state) = (get.u64()?, JobState::from_number(get.u8()?));
                    Ok((seq, state.ok_or_else(|| get.damaged())?, get.u64()?))
                })?;
                Command::TimeOut { jobs, fail, code }
            }
            ACT => {
                let action = Action::decode(&mut get)?;
                let targets = get_list(&mut get, 9, get_target)?;
                Command::Act { action, targets, actor: get.str()? }
            }
            PRUNE => Command::Prune { below_ms: get.u64()? },
            RERUN => Command::Rerun(Box::new(Rerun::decode(&mut get)?)),
            REDO => Command::Rerun(Box::new(Rerun::decode_with_outputs(&mut get)?)),
            EXTEND => Command::Extend(Box::new(Extend::decode(&mut get)?)),
            PLAN => Command::Plan { task: get.u64()?, step: Step::decode(&mut get)? },
            LEVEL => Command::Level(get.u32()?),
            SUBMIT_WORKFLOW => Command::SubmitWorkflow(Box::new(SubmitWorkflow::decode(&mut get)?)),
            PROGRESS => Command::Progress(decode_value(&get.bytes()?, "command")?),
            SCHEDULE => Command::Schedule(decode_value(&get.bytes()?, "command")?),
            UPDATE => Command::Update(decode_value(&get.bytes()?, "command")?),
            kind @ (BLOBS | CHUNK) => match decode_value::<Box<BlobChange>>(&get.bytes()?, "command")? {
                change if change.chunk.is_some() == (kind == CHUNK) => Command::Blobs(change),
                _ => return Err(get.damaged()),
            },
            _ => return Err(get.damaged()),
        };
        get.end()?;
        Ok(command)
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64);
        self.encode(&mut out);
        out
    }
}

/// Whether the command adds work or data, so that it is the first to be turned away.
pub fn is_submission(encoded: &[u8]) -> bool {
    match encoded {
        [SUBMIT | SUBMIT_PLAN | SUBMIT_ORIGIN | EXTEND | SUBMIT_WORKFLOW | CHUNK, ..] => true,
        // The value follows its length and format. It starts with the owner, the name and the variant of the change, of
        // which `Put` is the first. Decoding the rest would copy the template.
        [SCHEDULE, _, _, _, _, _, value @ ..] => {
            matches!(postcard::from_bytes::<(&str, &str, u32)>(value), Ok((_, _, 0)))
        }
        _ => false,
    }
}

pub fn has_results(encoded: &[u8]) -> bool {
    encoded.first() == Some(&RESULTS)
}

pub fn is_action(encoded: &[u8]) -> bool {
    encoded.first() == Some(&ACT)
}

pub fn encode_submit(submit: &Submit, out: &mut Vec<u8>) {
    out.put_u8(match (&submit.origin, &submit.plan) {
        (Some(_), _) => SUBMIT_ORIGIN,
        (None, Some(_)) => SUBMIT_PLAN,
        (None, None) => SUBMIT,
    });
    submit.encode(out);
    if let Some(origin) = &submit.origin {
        out.put_bytes(&encode_value(origin));
        out.put_u8(submit.plan.is_some().into());
    }
    if let Some(plan) = &submit.plan {
        plan.encode(out);
    }
}

fn get_submit(kind: u8, get: &mut Get) -> Result<Submit, Error> {
    let submit = Submit::decode(get)?;
    match kind {
        SUBMIT => Ok(submit),
        SUBMIT_PLAN => Ok(Submit { plan: Some(Box::new(Plan::decode(get)?)), ..submit }),
        SUBMIT_ORIGIN => {
            let origin = Some(decode_value(&get.bytes()?, "command")?);
            let plan = if get.bool()? { Some(Box::new(Plan::decode(get)?)) } else { None };
            Ok(Submit { plan, origin, ..submit })
        }
        _ => Err(get.damaged()),
    }
}

fn put_value(out: &mut Vec<u8>, kind: u8, value: &impl serde::Serialize) {
    out.put_u8(kind);
    out.put_bytes(&encode_value(value));
}

impl SubmitWorkflow {
    fn encode(&self, out: &mut Vec<u8>) {
        put_value(out, SUBMIT_WORKFLOW, &self.options);
        encode_submit(&self.work, out);
        for step in [&self.build, &self.merge, &self.watch, &self.close] {
            match step {
                Some(step) => encode_submit(step, out),
                None => out.put_u8(0),
            }
        }
    }

    fn decode(get: &mut Get) -> Result<Self, Error> {
        let options = decode_value(&get.bytes()?, "command")?;
        let work = get_submit(get.u8()?, get)?;
        let mut step = || match get.u8()? {
            0 => Ok(None),
            kind => get_submit(kind, get).map(Some),
        };
        Ok(SubmitWorkflow { work, build: step()?, merge: step()?, watch: step()?, close: step()?, options })
    }
}

/// An amendment ends its command, so commands without one are encoded as before.
fn put_amend(out: &mut Vec<u8>, amend: Option<&Amend>) {
    let Some(all) = amend else { return };
    let Amend {
        steps,
        files,
        note,
        replaces,
        by_watch,
        ends_watch,
        follows_on,
        inputs,
        near,
        body_types: _,
        outdated: _,
        if_ended_with: _,
    } = all;
    // Nodes below feature level 9 know only these fields.
    let older = (steps, files, note, replaces, by_watch, ends_watch, follows_on, inputs, near);
    out.put_bytes(&if has_newer_fields(all) { encode_value(all) } else { encode_value(&older) });
}

fn has_newer_fields(amend: &Amend) -> bool {
    !amend.body_types.is_empty() || !amend.outdated.is_empty() || amend.if_ended_with.is_some()
}

fn get_amend(get: &mut Get) -> Result<Option<Box<Amend>>, Error> {
    if get.left() == 0 {
        return Ok(None);
    }
    let bytes = get.bytes()?;
    if let Some(all) = decode_value::<Amend>(&bytes, "command").ok().filter(has_newer_fields) {
        return Ok(Some(Box::new(all)));
    }
    let (steps, files, note, replaces, by_watch, ends_watch, follows_on, inputs, near) =
        decode_value(&bytes, "command")?;
    Ok(Some(Box::new(Amend {
        steps,
        files,
        note,
        replaces,
        by_watch,
        ends_watch,
        follows_on,
        inputs,
        near,
        ..Amend::default()
    })))
}

/// Writes the fingerprint into an encoded submission, after kind and id.
pub fn set_content(encoded: &mut [u8], content: u64) {
    encoded[17..25].copy_from_slice(&content.to_le_bytes());
}

impl Submit {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.submission);
        out.put_u64(self.content);
        out.put_str(&self.name);
        self.class.encode(out);
        out.put_i32(self.priority);
        for number in [
            self.retry.max_attempts,
            self.retry.backoff_initial_ms,
            self.retry.backoff_factor_milli,
            self.retry.backoff_ceiling_ms,
        ] {
            out.put_u32(number);
        }
        out.put_u64(self.not_before_ms);
        out.put_u64(self.expires_at_ms);
        out.put_flags([self.run_dependents, self.allows_overlap], self.max_running);
        out.put_u32(self.max_failed);
        out.put_str(&self.body_type);
        out.put_bytes(&self.body);
        out.put_u32(self.array);
        out.put_u32(self.jobs.len() as u32);
        for job in &self.jobs {
            let flags = u8::from(job.priority.is_some())
                | u8::from(job.class.is_some()) << 1
                | u8::from(!job.depends_on.is_empty()) << 2;
            out.put_u8(flags);
            out.put_bytes(&job.body);
            if let Some(priority) = job.priority {
                out.put_i32(priority);
            }
            if let Some(class) = &job.class {
                class.encode(out);
            }
            if !job.depends_on.is_empty() {
                put_list(out, &job.depends_on, |out, &parent| out.put_u32(parent));
            }
        }
    }

    fn decode(get: &mut Get) -> Result<Self, Error> {
        let submission = get.id128()?;
        let (content, name) = (get.u64()?, get.str()?);
        let class = ClassKey::decode(get)?;
        let priority = get.i32()?;
        let retry = RetryPolicy {
            max_attempts: get.u32()?,
            backoff_initial_ms: get.u32()?,
            backoff_factor_milli: get.u32()?,
            backoff_ceiling_ms: get.u32()?,
        };
        let (not_before_ms, expires_at_ms) = (get.u64()?, get.u64()?);
        let (([run_dependents, allows_overlap], max_running), max_failed) = (get.flags()?, get.u32()?);
        let (body_type, body, array) = (get.str()?, get.bytes()?, get.u32()?);
        let count = get.count(5)?;
        let mut jobs = Vec::with_capacity(count);
        for _ in 0..count {
            let flags = get.u8()?;
            if flags > 7 {
                return Err(get.damaged());
            }
            let body = get.bytes()?;
            let priority = if flags & 1 != 0 { Some(get.i32()?) } else { None };
            let class = if flags & 2 != 0 { Some(Box::new(ClassKey::decode(get)?)) } else { None };
            let depends_on = if flags & 4 != 0 { get_list(get, 4, Get::u32)? } else { Vec::new() };
            jobs.push(SubmitJob { body, priority, class, depends_on });
        }
        Ok(Submit {
            submission,
            content,
            name,
            class,
            priority,
            retry,
            not_before_ms,
            expires_at_ms,
            run_dependents,
            allows_overlap,
            max_running,
            max_failed,
            body_type,
            body,
            array,
            jobs,
            plan: None,
            origin: None,
        })
    }
}

impl Rerun {
    fn encode(&self, out: &mut Vec<u8>) {
        if !self.outputs.is_empty() {
            out.put_bytes(&encode_value(&self.outputs));
        }
        out.put_u64(self.round);
        out.put_u64(self.task);
        out.put_u32(self.attempts);
        out.put_str(&self.actor);
        put_ended(out, self.ended.as_deref());
        put_list(out, &self.jobs, |out, (job, body)| {
            out.put_u64(job.job.seq);
            put_record(out, |record| job.encode(record));
            out.put_bytes(body);
        });
        put_amend(out, self.amend.as_deref());
    }

    fn decode(get: &mut Get) -> Result<Self, Error> {
        let (round, task, attempts, actor) = (get.u64()?, get.u64()?, get.u32()?, get.str()?);
        let ended = get_ended(get, task)?;
        let jobs = get_list(get, 16, |get| Ok((EndedJob::decode(get.u64()?, get.bytes()?)?, get.bytes()?)))?;
        Ok(Rerun { round, task, ended, jobs, attempts, actor, amend: get_amend(get)?, outputs: Ranges::default() })
    }

    fn decode_with_outputs(get: &mut Get) -> Result<Self, Error> {
        let outputs: Ranges = decode_value(&get.bytes()?, "command")?;
        if outputs.is_empty() { Err(get.damaged()) } else { Ok(Rerun { outputs, ..Rerun::decode(get)? }) }
    }
}

impl Extend {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.submission);
        out.put_u64(self.content);
        out.put_u64(self.task);
        out.put_u32(self.from);
        out.put_u32(self.jobs);
        out.put_bytes(&self.body);
        out.put_u64(self.round);
        put_ended(out, self.ended.as_deref());
        put_amend(out, self.amend.as_deref());
    }

    fn decode(get: &mut Get) -> Result<Self, Error> {
        let (submission, content, task) = (get.id128()?, get.u64()?, get.u64()?);
        let (from, jobs, body, round) = (get.u32()?, get.u32()?, get.bytes()?, get.u64()?);
        Ok(Extend {
            submission,
            content,
            task,
            from,
            jobs,
            body,
            round,
            ended: get_ended(get, task)?,
            amend: get_amend(get)?,
        })
    }
}

/// An ended task and its body.
fn put_ended(out: &mut Vec<u8>, ended: Option<&(EndedTask, Bytes)>) {
    out.put_u8(u8::from(ended.is_some()));
    if let Some((task, body)) = ended {
        put_record(out, |record| task.encode(record));
        out.put_bytes(body);
    }
}

fn get_ended(get: &mut Get, task: u64) -> Result<Option<Box<(EndedTask, Bytes)>>, Error> {
    Ok(match get.bool()? {
        true => Some(Box::new((EndedTask::decode(task, get.bytes()?)?, get.bytes()?))),
        false => None,
    })
}

fn put_record(out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
    let mut record = Vec::with_capacity(256);
    encode(&mut record);
    out.put_bytes(&record);
}

impl Action {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Action::Kill(code) => {
                out.put_u8(1);
                out.put_u8(*code);
            }
            Action::Hold(text) => {
                out.put_u8(2);
                out.put_str(text);
            }
            Action::Release => out.put_u8(3),
            Action::Retry(attempts) => {
                out.put_u8(4);
                out.put_u32(*attempts);
            }
            Action::Priority(priority) => {
                out.put_u8(5);
                out.put_i32(*priority);
            }
            Action::Finish(code) => {
                out.put_u8(6);
                out.put_u8(*code);
            }
            Action::Move(queue) => {
                out.put_u8(7);
                out.put_u32(*queue);
            }
        }
    }

    fn decode(get: &mut Get) -> Result<Self, Error> {
        Ok(match get.u8()? {
            1 => Action::Kill(get.u8()?),
            2 => Action::Hold(get.str()?),
            3 => Action::Release,
            4 => Action::Retry(get.u32()?),
            5 => Action::Priority(get.i32()?),
            6 => Action::Finish(get.u8()?),
            7 => Action::Move(get.u32()?),
            _ => return Err(get.damaged()),
        })
    }
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    out.put_u32(items.len() as u32);
    items.iter().for_each(|item| put(out, item));
}

/// Decodes a list whose items take at least `item_bytes` each.
fn get_list<T>(get: &mut Get, item_bytes: usize, item: impl Fn(&mut Get) -> Result<T, Error>) -> Result<Vec<T>, Error> {
    let count = get.count(item_bytes)?;
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        items.push(item(get)?);
    }
    Ok(items)
}

fn put_target(out: &mut Vec<u8>, target: &Target) {
    let (kind, seq) = match *target {
        Target::Job(seq) => (0, seq),
        Target::Rest(seq) => (1, seq),
        Target::Whole(seq) => (2, seq),
    };
    out.put_u8(kind);
    out.put_u64(seq);
}

fn get_target(get: &mut Get) -> Result<Target, Error> {
    match (get.u8()?, get.u64()?) {
        (0, seq) => Ok(Target::Job(seq)),
        (1, seq) => Ok(Target::Rest(seq)),
        (2, seq) => Ok(Target::Whole(seq)),
        _ => Err(get.damaged()),
    }
}

/// Bits of the outcome that say that more follows.
const REPORT: u8 = 0x80;
const THEN: u8 = 0x40;

fn put_result(out: &mut Vec<u8>, result: &JobResult) {
    out.put_u64(result.seq);
    out.put_u32(result.attempt);
    let (report, then) = (u8::from(result.report.is_some()), u8::from(result.then.is_some()));
    let outcome = match result.outcome {
        Outcome::Finished => 1,
        Outcome::Failed => 2,
        Outcome::Released => 3,
        Outcome::Cancelled => 4,
        Outcome::FailedForGood => 5,
        Outcome::Declined => 6,
        Outcome::NotStarted => 7,
        Outcome::Postponed { .. } => 8,
    };
    out.put_u8(outcome | (report * REPORT) | (then * THEN));
    if let Outcome::Postponed { delay_ms } = result.outcome {
        out.put_u32(delay_ms);
    }
    if let Some(report) = &result.report {
        report.encode(out);
    }
    if let Some(then) = result.then {
        then.encode(out);
    }
}

fn get_result(get: &mut Get) -> Result<JobResult, Error> {
    let (seq, attempt, byte) = (get.u64()?, get.u32()?, get.u8()?);
    let outcome = match byte & !(REPORT | THEN) {
        1 => Outcome::Finished,
        2 => Outcome::Failed,
        3 => Outcome::Released,
        4 => Outcome::Cancelled,
        5 => Outcome::FailedForGood,
        6 => Outcome::Declined,
        7 => Outcome::NotStarted,
        8 => Outcome::Postponed { delay_ms: get.u32()? },
        _ => return Err(get.damaged()),
    };
    let report = if byte & REPORT != 0 { Some(Box::new(Report::decode(get)?)) } else { None };
    let then = if byte & THEN != 0 { Some(Then::decode(get)?) } else { None };
    Ok(JobResult { seq, attempt, outcome, report, then })
}

fn put_numbers(out: &mut Vec<u8>, numbers: &[u64]) {
    put_list(out, numbers, |out, &number| out.put_u64(number));
}

fn put_leases(out: &mut Vec<u8>, leases: &[(u64, u32)]) {
    put_list(out, leases, |out, &(seq, attempt)| {
        out.put_u64(seq);
        out.put_u32(attempt);
    });
}

fn get_leases(get: &mut Get) -> Result<Vec<(u64, u32)>, Error> {
    get_list(get, 12, |get| Ok((get.u64()?, get.u32()?)))
}

fn get_numbers(get: &mut Get) -> Result<Vec<u64>, Error> {
    get_list(get, 8, Get::u64)
}
