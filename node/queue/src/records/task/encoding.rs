//! The stored format of a task's record.

use super::rest::ROOM_MAX;
use super::{RestEnd, RetryPolicy, Task};
use crate::base::codec::{Get, Put, decode_value, encode_value};
use crate::base::error::Error;
use crate::records::class::ClassId;
use crate::records::dependencies::{Dependencies, get_pairs, put_pairs};
use crate::records::near::Near;
use crate::records::origin::Origin;
use crate::records::plan::{Plan, Stage};
use bytes::Bytes;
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

impl Task {
    /// Encodes the record, without dependencies. Only final states are counted; the others follow from the jobs.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(match &self.plan {
            _ if self.role.is_some() => FORMAT_STEP,
            _ if self.room > 0 => FORMAT_ROOM,
            Some(_) => FORMAT_PLAN,
            None => FORMAT,
        });
        out.put_u32(self.jobs);
        out.put_u32(self.class.0);
        out.put_i32(self.priority);
        for number in [self.created_ms, self.ended_ms, self.not_before_ms, self.expires_at_ms] {
            out.put_u64(number);
        }
        let retry = &self.retry;
        for number in [
            retry.max_attempts,
            retry.backoff_initial_ms,
            retry.backoff_factor_milli,
            retry.backoff_ceiling_ms,
            self.max_failed,
        ] {
            out.put_u32(number);
        }
        out.put_flags([self.run_dependents, self.allows_overlap], self.max_running);
        out.put_u8(u8::from(self.array));
        out.put_u8(self.rest_state as u8);
        out.extend_from_slice(&self.submission);
        out.put_str(&self.name);
        out.put_str(&self.body_type);
        for &count in &self.counts[JobState::Finished as usize..] {
            out.put_u32(count);
        }
        match self.rest_end {
            None => out.put_u8(0),
            Some(end) => end.encode(out),
        }
        put_pairs(out, &self.rest);
        let bit = |bit: u8, is_set: bool| if is_set { bit } else { 0 };
        out.put_u8(
            bit(DEPS, self.deps.is_some()) | bit(NEAR, self.near().is_some()) | bit(ORIGIN, self.origin.is_some()),
        );
        self.near().iter().for_each(|near| out.put_bytes(&encode_value(near)));
        self.origin.iter().for_each(|origin| out.put_bytes(&encode_value(origin)));
        if self.room > 0 {
            out.put_u8(self.room);
            out.put_u8(u8::from(self.plan.is_some()));
        }
        if let Some(plan) = &self.plan {
            plan.encode(out);
            if self.room > 0 {
                plan.encode_ended(out);
            }
        }
        self.role.iter().for_each(|&role| out.put_u8(role as u8));
    }

    /// Decodes a live task's record. `body` reads its dependencies, and is only called if it has any.
    pub(crate) fn decode_with_body(
        seq: u64,
        bytes: Bytes,
        body: impl FnOnce() -> Option<Bytes>,
    ) -> Result<Self, Error> {
        let mut task = Task::decode(seq, bytes)?;
        if let Some(deps) = &mut task.deps {
            let body = body().ok_or(Error::Damaged { what: "task record", at: 0 })?;
            **deps = Dependencies::decode_body(body, task.jobs)?;
        }
        Ok(task)
    }

    /// Decodes a record. Its dependencies, if it has any, are left empty.
    pub fn decode(seq: u64, bytes: Bytes) -> Result<Self, Error> {
        let mut get = Get::new(bytes, "task record");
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
        let (([run_dependents, allows_overlap], max_running), array) = (get.flags()?, get.bool()?);
        let rest_state = JobState::from_number(get.u8()?).ok_or_else(|| get.damaged())?;
        let submission = get.id128()?;
        let (name, body_type) = (get.str()?, get.str()?);
        let mut counts = [0; STATES];
        for count in &mut counts[JobState::Finished as usize..] {
            *count = get.u32()?;
        }
        let rest_end = match get.u8()? {
            0 => None,
            state => Some(RestEnd::decode(state, &mut get)?),
        };
        let rest = get_pairs(&mut get)?;
        let (deps, near, origin) = decode_extras(&mut get)?;
        let (room, plan, role) = decode_plan(format, near, &mut get)?;
        get.end()?;
        let task = Task {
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
        };
        if task.is_sound() { Ok(task) } else { Err(get.damaged()) }
    }

    /// Whether the fields of a decoded record fit together.
    fn is_sound(&self) -> bool {
        let waits = match self.rest_state {
            JobState::Activated | JobState::Defined | JobState::Throttled => true,
            JobState::Waiting => self.plan.is_some(),
            _ => false,
        };
        waits
            && (self.room == 0 || 1 << self.room >= self.jobs)
            && (self.role.is_none() || self.array && self.plan.is_some() && self.deps.is_none())
            && (self.role.is_some() || self.stage() != Some(Stage::Blocked))
            && self.near().is_none_or(|near| self.array && near.is_sound(self.jobs))
            && (self.role.is_none() || self.unique_key().is_none())
            && ranges_fit(&self.rest, self.jobs)
            && self.counts.iter().map(|&n| u64::from(n)).sum::<u64>() <= u64::from(self.jobs)
    }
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
        plan.as_mut().ok_or_else(|| get.damaged())?.near = near;
    }
    Ok((room, plan, if format == FORMAT_STEP { Some(get.role()?) } else { None }))
}

/// Whether the ranges are ascending, non-empty, separate, and below `jobs`.
fn ranges_fit(ranges: &[(u32, u32)], jobs: u32) -> bool {
    ranges.iter().all(|&(a, b)| a < b && b <= jobs) && ranges.windows(2).all(|w| w[0].1 < w[1].0)
}
