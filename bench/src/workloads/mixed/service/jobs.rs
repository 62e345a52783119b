//! The jobs of the `service` workload.

use crate::driver::draw::{Dice, Fate, Text};
use crate::workloads::mixed::Spec;
use serde::Serialize;
use std::time::Duration;

/// Gives bodies of 100 B to 16 KiB a mean of 1 KiB.
const BODY_SHAPE: f64 = 0.612;
/// About the size of a payload's JSON without its text.
const ENVELOPE_BYTES: u32 = 48;
const DELAY_MAX: Duration = Duration::from_secs(10);
/// Beyond any run, even with fast clocks.
const POSTPONED_MS: u64 = 365 * 86_400_000;

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct JobPlan {
    pub client: u32,
    pub kind: u32,
    pub queue: u32,
    pub body: Text,
    pub result: Text,
    pub has_key: bool,
    pub is_awaited: bool,
    pub delay_ms: u64,
    pub is_postponed: bool,
    #[serde(flatten)]
    pub fate: Fate,
}

impl JobPlan {
    pub fn new(spec: &Spec, number: u64) -> JobPlan {
        let (mix, mut dice) = (&spec.mix.service, Dice::new(spec.seed, &[number]));
        let kind = dice.skewed(mix.kinds);
        let body_bytes = dice.mostly_small(100, 16 << 10, BODY_SHAPE) - ENVELOPE_BYTES;
        let result_bytes = if dice.chance(mix.large_results) { 8 << 10 } else { 16 };
        let is_delayed = dice.chance(mix.delayed);
        let is_postponed = dice.chance(0.001) && is_delayed;
        let delay_ms = 1 + dice.below(DELAY_MAX.min(spec.length / 4).as_millis() as u32);
        JobPlan {
            client: dice.below(mix.clients),
            kind,
            queue: kind % spec.mix.queues,
            body: dice.text(body_bytes),
            result: dice.text(result_bytes),
            has_key: dice.chance(mix.unique),
            is_awaited: dice.chance(mix.awaited) && !is_postponed,
            delay_ms: if is_postponed { POSTPONED_MS } else { u64::from(is_delayed) * u64::from(delay_ms) },
            is_postponed,
            fate: dice.fate(&spec.mix),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Workload;

    #[test]
    fn the_jobs_have_the_documented_mix() {
        let spec = Spec::standard(Workload::Service);
        let jobs: Vec<_> = (0..100_000).map(|number| JobPlan::new(&spec, number)).collect();
        let has_mean = |expected: f64, value: fn(&JobPlan) -> u32| {
            let mean = jobs.iter().map(|job| f64::from(value(job))).sum::<f64>() / jobs.len() as f64;
            assert!((mean / expected - 1.0).abs() < 0.15, "{mean} instead of {expected}");
        };
        has_mean(1_024.0, |job| job.body.bytes + ENVELOPE_BYTES);
        has_mean(0.6, |job| (job.kind < 8).into());
        has_mean(0.3, |job| job.has_key.into());
        has_mean(0.1, |job| job.is_awaited.into());
        has_mean(0.05, |job| (job.delay_ms > 0).into());
        has_mean(0.02, |job| job.fate.failed_attempts.into());
        has_mean(0.01, |job| (job.result.bytes == 8_192).into());
        has_mean(0.002, |job| job.fate.fails_permanently.into());
        assert!((1..15).contains(&jobs.iter().filter(|job| job.is_postponed).count()));
    }

    #[test]
    fn a_property_varies_alone() {
        let (spec, mut varied) = (Spec::standard(Workload::Service), Spec::standard(Workload::Service));
        varied.mix.service.unique = 1.0;
        for number in 0..100 {
            assert_eq!(JobPlan::new(&varied, number), JobPlan { has_key: true, ..JobPlan::new(&spec, number) });
        }
    }
}
