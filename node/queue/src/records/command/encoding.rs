//! Encodes commands: a kind (u8), then the fields.
//!
//! Decoding only checks the format. Limits must be checked before a command is proposed: if replicas refused to decode
//! a committed command, the shard would stop.

mod actions;
mod changes;
mod results;
mod together;

pub use together::{encode_all, submissions_in};

use self::actions::{get_target, put_target};
use self::results::{get_result, put_result};
use super::{Action, Command, Extend, RetryCommand, Submit, SubmitWorkflow};
use crate::base::codec::{Get, Put, decode_value, encode_value, get_list, put_list};
use crate::base::error::Error;
use crate::base::tagged;
use crate::records::blob::BlobChange;
use crate::records::home::{HomeSubmit, Route};
use crate::records::layout;
use crate::records::layout::submit::{SUBMIT, SUBMIT_ORIGIN, SUBMIT_PLAN};
use crate::records::plan::Step;
use bytes::Bytes;
use moso_proto::JobState;

// The kinds 1, 13 and 28 are submissions.
const LEASE: u8 = 2;
const RESULTS: u8 = 3;
const EXPIRE: u8 = 4;
const PHASE: u8 = 5;
const WAKE: u8 = 6;
const TIME_OUT: u8 = 7;
const ACT: u8 = 8;
const PRUNE: u8 = 9;
const UNHELD: u8 = 10;
const RETRY: u8 = 11;
const LEVEL: u8 = 12;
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
const SCHEDULE: u8 = 30;
/// A rerun that remakes outputs. Their numbers are the first field.
const REMAKE: u8 = 31;
const RETRY_ALL: u8 = 32;
const RETENTION: u8 = 33;
/// A whole submission follows.
const UNLESS_WAITING: u8 = 34;
/// A route and a whole submission follow.
const AT_HOME: u8 = 35;
const HOME: u8 = 36;
const SUBMIT_ALL: u8 = 37;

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
            Command::Retry(retry) => {
                out.put_u8(if retry.outputs.is_empty() { RETRY } else { REMAKE });
                retry.encode(out);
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
            Command::RetryAll { not_before_ms, tasks } => {
                out.put_u8(RETRY_ALL);
                out.put_u64(*not_before_ms);
                put_list(out, tasks, |out, retry| changes::put_record(out, |record| retry.encode(record)));
            }
            Command::Retention(command) => put_value(out, RETENTION, command),
            Command::SubmitUnlessWaiting(submit) => {
                out.put_u8(UNLESS_WAITING);
                encode_submit(submit, out);
            }
            Command::SubmitAtHome(routed) => {
                put_route(out, &routed.route);
                encode_submit(&routed.submit, out);
            }
            Command::SubmitAll(all) => encode_all(all.iter(), out),
            Command::Home(command) => put_value(out, HOME, command),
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
            RETRY => Command::Retry(Box::new(RetryCommand::decode(&mut get)?)),
            REMAKE => Command::Retry(Box::new(RetryCommand::decode_with_outputs(&mut get)?)),
            EXTEND => Command::Extend(Box::new(Extend::decode(&mut get)?)),
            PLAN => Command::Plan { task: get.u64()?, step: Step::decode(&mut get)? },
            LEVEL => Command::Level(get.u32()?),
            SUBMIT_WORKFLOW => Command::SubmitWorkflow(Box::new(SubmitWorkflow::decode(&mut get)?)),
            RETRY_ALL => Command::RetryAll {
                not_before_ms: get.u64()?,
                tasks: get_list(&mut get, 4, RetryCommand::decode_nested)?,
            },
            RETENTION => Command::Retention(decode_value(&get.bytes()?, "command")?),
            UNLESS_WAITING => Command::SubmitUnlessWaiting(Box::new(get_submit(get.u8()?, &mut get)?)),
            AT_HOME => {
                let route = get_route(&mut get)?;
                Command::SubmitAtHome(Box::new(HomeSubmit { route, submit: get_submit(get.u8()?, &mut get)? }))
            }
            SUBMIT_ALL => Command::SubmitAll(together::decode(&mut get)?),
            HOME => Command::Home(decode_value(&get.bytes()?, "command")?),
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
        [SUBMIT | SUBMIT_PLAN | SUBMIT_ORIGIN | SUBMIT_WORKFLOW | UNLESS_WAITING | AT_HOME | SUBMIT_ALL, ..] => true,
        [EXTEND | CHUNK, ..] => true,
        // The value follows its length and format. It starts with the owner, the name and the variant of the change, of
        // which `Put` is the first. Decoding the rest would copy the template.
        [SCHEDULE, _, _, _, _, _, value @ ..] => {
            matches!(postcard::from_bytes::<(&str, &str, u32)>(value), Ok((_, _, 0)))
        }
        _ => false,
    }
}

pub fn is_chunk(encoded: &[u8]) -> bool {
    encoded.first() == Some(&CHUNK)
}

pub fn has_results(encoded: &[u8]) -> bool {
    encoded.first() == Some(&RESULTS)
}

pub fn is_action(encoded: &[u8]) -> bool {
    encoded.first() == Some(&ACT)
}

pub fn encode_submit(submit: &Submit, out: &mut Vec<u8>) {
    put_submit(submit, true, out);
}

fn put_submit(submit: &Submit, has_spec: bool, out: &mut Vec<u8>) {
    layout::submit::encode(submit, has_spec, out);
    if let Some(plan) = submit.plan.as_deref() {
        tagged::encode(plan, out);
    }
}

fn get_submit(kind: u8, get: &mut Get) -> Result<Submit, Error> {
    get_submit_like(kind, None, get)
}

fn get_submit_like(kind: u8, like: Option<&Submit>, get: &mut Get) -> Result<Submit, Error> {
    let mut submit = layout::submit::decode(kind, like, get)?;
    if let Some(plan) = submit.plan.as_deref_mut() {
        tagged::decode(plan, get)?;
    }
    Ok(submit)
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

/// Writes the fingerprint into an encoded submission, after kind and id.
pub fn set_content(encoded: &mut [u8], content: u64) {
    encoded[17..25].copy_from_slice(&content.to_le_bytes());
}

/// Reads the fingerprint of an encoded submission.
pub fn content_of(encoded: &[u8]) -> u64 {
    u64::from_le_bytes(*encoded[17..].first_chunk().expect("every submission has one"))
}

/// Turns an encoded submission into [`Command::SubmitAtHome`].
pub fn at_home(route: &Route, submit: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(submit.len() + 32);
    put_route(&mut out, route);
    out.extend_from_slice(submit);
    out
}

fn put_route(out: &mut Vec<u8>, route: &Route) {
    out.put_u8(AT_HOME);
    out.put_u64(route.point);
    out.put_u8(route.unless_waiting.into());
    out.put_u32(route.asked.len() as u32);
    for (&shard, &round) in &route.asked {
        out.put_u32(shard.into());
        out.put_u64(round);
    }
}

fn get_route(get: &mut Get) -> Result<Route, Error> {
    let (point, unless_waiting) = (get.u64()?, get.bool()?);
    let asked = get_list(get, 12, |get| Ok((u16::try_from(get.u32()?).map_err(|_| get.damaged())?, get.u64()?)))?;
    match asked.is_sorted_by(|a, b| a.0 < b.0) {
        true => Ok(Route { point, unless_waiting, asked: asked.into_iter().collect() }),
        false => Err(get.damaged()),
    }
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
