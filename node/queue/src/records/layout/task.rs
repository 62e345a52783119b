//! The fixed part of a [`Task`]'s record.

use super::flags;
use crate::base::codec::{Get, Put, decode_value, encode_value};
use crate::base::error::Error;
use crate::records::class::ClassId;
use crate::records::dependencies::{Dependencies, get_pairs, put_pairs};
use crate::records::near::Near;
use crate::records::origin::Origin;
use crate::records::plan::Plan;
use crate::records::task::rest::ROOM_MAX;
use crate::records::task::{RestEnd, RetryPolicy, Task};
use moso_proto::JobState;
use moso_proto::state::STATES;
use moso_proto::step::Role;

const FORMAT: u8 = 1;
/// Also has a [`Task::plan`].
const FORMAT_PLAN: u8 = 2;
/// Also has a [`Task::room`], and perhaps a plan.
const FORMAT_ROOM: u8 = 3;
/// Also has a [`Task::role`].
const FORMAT_STEP: u8 = 4;
/// Bits that say that a task has dependencies, and that [`Task::near`] and an [`Origin`] follow.
const DEPS: u8 = 1;
const NEAR: u8 = 2;
const ORIGIN: u8 = 4;

pub fn encode(task: &Task, out: &mut Vec<u8>) {
    out.put_u8(match &task.plan {
        _ if task.role.is_some() => FORMAT_STEP,
        _ if task.room > 0 => FORMAT_ROOM,
        Some(_) => FORMAT_PLAN,
        None => FORMAT,
    });
    out.put_u32(task.jobs);
    out.put_u32(task.class.0);
    out.put_i32(task.priority);
    for number in [task.created_ms, task.ended_ms, task.not_before_ms, task.expires_at_ms] {
        out.put_u64(number);
    }
    let retry = &task.retry;
    for number in [
        retry.max_attempts,
        retry.backoff_initial_ms,
        retry.backoff_factor_milli,
        retry.backoff_ceiling_ms,
        task.max_failed,
    ] {
        out.put_u32(number);
    }
    flags::put(out, [task.run_dependents, task.allows_overlap], task.max_running);
    out.put_u8(u8::from(task.array));
    out.put_u8(task.rest_state as u8);
    out.extend_from_slice(&task.submission);
    out.put_str(&task.name);
    out.put_str(&task.body_type);
    for &count in &task.counts[JobState::Finished as usize..] {
        out.put_u32(count);
    }
    match task.rest_end {
        None => out.put_u8(0),
        Some(end) => end.encode(out),
    }
    put_pairs(out, &task.rest);
    let bit = |bit: u8, is_set: bool| if is_set { bit } else { 0 };
    out.put_u8(bit(DEPS, task.deps.is_some()) | bit(NEAR, task.near().is_some()) | bit(ORIGIN, task.origin.is_some()));
    if let Some(near) = task.near() {
        out.put_bytes(&encode_value(near));
    }
    if let Some(origin) = &task.origin {
        out.put_bytes(&encode_value(origin));
    }
    if task.room > 0 {
        out.put_u8(task.room);
        out.put_u8(u8::from(task.plan.is_some()));
    }
    if let Some(plan) = &task.plan {
        plan.encode(out);
        if task.room > 0 {
            plan.encode_ended(out);
        }
    }
    if let Some(role) = task.role {
        out.put_u8(role as u8);
    }
}

pub fn decode(seq: u64, get: &mut Get) -> Result<Task, Error> {
    let format = get.u8()?;
    if !(FORMAT..=FORMAT_STEP).contains(&format) {
        return Err(Error::NewerFormat { what: "task record", found: format, known: FORMAT_STEP });
    }
    let (jobs, class, priority) = (get.u32()?, ClassId(get.u32()?), get.i32()?);
    let (created_ms, ended_ms, not_before_ms, expires_at_ms) = (get.u64()?, get.u64()?, get.u64()?, get.u64()?);
    let retry = RetryPolicy {
        max_attempts: get.u32()?,
        backoff_initial_ms: get.u32()?,
        backoff_factor_milli: get.u32()?,
        backoff_ceiling_ms: get.u32()?,
    };
    let max_failed = get.u32()?;
    let (([run_dependents, allows_overlap], max_running), array) = (flags::get(get)?, get.bool()?);
    let rest_state = JobState::from_number(get.u8()?).ok_or_else(|| get.damaged())?;
    let submission = get.id128()?;
    let (name, body_type) = (get.shared_str()?, get.shared_str()?);
    let mut counts = [0; STATES];
    for count in &mut counts[JobState::Finished as usize..] {
        *count = get.u32()?;
    }
    let rest_end = match get.u8()? {
        0 => None,
        state => Some(RestEnd::decode(state, get)?),
    };
    let rest = get_pairs(get)?;
    let (deps, near, origin) = decode_extras(get)?;
    let (room, plan, role) = decode_plan(format, near, get)?;
    Ok(Task {
        seq,
        jobs,
        name,
        class,
        priority,
        created_ms,
        ended_ms,
        not_before_ms,
        expires_at_ms,
        retry,
        run_dependents,
        allows_overlap,
        max_running,
        max_failed,
        body_type,
        submission,
        array,
        room,
        rest,
        rest_state,
        rest_end,
        counts,
        deps,
        plan,
        role,
        origin,
    })
}

/// Dependencies, which are left empty, [`Task::near`] and the origin.
type Extras = (Option<Box<Dependencies>>, Option<Box<Near>>, Option<Box<Origin>>);

fn decode_extras(get: &mut Get) -> Result<Extras, Error> {
    let has = get.u8()?;
    if has > DEPS | NEAR | ORIGIN {
        return Err(get.damaged());
    }
    let near = if has & NEAR != 0 { Some(decode_value(&get.bytes()?, "task record")?) } else { None };
    let origin = if has & ORIGIN != 0 { Some(decode_value(&get.bytes()?, "task record")?) } else { None };
    Ok(((has & DEPS != 0).then(Box::default), near, origin))
}

/// The end of a record: [`Task::room`], plan and role.
type Tail = (u8, Option<Box<Plan>>, Option<Role>);

fn decode_plan(format: u8, near: Option<Box<Near>>, get: &mut Get) -> Result<Tail, Error> {
    let room = if format >= FORMAT_ROOM { get.u8()? } else { 0 };
    if format >= FORMAT_ROOM && !(1..=ROOM_MAX).contains(&room) {
        return Err(get.damaged());
    }
    let planned = format == FORMAT_PLAN || format >= FORMAT_ROOM && get.bool()?;
    let mut plan = if planned { Some(Box::new(Plan::decode(get)?)) } else { None };
    if let Some(plan) = plan.as_mut().filter(|_| room > 0) {
        plan.decode_ended(get)?;
    }
    if near.is_some() {
        plan.as_mut().ok_or_else(|| get.damaged())?.progress.near = near;
    }
    Ok((room, plan, if format == FORMAT_STEP { Some(get.role()?) } else { None }))
}
