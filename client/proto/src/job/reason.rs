//! The reasons that nodes give for an attempt whose job was returned to the queue without having failed. In a job's
//! status log, a colon and the worker's own text may follow.

/// The worker returned the job, for example because it was shutting down.
pub const RELEASED: &str = "given back by its worker";
/// The job asked to be retried after a delay.
pub const POSTPONED: &str = "asked to run again later";
/// The worker did not receive the lease.
pub const UNHELD: &str = "its lease never reached the worker";
/// All reasons for a returned attempt.
pub const RETURNED: &[&str] = &[RELEASED, POSTPONED, UNHELD];
