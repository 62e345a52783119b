//! Decides from the measurements of a trial whether the cluster carried the load.

use crate::driver::latency::Timeliness;
use serde::Serialize;

/// The queue is growing if the median latency rises by more than this part of the time that passes. Without this rule,
/// a short test with a generous limit would pass at a rate that the cluster cannot sustain.
const GROWTH_MAX: f64 = 0.02;
/// A smaller rise of the median, in ms, is noise.
const NOISE_MS: f64 = 100.0;

#[derive(Clone, Copy, Debug, Default)]
pub struct Facts {
    pub timeliness: Timeliness,
    /// Jobs were lost, doubled, interrupted or damaged.
    pub is_incorrect: bool,
    /// The trial ended early, because the cluster did not take its jobs.
    pub is_overloaded: bool,
    /// Some jobs were not submitted, because they were late already.
    pub is_behind_schedule: bool,
    /// The generator sent late or ran out of CPU.
    pub generator_limited: bool,
    /// All the slots set with `--slots` were busy at some time.
    pub slots_full: bool,
    /// The history did not keep up. Only the mixed workloads check this.
    pub history_behind: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Passed,
    TooSlow,
    FallingBehind,
    HistoryBehind,
    Overloaded,
    SlotsLimited,
    GeneratorLimited,
    Incorrect,
}

impl Facts {
    pub fn percent_in_time(&self) -> f64 {
        100.0 * self.timeliness.jobs_in_time as f64 / self.timeliness.jobs_due.max(1) as f64
    }

    /// `seconds` is the length of the measurement.
    pub fn judge(&self, percentile: f64, seconds: u32) -> Verdict {
        let is_late = self.percent_in_time() < percentile || self.is_behind_schedule;
        let half_ms = f64::from(seconds) * 500.0;
        let falls_behind = self.timeliness.latency_growth_ms > (GROWTH_MAX * half_ms).max(NOISE_MS);
        if self.is_incorrect {
            Verdict::Incorrect
        } else if self.is_overloaded {
            Verdict::Overloaded
        } else if !is_late && !falls_behind {
            if self.history_behind { Verdict::HistoryBehind } else { Verdict::Passed }
        } else if self.generator_limited {
            Verdict::GeneratorLimited
        } else if self.slots_full {
            Verdict::SlotsLimited
        } else if is_late {
            Verdict::TooSlow
        } else {
            Verdict::FallingBehind
        }
    }
}

impl Verdict {
    pub fn reason(self) -> &'static str {
        match self {
            Verdict::Passed => "the jobs started in time, and none was lost or doubled",
            Verdict::TooSlow => "too many jobs started late",
            Verdict::FallingBehind => "the latency kept growing, so a longer test would exceed the limit",
            Verdict::HistoryBehind => "the history did not keep up",
            Verdict::Overloaded => "the cluster did not accept or start jobs in time",
            Verdict::SlotsLimited => "jobs waited while all slots were busy; raise --workers or --slots",
            Verdict::GeneratorLimited => {
                "the generator was the limit, so the cluster may carry more; give the generator its own machine, \
                 raise --threads, or run several generators"
            }
            Verdict::Incorrect => "jobs were lost, doubled, interrupted or damaged",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_time(jobs_in_time: u64) -> Facts {
        Facts { timeliness: Timeliness { jobs_due: 1_000, jobs_in_time, latency_growth_ms: 0.0 }, ..Facts::default() }
    }

    #[test]
    fn the_percentile_counts_every_job_that_was_due() {
        for (percentile, least) in [(50.0, 500), (99.0, 990), (99.9, 999), (100.0, 1_000)] {
            assert_eq!(in_time(least).judge(percentile, 20), Verdict::Passed);
            assert_eq!(in_time(least - 1).judge(percentile, 20), Verdict::TooSlow);
        }
    }

    #[test]
    fn a_growing_queue_fails_even_within_the_limit() {
        let judge = |latency_growth_ms, seconds| {
            let timeliness = Timeliness { latency_growth_ms, ..in_time(1_000).timeliness };
            Facts { timeliness, ..Facts::default() }.judge(99.0, seconds)
        };
        assert_eq!(judge(300.0, 20), Verdict::FallingBehind);
        assert_eq!([judge(300.0, 60), judge(50.0, 1), judge(-900.0, 20)], [Verdict::Passed; 3]);
    }

    #[test]
    fn the_generator_and_the_slots_are_blamed_only_for_a_failure() {
        let judge =
            |jobs, generator_limited| Facts { generator_limited, slots_full: true, ..in_time(jobs) }.judge(99.0, 20);
        assert_eq!(judge(1_000, true), Verdict::Passed);
        assert_eq!(judge(10, true), Verdict::GeneratorLimited);
        assert_eq!(judge(10, false), Verdict::SlotsLimited);
    }

    #[test]
    fn a_failed_submission_fails_the_rate() {
        assert_eq!(Facts { is_overloaded: true, ..in_time(999) }.judge(99.0, 20), Verdict::Overloaded);
        assert_eq!(Facts { is_behind_schedule: true, ..in_time(1_000) }.judge(99.0, 20), Verdict::TooSlow);
    }

    #[test]
    fn deferred_work_fails_the_rate() {
        assert_eq!(Facts { history_behind: true, ..in_time(1_000) }.judge(99.0, 20), Verdict::HistoryBehind);
    }

    #[test]
    fn a_lost_job_fails_at_any_speed() {
        let facts = Facts { is_incorrect: true, generator_limited: true, ..in_time(1_000) };
        assert_eq!(facts.judge(99.0, 20), Verdict::Incorrect);
    }
}
