//! Results that are reported only after a pause, because an eviction may yet show that the job was cut short. The time is
//! always an argument.

use moso_proto::v1::{JobResult, Outcome};
use std::collections::BTreeMap;
use std::time::Instant;

/// By the end of the pause, and by job.
#[derive(Default)]
pub(super) struct Withheld(BTreeMap<(Instant, u64), JobResult>);

impl Withheld {
    pub fn push(&mut self, result: JobResult, until: Instant) {
        self.0.insert((until, result.job_id), result);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &JobResult> {
        self.0.values()
    }

    /// When the first pause ends.
    pub fn deadline(&self) -> Option<Instant> {
        self.0.first_key_value().map(|((until, _), _)| *until)
    }

    /// The next result to report now. After an eviction, that returns the job to its queue.
    pub fn pop(&mut self, is_evicted: bool, now: Instant) -> Option<JobResult> {
        let result = self.0.first_entry().filter(|first| is_evicted || first.key().0 <= now)?.remove();
        let JobResult { job_id, attempt, started_ms, cpu_ms, memory_peak_kib, .. } = result;
        let outcome = Outcome::Released.into();
        let released =
            || JobResult { job_id, attempt, outcome, started_ms, cpu_ms, memory_peak_kib, ..Default::default() };
        Some(if is_evicted { released() } else { result })
    }
}
