//! The description of a new task and its jobs.

use super::class::ClassKey;
use super::origin::{Origin, UniqueKey};
use super::plan::Plan;
use crate::base::hash::mix;
use bytes::Bytes;
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct SubmitJob {
    pub body: Bytes,
    /// Overrides the task's.
    pub priority: Option<i32>,
    /// Overrides the task's.
    pub class: Option<Box<ClassKey>>,
    /// Positions of the jobs that it waits for.
    pub depends_on: Vec<u32>,
}

/// Creates a task and its jobs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Submit {
    /// Chosen by the client. Begins with Unix time in ms (6 bytes, big endian).
    pub submission: [u8; 16],
    /// Fingerprint of the content, which distinguishes a repeat from the same id with other content.
    pub content: u64,
    pub name: Arc<str>,
    pub class: ClassKey,
    pub priority: i32,
    pub retry: RetryPolicy,
    /// Unix ms; 0: at once.
    pub not_before_ms: u64,
    /// Unix ms; 0: never.
    pub expires_at_ms: u64,
    /// Whether jobs that depend on a failed one run anyway.
    pub run_dependents: bool,
    /// Whether two attempts of a job may run at once.
    pub allows_overlap: bool,
    /// Maximum number of jobs that run at once; 0: no limit.
    pub max_running: u32,
    /// If more jobs fail, the rest are closed; 0: no limit.
    pub max_failed: u32,
    /// Tells workers how to interpret bodies.
    pub body_type: Arc<str>,
    /// Body of an array's jobs.
    pub body: Bytes,
    /// Number of jobs in an array; 0: not an array, see `jobs`.
    pub array: u32,
    pub jobs: Vec<SubmitJob>,
    /// `None`: all jobs may run at once. The machine sets its stage.
    pub plan: Option<Box<Plan>>,
    pub origin: Option<Box<Origin>>,
}

impl Submit {
    pub fn unique_key(&self) -> Option<&Arc<UniqueKey>> {
        self.origin.as_ref()?.unique_key.as_ref()
    }

    /// Whether both have the same *specification*: the fields that are usually equal for all jobs of a kind.
    pub(super) fn is_like(&self, other: &Submit) -> bool {
        let limits = |of: &Submit| (of.run_dependents, of.allows_overlap, of.max_running, of.max_failed);
        (self.class.queue, &self.body_type, &self.name) == (other.class.queue, &other.body_type, &other.name)
            && (self.priority, self.retry, limits(self)) == (other.priority, other.retry, limits(other))
            && self.class == other.class
    }

    /// Number of its jobs.
    pub fn count(&self) -> u32 {
        if self.array > 0 { self.array } else { self.jobs.len() as u32 }
    }
}

/// How often and when to retry failed or lost attempts. Times in ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RetryPolicy {
    pub max_attempts: u32,
    /// Wait before the second attempt.
    pub backoff_initial_ms: u32,
    /// Growth of each further wait, in thousandths: 2,000 doubles it. An integer, so that all replicas compute the
    /// same.
    pub backoff_factor_milli: u32,
    pub backoff_ceiling_ms: u32,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        RetryPolicy {
            max_attempts: 3,
            backoff_initial_ms: 0,
            backoff_factor_milli: 2_000,
            backoff_ceiling_ms: 3_600_000,
        }
    }
}

impl RetryPolicy {
    /// Wait after a failed attempt, ms. A hash of job and attempt shortens it by up to 10 %, so that jobs which failed
    /// together are not retried together.
    pub fn wait_ms(&self, job: u64, attempt: u32) -> u64 {
        if self.backoff_initial_ms == 0 {
            return 0;
        }
        let ceiling = u64::from(self.backoff_ceiling_ms.max(1));
        let mut wait = u64::from(self.backoff_initial_ms).min(ceiling);
        for _ in 1..attempt {
            wait = wait.saturating_mul(u64::from(self.backoff_factor_milli.max(1_000))) / 1_000;
            if wait >= ceiling {
                wait = ceiling;
                break;
            }
        }
        let noise = mix(job ^ (u64::from(attempt) << 40)) % 1_000;
        wait - wait * noise / 10_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_grow_to_the_ceiling_and_differ_between_jobs() {
        let policy = RetryPolicy {
            max_attempts: 9,
            backoff_initial_ms: 1_000,
            backoff_factor_milli: 2_000,
            backoff_ceiling_ms: 10_000,
        };
        for (attempt, top) in [(1, 1_000), (2, 2_000), (3, 4_000), (4, 8_000), (5, 10_000), (900, 10_000)] {
            let wait = policy.wait_ms(7, attempt);
            assert!(wait <= top && wait >= top - top / 10, "attempt {attempt}: {wait}");
        }
        assert_ne!(policy.wait_ms(7, 3), policy.wait_ms(8, 3));
        assert_eq!(RetryPolicy::default().wait_ms(7, 3), 0);
    }
}
