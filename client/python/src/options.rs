//! Reads the options of typed jobs from the JSON that `moso.queues.options` makes.

use crate::error::{Failure, Result};
use crate::spec::parsed;
use moso_overview::parse;
use serde::Deserialize;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// `None` keeps the crate's default.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    pub timeout: Option<String>,
    pub priority: Option<i32>,
    pub max_attempts: Option<u32>,
    pub backoff: Option<(String, String)>,
    pub cores: Option<u32>,
    pub memory: Option<String>,
    pub gpus: Option<u32>,
    pub tags: Vec<String>,
    pub uses: Vec<String>,
    pub task_name: Option<String>,
    pub delay: Option<String>,
    /// In Unix seconds.
    pub run_at: Option<f64>,
    pub unique_key: Option<String>,
    pub unique_until_started: Option<String>,
}

impl Options {
    /// The earliest start, from `delay` or `run_at`.
    pub fn start(&self) -> Result<Option<SystemTime>> {
        let (base, offset) = match (optional_duration("delay", self.delay.as_deref())?, self.run_at) {
            (None, None) => return Ok(None),
            (Some(delay), None) => (SystemTime::now(), Some(delay)),
            (None, Some(seconds)) => (UNIX_EPOCH, Duration::try_from_secs_f64(seconds.max(0.0)).ok()),
            (Some(_), Some(_)) => return Err(Failure::Invalid("specify delay or run_at, not both".into())),
        };
        let start = offset.and_then(|offset| base.checked_add(offset));
        start.map(Some).ok_or_else(|| Failure::Invalid("the start time is too far ahead".into()))
    }
}

pub fn duration(name: &str, text: &str) -> Result<Duration> {
    parsed(name, Some(text), parse::duration)
}

pub fn optional_duration(name: &str, text: Option<&str>) -> Result<Option<Duration>> {
    text.map(|text| duration(name, text)).transpose()
}

pub fn mebibytes(text: Option<&str>) -> Result<Option<u32>> {
    parsed("memory", text, |text| parse::mebibytes(text).map(Some))
}

/// Sets the options that the builders of one job, of many and of a schedule have in common.
macro_rules! with_options {
    ($builder:expr, $options:ident) => {{
        use $crate::options::{duration, mebibytes, optional_duration};
        let job = $builder;
        let timeout = optional_duration("timeout", $options.timeout.as_deref())?;
        let job = timeout.into_iter().fold(job, |job, it| job.timeout(it));
        let job = $options.priority.into_iter().fold(job, |job, it| job.priority(it));
        let job = $options.max_attempts.into_iter().fold(job, |job, it| job.max_attempts(it));
        let job = $options.cores.into_iter().fold(job, |job, it| job.cores(it));
        let job = mebibytes($options.memory.as_deref())?.into_iter().fold(job, |job, it| job.memory_mib(it));
        let job = $options.gpus.into_iter().fold(job, |job, it| job.gpus(it));
        let job = $options.tags.iter().fold(job, |job, it| job.tag(it));
        let job = $options.uses.iter().fold(job, |job, it| job.uses(it));
        let job = $options.task_name.iter().fold(job, |job, it| job.name(it));
        match &$options.backoff {
            Some((initial, max)) => job.backoff(duration("backoff", initial)?, duration("backoff", max)?),
            None => job,
        }
    }};
}
pub(crate) use with_options;
