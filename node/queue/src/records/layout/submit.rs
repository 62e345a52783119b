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

/// Without `has_spec`, the [specification](Submit::is_like) is left out.
pub fn encode(submit: &Submit, has_spec: bool, out: &mut Vec<u8>) {
    out.put_u8(match (&submit.origin, &submit.plan) {
        (Some(_), _) => SUBMIT_ORIGIN,
        (None, Some(_)) => SUBMIT_PLAN,
        (None, None) => SUBMIT,
    });
    submit.encode(has_spec, out);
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

/// `like` provides the specification if that was left out.
pub fn decode(kind: u8, like: Option<&Submit>, get: &mut Get) -> Result<Submit, Error> {
    let mut submit = Submit::decode(like, get)?;
    let has_plan = match kind {
        SUBMIT => false,
        SUBMIT_PLAN => true,
        SUBMIT_ORIGIN => {
            submit.origin = Some(decode_value(&get.bytes()?, "command")?);
            get.bool()?
        }
        _ => return Err(get.damaged()),
    };
    if has_plan {
        submit.plan = Some(Box::new(Plan::decode(get)?));
    }
    Ok(submit)
}

fn get_retry(get: &mut Get) -> Result<RetryPolicy, Error> {
    Ok(RetryPolicy {
        max_attempts: get.u32()?,
        backoff_initial_ms: get.u32()?,
        backoff_factor_milli: get.u32()?,
        backoff_ceiling_ms: get.u32()?,
    })
}

impl Submit {
    fn encode(&self, has_spec: bool, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.submission);
        out.put_u64(self.content);
        if has_spec {
            out.put_str(&self.name);
            self.class.encode(out);
            out.put_i32(self.priority);
            let RetryPolicy { max_attempts, backoff_initial_ms, backoff_factor_milli, backoff_ceiling_ms } = self.retry;
            let retry = [max_attempts, backoff_initial_ms, backoff_factor_milli, backoff_ceiling_ms];
            out.extend_from_slice(retry.map(u32::to_le_bytes).as_flattened());
        }
        out.put_u64(self.not_before_ms);
        out.put_u64(self.expires_at_ms);
        if has_spec {
            flags::put(out, [self.run_dependents, self.allows_overlap], self.max_running);
            out.put_u32(self.max_failed);
            out.put_str(&self.body_type);
        }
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

    fn decode(like: Option<&Submit>, get: &mut Get) -> Result<Self, Error> {
        let (submission, content) = (get.id128()?, get.u64()?);
        let (name, class, priority, retry) = match like {
            Some(like) => (like.name.clone(), like.class.clone(), like.priority, like.retry),
            None => (get.shared_str()?, ClassKey::decode(get)?, get.i32()?, get_retry(get)?),
        };
        let (not_before_ms, expires_at_ms) = (get.u64()?, get.u64()?);
        let (([run_dependents, allows_overlap], max_running), max_failed, body_type) = match like {
            Some(like) => (
                ([like.run_dependents, like.allows_overlap], like.max_running),
                like.max_failed,
                like.body_type.clone(),
            ),
            None => (flags::get(get)?, get.u32()?, get.shared_str()?),
        };
        let (body, array) = (get.bytes()?, get.u32()?);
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
