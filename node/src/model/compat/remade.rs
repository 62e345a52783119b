//! Lets jobs on older workers wait for an input that is being remade.
//!
//! Such a worker reports every error of `GetInputs` as a failed stage-in, whatever its code, and quotes the message.
//! The node therefore recognises its own message in the result.

use moso_proto::pilot::error::STAGE_IN;
use moso_proto::{Code, level, v1};
use moso_queue::Fault;

/// One node may send this text and another receive it, so it must stay the same across versions.
const REMAKING: &str = "is remaking an input: try again once it finishes";
/// Maximum time between two checks of the input, as on current workers. Each check costs a lease.
const WAIT_S_MAX: u32 = 60;

/// The answer to a request for the output of a job that is running again.
pub fn refusal(job_id: u64) -> Fault {
    Fault::new(Code::WrongState, format!("job {job_id} {REMAKING}"))
}

/// Turns a failure that was caused by a [`refusal`] into the result that a current worker sends.
pub fn postpone(result: &mut v1::JobResult, level: u32) {
    let quotes = |error: &v1::ErrorPair| error.code == STAGE_IN && error.text.contains(REMAKING);
    if result.errors.first().is_some_and(quotes) && result.outcome() == v1::Outcome::Failed && level >= level::REDO {
        result.set_outcome(v1::Outcome::Released);
        result.retry_after_ms = Some(u64::from(result.attempt.min(WAIT_S_MAX)) * 1_000);
        result.errors.clear();
    }
}
