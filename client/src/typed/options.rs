//! The options of a job, and their defaults.

use crate::error::{Error, Result};
use moso_proto::Requirement;
use moso_proto::counts::GPU;
use moso_proto::v1::{Needs, RetryPolicy, TaskSpec};
use std::time::Duration;

/// The same as for `moso submit`.
const PRIORITY: i32 = 1_000;
/// With the default backoff, these attempts span about eight minutes, which outlasts the restart of a database.
const MAX_ATTEMPTS: u32 = 10;
const BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_hours(1));

/// The default options of a kind of job; see [`JobKind::options`](crate::JobKind::options).
#[derive(Clone, Debug)]
#[must_use]
pub struct JobOptions {
    pub(super) name: Option<String>,
    pub(super) priority: i32,
    pub(super) timeout: Option<Duration>,
    pub(super) max_attempts: u32,
    pub(super) backoff: (Duration, Duration),
    pub(super) cores: u32,
    pub(super) memory_mib: u32,
    pub(super) gpus: u32,
    pub(super) tags: Vec<String>,
}

/// Defines the setters of [`JobOptions`], either on that type or on a builder that keeps it in the named field.
macro_rules! option_setters {
    ($($field:ident)?) => {
        /// Limits the run time of each attempt, rounded up to whole seconds. By default, there is no limit.
        pub fn timeout(mut self, timeout: std::time::Duration) -> Self {
            self$(.$field)?.timeout = Some(timeout);
            self
        }

        /// Sets the priority, from -10,000 to 10,000; higher values start first. The default is 1,000, which is also
        /// the highest priority that needs no permission from an operator.
        pub fn priority(mut self, priority: i32) -> Self {
            self$(.$field)?.priority = priority;
            self
        }

        /// Sets the number of attempts including the first, from 1 to 1,000. The default is 10.
        pub fn max_attempts(mut self, attempts: u32) -> Self {
            self$(.$field)?.max_attempts = attempts;
            self
        }

        /// Sets the delay before a retry. It starts at `initial`, doubles with each attempt up to `max`, and is
        /// shortened by up to 10 % of jitter. The defaults are one second and one hour.
        pub fn backoff(mut self, initial: std::time::Duration, max: std::time::Duration) -> Self {
            self$(.$field)?.backoff = (initial, max);
            self
        }

        /// Sets the number of cores that a job needs. The default is 1.
        pub fn cores(mut self, cores: u32) -> Self {
            self$(.$field)?.cores = cores;
            self
        }

        /// Sets the memory that a job needs, in MiB.
        pub fn memory_mib(mut self, mib: u32) -> Self {
            self$(.$field)?.memory_mib = mib;
            self
        }

        /// Sets the number of GPUs that a job needs.
        pub fn gpus(mut self, gpus: u32) -> Self {
            self$(.$field)?.gpus = gpus;
            self
        }

        /// Adds a tag that the worker must offer.
        pub fn tag(mut self, tag: impl Into<String>) -> Self {
            self$(.$field)?.tags.push(tag.into());
            self
        }

        /// Counts the job against a cluster-wide concurrency or rate limit, which `moso limit set` defines.
        pub fn uses(self, limit: &str) -> Self {
            self.tag(moso_proto::Requirement::Limit(limit).tag())
        }

        /// Sets the task name that the CLI and the web UI show. The default is the name of the kind or schedule.
        pub fn name(mut self, name: impl Into<String>) -> Self {
            self$(.$field)?.name = Some(name.into());
            self
        }
    };
}
pub(super) use option_setters;

impl JobOptions {
    /// Returns moso's defaults.
    pub fn new() -> Self {
        JobOptions {
            name: None,
            priority: PRIORITY,
            timeout: None,
            max_attempts: MAX_ATTEMPTS,
            backoff: BACKOFF,
            cores: 0,
            memory_mib: 0,
            gpus: 0,
            tags: Vec::new(),
        }
    }

    option_setters!();

    /// Refuses only what the message cannot express. The cluster checks the other ranges.
    pub(super) fn spec(&self, kind: &str) -> Result<TaskSpec> {
        Ok(TaskSpec {
            name: self.name.as_deref().unwrap_or(kind).to_owned(),
            body_type: kind.to_owned(),
            priority: self.priority,
            needs: Some(self.needs()?),
            retry: Some(self.retry()?),
            ..TaskSpec::default()
        })
    }

    fn needs(&self) -> Result<Needs> {
        if self.timeout == Some(Duration::ZERO) {
            return Err(Error::invalid("the timeout of a job must be greater than zero"));
        }
        let seconds = self.timeout.unwrap_or_default().as_nanos().div_ceil(1_000_000_000);
        let gpus = (self.gpus > 0).then(|| Requirement::Count(GPU, self.gpus).tag());
        Ok(Needs {
            cores: self.cores,
            memory_mib: self.memory_mib,
            wall_time_s: seconds.try_into().unwrap_or(u32::MAX),
            tags: self.tags.iter().cloned().chain(gpus).collect(),
            ..Needs::default()
        })
    }

    fn retry(&self) -> Result<RetryPolicy> {
        let (initial, max) = self.backoff;
        if self.max_attempts == 0 {
            return Err(Error::invalid("max_attempts must be at least 1, because it includes the first attempt"));
        } else if initial > max {
            return Err(Error::invalid(format!("the initial backoff of {initial:?} exceeds the maximum of {max:?}")));
        }
        let millis = |delay: Duration| {
            u32::try_from(delay.as_nanos().div_ceil(1_000_000))
                .map_err(|_| Error::invalid(format!("the backoff of {delay:?} exceeds the limit of 49 days")))
        };
        Ok(RetryPolicy {
            max_attempts: self.max_attempts,
            backoff_initial_ms: Some(millis(initial)?),
            backoff_ceiling_ms: millis(max)?,
            ..RetryPolicy::default()
        })
    }
}

impl Default for JobOptions {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_timeout_is_rounded_up_instead_of_disabled() {
        let seconds = |ms| JobOptions::new().timeout(Duration::from_millis(ms)).needs().unwrap().wall_time_s;
        assert_eq!([1, 1_000, 1_001].map(seconds), [1, 1, 2]);
    }

    #[test]
    fn values_that_the_cluster_would_misread_are_refused() {
        let (new, second) = (JobOptions::new, Duration::from_secs(1));
        assert!(new().backoff(Duration::ZERO, Duration::ZERO).spec("kind").is_ok());
        for options in [
            new().timeout(Duration::ZERO),
            new().max_attempts(0),
            new().backoff(second, Duration::ZERO),
            new().backoff(second, Duration::MAX),
        ] {
            assert!(options.spec("kind").is_err(), "{options:?}");
        }
    }
}
