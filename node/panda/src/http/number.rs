//! The numbers by which pilots know jobs.

/// A pilot cannot run the same number twice: it mistakes the new attempt for the failed one, and loses it. So further
/// attempts have the number of earlier ones before the job's id.
const EARLIER: u64 = 10_u64.pow(16);

const _: () = assert!(EARLIER > 1 << 52, "no id is longer");

pub fn number(job: u64, attempt: u32) -> u64 {
    // A larger number would overflow a signed 64-bit integer.
    u64::from(attempt.saturating_sub(1) % 900) * EARLIER + job
}

/// The job's id, from a number that a pilot was given.
pub fn job_id(number: u64) -> u64 {
    number % EARLIER
}

/// The attempt, from a number that a pilot was given.
pub fn attempt(number: u64) -> u32 {
    (number / EARLIER) as u32 + 1
}
