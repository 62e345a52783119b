//! The report of `capacity`, as JSON and text.

use super::plan::rate_of_slots;
use super::verdict::{Facts, Verdict};
use crate::args::Capacity;
use crate::harness::measure::histogram::{Histograms, Percentiles};
use crate::mix::report::Costs;
use serde::Serialize;
use std::fmt;

#[derive(Serialize)]
pub struct Trial {
    pub jobs_per_s: f64,
    pub verdict: Verdict,
    #[serde(flatten)]
    pub facts: Facts,
    /// Slots of each worker.
    pub slots: u32,
    pub peak_running: u64,
    pub submit_ms: Option<Percentiles>,
    pub dispatch_ms: Option<Percentiles>,
    /// This and the memory are sums over all nodes.
    pub nodes_cores: Option<f64>,
    pub nodes_rss_mib: u64,
    pub generator_cores: f64,
    /// Only measured for a workload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub costs: Option<Costs>,
    #[serde(skip)]
    pub histograms: Histograms,
}

/// Prints a rate without meaningless digits.
pub fn jobs_per_s(rate: f64) -> String {
    format!("{} jobs/s", if rate < 100.0 { (rate * 1e3).round() / 1e3 } else { rate.round() })
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.costs.iter().try_for_each(|costs| write!(f, "{costs}"))?;
        let mut line = |name: &str, value: String| writeln!(f, "{name:>24}  {value}");
        let Facts { jobs_due, jobs_in_time, .. } = self.facts;
        line("started in time", format!("{jobs_in_time} of {jobs_due} jobs ({:.2} %)", self.facts.percent_in_time()))?;
        for (name, latency) in [("submit latency", self.submit_ms), ("dispatch latency", self.dispatch_ms)] {
            if let Some(percentiles) = latency {
                line(name, percentiles.to_string())?;
            }
        }
        line("peak running", self.peak_running.to_string())?;
        if let Some(cores) = self.nodes_cores {
            line("all nodes", format!("{cores:.2} cores, {} MiB", self.nodes_rss_mib))?;
        }
        line("generator", format!("{:.2} cores", self.generator_cores))?;
        self.facts.overload.iter().try_for_each(|reason| line("overload", reason.clone()))?;
        self.facts.problems.iter().try_for_each(|problem| line("WRONG", problem.clone()))?;
        line(if self.verdict == Verdict::Passed { "passed" } else { "failed" }, self.verdict.reason().to_owned())
    }
}

#[derive(Serialize)]
pub struct Report<'a> {
    command: &'static str,
    pub ok: bool,
    /// The highest rate that passed.
    jobs_per_s: Option<f64>,
    backlog_lost: u64,
    trials: &'a [Trial],
    /// Those of the highest rate that passed, or else of the last trial.
    histograms: Option<&'a Histograms>,
}

impl<'a> Report<'a> {
    pub fn new(trials: &'a [Trial], backlog_lost: u64) -> Self {
        // A search only narrows its range, so the last pass is the highest and the last failure is the lowest.
        let best = trials.iter().rfind(|trial| trial.verdict == Verdict::Passed);
        Report {
            command: "capacity",
            ok: best.is_some() && backlog_lost == 0 && trials.iter().all(|trial| trial.verdict != Verdict::Incorrect),
            jobs_per_s: best.map(|trial| trial.jobs_per_s),
            backlog_lost,
            trials,
            histograms: best.or(trials.last()).map(|trial| &trial.histograms),
        }
    }

    pub fn conclusion(&self, args: &Capacity) -> String {
        if self.backlog_lost > 0 {
            return format!("FAIL: {} jobs of the backlog are no longer waiting", self.backlog_lost);
        }
        let failure = self.trials.iter().rfind(|trial| trial.verdict != Verdict::Passed);
        let failure = failure.map(|trial| format!("at {}, {}", jobs_per_s(trial.jobs_per_s), trial.verdict.reason()));
        let Some(rate) = self.jobs_per_s.filter(|_| self.ok) else {
            return format!("FAIL: {}", failure.unwrap_or_default());
        };
        let pass = format!("PASS: the cluster carries {}", jobs_per_s(rate));
        match failure {
            Some(failure) => format!("{pass}; {failure}"),
            None if !args.searches() => pass,
            None if rate >= rate_of_slots(args) => format!("{pass}; a higher rate needs more --workers or --slots"),
            None => format!("{pass}; no rate failed, so it may carry more"),
        }
    }
}
