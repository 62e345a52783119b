//! The fixed part of a [`Submit`].

use super::flags;
use crate::base::codec::{Get, Put, decode_value, encode_value, get_list, put_list};
use crate::base::error::Error;
use crate::records::class::ClassKey;
use crate::records::plan::Plan;
use crate::records::submit::{RetryPolicy, Submit, SubmitJob};

pub const SUBMIT: u8 = 1;
/// A submission whose other fields are followed by a plan.
pub const SUBMIT_PLAN: u8 = 13;
/// A submission whose other fields are followed by an origin, and optionally by a plan.
pub const SUBMIT_ORIGIN: u8 = 28;

pub fn encode(submit: &Submit, out: &mut Vec<u8>) {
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

/// Replaces the wait before the second attempt in the encoding of `submit`.
pub fn set_backoff(encoded: &mut Vec<u8>, submit: &Submit, wait_ms: u32) {
    let end = encoded.len();
    submit.class.encode(encoded);
    // The kind, the ID and the fingerprint; the name; the class; the priority and the number of attempts.
    let at = 25 + (2 + submit.name.len()) + (encoded.len() - end) + 8;
    encoded.truncate(end);
    encoded[at..at + 4].copy_from_slice(&wait_ms.to_le_bytes());
}

pub fn decode(kind: u8, get: &mut Get) -> Result<Submit, Error> {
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
        flags::put(out, [self.run_dependents, self.allows_overlap], self.max_running);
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
        let (([run_dependents, allows_overlap], max_running), max_failed) = (flags::get(get)?, get.u32()?);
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
