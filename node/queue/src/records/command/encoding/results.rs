//! Encodes the results of attempts.

use crate::base::codec::{Get, Put};
use crate::base::error::Error;
use crate::records::command::{JobResult, Outcome};
use crate::records::job::Report;
use crate::records::plan::Then;

/// Bits of the outcome that say that more follows.
const REPORT: u8 = 0x80;
const THEN: u8 = 0x40;

pub(super) fn put_result(out: &mut Vec<u8>, result: &JobResult) {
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

pub(super) fn get_result(get: &mut Get) -> Result<JobResult, Error> {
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
